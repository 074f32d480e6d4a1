//! Manages a domain's secrets: sharing them among admins, delivering them to members, rotation and escrow.
//!
//! Invariant: a generation is committed to the log before it is distributed, and its record includes all earlier ones.
//! The domain record names it only once a majority of the orchestrators has the members' copies.

use control::RecordSet;
use protocol::{
    codec,
    crypto::{
        aead::Cipher,
        encryption::DecryptionKey,
        sign::{self, Signer},
    },
    failure::Failure,
    format::{
        escrow::{Escrow, EscrowRecipient},
        keys::{self, Generation, IndexKey, IndexKeys},
        recovery_key::BindingKey,
    },
    ids::{ClientId, DomainId, EncryptionKey, PublicKey, TokenId},
    limits,
    record::{
        AdminSecrets, Chunker, Codec, Committed, Domain, Keyset, MemberSecrets, Payload, Record, SecretId,
        SignedRecord, Storage, Subject, Trust, Version,
    },
    time::UnixMillis,
    token::Welcome,
    wire::{self, ClientStatus},
};
use zeroize::Zeroizing;

use super::{
    ClusterRoster, Operator,
    records::{next_version, split_into_batches},
};

/// The maximum number of attempts when other admins rotate concurrently.
const ROTATIONS_MAX: u32 = 8;
/// The increase of a domain record's version for each generation. It outranks any concurrent edits, so that they cannot
/// restore older index keys.
const GENERATION_STEP: u64 = 1 << 16;
/// In the version counter of a member's secrets, these low bits hold the time, and the rest the generation.
const TIME_BITS: u32 = 44;

/// The result of sending a domain's secrets to its members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretDelivery {
    /// The generation that was made, or else the newest.
    pub generation: u32,
    /// The number of members that it was sent to.
    pub member_count: usize,
    /// The names of those that were left out, since they are revoked.
    pub revoked_members: Vec<String>,
}

/// A domain's records, collected from a majority.
struct DomainRecords {
    roster: ClusterRoster,
    records: RecordSet,
    domain: Domain,
}

impl DomainRecords {
    /// The next version for a record about this subject, which outranks all known ones.
    fn next_version_for(&self, subject: Subject) -> Result<Version, Failure> {
        let present = self.records.winner(&subject).map(Record::version).unwrap_or_default();
        next_version(present, self.roster.keyset_record.version().keyset)
    }
}

/// A copy of the domain with this escrow, signed by the root.
pub(super) fn with_escrow(domain: &Domain, escrow: Option<Escrow>, root: &Signer) -> Domain {
    let mut domain = domain.clone();
    domain.escrow = escrow.map(|escrow| escrow.sign(root));
    domain
}

impl Operator {
    /// Generates the secrets of a new domain.
    pub fn make_secrets(&self, cipher: Cipher) -> Welcome {
        let first = Generation { number: 0, cipher, secret: self.env.rng.array() };
        Welcome { generations: vec![first], index: IndexKeys::new(self.env.rng.array()), more: Default::default() }
    }

    /// Adds a domain. Its secrets are encrypted to the admins, and its index key to the orchestrators.
    pub async fn add_domain(
        &self,
        name: &str,
        storage: &Storage,
        trust: Trust,
        codec: Codec,
        secrets: &Welcome,
    ) -> Result<Domain, Failure> {
        let id = DomainId(self.env.rng.array());
        let index_id = SecretId::DomainIndex(id);
        let index = index_commitment(secrets);
        let domain = Domain {
            id,
            index: index.hash(&index_id),
            name: name.into(),
            repository: storage.repository,
            trust,
            chunker: Chunker::default(),
            codec,
            generation: secrets.newest_generation(),
            escrow: None,
            is_removed: false,
            more: Default::default(),
        };
        let index = Payload::Secret(self.encrypt_for_orchestrators(index_id, &index).await?);
        let secrets = self.encrypt_for_admins(&self.keyset().await?.1, id, secrets)?;
        self.submit_with_unique_name(vec![Payload::Domain(domain.clone()), secrets, index]).await?;
        Ok(domain)
    }

