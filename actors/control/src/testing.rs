//! A small cluster for tests: keys from numbers, records signed by them.
//!
//! `node/tests/cli/cures` includes this file too, so it uses only the public interface of this crate.

use std::{collections::BTreeMap, sync::OnceLock};

use protocol::{
    codec,
    crypto::sign::{self, Signed, Signer},
    format::{commit::CommitFacts, kit::Kit},
    ids::{
        AttemptId, ClientId, ClusterId, DomainId, EncryptionKey, LeaseId, PublicKey, RepositoryId, SeriesId, Sha256,
        TokenId,
    },
    names::{ObjectName, ObjectPrefix},
    record::{Admin, Keyset, Orchestrator, Payload, Record, Revocation, SignedRecord, Storage, TokenTerms, Version},
    replicated::{Applied, ClientKeys, Command, Entry, Lease, Outcome, Redemption, Suspect},
    time::UnixMillis,
};

use super::{Ledger, ledger::PartKey, policy::Policies};

pub const ROOT: u8 = 1;
pub const ADMINS: [u8; 2] = [10, 11];
pub const ORCHESTRATORS: [u8; 3] = [20, 21, 22];
pub const DOMAIN: DomainId = DomainId([7; 16]);
pub const INCARNATION: u32 = 3;

pub fn signer(number: u8) -> Signer {
    Signer::from_seed(&[number; 32])
}

pub fn key(number: u8) -> PublicKey {
    // Every id of a client or cluster needs a key, and deriving it costs more than most commands do.
    static KEYS: [OnceLock<PublicKey>; 256] = [const { OnceLock::new() }; 256];
    *KEYS[usize::from(number)].get_or_init(|| signer(number).public())
}

pub fn cluster() -> ClusterId {
    ClusterId::of_root(&key(ROOT))
}

pub fn repository(number: u8) -> RepositoryId {
    RepositoryId([number; 16])
}

/// A storage of the first repository, without copies.
pub fn storage_named(name: &str) -> Storage {
    Storage {
        repository: repository(1),
        name: name.into(),
        endpoint: "https://s3.example.org".into(),
        region: "here".into(),
        bucket: name.into(),
        prefix: String::new(),
        virtual_host: false,
        ca_certificates: Vec::new(),
        credential: protocol::ids::Hash::of(name.as_bytes()),
        flags: 0,
        capacity: None,
        public: None,
        more: Default::default(),
    }
}

/// A record with the counter `number` under the first keyset. For a keyset, `number` is its own number.
pub fn record(author: u8, number: u64, payload: Payload) -> Record {
    let version = match payload {
        Payload::Keyset(_) => Version::first(number),
        _ => Version { keyset: 1, counter: number },
    };
    Record::sign(&signer(author), cluster(), version, payload)
}

pub fn keyset_of(admins: &[u8], orchestrators: &[u8]) -> Keyset {
    Keyset {
        name: "test".into(),
        admins: admins.iter().map(|&number| Admin::new(format!("admin {number}"), key(number))).collect(),
        orchestrators: orchestrators
            .iter()
            .map(|&number| Orchestrator {
                name: format!("orchestrator {number}"),
                key: key(number),
                sealing: EncryptionKey([number; 32]),
                voter: u64::from(number),
                address: format!("127.0.0.1:{number}"),
                public: None,
                more: Default::default(),
            })
            .collect(),
        founds: true,
        release_key: None,
        more: Default::default(),
    }
}

pub fn keyset(version: u64) -> Record {
    record(ROOT, version, Payload::Keyset(keyset_of(&ADMINS, &ORCHESTRATORS)))
}

/// The key of the token of this number.
pub fn token_signer(number: u8) -> Signer {
    signer(100 + number)
}

pub fn token(number: u8) -> TokenId {
    TokenId(token_signer(number).public().0)
}

pub fn terms(number: u8, uses: u32, expires: u64) -> TokenTerms {
    TokenTerms {
        token: token(number),
        name: format!("token {number}"),
        uses,
        expires: UnixMillis(expires),
        domain: DOMAIN,
        tags: vec!["tag".into()],
        welcome: vec![1, 2, 3],
        recovery: None,
        more: Default::default(),
    }
}

pub fn terms_record(author: u8, version: u64, terms: TokenTerms) -> SignedRecord {
    record(author, version, Payload::Token(terms)).signed().clone()
}

/// The keys of the client of this number.
pub fn keys(number: u8) -> ClientKeys {
    ClientKeys { tls: key(200 + number), commit: key(150 + number), sealing: EncryptionKey([number; 32]) }
}

