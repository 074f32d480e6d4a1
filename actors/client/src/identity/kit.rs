//! The recovery kit and escrow, which can decrypt a client's backups after its machine is lost.
//!
//! Invariant: the kit is erased from disk only after the user has entered it; from then on a stolen disk cannot be used
//! to take over the client. Only `control::escrow::EscrowConsent` permits encryption to an escrow key, and
//! only the root key can turn that into a recovery key, for which commits carry the ring key.

use control::{
    advice::Cure,
    escrow::{EscrowConsent, terms_without_downgrade},
};
use env::Env;
use protocol::{
    codec,
    crypto::{
        encryption::EncryptedBox,
        sign::{self, Signed},
    },
    failure::Failure,
    format::{
        escrow::{Escrow, EscrowKey},
        recovery_key::StoredKey,
    },
    ids::RepositoryId,
    kit_words::KitWords,
    record::Storage,
    replicated::{Custody, Deposition},
    wire,
};
use repo::AuthorKeys;

use crate::{Client, ClientProfile, SnapshotReader as _, configuration::ClientConfiguration, state::HYBRID_ESCROW};

/// The storages of a client's snapshots.
pub struct UsedStorages {
    /// The repository of its next backup.
    pub current: RepositoryId,
    /// The storages that hold at least one of its snapshots.
    pub with_snapshots: Vec<Storage>,
}

/// Checks that this is the machine's current kit. The error says whose kit it is instead.
pub fn check_is_current(profile: &ClientProfile, words: &KitWords) -> Result<(), Failure> {
    if profile.current_keys().matches_kit(words) {
        return Ok(());
    }
    let identities_ago = profile.all_keys().rev().position(|keys| keys.client().0.starts_with(&words.client_prefix()));
    Err(match identities_ago {
        Some(0) => Failure::invalid(
            "this recovery kit almost matches this machine's: either a word was mistyped, or the kit has been \
             replaced by a new one",
        ),
        Some(_) => Failure::invalid(format!(
            "this recovery kit belongs to this machine's previous client identity: it decrypts that client's \
             snapshots, but none made since. Run {} to get the current kit",
            Cure::ExportKit
        )),
        None => Failure::invalid("this recovery kit belongs to another client"),
    })
}

/// Erases the kits that the user has entered from disk. The first must be the current kit; the others may belong to
/// former identities.
#[env::boxed]
pub async fn confirm_and_erase(env: &Env, kits: &[KitWords]) -> Result<(), Failure> {
    let erase_kits = |profile: &mut ClientProfile| {
        if let Some(current_kit) = kits.first() {
            check_is_current(profile, current_kit)?;
        }
        let confirmed = profile.all_keys_mut().filter(|keys| kits.iter().any(|words| keys.matches_kit(words)));
        for keys in confirmed {
            keys.set_kit(None);
        }
        Ok(())
    };
    ClientProfile::change(env, erase_kits).await
}

/// The terms that a machine follows if a former root key has signed `pinned`.
///
/// A rotation signs the domain's terms again, even if an admin has brought back older ones. The pin therefore still
/// refuses those, or adds its hybrid key to them. It decides nothing else, because the former key may have been stolen.
fn terms_after_root_rotation(offered: Escrow, pinned: Option<Escrow>) -> Option<Escrow> {
    let pinned = pinned.filter(|pinned| pinned.cluster == offered.cluster && pinned.domain == offered.domain);
    let recipient = terms_without_downgrade(offered.clone(), pinned)?.recipient();
    Some(match &recipient.hybrid {
        Some(hybrid) => Escrow { hybrid: Some(hybrid.clone()), ..offered },
        None => offered,
    })
}

impl Client {
    /// The client's persistent profile.
    pub fn profile(&self) -> &ClientProfile {
        &self.profile
    }

    /// The storage that the client currently backs up to.
    #[env::boxed]
    pub async fn storage(&mut self) -> Result<Storage, Failure> {
        Ok(self.configure().await?.storage)
    }

