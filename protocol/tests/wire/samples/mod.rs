//! Samples of every wire message, made from fixed keys and numbers.

mod copies;
mod fleet;
mod floors;
mod health;
mod history;
mod holds;
mod keys;
mod leadership;
mod locks;
mod recovery;
mod replica;
mod report;
mod retention;
mod runs;

use protocol::{
    codec,
    crypto::{
        aead::Cipher,
        encryption::{DecryptionKey, EncryptedBox, encrypt_to},
        sign::{self, Signed, Signer},
    },
    failure::{Code, Failure},
    format::{
        commit::CommitFacts,
        keys::{Generation, IndexKeys, KeeperKey},
        kit::Kit,
    },
    ids::*,
    names::{ObjectName, ObjectPrefix},
    record::{
        reconcile::{Content, FANOUT, Part, Prefix, Probe, fingerprint_of_hashes, fingerprint_of_parts},
        *,
    },
    replicated::{
        audit::{Act, AuditEntry},
        cluster_version::{ClusterVersions, Statement},
        ledger::{self, Charter, Item, TimeCheck},
        *,
    },
    time::UnixMillis,
    token::{Token, Welcome as TokenWelcome},
    wire::{self, Answer, Envelope, Reply, Request},
};

pub fn root() -> Signer {
    Signer::from_seed(&[1; 32])
}

pub fn admin() -> Signer {
    Signer::from_seed(&[2; 32])
}

pub fn cluster() -> ClusterId {
    ClusterId::of_root(&root().public())
}

pub fn token() -> Token {
    Token::new([3; 32], root().public(), 300, vec!["192.0.2.1:7400".into(), "[2001:db8::1]:7400".into()])
}

pub const RELEASE: [u8; 32] = [4; 32];

pub fn welcome() -> TokenWelcome {
    let generation = |number, cipher, secret| Generation { number, cipher, secret: [secret; 32] };
    let generations = vec![generation(0, Cipher::ChaCha20Poly1305, 5), generation(1, Cipher::Aes256Gcm, 6)];
    TokenWelcome { generations, index: IndexKeys::new([7; 32]), more: Default::default() }
}

pub fn sealing() -> DecryptionKey {
    DecryptionKey::from_seed(&[8; 32])
}

pub const DOMAIN: DomainId = DomainId([0x21; 16]);
pub const SEALED_INFO: &[u8] = b"info";
pub const SEALED_PLAINTEXT: &[u8] = b"plaintext";

pub fn sealed_box() -> EncryptedBox {
    encrypt_to(&sealing().public(), SEALED_INFO, SEALED_PLAINTEXT, &mut |bytes| bytes.fill(9)).unwrap()
}

pub fn lease_id() -> LeaseId {
    LeaseId { incarnation: 1, index: 0x0102_0304 }
}

pub fn object() -> ObjectName {
    ObjectName { lease: lease_id(), hash: Sha256([0xaa; 32]) }
}

pub fn keyset() -> Keyset {
    Keyset {
        name: "example".into(),
        admins: vec![Admin::new("ann", admin().public())],
        orchestrators: vec![Orchestrator {
            name: "one".into(),
            key: PublicKey([0x11; 32]),
            sealing: EncryptionKey([0x12; 32]),
            voter: 0x1234_5678_9abc_def0,
            address: "192.0.2.1:7400".into(),
            public: None,
            more: Default::default(),
        }],
        founds: true,
        release_key: None,
        more: Default::default(),
    }
}

pub fn terms() -> TokenTerms {
    TokenTerms {
        token: token().id(),
        name: "laptops".into(),
        uses: 3,
        expires: UnixMillis(1_800_000_000_000),
        domain: DOMAIN,
        tags: vec!["laptop".into()],
        welcome: token().encrypt_welcome(&RELEASE, &DOMAIN, &welcome()),
        recovery: None,
        more: Default::default(),
    }
}