pub fn client(number: u8) -> ClientId {
    ClientId::of_key(&keys(number).tls)
}

/// The first key certificate of a client with these keys.
pub fn key_certificate(keys: &ClientKeys) -> Signed {
    Kit([5; 32]).issue_first_certificate(key(ROOT), ClientId::of_key(&keys.tls), keys.commit)
}

pub fn redemption(token_number: u8, keys: ClientKeys, name: &str) -> Signed {
    let key_certificate = key_certificate(&keys);
    let name = name.into();
    let redemption = Redemption {
        cluster: cluster(),
        token: token(token_number),
        keys,
        key_certificate,
        name,
        exporter: [9; 32],
        more: Default::default(),
    };
    Signed::new(&token_signer(token_number), sign::REDEMPTION, codec::encode(&redemption))
}

pub fn revocation(author: u8, client_number: u8) -> Record {
    record(author, 1, Payload::ClientRevocation(Revocation::new(client(client_number), "lost")))
}

pub fn entry(at: u64, commands: Vec<Command>) -> Entry {
    Entry { at: Some(UnixMillis(at)), commands }
}

/// Applies one command as the next entry.
pub fn apply(ledger: &mut Ledger, at: u64, command: Command) -> Outcome {
    let index = ledger.applied_index().map_or(1, |applied| applied + 1);
    let before = ledger.clone();
    let outcome = ledger.apply(index, &entry(at, vec![command])).remove(0);
    assert_eq!(ledger.contradictions(&before), [""; 0]);
    outcome
}

pub fn redeem(terms: SignedRecord, redemption: Signed) -> Command {
    Command::RedeemToken { terms, redemption }
}

/// A ledger before its first entry.
pub fn empty() -> Ledger {
    Ledger::new(cluster(), key(ROOT), INCARNATION)
}

/// A model of the ledger on disk, to which only changed parts are written.
#[derive(Debug, Default)]
pub struct Stored(BTreeMap<PartKey, Vec<u8>>);

impl Stored {
    pub fn new(ledger: &Ledger) -> Self {
        let mut stored = Self::default();
        stored.follow(None, ledger);
        stored
    }

    pub fn follow(&mut self, before: Option<&Ledger>, now: &Ledger) {
        for (key, bytes) in now.parts_changed_since(before) {
            let was = match &bytes {
                Some(bytes) => self.0.insert(key, bytes.clone()),
                None => self.0.remove(&key),
            };
            assert_ne!(was, bytes, "{key:?} has not changed");
        }
    }

    pub fn parts(&self) -> &BTreeMap<PartKey, Vec<u8>> {
        &self.0
    }

    pub fn read(&self) -> Ledger {
        let mut ledger = empty();
        for (key, bytes) in &self.0 {
            ledger.load_part(key, bytes).unwrap();
        }
        ledger
    }
}

/// A ledger with its first keyset.
pub fn admitted() -> Ledger {
    let mut ledger = empty();
    apply(&mut ledger, 1, Command::AdmitKeyset { keyset: keyset(1).signed().clone() }).unwrap();
    ledger
}

/// A ledger in which the clients below `count` are enrolled by token 99.
pub fn enrolled(count: u8) -> Ledger {
    let mut ledger = admitted();
    let terms = terms_record(ADMINS[0], 1, terms(99, 100, 1_000_000));
    for number in 0..count {
        let redemption = redemption(99, keys(number), &format!("client {number}"));
        apply(&mut ledger, 1, redeem(terms.clone(), redemption)).unwrap();
    }
    ledger
}

/// A lease request with an attempt id that this ledger has not seen.
pub fn fresh_grant(ledger: &Ledger, number: u8, repository_number: u8) -> Command {
    let mut attempt = [0; 16];
    attempt[..8].copy_from_slice(&ledger.applied_index().unwrap_or_default().to_le_bytes());
    Command::GrantLease {
        client: client(number),
        repository: repository(repository_number),
        series: series_id(0),
        attempt: AttemptId(attempt),
        after: None,
    }
}

pub fn grant(ledger: &mut Ledger, number: u8, repository_number: u8) -> Lease {
    let command = fresh_grant(ledger, number, repository_number);
    match apply(ledger, 1, command) {
        Ok(Applied::Granted(lease)) => lease,
        other => panic!("{other:?}"),
    }
}

pub fn object(lease: LeaseId, salt: u8) -> ObjectName {
    let mut hash = *blake3::hash(&codec::encode(&lease)).as_bytes();
    hash[0] = salt;
    ObjectName { lease, hash: Sha256(hash) }
}