    /// Encrypts a domain's secrets, obtained elsewhere, to all admins.
    pub async fn share_secrets(&self, domain: DomainId, secrets: &Welcome) -> Result<(), Failure> {
        self.submit(vec![self.encrypt_for_admins(&self.keyset().await?.1, domain, secrets)?]).await
    }

    /// The secrets of a domain. None if they were never sealed to admins.
    #[env::boxed]
    pub async fn domain_secrets(&self, domain: &Domain) -> Result<Option<Welcome>, Failure> {
        let call = wire::GetRecords { all: true, ..wire::GetRecords::about(vec![Subject::AdminSecrets(domain.id)]) };
        let mut records = self.trust().empty_record_set();
        records.insert_all(self.list_records(None, call).await?.into_iter().chain([self.keyset_record().await?]));
        decrypt_admin_secrets(&records, domain, &[self.signer.decryption_key()])
    }

    /// Encrypts every domain's secrets to the current admins and root. Returns the domains whose record does not name
    /// their newest generation.
    pub(super) async fn reencrypt_for_admins(&self, root: &Signer) -> Result<Vec<DomainId>, Failure> {
        let mut undelivered = Vec::new();
        let domains = self.records(Vec::new()).await?.into_iter().filter_map(|record| match record.subject() {
            Subject::Domain(id) => Some(id),
            _ => None,
        });
        for id in domains {
            let domain_records = self.fetch_domain_records(&id).await?;
            // One undecryptable domain must not block the others.
            let secrets = decrypt_admin_secrets(
                &domain_records.records,
                &domain_records.domain,
                &[root.decryption_key(), self.signer.decryption_key()],
            );
            let Ok(Some(secrets)) = secrets else { continue };
            let sealed = self.encrypt_for_admins(&domain_records.roster.keyset, id, &secrets)?;
            self.submit_to_majority(
                &domain_records.roster,
                vec![self.sign(domain_records.next_version_for(sealed.subject())?, sealed)],
            )
            .await?;
            if secrets.newest_generation() > domain_records.domain.generation {
                undelivered.push(id);
            }
        }
        Ok(undelivered)
    }

    /// Merges all admins' copies of each domain's secrets, and encrypts them to a keyset's admins. Any copy may have a
    /// generation that the others lack.
    pub(super) fn merge_admin_secrets(&self, records: &RecordSet, keyset: &Keyset, root: &Signer) -> Vec<Payload> {
        let keys = [root.decryption_key(), self.signer.decryption_key()];
        let sealed = |domain: &Domain| {
            self.encrypt_for_admins(keyset, domain.id, &decrypt_admin_secrets(records, domain, &keys).ok()??).ok()
        };
        records.domains().filter_map(sealed).collect()
    }

    /// Gives a domain a new generation and index key, which revoked members do not receive.
    #[env::boxed]
    pub async fn rotate_domain(&self, id: &DomainId) -> Result<SecretDelivery, Failure> {
        self.rotate_domain_without(id, &[], &[]).await
    }