/// Every payload that a record can have.
pub fn payloads() -> Vec<(&'static str, Payload)> {
    let domain = Domain {
        id: DOMAIN,
        name: "office".into(),
        repository: RepositoryId([0x22; 16]),
        trust: Trust::Untrusting,
        chunker: Chunker { min: 262_144, average: 1_048_576, max: 4_194_304 },
        codec: Codec::Zstd(-1),
        generation: 1,
        index: Hash([0x25; 32]),
        escrow: None,
        is_removed: false,
        more: Default::default(),
    };
    let storage = Storage {
        repository: RepositoryId([0x22; 16]),
        name: "s3".into(),
        endpoint: "https://s3.example.org".into(),
        region: "eu-1".into(),
        bucket: "backups".into(),
        prefix: "nuthatch".into(),
        virtual_host: true,
        ca_certificates: vec![vec![0x30, 0x03], vec![0x30]],
        credential: Hash([0x26; 32]),
        flags: 0,
        capacity: None,
        public: None,
        more: Default::default(),
    };
    let secret = SharedSecret {
        id: SecretId::StorageMinting(RepositoryId([0x22; 16])),
        boxes: vec![sealed_box()],
        more: Default::default(),
    };
    let first = vec![
        ("Keyset", Payload::Keyset(keyset())),
        ("Domain", Payload::Domain(domain)),
        ("Storage", Payload::Storage(storage)),
        ("Secret", Payload::Secret(secret)),
        ("Token", Payload::Token(terms())),
        ("TokenRevocation", Payload::TokenRevocation(Revocation::new(token().id(), "leaked"))),
        ("ClientRevocation", Payload::ClientRevocation(Revocation::new(ClientId([0x31; 16]), "lost"))),
        (
            "Address",
            Payload::Address(NodeAddress {
                node: NodeId([0x51; 16]),
                named: Some("one.example.org:7300".into()),
                seen: Some("192.0.2.9:7300".into()),
                earlier: None,
                more: Default::default(),
            }),
        ),
    ];
    [first, keys::payloads(), fleet::payloads(), history::payloads(), holds::payloads(), recovery::payloads()].concat()
}

pub fn record_of(payload: Payload) -> Record {
    Record::sign(&admin(), cluster(), Version { keyset: 2, counter: 300 }, payload)
}

pub fn subjects() -> Vec<Subject> {
    let mut subjects: Vec<_> = payloads().iter().map(|(_, payload)| payload.subject()).collect();
    subjects.push(Subject::Secret(SecretId::DomainIndex(DOMAIN)));
    // A subject from a newer program.
    subjects.extend(SubjectId::new(&[0x61, 0x62]).map(|id| Subject::Unknown { kind: 70, id }));
    subjects
}

/// A record that is short enough to print.
pub fn record() -> Record {
    record_of(Payload::ClientRevocation(Revocation::new(ClientId([0x31; 16]), "lost")))
}

pub fn keys() -> ClientKeys {
    ClientKeys { tls: PublicKey([0x41; 32]), commit: PublicKey([0x42; 32]), sealing: EncryptionKey([0x43; 32]) }
}

fn kit() -> Kit {
    Kit([0x45; 32])
}

fn key_certificate(keys: &ClientKeys) -> Signed {
    kit().issue_first_certificate(PublicKey([0x46; 32]), ClientId::of_key(&keys.tls), keys.commit)
}

pub fn redemption() -> Redemption {
    let name = "laptop-7".into();
    let key_certificate = key_certificate(&keys());
    let more = Default::default();
    Redemption {
        cluster: cluster(),
        token: token().id(),
        keys: keys(),
        key_certificate,
        name,
        exporter: [0x44; 32],
        more,
    }
}

pub fn signed_redemption() -> Signed {
    Signed::new(&token().signer(), sign::REDEMPTION, codec::encode(&redemption()))
}

pub fn commit_facts() -> CommitFacts {
    CommitFacts {
        lease: lease_id(),
        object: object(),
        sequence: 2,
        previous: Some(SnapshotId([0x51; 32])),
        series: SeriesId([0x57; 16]),
        complete: false,
        segments: vec![ObjectName { hash: Sha256([0xbb; 32]), ..object() }],
        bytes_stored: 1 << 33,
    }
}

