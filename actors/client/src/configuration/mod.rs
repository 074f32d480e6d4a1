//! A client's configuration: the signed records that it fetches from an orchestrator and verifies.
//!
//! Invariant: every record is signed, directly or by hash, by the newest known root key or an admin of its keyset.
//! Every secret was encrypted or committed to by one of them (I1).

use std::{sync::Arc, time::Duration};

use actors_net::{PeerConnection, TrustAnchors};
use control::{
    RecordSet, orders,
    policy::{ClientAttributes, PolicyLayers, SelectedPolicies},
};
use protocol::{
    codec,
    crypto::encryption::DecryptionKey,
    failure::Failure,
    format::{
        escrow::Escrow,
        keys::{self, IndexKeys},
    },
    ids::{ClientId, DomainId, Hash, RepositoryId},
    record::{Committed, Domain, Payload, Record, SecretId, SignedRecord, Storage, Subject, Version},
    replicated::Enrollment,
    time::UnixMillis,
    token::Welcome,
    wire,
};

use super::policy::SignedPolicy;

/// The timeout for fetching records, which orchestrators serve from memory.
pub const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// A client's verified configuration.
pub struct ClientConfiguration {
    /// Its domain.
    pub domain: Domain,
    /// The storage for new backups.
    pub storage: Storage,
    /// Its policy and orders.
    pub policy: Arc<SignedPolicy>,
    /// The reason why the policy is unavailable. If set, the client can only read.
    pub policy_failure: Option<Failure>,
    /// All received records. Only the policies that the index names are verified.
    pub records: RecordSet,
    pub verified: VerifiedHashes,
}

/// Hashes of verified records. Most records do not change between fetches, and signature checks are slow.
#[derive(Debug, Clone, Default)]
pub struct VerifiedHashes(Vec<Hash>);

impl VerifiedHashes {
    /// Decodes the records and checks their signatures, except those of policies and of records verified before.
    fn open_records(&self, signed: Vec<SignedRecord>, trust: &TrustAnchors) -> Result<Vec<Record>, Failure> {
        let cluster = trust.cluster();
        // A policy counts only if the signed index names the hash of what it says.
        let is_policy = |record: &SignedRecord| matches!(record.unverified_subject(), Some(Subject::Policy(_)));
        let open = |record: SignedRecord| {
            if self.0.contains(&record.hash()) || is_policy(&record) {
                Record::decode_trusted(record, &cluster)
            } else {
                Record::verify(record, &cluster)
            }
        };
        Ok(signed.into_iter().map(open).collect::<Result<_, _>>()?)
    }
}

impl ClientConfiguration {
    /// Reads a domain's configuration, without policies.
    pub fn of_domain(signed: Vec<SignedRecord>, trust: &TrustAnchors, domain: &DomainId) -> Result<Self, Failure> {
        Self::without_policy(VerifiedHashes::default().open_records(signed, trust)?, trust, domain)
    }

    /// Builds a configuration with an empty policy. Fails if the keyset is outdated, or the domain or its storage has
    /// no valid record.
    fn without_policy(opened: Vec<Record>, trust: &TrustAnchors, domain: &DomainId) -> Result<Self, Failure> {
        let verified = VerifiedHashes(opened.iter().map(|record| *record.hash()).collect());
        let mut records = trust.empty_record_set();
        records.insert_all(opened);
        if records.keyset().is_none_or(|(number, _)| number < trust.keyset_floor) {
            return Err(Failure::denied("the orchestrator sent an outdated keyset: it is lagging or compromised"));
        }
        let domain = records.domain(domain).cloned().ok_or_else(|| no_valid_record("this client's domain"))?;
        let storage =
            records.storage(&domain.repository).cloned().ok_or_else(|| no_valid_record("the domain's storage"))?;
        let member = ClientAttributes { client: ClientId([0; 16]), domain: domain.id, tags: Vec::new() };
        let policy = Arc::new(SignedPolicy {
            index_number: 0,
            member,
            layers: PolicyLayers::default(),
            orders: Vec::new(),
            keyset_number: 0,
            release_key: None,
        });
        Ok(Self { domain, storage, policy, policy_failure: None, records, verified })
    }

    /// Reads a client's configuration, with its policies and currently valid orders.
    pub fn of_client(
        signed: Vec<SignedRecord>,
        verified: &VerifiedHashes,
        trust: &TrustAnchors,
        enrollment: &Enrollment,
        now: UnixMillis,
    ) -> Result<Self, Failure> {
        let (records, orders) = verified
            .open_records(signed, trust)?
            .into_iter()
            .partition(|record| !matches!(record.subject(), Subject::Order(_)));
        let without_policy = Self::without_policy(records, trust, &enrollment.domain)?;
        Ok(match without_policy.select_policy(enrollment, orders, now) {
            Ok((storage, policy)) => Self { storage, policy: Arc::new(policy), ..without_policy },
            Err(failure) => Self { policy_failure: Some(failure), ..without_policy },
        })
    }

