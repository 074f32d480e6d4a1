//! Client recovery and key rotation: a machine takes over a client's identity with new keys, which the recovery kit or
//! a recovery token signs.
//!
//! Invariant: an orchestrator's answer is trusted only after the kit has decrypted a key ring whose key certificate the
//! kit itself signed; that certificate names the root key. `recovery_token` has the rule for tokens. The new keys are
//! saved before they are used, and decrypt everything that the old ones did.

mod reader;

use std::time::Duration;

use actors_net::{
    ClusterLink, KeepAlivePace, PeerConnection, QuicEndpoint, TrustAnchors, identity::NodeIdentity,
    wildcard_address_for,
};
use control::network::{
    address_book::{self, AddressBook},
    addresses,
};
use env::Env;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use protocol::{
    crypto::sign,
    failure::{Code, Failure},
    format::{
        escrow::{EscrowKey, OpenRing},
        kit::{KeyCertificate, Ring},
    },
    ids::PublicKey,
    kit_words::KitWords,
    recovery_token::RecoveryToken,
    replicated::{Enrollment, KitProof},
    wire,
};

use super::{
    clone_detection::CloneDetectionState,
    profile::MachineKeys,
    recovery_token::{DecryptedRing, TokenClient},
};
use crate::{Client, ClientProfile, REDEEM_TIMEOUT, REMEDY, RingOpener, configuration::ClientConfiguration, state};

/// The time allowed for finding an orchestrator, over all addresses and retries.
const FIND_TIMEOUT: Duration = Duration::from_secs(15);
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The secret that signs a client's new keys.
enum RecoveryApprover {
    Kit(KitWords),
    Token {
        token: RecoveryToken,
        /// The recovery key whose words were entered on this machine, which thereby consents to it.
        escrow: Option<EscrowKey>,
    },
}

/// A client that was found by its recovery kit or a recovery token, and can be taken over. Nothing has been changed
/// yet.
pub struct ClientRecovery {
    approver: RecoveryApprover,
    /// The orchestrators' information about the client.
    pub predecessor: wire::Predecessor,
    trust: TrustAnchors,
    key_certificate: KeyCertificate,
    /// All of the client's past and current secrets.
    ring: Ring,
    /// The deposited rings that were decrypted for a token, with their keys.
    deposited_rings: Vec<OpenRing>,
}