pub fn commands() -> Vec<(&'static str, Command)> {
    let client = ClientId::of_key(&keys().tls);
    let first = vec![
        ("Admit", Command::AdmitKeyset { keyset: record().signed().clone() }),
        ("Redeem", Command::RedeemToken { terms: record().signed().clone(), redemption: signed_redemption() }),
        (
            "Grant",
            Command::GrantLease {
                client,
                repository: RepositoryId([0x22; 16]),
                series: SeriesId([0x57; 16]),
                attempt: AttemptId([0x58; 16]),
                after: Some(lease_id()),
            },
        ),
        ("Commit", Command::Commit { client, commit: commit_facts() }),
        ("Close", Command::CloseLease { client, lease: lease_id() }),
        ("Acknowledge", Command::AcknowledgeToken { client, token: token().id() }),
        (
            "Claim",
            Command::ClaimPublisher { node: NodeId([0x61; 16]), repository: RepositoryId([0x22; 16]), domain: DOMAIN },
        ),
        ("Publish", Command::PublishSegments { publication: publication(client) }),
        (
            "Doubt",
            Command::MarkSuspect { repository: RepositoryId([0x22; 16]), domain: DOMAIN, objects: vec![suspect()] },
        ),
        ("Found", Command::BeginRebuild { charter: charter() }),
        ("Import", Command::ImportItems { from: 3, items: items() }),
        ("Witness", Command::AppendAudit { record: record().signed().clone() }),
        ("Raise", Command::RaiseVersion { level: 2, statements: vec![statement()] }),
        (
            "NoteBackup",
            Command::NoteBackup {
                backup: LedgerBackup { at: UnixMillis(1_700_000_000_000), applied: 258, clients: 1, snapshots: 2 },
            },
        ),
        ("SetTime", Command::SetTime { check: time_check() }),
        (
            "EndDoubt",
            Command::ClearSuspect {
                repository: RepositoryId([0x22; 16]),
                domain: DOMAIN,
                objects: vec![suspect().key],
            },
        ),
        ("Appear", Command::RecordPresence { client, presence: presence() }),
        ("Separate", Command::SeparateClone { client, separation: separation() }),
        ("Keep", Command::StoreKeeperKey { client, keeper: KeeperKey([0x91; 32]) }),
        ("Attest", Command::RecordAttest { client, repository: RepositoryId([0x22; 16]), attest: attest() }),
    ];
    [
        first,
        keys::commands(),
        fleet::commands(),
        retention::commands(),
        history::commands(),
        holds::commands(),
        copies::commands(),
        recovery::commands(),
        report::commands(),
    ]
    .concat()
}

fn suspect() -> Suspect {
    Suspect { key: ObjectPrefix::Pack(DOMAIN).object(object()), is_missing: true }
}

/// A signed statement of supported cluster versions.
pub fn statement() -> Signed {
    Statement { cluster: cluster(), levels: ClusterVersions { first: 1, last: 2 }, more: Default::default() }
        .sign(&admin())
}

fn presence() -> Presence {
    Presence { last: Some(MarkerId([0x59; 16])), next: MarkerId([0x5a; 16]), host: "laptop".into() }
}

fn machine() -> Machine {
    Machine { host: "attic".into(), since: UnixMillis(1_700_000_000_000), seen: UnixMillis(1_700_000_100_000) }
}

fn separation() -> Signed {
    let client = ClientId([0x31; 16]);
    let keys = ClientKeys { tls: admin().public(), ..keys() };
    let marker = Some(MarkerId([0x59; 16]));
    let key_certificate = key_certificate(&keys);
    let name = "laptop-2".into();
    let warrant = root().sign(sign::WARRANT, &keys.tls.0);
    let more = Default::default();
    let separation = Separation { cluster: cluster(), client, marker, keys, key_certificate, name, warrant, more };
    Signed::new(&admin(), sign::SEPARATION, codec::encode(&separation))
}

pub fn time_check() -> Signed {
    TimeCheck { cluster: cluster(), now: UnixMillis(1_700_000_000_000), more: Default::default() }.sign(&root())
}