    /// Does the same, and also leaves out the members whose recovery kits an attacker may have. A replacement gets the
    /// secrets from a later recovery token or delivery. The holders of the `recovery_tokens` get those of their clients.
    #[env::boxed]
    pub async fn rotate_domain_without(
        &self,
        id: &DomainId,
        withheld_from: &[ClientId],
        recovery_tokens: &[(ClientId, TokenId)],
    ) -> Result<SecretDelivery, Failure> {
        let domain_records = self.fetch_domain_records(id).await?;
        let mut secrets = self.decrypt_own_secrets(&domain_records)?;
        let keyset = domain_records.roster.keyset_record.version().keyset;
        let mut last_generation = secrets.newest_generation().max(keys::last_generation(keyset.saturating_sub(1)));
        for _ in 0..ROTATIONS_MAX {
            let next = self.next_generation(&secrets, last_generation, keyset)?;
            let sealed = self.encrypt_for_admins(&domain_records.roster.keyset, *id, &next)?;
            let proposed = self.sign(domain_records.next_version_for(sealed.subject())?, sealed);
            let committed_record = self.call(wire::Rotate { secrets: proposed.clone() }).await?;
            if committed_record == proposed {
                // Back the secret up before it is used, so that it survives the loss of all orchestrators. A rebuild
                // completes the delivery.
                self.submit_admin_secrets(&domain_records, &next).await?;
                self.await_ledger_backup().await?;
                let delivered = self.distribute_secrets(id, &next, withheld_from, recovery_tokens).await?;
                return Ok(SecretDelivery { generation: next.newest_generation(), ..delivered });
            }
            // The other admin's generation may already be in use, so it must be kept.
            probe::sometimes("another admin's rotation has come first");
            let mut theirs = self.trust().empty_record_set();
            theirs.insert_all([
                domain_records.roster.keyset_record.clone(),
                Record::verify(committed_record, &self.cluster)?,
            ]);
            let Some(Payload::AdminSecrets(sealed)) = theirs.winner(&Subject::AdminSecrets(*id)).map(Record::payload)
            else {
                return Err(Failure::retry("the list of admins has changed in the meantime: run the command again"));
            };
            if let Ok(theirs) = &sealed.decrypt(&self.signer.decryption_key()) {
                secrets.add_missing(theirs);
            }
            last_generation = last_generation.max(sealed.generation);
        }
        Err(Failure::retry("other admins are rotating this domain's secret: run the command again when they are done"))
    }

    /// Sends a domain's newest secrets to the members that lack them.
    #[env::boxed]
    pub async fn deliver_secrets(&self, id: &DomainId) -> Result<SecretDelivery, Failure> {
        let domain_records = self.fetch_domain_records(id).await?;
        let secrets = self.decrypt_own_secrets(&domain_records)?;
        if secrets.newest_generation() > domain_records.domain.generation {
            // A rotation was interrupted.
            self.submit_admin_secrets(&domain_records, &secrets).await?;
            self.await_ledger_backup().await?;
        }
        self.distribute_secrets(id, &secrets, &[], &[]).await
    }

    /// Sets or clears the escrow key to which a domain's members encrypt their keys. If it is the domain's key already,
    /// it stays a recovery key and keeps its hybrid key.
    #[env::boxed]
    pub async fn set_escrow(&self, id: &DomainId, key: Option<&EscrowRecipient>, root: &Signer) -> Result<(), Failure> {
        let domain_records = self.fetch_domain_records(id).await?;
        let escrow = key.map(|key| self.escrow_terms(&domain_records.domain, key, root));
        self.submit_escrow(&domain_records, escrow, root).await
    }

    /// Sets an escrow key as the domain's recovery key, for which members also store their keys in their commits.
    #[env::boxed]
    pub async fn set_recovery_key(
        &self,
        id: &DomainId,
        key: &EscrowRecipient,
        binding_key: &BindingKey,
        root: &Signer,
    ) -> Result<(), Failure> {
        let domain_records = self.fetch_domain_records(id).await?;
        let binding = binding_key.bind(id, &self.decrypt_own_secrets(&domain_records)?.generations);
        let binding = binding.ok_or_else(|| Failure::corrupt("the domain's secrets have no generation"))?;
        let escrow = Escrow { binding: Some(binding), ..self.escrow_terms(&domain_records.domain, key, root) };
        self.submit_escrow(&domain_records, Some(escrow), root).await
    }