    /// The storage and the policy that apply to a client, with those of the `orders` that are valid for it.
    fn select_policy(
        &self,
        enrollment: &Enrollment,
        orders: Vec<Record>,
        now: UnixMillis,
    ) -> Result<(Storage, SignedPolicy), Failure> {
        let records = &self.records;
        let selection = SelectedPolicies::of(&self.records, enrollment)?;
        let orders =
            orders.iter().filter_map(|order| orders::verify(order, records, &selection.attributes, now)).collect();
        let storage = selection.storage(records)?.clone();
        let layers = selection.layers();
        let (keyset, release_key) = records.keyset().map_or((0, None), |(number, keyset)| (number, keyset.release_key));
        Ok((
            storage,
            SignedPolicy {
                index_number: selection.revision,
                member: selection.attributes,
                layers,
                orders,
                keyset_number: keyset,
                release_key,
            },
        ))
    }

    /// The storage of a repository that the client uses or has used.
    pub fn storage_of(&self, repository: &RepositoryId) -> Result<&Storage, Failure> {
        self.records.storage(repository).ok_or_else(|| no_valid_record("the storage that holds this snapshot"))
    }

    /// The versions of the domain, the storages and, if followed, the policy index. An absent index has the lowest one.
    pub fn record_versions(&self) -> Vec<(Subject, Version)> {
        let storages = self.records.storages().map(|storage| Subject::Storage(storage.repository));
        let index = self.policy_failure.is_none().then_some(Subject::Policies);
        let subjects = [Subject::Domain(self.domain.id)].into_iter().chain(index).chain(storages);
        subjects
            .map(|subject| (subject, self.records.winner(&subject).map(Record::version).unwrap_or_default()))
            .collect()
    }

    /// The escrow terms in this or an earlier record of the domain, if the newest root key has signed them.
    pub fn escrow_terms(&self, record: &Domain) -> Option<Escrow> {
        record.verified_escrow(self.records.root()).filter(|terms| terms.domain == self.domain.id)
    }

    /// The domain's newest generation, capped at the last that the keyset allows.
    pub fn generation(&self) -> u32 {
        self.domain.generation.min(keys::last_generation(self.records.keyset().map_or(0, |(number, _)| number)))
    }

    /// Whether the domain has a newer secret or index key than those in `secrets`.
    pub fn has_newer_secrets_than(&self, secrets: &Welcome) -> bool {
        secrets.newest_generation() < self.generation()
            || secrets.index.newest().number < IndexKeys::number_of(self.generation())
    }

    /// Fetches the domain's index keys, and adds the caller's encrypted member secrets to the records.
    pub async fn fetch_secrets(&mut self, peer: &PeerConnection) -> Result<IndexKeys, Failure> {
        let wire::LaterSecrets { generations, index } = peer.call(wire::GetSecrets {}, FETCH_TIMEOUT).await?;
        let is_sealed = |record: &Record| matches!(record.subject(), Subject::MemberSecrets(_));
        let sealed = generations.and_then(|signed| self.records.open(signed).ok()).filter(is_sealed);
        self.records.insert_all(sealed);
        let id = SecretId::DomainIndex(self.domain.id);
        match Committed::from_bytes(&index).ok().filter(|index| index.hash(&id) == self.domain.index) {
            Some(index) => {
                let all: IndexKeys = codec::decode("index keys", index.secret())?;
                let allowed = all.iter().filter(|key| key.number <= IndexKeys::number_of(self.generation()));
                IndexKeys::from_keys(allowed.cloned().collect())
                    .ok_or_else(|| no_valid_record("the domain's index keys"))
            }
            None => Err(Failure::retry("the orchestrator's index keys do not match the domain's record")),
        }
    }

    /// Adds the generations that an admin has sealed for a member, if this key opens them.
    pub fn add_generations(&self, client: ClientId, key: &DecryptionKey, secrets: &mut Welcome) {
        if let Some(Payload::MemberSecrets(sealed)) =
            self.records.winner(&Subject::MemberSecrets(client)).map(Record::payload)
            && let Ok(mut generations) = sealed.decrypt(key, secrets)
        {
            generations.retain(|generation| generation.number <= self.generation());
            secrets.add_generations(&generations);
        }
    }
}

fn no_valid_record(what: &str) -> Failure {
    Failure::denied(format!(
        "the orchestrator sent no valid record of {what}: none is signed by an admin in the newest keyset"
    ))
}

#[cfg(test)]
pub(crate) mod tests;