    /// The storages that hold the client's snapshots.
    #[env::boxed]
    pub async fn used_storages(&mut self) -> Result<UsedStorages, Failure> {
        let configuration = self.configure().await?;
        let snapshots = self.snapshots().await?;
        let is_used = |storage: &&Storage| snapshots.iter().any(|snapshot| snapshot.repository == storage.repository);
        let with_snapshots = configuration.records.storages().filter(is_used).cloned().collect();
        Ok(UsedStorages { current: configuration.storage.repository, with_snapshots })
    }

    /// The escrow key that the root key has set for the client's domain.
    #[env::boxed]
    pub async fn requested_escrow_key(&mut self) -> Result<Option<EscrowKey>, Failure> {
        Ok(self.escrow_terms().await?.map(|terms| terms.key))
    }

    /// The domain's escrow key, with the terms that say whether it is a recovery key.
    #[env::boxed]
    pub async fn escrow_terms(&mut self) -> Result<Option<Escrow>, Failure> {
        let configuration = self.configure().await?;
        Ok(self.trusted_escrow_terms(&configuration))
    }

    /// The domain's escrow terms, unless they are a downgrade from a hybrid key. Pins a newer hybrid key.
    fn trusted_escrow_terms(&self, configuration: &ClientConfiguration) -> Option<Escrow> {
        let offered = configuration.escrow_terms(&configuration.domain)?;
        let pinned_record = HYBRID_ESCROW.load(&*self.env.disk);
        let pinned = pinned_record.as_ref().and_then(|domain| configuration.escrow_terms(domain));
        let is_newer = pinned.as_ref().is_none_or(|pinned| offered.set_at > pinned.set_at);
        if offered.is_hybrid()
            && is_newer
            && let Err(failure) = HYBRID_ESCROW.write(&*self.env.disk, &configuration.domain)
        {
            // A full disk must not stop backups. The next one tries again.
            tracing::debug!(%failure, "cannot save the domain's hybrid key");
        }
        if pinned.is_some() {
            return terms_without_downgrade(offered, pinned);
        }
        // The signature was checked before the record was pinned, against the root key of that time.
        terms_after_root_rotation(offered, pinned_record.and_then(|domain| domain.unverified_escrow()))
    }

    /// Encrypts the ring key for commits, if the domain has a recovery key and this machine has accepted it.
    pub(crate) fn encrypt_ring_key(
        &self,
        configuration: &ClientConfiguration,
        author: &AuthorKeys,
    ) -> Result<Option<EncryptedBox>, Failure> {
        let Some(terms) = self.trusted_escrow_terms(configuration).filter(|terms| terms.binding.is_some()) else {
            return Ok(None);
        };
        // The user may have changed the consent since this process started.
        let consent =
            ClientProfile::load_enrolled(&*self.env.disk).map_or(self.profile.consent, |(profile, ..)| profile.consent);
        if consent.effective_key(Some(terms.key)).is_none() {
            return Ok(None);
        }
        let stored = StoredKey { key: author.ring_key.clone(), name: self.enrollment.name.clone() };
        Ok(Some(stored.encrypt(&terms.recipient(), &author.key_certificate, &mut |bytes| self.env.rng.fill(bytes))?))
    }

    /// Saves the local user's consent to escrow.
    #[env::boxed]
    pub async fn save_consent(&mut self, consent: EscrowConsent) -> Result<(), Failure> {
        self.profile.consent = consent;
        let change = |profile: &mut ClientProfile| {
            profile.consent = consent;
            Ok(())
        };
        ClientProfile::change(&self.env, change).await
    }

    /// Deposits the key ring and its custody with the orchestrators, unless this process has already done so.
    #[env::boxed]
    pub async fn deposit_key_ring(&mut self) -> Result<Custody, Failure> {
        let configuration = self.configure().await?;
        let custody = self.custody(self.trusted_escrow_terms(&configuration).as_ref())?;
        if self.deposited_custody() != Some(custody) {
            self.send_key_ring(&configuration).await?;
        }
        Ok(custody)
    }