    /// The terms for a key. They add to the domain's present terms if those name the same key.
    fn escrow_terms(&self, domain: &Domain, recipient: &EscrowRecipient, root: &Signer) -> Escrow {
        let present = domain.verified_escrow(&root.public()).filter(|present| present.key == recipient.key);
        let new = Escrow {
            cluster: self.cluster,
            domain: domain.id,
            key: recipient.key,
            binding: None,
            hybrid: None,
            set_at: Default::default(),
            more: Default::default(),
        };
        let terms = present.unwrap_or(new);
        match &recipient.hybrid {
            Some(hybrid) => Escrow { hybrid: Some(hybrid.clone()), ..terms },
            None => terms,
        }
    }

    async fn submit_escrow(
        &self,
        domain_records: &DomainRecords,
        mut escrow: Option<Escrow>,
        root: &Signer,
    ) -> Result<(), Failure> {
        self.check_root(root)?;
        let present = domain_records.domain.verified_escrow(&root.public());
        if escrow != present {
            // Members order the terms by this time, so it rises even if the clock has gone back.
            let earliest = UnixMillis(present.map_or(0, |present| present.set_at.0).saturating_add(1));
            escrow = escrow.map(|escrow| Escrow { set_at: self.env.clock.now().max(earliest), ..escrow });
        }
        let domain = with_escrow(&domain_records.domain, escrow, root);
        let version = domain_records.next_version_for(Subject::Domain(domain.id))?;
        self.submit_to_majority(&domain_records.roster, vec![self.sign(version, Payload::Domain(domain))]).await
    }

    /// Encrypts these secrets to the admins, and submits them to a majority.
    async fn submit_admin_secrets(&self, domain_records: &DomainRecords, secrets: &Welcome) -> Result<(), Failure> {
        let sealed = self.encrypt_for_admins(&domain_records.roster.keyset, domain_records.domain.id, secrets)?;
        // The version rises with the generation, so an admin's record with more generations wins in any order.
        let version =
            domain_records.next_version_for(sealed.subject())?.max(self.version_for_secrets(domain_records, secrets));
        self.submit_to_majority(&domain_records.roster, vec![self.sign(version, sealed)]).await
    }

    /// A version that is higher with a later generation, and within one at a later time.
    fn version_for_secrets(&self, domain_records: &DomainRecords, secrets: &Welcome) -> Version {
        let keyset = domain_records.roster.keyset_record.version().keyset;
        let generation = secrets.newest_generation().saturating_sub(keys::last_generation(keyset.saturating_sub(1)));
        let time = self.env.clock.now().0 & ((1 << TIME_BITS) - 1);
        Version { keyset, counter: (u64::from(generation) << TIME_BITS) | time }
    }

    /// Distributes secrets: first to members, then to the domain record and the orchestrators.
    async fn distribute_secrets(
        &self,
        id: &DomainId,
        secrets: &Welcome,
        withheld_from: &[ClientId],
        recovery_tokens: &[(ClientId, TokenId)],
    ) -> Result<SecretDelivery, Failure> {
        let domain_records = self.fetch_domain_records(id).await?;
        let secrets = &mut secrets.clone();
        // Another admin may have rotated it under another keyset.
        if let Ok(all) = &self.decrypt_own_secrets(&domain_records) {
            secrets.add_missing(all);
        }
        let roster = &domain_records.roster;
        let generation = secrets.newest_generation();
        let mut records = Vec::new();
        let clients = self.clients().await?.into_iter().filter(|client| client.enrollment.domain == *id);
        let (left_out, mut members): (Vec<_>, Vec<_>) = clients.partition(ClientStatus::is_permanently_revoked);
        members.retain(|member| !withheld_from.contains(&member.enrollment.client));
        members.retain(|member| member.custody.unwrap_or_default().generation != generation);
        for member in &members {
            records.push(self.encrypt_for_member(
                member,
                recovery_tokens,
                secrets,
                self.version_for_secrets(&domain_records, secrets),
            )?);
        }
        for batch in split_into_batches(records.into_iter()) {
            self.submit_to_majority(roster, batch).await?;
        }
        // Another admin may sign the domain's record at the same time, or a new keyset come with it.
        let mut tries = 0..ROTATIONS_MAX;
        while !self.advance_domain_record(id, secrets).await? {
            tries.next().ok_or_else(|| {
                Failure::retry("other admins are changing this domain at the same time: run `nuthatch domain deliver`")
            })?;
        }
        let left_out = left_out.into_iter().map(|client| client.enrollment.name).collect();
        Ok(SecretDelivery { generation, member_count: members.len(), revoked_members: left_out })
    }