/// The charter for a rebuild from `items`.
pub fn charter() -> Signed {
    let items = items();
    let digest = items.iter().fold(ledger::EMPTY_DIGEST, |before, item| ledger::extend_digest(&before, item));
    Charter { cluster: cluster(), incarnation: 2, items: items.len() as u64, digest, more: Default::default() }
        .sign(&root())
}

/// One of each piece of a ledger.
pub fn items() -> Vec<Item> {
    let repository = RepositoryId([0x22; 16]);
    let domain = DOMAIN;
    let client = ClientId::of_key(&keys().tls);
    let segment = NewSegment { name: object(), rows: 300, first: 1, last: u32::MAX };
    vec![
        Item::Client { enrollment: enrollment(), welcomed: true, keepers: vec![KeeperKey([0x91; 32])] },
        Item::Snapshot(snapshot()),
        Item::Left { client, repository, lease: lease_id() },
        Item::Own { repository, domain, client, name: object() },
        Item::Published { repository, domain, scope: Some(client), run: lease_id(), segment },
        Item::Suspect { repository, domain, suspect: suspect(), epoch: 3, own: Some(client) },
        Item::Lost { repository, domain, client, lease: lease_id() },
        Item::Leap { from: UnixMillis(1_700_000_000_000), to: UnixMillis(2_000_000_000_000) },
        Item::Reading { decided: UnixMillis(2_000_000_000_001), clock: UnixMillis(1_700_000_000_000) },
    ]
}

fn attest() -> Attest {
    let lacking = IncompleteSnapshot { snapshot: SnapshotId([0xaa; 32]), chunks: 300, never_stored: true };
    Attest { through: 7, epoch: 3, again: true, lacking: vec![lacking] }
}

fn snapshot() -> SnapshotRecord {
    SnapshotRecord {
        id: SnapshotId([0xaa; 32]),
        client: ClientId::of_key(&keys().tls),
        repository: RepositoryId([0x22; 16]),
        at: UnixMillis(1_700_000_000_000),
        epoch: 2,
        commit: commit_facts(),
        adopted: vec![lease_id()],
        more: Default::default(),
    }
}

fn publication(client: ClientId) -> Publication {
    Publication {
        claim: lease_id(),
        repository: RepositoryId([0x22; 16]),
        domain: DOMAIN,
        scope: Some(client),
        segments: vec![NewSegment { name: object(), rows: 300, first: 1, last: u32::MAX }],
        covers_own: vec![(client, object())],
        covers: vec![ObjectName { hash: Sha256([0xbb; 32]), ..object() }],
        repairs: vec![(client, lease_id())],
    }
}

pub fn entry() -> Entry {
    let commands = commands().into_iter().map(|(_, command)| command).skip(2).take(7).collect();
    Entry { at: Some(UnixMillis(1_700_000_000_000)), commands }
}

fn enrollment() -> Enrollment {
    Enrollment {
        client: ClientId::of_key(&keys().tls),
        keys: keys(),
        kit: kit().public_keys(),
        certificate_number: 1,
        name: "laptop-7".into(),
        token: token().id(),
        domain: DOMAIN,
        tags: vec!["laptop".into()],
        at: UnixMillis(1_700_000_000_000),
        former: Some(Former { client: ClientId([0x31; 16]), until: lease_id() }),
        more: Default::default(),
    }
}

fn lease() -> Lease {
    let parent = ParentSnapshot { id: SnapshotId([0x51; 32]), object: object(), epoch: 2 };
    Lease {
        id: lease_id(),
        repository: RepositoryId([0x22; 16]),
        domain: DOMAIN,
        granted: UnixMillis(1_700_000_000_000),
        expires: UnixMillis(1_700_007_200_000),
        view: View {
            epoch: 3,
            index: 258,
            own: vec![object()],
            shared: vec![SharedSegment { name: object(), first: 1, last: u32::MAX, private: true }],
            left: vec![lease_id()],
            suspects: vec![SuspectObject { name: object(), epoch: 3, is_segment: true }],
            more: Default::default(),
        },
        parent: Some(parent),
        parent_complete: None,
        series: SeriesId([0x57; 16]),
        previous: Some(SnapshotId([0x51; 32])),
        sequence: 2,
    }
}