/// An index segment that was not in the storage.
pub fn missing_segment(name: ObjectName) -> Suspect {
    Suspect { key: ObjectPrefix::Index(DOMAIN).object(name), is_missing: true }
}

/// A pack that was not there.
pub fn missing(name: ObjectName) -> Suspect {
    Suspect { key: ObjectPrefix::Pack(DOMAIN).object(name), is_missing: true }
}

pub fn series_id(number: u8) -> SeriesId {
    SeriesId([number; 16])
}

/// A commit that fits its lease, with one segment.
pub fn commit_of(lease: &Lease, complete: bool) -> CommitFacts {
    CommitFacts {
        lease: lease.id,
        object: object(lease.id, 0),
        sequence: lease.sequence,
        previous: lease.previous,
        series: lease.series,
        complete,
        segments: vec![object(lease.id, 1)],
        bytes_stored: 1000,
    }
}

/// The records of these policies in their order, and last that of their index.
pub fn policy_records(number: u64, policies: &Policies) -> Vec<Record> {
    use protocol::record::{Policy, PolicyIndex};
    let mut index = PolicyIndex { number, ..PolicyIndex::default() };
    let mut records = Vec::new();
    for (salt, (selector, layer)) in (0..).zip(policies) {
        let policy = Policy { salt: [salt; 16], layer: layer.clone(), more: Default::default() };
        index.policies.insert(selector.clone(), policy.hash());
        records.push(record(ADMINS[0], 0, Payload::Policy(policy)));
    }
    records.push(record(ADMINS[0], number, Payload::Policies(index)));
    records
}

/// The cluster versions that brought some rules, as the stored logs have them.
pub mod versions {
    pub const HISTORY: u8 = 6;
    pub const COPIES: u8 = 8;
    pub const RECOVERY: u8 = 9;
    pub const FLOORS: u8 = 9;
    pub const COPY_DAMAGE: u8 = 10;
    pub const RUNS: u8 = 10;
    pub const REPLACEMENTS: u8 = 11;
    pub const PERSON_CLAIMS: u8 = 12;
    pub const HYBRID_BOXES: u8 = 12;
    pub const RELISTING: u8 = 12;
    pub const RETURNED_PACKS: u8 = 12;
}

/// Raises a ledger to the newest cluster version.
pub fn raise(ledger: &mut Ledger) {
    raise_to(ledger, protocol::replicated::cluster_version::ClusterVersions::OWN.last);
}

/// Raises a ledger to cluster version `last`.
pub fn raise_to(ledger: &mut Ledger, last: u8) {
    use protocol::replicated::cluster_version::{ClusterVersions, Statement};
    let statement = Statement { cluster: cluster(), levels: ClusterVersions::OWN, more: Default::default() };
    let statements: Vec<_> = ORCHESTRATORS.iter().map(|node| statement.sign(&signer(*node))).collect();
    for level in ledger.cluster_version() + 1..=last {
        apply(ledger, 1, Command::RaiseVersion { level, statements: statements.clone() }).unwrap();
    }
}

/// A layer with these changes, in which a field may be written as `FIELD@JOB`.
pub fn layer_with_jobs(changes: &[&str]) -> protocol::record::Layer {
    use super::policy::{FieldChange, JobKey};

    let mut layer = protocol::record::Layer::default();
    for change in changes {
        let (key, edit) = change.split_at(change.find(['+', '=']).unwrap());
        let JobKey { field, job } = JobKey::parse(key).unwrap();
        let mut single = protocol::record::Layer::default();
        FieldChange::apply_all(&[FieldChange::parse(&format!("{field}{edit}")).unwrap()], &mut single, None, None);
        layer.settings.extend(single.settings.into_values().map(|setting| (JobKey::of(field, &job), setting)));
    }
    layer
}

/// A series of a named job.
pub fn series_of_job(job: &str) -> SeriesId {
    series_id(0).in_job(&job.parse().unwrap())
}

/// Commits a complete snapshot of client 0 to a series.
pub fn back_up_in(ledger: &mut Ledger, series: SeriesId, millis: u64) -> protocol::ids::SnapshotId {
    let Command::GrantLease { client, repository, attempt, after, .. } = fresh_grant(ledger, 0, 1) else {
        unreachable!()
    };
    let grant = Command::GrantLease { client, repository, series, attempt, after };
    let Ok(Applied::Granted(lease)) = apply(ledger, millis, grant) else { panic!("no lease") };
    apply(ledger, millis, Command::Commit { client, commit: commit_of(&lease, true) }).unwrap();
    ledger.newest_complete_backup(&client).unwrap().id
}