    /// Advances the domain record to the newest generation. Returns true if it was already there or beyond. After a
    /// submission it returns false, so that the caller checks again whether the new record has won.
    async fn advance_domain_record(&self, id: &DomainId, secrets: &Welcome) -> Result<bool, Failure> {
        let domain_records = self.fetch_domain_records(id).await?;
        let Some(steps @ 1..) = secrets.newest_generation().checked_sub(domain_records.domain.generation) else {
            return Ok(true);
        };
        let index_id = SecretId::DomainIndex(*id);
        let index = index_commitment(secrets);
        let domain = Domain {
            generation: secrets.newest_generation(),
            index: index.hash(&index_id),
            ..domain_records.domain.clone()
        };
        let raised = |version: Version| Version {
            counter: version.counter.saturating_add(u64::from(steps) * GENERATION_STEP),
            ..version
        };
        let mut records = Vec::new();
        for payload in
            [Payload::Domain(domain), Payload::Secret(self.encrypt_for_orchestrators(index_id, &index).await?)]
        {
            records.push(self.sign(raised(domain_records.next_version_for(payload.subject())?), payload));
        }
        self.submit_to_majority(&domain_records.roster, records).await?;
        Ok(false)
    }

    /// Collects a domain's record, the admins' copies of its secrets and its index key from a majority of the
    /// orchestrators.
    async fn fetch_domain_records(&self, id: &DomainId) -> Result<DomainRecords, Failure> {
        let roster = self.roster().await?;
        let subjects =
            vec![Subject::Domain(*id), Subject::AdminSecrets(*id), Subject::Secret(SecretId::DomainIndex(*id))];
        let mut records = self.trust().empty_record_set();
        records.insert_all(
            self.records_from_majority(&roster, subjects).await?.into_iter().chain([roster.keyset_record.clone()]),
        );
        let domain = records.domain(id).cloned();
        let domain =
            domain.ok_or_else(|| Failure::retry("this domain has not reached a majority of the orchestrators yet"))?;
        Ok(DomainRecords { roster, records, domain })
    }

    fn decrypt_own_secrets(&self, domain_records: &DomainRecords) -> Result<Welcome, Failure> {
        let secrets =
            decrypt_admin_secrets(&domain_records.records, &domain_records.domain, &[self.signer.decryption_key()])?;
        secrets.ok_or_else(|| {
            Failure::not_found(format!("no admin holds the secrets of {:?}", domain_records.domain.name))
        })
    }

    /// Adds a generation with the number `last + 1`, and a new index key, to a copy of these secrets. Fails if the
    /// domain or the keyset has no generation left.
    fn next_generation(&self, secrets: &Welcome, last_generation: u32, keyset: u64) -> Result<Welcome, Failure> {
        let is_below_limit =
            secrets.generations.len() < limits::GENERATIONS_MAX && last_generation < keys::last_generation(keyset);
        let newest = match secrets.generations.last() {
            Some(newest) if is_below_limit => newest,
            _ => {
                return Err(Failure::invalid(
                    "this domain has reached the maximum number of key rotations: create a new domain",
                ));
            }
        };
        let mut next = secrets.clone();
        next.add_generations(&[Generation {
            number: last_generation + 1,
            cipher: newest.cipher,
            secret: self.env.rng.array(),
        }]);
        let index_key = IndexKey { number: IndexKeys::number_of(last_generation + 1), secret: self.env.rng.array() };
        if let Some(new) = &IndexKeys::from_keys(vec![index_key]) {
            next.index.add_missing(new);
        }
        Ok(next)
    }