    /// The custody of the last acknowledged deposit.
    pub fn deposited_custody(&self) -> Option<Custody> {
        *self.deposited_custody.read()
    }

    /// Signs the key ring and its custody, and sends both to the orchestrators. If the machine consents to escrow, the
    /// ring key is also encrypted to the escrow key.
    pub(crate) async fn send_key_ring(&self, configuration: &ClientConfiguration) -> Result<(), Failure> {
        let terms = self.trusted_escrow_terms(configuration);
        let custody = self.custody(terms.as_ref())?;
        let author = self.profile.current_keys().author();
        let client = self.enrollment.client;
        let ring = self.repo_keys(configuration, &client).and_then(|keys| keys.wrapped_ring().cloned());
        let mut ring = ring.map_err(|error| Failure::internal(error.full_message()))?;
        if let Some(terms) = terms.filter(|_| custody.escrow.is_some()) {
            let fill = &mut |bytes: &mut [u8]| self.env.rng.fill(bytes);
            ring.escrow.push(terms.recipient().wrap_ring_key(&ring.key_certificate, &author.ring_key, fill)?);
        }
        let deposition = Deposition { client, ring, custody, more: Default::default() };
        let deposition = Signed::new(&author.signer, sign::DEPOSITION, codec::encode(&deposition));
        self.link.call(wire::DepositKeyRing { deposition }).await?;
        self.deposited_custody.write(|deposited| *deposited = Some(custody));
        Ok(())
    }

    /// The state of the client's keys that a deposit declares, such as whether the user has saved the recovery kit and
    /// which escrow key is in effect.
    fn custody(&self, terms: Option<&Escrow>) -> Result<Custody, Failure> {
        // Reload the profile: the user may have changed the consent or confirmed the kit since this process started.
        let (profile, ..) = ClientProfile::load_enrolled(&*self.env.disk)?;
        Ok(Custody {
            kit_kept: profile.current_keys().is_kit_confirmed()
                && profile.current_keys().is_same(self.profile.current_keys()),
            escrow: profile.consent.effective_key(terms.map(|terms| terms.key)),
            ownership: profile.consent.ownership,
            generation: self.welcome.newest_generation(),
        })
    }
}

#[cfg(test)]
mod tests {
    use protocol::{
        codec::blob::Blob,
        crypto::encryption::HybridKey,
        ids::{ClusterId, DomainId, EncryptionKey},
        time::UnixMillis,
    };

    use super::{Escrow, EscrowKey, terms_after_root_rotation};

    fn terms(key: u8, set_at: u64) -> Escrow {
        let key = EscrowKey(EncryptionKey([key; 32]));
        let terms = Escrow {
            cluster: ClusterId([1; 32]),
            domain: DomainId([2; 16]),
            key,
            binding: None,
            hybrid: None,
            set_at: Default::default(),
            more: Default::default(),
        };
        Escrow { set_at: UnixMillis(set_at), ..terms }
    }

    #[test]
    fn hybrid_key_outlasts_a_root_rotation() {
        let hybrid = |terms: Escrow, byte: u8| Escrow { hybrid: Some(HybridKey(Blob(vec![byte]))), ..terms };
        let followed = |offered: Escrow| terms_after_root_rotation(offered, Some(hybrid(terms(1, 10), 3)));
        assert_eq!(followed(terms(1, 0)), Some(hybrid(terms(1, 0), 3)), "the same key, from before the upgrade");
        assert_eq!(followed(terms(2, 9)), None, "an earlier key");
        assert_eq!(followed(terms(2, 11)), Some(terms(2, 11)));
        assert_eq!(followed(hybrid(terms(1, 9), 4)), Some(hybrid(terms(1, 9), 4)), "the new root's hybrid key");
        let other_domain = Escrow { domain: DomainId([3; 16]), ..terms(2, 9) };
        assert_eq!(followed(other_domain.clone()), Some(other_domain));
    }
}