impl ClientRecovery {
    /// Looks up a kit's client, at these addresses and at those in the local profile.
    #[env::boxed]
    pub async fn find_by_kit(env: &Env, words: &KitWords, addresses: &[String]) -> Result<Self, Failure> {
        let local_trust = Self::local_profile(env, &words.client_prefix())?.map(|profile| profile.trust());
        let all_addresses = addresses.iter().chain(local_trust.iter().flat_map(|local_trust| &local_trust.addresses));
        let all_addresses: Vec<String> =
            all_addresses.flat_map(|address| addresses::split_list(address)).map(str::to_owned).collect();
        let identity = NodeIdentity::of_client(env.rng.array(), env.rng.array());
        let endpoint = QuicEndpoint::bind(env, &identity, wildcard_address_for(&all_addresses), false)?;
        let deadline = env.clock.monotonic() + FIND_TIMEOUT;
        let recovery: Result<Self, Failure> = 'rounds: loop {
            let mut failures = Vec::new();
            let mut dials: FuturesUnordered<_> = all_addresses.iter().map(|address| dial(&endpoint, address)).collect();
            while let Some(dialed) = dials.next().await {
                match async { Self::prove_kit_to(&dialed?, words, local_trust.as_ref()).await }.await {
                    Ok(recovery) => break 'rounds Ok(recovery),
                    Err(failure) => failures.push(failure),
                }
            }
            if let Some(refusal) = failures.iter().find(|failure| failure.code != Code::Retry) {
                break Err(refusal.clone());
            }
            if env.clock.monotonic() >= deadline || all_addresses.is_empty() {
                break Err(unreachable_error(&failures));
            }
            env.clock.sleep(RETRY_DELAY).await;
        };
        endpoint.close().await;
        let mut recovery = recovery?;
        // The next link finds out whose the other addresses are.
        let mut entries = address_book::merge(&recovery.trust.addresses, addresses);
        entries.extend(address_book::unlisted(addresses, &entries));
        recovery.trust.addresses = entries;
        Ok(recovery)
    }

    /// Prepares a new kit for the client that is enrolled on this machine.
    #[env::boxed]
    pub async fn of_this_machine(env: &Env, token: &RecoveryToken) -> Result<Self, Failure> {
        let (profile, ..) = ClientProfile::load_enrolled(&*env.disk)?;
        if profile.trust().root != token.0.root {
            return Err(Failure::denied(
                "this token belongs to another cluster: ask an admin of this machine's cluster",
            ));
        }
        let client = Self::find_by_token(env, token).await?;
        let opened = client.ring_from_profile(&profile)?;
        Ok(Self::approved_by_token(client, opened, None))
    }

    /// Looks up the client of a recovery token. Fails if the token is read-only, or another client is enrolled here.
    #[env::boxed]
    pub async fn find_by_token(env: &Env, token: &RecoveryToken) -> Result<TokenClient, Failure> {
        let client = TokenClient::find(env, token).await?;
        if !client.recovery_terms.may_replace {
            return Err(Failure::denied(format!(
                "this token only allows reading the snapshots of {:?}: ask an admin for one that was created without \
                 --read-only",
                client.name()
            )));
        }
        Self::local_profile(env, &client.recovery_terms.client.0)?;
        Ok(client)
    }

    /// Prepares the replacement of a token's client with keys that decrypt its current ring.
    pub fn with_keys(client: TokenClient, opener: &RingOpener) -> Result<Self, Failure> {
        let opened = client.decrypt_rings(opener)?;
        if opened.certificate.number != client.recovery_terms.certificate {
            return Err(Failure::denied(format!(
                "{:?} has got new keys that these do not decrypt, so they can only read its older snapshots. If it \
                 still uses escrow, get its keys from escrow again; otherwise use its current recovery kit",
                client.name()
            )));
        }
        let escrow = match opener {
            RingOpener::Kit(words) => words.escrow_key(),
            // A file does not prove which escrow key has decrypted it.
            RingOpener::Escrow(_) => None,
        };
        Ok(Self::approved_by_token(client, opened, escrow))
    }

    fn approved_by_token(client: TokenClient, opened: DecryptedRing, escrow: Option<EscrowKey>) -> Self {
        Self {
            approver: RecoveryApprover::Token { token: client.token, escrow },
            predecessor: client.predecessor,
            trust: client.trust,
            key_certificate: opened.certificate,
            ring: opened.ring,
            deposited_rings: opened.deposited_rings,
        }
    }

    /// The local profile, if its client's id starts with `prefix`. Fails if another client is enrolled here.
    fn local_profile(env: &Env, prefix: &[u8]) -> Result<Option<ClientProfile>, Failure> {
        let Some(profile) = ClientProfile::load(&*env.disk)? else { return Ok(None) };
        match (&profile.enrollment, &profile.welcome) {
            _ if profile.client().0.starts_with(prefix) => Ok(Some(profile)),
            (Some(enrollment), Some(_)) => Err(Failure::invalid(format!(
                "{} holds the keys of {:?}, but this kit or token belongs to another client. If this machine is to \
                 become that client, stop its agent, move this directory aside, and run the command again. Keep the \
                 directory, because its keys decrypt the snapshots that were made with it",
                env.disk.location(),
                enrollment.name
            ))),
            // The keys of an unfinished enrollment have encrypted nothing and can be discarded.
            _ => Ok(None),
        }
    }

    /// Proves possession of the kit to one orchestrator, and verifies its answer. An answer that fails verification
    /// gives a retryable failure, so that another orchestrator can be asked.
    async fn prove_kit_to(
        peer: &PeerConnection,
        words: &KitWords,
        local_trust: Option<&TrustAnchors>,
    ) -> Result<Self, Failure> {
        let kit = words.kit();
        let proof =
            KitProof { client: words.client_prefix(), exporter: peer.export_keying_material(wire::KIT_EXPORTER)? };
        let predecessor =
            peer.call(wire::FindClient { proof: kit.sign(sign::KIT_PROOF, &proof) }, REDEEM_TIMEOUT).await;
        peer.close();
        Self::verify_answer(words, *predecessor?, peer, local_trust)
            .map_err(|failure| Failure::retry(format!("{}: {failure}", peer.address())))
    }

    /// Verifies an orchestrator's answer by decrypting its key ring with the kit. The trust anchors start from
    /// `local_trust`, or else from the root key in the ring's certificate.
    fn verify_answer(
        words: &KitWords,
        predecessor: wire::Predecessor,
        peer: &PeerConnection,
        local_trust: Option<&TrustAnchors>,
    ) -> Result<Self, Failure> {
        let kit = words.kit();
        let key = kit.ring_key(&KeyCertificate::verify(&predecessor.ring.key_certificate)?);
        let (key_certificate, mut ring) = predecessor
            .ring
            .decrypt(&key.ok_or_else(|| Failure::corrupt("it sent the key ring of another recovery kit"))?)?;
        let mut trust = local_trust.cloned().unwrap_or_else(|| TrustAnchors::new(key_certificate.root, 0, Vec::new()));
        let configuration = ClientConfiguration::of_domain(predecessor.records.clone(), &trust, &ring.domain.id)?;
        if let Some((number, keyset)) = configuration.records.keyset() {
            trust.keyset_floor = number;
            trust.later_root = keyset.later_root();
        }
        let mut book = AddressBook::default();
        book.update_from_records(&configuration.records);
        book.record_handshake(peer.key(), peer.address());
        trust.addresses = book.entries(&trust.addresses);
        let mut secrets = ring.domain_secrets();
        configuration.add_generations(key_certificate.client, &kit.decryption_key(), &mut secrets);
        ring.add_domain_secrets(&secrets);
        Ok(Self {
            approver: RecoveryApprover::Kit(words.clone()),
            predecessor,
            trust,
            key_certificate,
            ring,
            deposited_rings: Vec::new(),
        })
    }

    /// Whether this machine will consent to a recovery key, because its words were entered here.
    pub fn keeps_escrow(&self) -> bool {
        matches!(self.approver, RecoveryApprover::Token { escrow: Some(_), .. })
    }

    /// Whether this machine has the client's current keys.
    pub fn has_current_keys(&self, env: &Env) -> bool {
        ClientProfile::load_enrolled(&*env.disk)
            .is_ok_and(|(profile, ..)| profile.public_keys().commit == self.key_certificate.commit)
    }

    /// Whether this machine has replaced this kit by a new one.
    pub fn has_replaced_kit(env: &Env, words: &KitWords) -> bool {
        Self::has_new_kit_from(env, words.kit().public_keys().signing)
    }

    /// Whether this machine has got its current keys with this token.
    pub fn has_used_token(env: &Env, token: &RecoveryToken) -> bool {
        Self::has_new_kit_from(env, token.0.signer().public())
    }

    /// Fails unless the cluster still accepts this machine's keys. The profile does not show a later takeover or rebuild.
    #[env::boxed]
    pub async fn confirm_keys(env: &Env) -> Result<(), Failure> {
        let mut client = Client::open(env, KeepAlivePace::Busy)?;
        let answer = Box::pin(client.configure()).await.map(drop);
        let closed = client.close().await;
        answer.and(closed)
    }

    /// Whether this machine's current keys came with a new recovery kit, in a succession that `signer` has signed.
    fn has_new_kit_from(env: &Env, signer: PublicKey) -> bool {
        let signer_of = |profile: &ClientProfile| profile.current_keys().succession().map(|signed| signed.author);
        let has_new_kit =
            |profile: &ClientProfile| profile.current_keys().has_new_kit() && signer_of(profile) == Some(signer);
        ClientProfile::load_enrolled(&*env.disk).is_ok_and(|(profile, ..)| has_new_kit(&profile))
    }

    /// Gives the client new keys on this machine, and with `needs_new_kit` a new recovery kit. A token always brings a
    /// new kit. `lock_holder` names the holder of the backup lock.
    #[env::boxed]
    pub async fn replace_keys(&self, env: &Env, needs_new_kit: bool, lock_holder: &str) -> Result<Enrollment, Failure> {
        let _locks = (take_backup_lock(env, lock_holder)?, ClientProfile::lock_soon(env).await?);
        let mut ring = self.ring.clone();
        let local_profile = Self::local_profile(env, &self.key_certificate.client.0)?;
        if let Some(profile) = &local_profile {
            // Local secrets take precedence over the deposited ring, because backups were encrypted with them.
            let deposited_ring = ring.clone();
            ring.own = profile.current_keys().author().own_secrets;
            if let Some(welcome) = &profile.welcome {
                ring.generations = welcome.generations.clone();
                ring.index = welcome.index.clone();
            }
            ring.add_missing_keys(&deposited_ring);
            ring.add_former_identities(profile.former_identities());
        }
        self.add_former_identities(env, &mut ring, needs_new_kit).await;
        let secrets = ring.domain_secrets();
        let next_keys = match &self.approver {
            RecoveryApprover::Token { token, .. } => {
                MachineKeys::successor_by_token(&*env.rng, token, &self.key_certificate, ring)?
            }
            RecoveryApprover::Kit(words) => {
                let mut next_keys =
                    MachineKeys::successor_by_kit(&*env.rng, &words.kit(), &self.key_certificate, ring, needs_new_kit)?;
                // Keep a kit that the user has not confirmed yet: this may be its only copy.
                let has_unconfirmed_kit =
                    |profile: &ClientProfile| profile.current_keys().kit_words().as_ref() == Some(words);
                if !needs_new_kit && local_profile.as_ref().is_some_and(has_unconfirmed_kit) {
                    next_keys.set_kit(Some(words.kit()));
                }
                next_keys
            }
        };
        // Start without consent to escrow: a thief may have given the old machine's consent.
        let new_profile = || {
            ClientProfile::with_keys(next_keys.clone(), self.predecessor.status.enrollment.token, self.trust.clone())
        };
        let mut profile = local_profile.unwrap_or_else(new_profile);
        if let RecoveryApprover::Token { escrow: Some(key), .. } = self.approver {
            profile.consent.escrow = Some(key);
        }
        profile.welcome = Some(secrets);
        profile.update_trust(self.trust.clone());
        profile.save_pending_keys(Some(next_keys), &*env.disk)?;
        commit_succession(env, profile).await?.ok_or_else(|| Failure::internal("the new keys are missing"))
    }

    /// Resumes an interrupted succession. Returns `None` if there is none, or if it was superseded or denied.
    #[env::boxed]
    pub async fn resume(env: &Env, lock_holder: &str) -> Result<Option<Enrollment>, Failure> {
        let is_begun = |profile: &ClientProfile| profile.pending_keys().is_some_and(|next| next.succession().is_some());
        if !ClientProfile::load(&*env.disk)?.as_ref().is_some_and(is_begun) {
            return Ok(None);
        }
        let _locks = (take_backup_lock(env, lock_holder)?, ClientProfile::lock_soon(env).await?);
        let Some(profile) = ClientProfile::load(&*env.disk)? else { return Ok(None) };
        match commit_succession(env, profile).await {
            Err(failure) if matches!(failure.code, Code::Superseded | Code::Denied | Code::NotFound) => Ok(None),
            done => done,
        }
    }
}