    fn encrypt_for_admins(&self, keyset: &Keyset, domain: DomainId, secrets: &Welcome) -> Result<Payload, Failure> {
        let root = keyset.later_root().unwrap_or(self.trust().root);
        let keys: Vec<PublicKey> = keyset.admins.iter().map(|admin| admin.key).chain([root]).collect();
        // Skip invalid keys, such as mistyped ones.
        let recipients: Vec<EncryptionKey> = keys.iter().filter_map(|key| sign::to_x25519(key).ok()).collect();
        Ok(Payload::AdminSecrets(AdminSecrets::encrypt(domain, secrets, &recipients, &mut |bytes| {
            self.env.rng.fill(bytes)
        })?))
    }

    fn encrypt_for_member(
        &self,
        member: &ClientStatus,
        recovery_tokens: &[(ClientId, TokenId)],
        secrets: &Welcome,
        version: Version,
    ) -> Result<SignedRecord, Failure> {
        let enrollment = &member.enrollment;
        let fill = &mut |bytes: &mut [u8]| self.env.rng.fill(bytes);
        // A revoked machine's own key is left out, but its recovery kit can still decrypt.
        let mut recipients: Vec<EncryptionKey> = Vec::new();
        if !member.revoked {
            recipients.push(enrollment.keys.sealing);
        }
        recipients.push(enrollment.kit.opening);
        let tokens = recovery_tokens.iter().filter(|(client, _)| member.revoked && *client == enrollment.client);
        recipients.extend(tokens.filter_map(|(_, token)| sign::to_x25519(&PublicKey(token.0)).ok()));
        // A member with invalid keys must not block delivery to the others.
        let sealed = MemberSecrets::encrypt(enrollment.client, secrets, &recipients, fill)
            .or_else(|_| MemberSecrets::encrypt(enrollment.client, secrets, &[], fill))?;
        Ok(self.sign(version, Payload::MemberSecrets(sealed)))
    }
}

/// The domain record's commitment to the index keys. The salt derives from all secrets, so it binds them too and is the
/// same for every admin.
fn index_commitment(secrets: &Welcome) -> Committed {
    let salt = blake3::derive_key("nuthatch v2 index salt", &Zeroizing::new(codec::encode(secrets)));
    Committed::new(salt, codec::encode(&secrets.index))
}

/// Decrypts and merges the admins' copies of a domain's secrets. Returns None if there is no copy.
fn decrypt_admin_secrets(
    records: &RecordSet,
    domain: &Domain,
    keys: &[DecryptionKey],
) -> Result<Option<Welcome>, Failure> {
    let sealed = records.all_about(Subject::AdminSecrets(domain.id)).filter_map(|record| match record.payload() {
        Payload::AdminSecrets(sealed) => Some(sealed),
        _ => None,
    });
    let sealed: Vec<&AdminSecrets> = sealed.collect();
    let mut all: Vec<Welcome> =
        sealed.iter().filter_map(|sealed| keys.iter().find_map(|key| sealed.decrypt(key).ok())).collect();
    // On conflict, prefer the copy that matches the domain record's commitment.
    all.sort_by_key(|secrets| index_commitment(secrets).hash(&SecretId::DomainIndex(domain.id)) != domain.index);
    let all = all.into_iter().reduce(|mut all, more| {
        all.add_missing(&more);
        all
    });
    match all {
        None if sealed.is_empty() => Ok(None),
        Some(all) if all.newest_generation() >= domain.generation => Ok(Some(all)),
        _ if sealed.iter().all(|sealed| sealed.generation < domain.generation) => Err(Failure::retry(format!(
            "the newest secrets of {:?} have not reached this orchestrator yet",
            domain.name
        ))),
        _ => Err(Failure::denied(format!(
            "the secrets of {:?} are not encrypted for this admin: have `nuthatch admin add` run again for this admin",
            domain.name
        ))),
    }
}