pub fn outcomes() -> Vec<(&'static str, Outcome)> {
    let first = vec![
        ("Admitted", Ok(Applied::Admitted(300))),
        ("Redeemed", Ok(Applied::Redeemed(enrollment()))),
        ("Granted", Ok(Applied::Granted(lease()))),
        ("Committed", Ok(Applied::Committed(SnapshotId([0x51; 32])))),
        ("Closed", Ok(Applied::Closed)),
        ("Acknowledged", Ok(Applied::Acknowledged)),
        ("Claimed", Ok(Applied::Claimed(lease_id()))),
        ("Published", Ok(Applied::Published)),
        ("Doubted", Ok(Applied::SuspectMarked(3))),
        ("Imported", Ok(Applied::Imported(3))),
        ("Witnessed", Ok(Applied::AuditAppended)),
        ("Raised", Ok(Applied::VersionRaised(2))),
        ("BackupNoted", Ok(Applied::BackupNoted)),
        ("TimeSet", Ok(Applied::TimeSet(UnixMillis(1_700_000_000_000)))),
        ("DoubtEnded", Ok(Applied::SuspectCleared)),
        ("Appeared", Ok(Applied::PresenceRecorded(Clones { others: vec![machine()], are_concurrent: true }))),
        ("Separated", Ok(Applied::Separated(enrollment()))),
        ("Kept", Ok(Applied::KeeperKeyStored)),
        ("Attested", Ok(Applied::Attested)),
    ];
    [first, keys::outcomes(), vec![("Noted", Ok(Applied::Noted))], copies::outcomes()].concat()
}

pub fn failures() -> Vec<(&'static str, Failure)> {
    use Code::*;
    [Retry, Fenced, Denied, Invalid, Corrupt, Internal, NotFound, Superseded, Unavailable]
        .into_iter()
        .map(|code| {
            let name = match code {
                Retry => "Retry",
                Fenced => "Fenced",
                Denied => "Denied",
                Invalid => "Invalid",
                Corrupt => "Corrupt",
                Internal => "Internal",
                NotFound => "NotFound",
                Superseded => "Superseded",
                Unavailable => "Unavailable",
            };
            (name, Failure::new(code, "why"))
        })
        .collect()
}

/// One of each act.
fn audit() -> Vec<AuditEntry> {
    let record = record();
    let signed = Act::Signed {
        author: *record.author(),
        name: "ann".into(),
        subject: record.subject(),
        version: record.version(),
        hash: *record.hash(),
        record: Some(record.signed().clone()),
    };
    let at = UnixMillis(1_700_000_000_000);
    let set_back = Act::TimeSet { from: UnixMillis(2_000_000_000_000), to: at };
    let separated =
        Act::Separated { from: ClientId([0x31; 16]), client: ClientId([0x32; 16]), name: "laptop-2".into() };
    let voters = Act::Voters(vec![NodeId([0x61; 16])]);
    let acts = [signed, voters, Act::Rebuilt(2), Act::ClusterVersion(2), set_back, separated];
    (4..).zip(acts).map(|(number, act)| AuditEntry { number, at, act }).collect()
}

fn inspection() -> wire::Inspection {
    let backup = wire::BackupStatus {
        at: Some(UnixMillis(1_700_000_000_000)),
        applied: 258,
        clients: 1,
        snapshots: 2,
        trouble: Some("s3: it did not answer in time".into()),
        full: vec!["s3".into()],
    };
    wire::Inspection {
        agent: "nuthatch/0.1.0".into(),
        voter: 7,
        readiness: wire::Readiness::Unfit,
        why: "why".into(),
        incarnation: 2,
        importing: true,
        backup: Some(backup),
    }
}

fn client_status() -> wire::ClientStatus {
    wire::ClientStatus {
        connected: true,
        snapshots: 2,
        newest: Some(UnixMillis(3)),
        lease: Some(lease_id()),
        machines: vec![machine()],
        ..wire::ClientStatus::new(enrollment())
    }
}