async fn dial(endpoint: &QuicEndpoint, address: &str) -> Result<PeerConnection, Failure> {
    endpoint.redial_if_dns_is_slow(address, || endpoint.dial(address, None, KeepAlivePace::Busy, DIAL_TIMEOUT)).await
}

/// Commits the profile's pending succession, if there is one.
async fn commit_succession(env: &Env, mut profile: ClientProfile) -> Result<Option<Enrollment>, Failure> {
    let Some((next, succession)) = profile.pending_keys().and_then(|next| Some((next, next.succession()?.clone())))
    else {
        return Ok(None);
    };
    let trust = profile.trust();
    let endpoint = QuicEndpoint::bind(env, &next.identity(), wildcard_address_for(&trust.addresses), false)?;
    let link = ClusterLink::new(env, endpoint, trust, KeepAlivePace::Busy, REMEDY);
    // Get a second confirmation, because giving up the old keys cannot be undone.
    let committed = link.call_and_confirm(wire::ReplaceKeys { succession }).await;
    link.close().await;
    let enrollment = committed?;
    profile.update_trust(link.trust());
    profile.activate_pending_keys(enrollment.clone(), &*env.disk)?;
    CloneDetectionState::reset_markers(env).await;
    Ok(Some(enrollment))
}

fn take_backup_lock(env: &Env, lock_holder: &str) -> Result<impl Sized + use<>, Failure> {
    state::try_lock_backups(env, lock_holder)?
        .ok_or_else(|| Failure::retry("a backup of this machine is running: wait for it to finish"))
}

fn unreachable_error(failures: &[Failure]) -> Failure {
    let messages: Vec<&str> = failures.iter().map(|failure| failure.message.as_str()).collect();
    if messages.is_empty() {
        Failure::invalid(
            "this machine does not know the cluster's address: add --orchestrator HOST:PORT, as shown on the \
             recovery kit's page",
        )
    } else {
        Failure::retry(format!(
            "no orchestrator responds: {}. Any orchestrator will do, as long as the cluster has a quorum. If they \
             are lost, restore without them: nuthatch restore --kit-file - --from-storage",
            messages.join("; ")
        ))
    }
}