/// Every request and the reply that answers it.
pub fn calls() -> Vec<(Request, Reply)> {
    let signed = || record().signed().clone();
    let range = Prefix::ALL.child(7).and_then(|range| range.child(1)).expect("two digits");
    let probe = Probe { range, fingerprint: fingerprint_of_hashes(&[Hash([0x71; 32])]) };
    let below = vec![fingerprint_of_parts(&[Hash([0x72; 32])]); FANOUT];
    let parts = vec![
        Part { range: Prefix::ALL, content: Content::Parts(below) },
        Part { range, content: Content::Hashes(vec![Hash([0x71; 32])]) },
    ];
    let repository = RepositoryId([0x22; 16]);
    let key = ObjectPrefix::Pack(DOMAIN).object(object());
    let card = wire::NodeCard { sealing: EncryptionKey([0x12; 32]), voter: 7 };
    let snapshot = snapshot();
    let put_ticket = wire::PutTicket {
        path: "/backups/nuthatch/x".into(),
        len: 16 << 20,
        hash: Sha256([0xaa; 32]),
        headers: vec![("if-none-match".into(), "*".into())],
        expires: UnixMillis(1_700_000_900_000),
    };
    let read_ticket = wire::ReadTicket { url: "https://s3.example.org/x?y".into(), expires: UnixMillis(1) };
    let node = NodeId([0x61; 16]);
    let peer =
        wire::PeerStatus { node, name: "one".into(), address: "192.0.2.1:7400".into(), alive: true, voter: false };
    let status = wire::NodeStatus {
        node,
        keyset: 1,
        leader: Some(7),
        term: 2,
        applied: 258,
        decided: UnixMillis(1),
        clock: UnixMillis(2),
        records: Hash([0x71; 32]),
        records_count: 9,
        peers: vec![peer],
        clients_connected: 3,
        client_bytes_received: 4096,
        voters: vec![node],
        leases_overdue: 1,
        tokens_overused: 2,
        segments_waiting: 3,
        suspect_objects: 4,
        time_ahead: Some(wire::TimeAhead { clients: 1, snapshots: 2, leases: 3 }),
        clients_shared: 1,
        health_issues: Vec::new(),
        records_backed_up: None,
        storages: None,
        has_alert_target: None,
        acknowledging_voters: None,
        target_ids: None,
        more: Default::default(),
    };
    let token_status = wire::TokenStatus {
        token: token().id(),
        name: "laptops".into(),
        domain: DOMAIN,
        uses: 2,
        redeemed: 2,
        expires: UnixMillis(4),
        revoked: true,
        refused: Some(wire::TokenRefusals { count: 3, last_at: UnixMillis(5), last_name: "thief".into() }),
    };
    let decision =
        wire::ProposalResult { index: 258, outcomes: vec![Ok(Applied::Closed), Err(Failure::fenced("why"))] };
    let token_id = token().id();
    let is_later = |subject: &Subject| {
        use Subject::{AdminSecrets, ClientName, MemberSecrets, Order, Person, Policies, Policy, Target};
        matches!(subject, MemberSecrets(_) | AdminSecrets(_) | Policies | Policy(_) | Target(_) | Person(_) | Order(_))
            || matches!(subject, ClientName(_) | Subject::EscrowExport)
            || matches!(subject, Subject::Silence(_) | Subject::AcceptedImports(_) | Subject::ReleasedHolds(_))
    };
    let first_subjects = subjects().into_iter().filter(|it| !is_later(it)).collect();
    let first = vec![
        (
            wire::Hello { agent: "nuthatch/0.1.0".into() }.into(),
            Reply::Welcome(wire::Welcome {
                agent: "nuthatch/0.1.0".into(),
                card,
                keyset: Some(signed()),
                proof: Hash([0x73; 32]),
            }),
        ),
        (wire::Adopt { keyset: signed(), root: root().public(), proof: Hash([0x74; 32]) }.into(), Reply::Adopted(())),
        (wire::Redeem { redemption: signed_redemption() }.into(), Reply::Redeemed(enrollment())),
        (
            wire::GetEnrollmentSecret { token: token_id }.into(),
            Reply::EnrollmentSecret(wire::EnrollmentSecret { value: RELEASE, terms: terms() }),
        ),
        (wire::Acknowledge { token: token_id }.into(), Reply::Acknowledged(())),
        (wire::Configure {}.into(), Reply::Configured(vec![signed()])),
        (
            wire::Grant {
                repository,
                series: SeriesId([0x57; 16]),
                attempt: AttemptId([0x58; 16]),
                after: Some(lease_id()),
            }
            .into(),
            Reply::Granted(lease()),
        ),
        (
            wire::MintPuts { lease: lease_id(), repository, objects: vec![wire::PutRequest { key, len: 16 << 20 }] }
                .into(),
            Reply::MintedPuts(vec![put_ticket]),
        ),
        (wire::MintGets { repository, objects: vec![key] }.into(), Reply::MintedGets(vec![read_ticket])),
        (wire::Commit { repository, commit: commit_facts() }.into(), Reply::Committed(SnapshotId([0xaa; 32]))),
        (wire::Close { lease: lease_id() }.into(), Reply::Closed(())),
        (
            wire::ListSnapshots { client: Some(ClientId([0x31; 16])), after: Some(SnapshotId([0x51; 32])) }.into(),
            Reply::Snapshots(wire::Page { items: vec![snapshot], more: true }),
        ),
        (wire::Submit { records: vec![signed()] }.into(), Reply::Submitted(())),
        (
            wire::PutEnrollmentSecret { token: token_id, value: RELEASE, expires: UnixMillis(5) }.into(),
            Reply::EnrollmentSecretStored(()),
        ),
        (wire::Status {}.into(), Reply::StatusIs(status)),
        (
            wire::ListClients { after: Some(ClientId([0x31; 16])) }.into(),
            Reply::Clients(wire::Page { items: vec![client_status()], more: false }),
        ),
        (
            wire::GetRecords { subjects: first_subjects, after: Some((Subject::Keyset, root().public())), all: true }
                .into(),
            Reply::Records(wire::Page { items: vec![signed()], more: false }),
        ),
        (wire::Raft { to: 7, message: vec![1, 2, 3] }.into(), Reply::RaftResponse(vec![4, 5])),
        (wire::Propose { commands: entry().commands }.into(), Reply::Proposed(decision)),
        (wire::ReadIndex {}.into(), Reply::ReadIndexIs(258)),
        (wire::Push { records: vec![signed()] }.into(), Reply::Pushed(())),
        (wire::Reconcile { probes: vec![probe] }.into(), Reply::Reconciled(parts)),
        (wire::Fetch { hashes: vec![Hash([0x71; 32])] }.into(), Reply::Fetched(vec![signed()])),
        (
            wire::ListTokens { after: Some(TokenId([0x41; 32])) }.into(),
            Reply::Tokens(wire::Page { items: vec![token_status], more: false }),
        ),
        (wire::GetView { repository }.into(), Reply::Surveyed(lease().view)),
        (wire::Report { repository, objects: vec![key] }.into(), Reply::Reported(vec![key])),
        (
            wire::GetPromise { voter: 7 }.into(),
            Reply::Recalled(Some(wire::Promise { term: 2, candidate: 7, index: 258 })),
        ),
        (wire::BeginRebuild { charter: charter() }.into(), Reply::RebuildBegun(3)),
        (wire::Import { from: 3, items: items() }.into(), Reply::Imported(10)),
        (wire::Inspect {}.into(), Reply::Inspected(inspection())),
        (wire::ListAudit { after: 3 }.into(), Reply::Audit(wire::Page { items: audit(), more: true })),
        (wire::Watch { seen: wire::Watch::edition(&[signed()]) }.into(), Reply::Watched(Some(vec![signed()]))),
        (
            wire::GetVersions {}.into(),
            Reply::Versions(wire::SupportedVersions {
                levels: ClusterVersions { first: 1, last: 2 },
                active: Some(1),
                statement: Some(statement()),
            }),
        ),
        (
            wire::GetDiagnostics {}.into(),
            Reply::Diagnostics(wire::NodeDiagnostics {
                disk: Some(wire::DiskSpaceReport {
                    directory: "/var/lib/nuthatch".into(),
                    free: 1 << 30,
                    total: 1 << 35,
                }),
                unreachable: vec![wire::Unreachable { storage: "main".into(), why: "no answer".into() }],
            }),
        ),
        (wire::SetTime { check: time_check() }.into(), Reply::TimeSet(UnixMillis(1_700_000_000_000))),
        (
            wire::CheckStorage { repository }.into(),
            Reply::CheckedStorage(wire::SuspectSummary { epoch: 3, objects: 258 }),
        ),
        (wire::Moved { to: "192.0.2.9:7300".into() }.into(), Reply::Noted(())),
        (
            wire::RecordPresence { presence: presence() }.into(),
            Reply::PresenceRecorded(Clones { others: vec![machine()], are_concurrent: true }),
        ),
        (wire::Separate { separation: separation() }.into(), Reply::Separated(enrollment())),
        (wire::StoreKeeperKey { keeper: KeeperKey([0x91; 32]) }.into(), Reply::KeeperKeyStored(())),
        (
            wire::ListAttests { after: Some((ClientId([0x31; 16]), repository)), lacking: true }.into(),
            Reply::Attests(wire::Page {
                items: vec![ClientAttest { client: ClientId([0x31; 16]), repository, attest: attest() }],
                more: false,
            }),
        ),
    ];
    [
        first,
        keys::calls(),
        fleet::calls(),
        retention::calls(),
        history::calls(),
        copies::calls(),
        health::calls(),
        recovery::calls(),
        report::calls(),
        floors::calls(),
        leadership::calls(),
        replica::calls(),
        runs::calls(),
        locks::calls(),
    ]
    .concat()
}

pub fn envelope(request: Request) -> Envelope {
    Envelope { timeout_ms: 5000, request }
}

/// All encoded samples, by name.
pub fn all() -> Vec<(String, Vec<u8>)> {
    let mut all = vec![
        ("token/text".into(), token().to_text().into_bytes()),
        ("token/welcome".into(), codec::encode(&welcome())),
        ("token/welcome sealed".into(), token().encrypt_welcome(&RELEASE, &DOMAIN, &welcome())),
        ("sealed/box".into(), codec::encode(&sealed_box())),
        ("record/signed".into(), codec::encode(record().signed())),
        ("record/hash".into(), record().hash().0.to_vec()),
        ("redemption/body".into(), codec::encode(&redemption())),
        ("redemption/signed".into(), codec::encode(&signed_redemption())),
        ("entry".into(), codec::encode(&entry())),
        ("name/lease".into(), lease_id().to_string().into_bytes()),
        ("name/object".into(), object().to_string().into_bytes()),
    ];
    let mut add = |kind: &str, name: &str, bytes: Vec<u8>| all.push((format!("{kind}/{name}"), bytes));
    for (name, payload) in payloads() {
        add("record", name, codec::encode(record_of(payload).signed()));
    }
    for subject in subjects() {
        add("subject", &format!("{subject:?}"), codec::encode(&subject));
    }
    for (name, command) in commands() {
        add("command", name, codec::encode(&command));
    }
    for (name, outcome) in outcomes() {
        add("outcome", name, codec::encode(&outcome));
    }
    for (name, bytes) in [
        keys::others(),
        fleet::others(),
        retention::others(),
        history::others(),
        copies::others(),
        health::others(),
        recovery::others(),
        floors::others(),
        replica::others(),
        runs::others(),
        locks::others(),
    ]
    .concat()
    {
        add("keys", name, bytes);
    }
    for (name, failure) in failures() {
        add("failure", name, codec::encode::<Answer>(&Err(failure)));
    }
    for (request, reply) in calls() {
        let name = request.name();
        add("reply", name, codec::encode::<Answer>(&Ok(reply)));
        add("request", name, codec::encode(&envelope(request)));
    }
    all
}
