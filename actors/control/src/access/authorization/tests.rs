use std::collections::BTreeSet;

use protocol::{
    failure::Code,
    format::commit::CommitFacts,
    ids::{AttemptId, Hash, LeaseId, MarkerId, RepositoryId, SeriesId, TokenId},
    record::Payload,
    replicated::{Command, Presence},
    time::UnixMillis,
    wire::*,
};

use super::*;
use crate::testing::{
    self, ADMINS, ORCHESTRATORS, ROOT, client, enrolled, key, keys, keyset, keyset_of, record, revocation,
};

fn standing(records: &RecordSet, ledger: &Ledger, number_key: &PublicKey) -> CallerRole {
    CallerRole::of(records, ledger, number_key)
}

fn records() -> RecordSet {
    let mut records = RecordSet::new(testing::cluster(), key(ROOT));
    records.insert(keyset(1));
    records
}

#[test]
fn standing_comes_from_records_and_ledger() {
    let records = records();
    let ledger = enrolled(1);
    let of = |key: &PublicKey| standing(&records, &ledger, key);
    assert_eq!(of(&key(ORCHESTRATORS[1])), CallerRole::Orchestrator(NodeId::of_key(&key(ORCHESTRATORS[1]))));
    assert_eq!(of(&key(ADMINS[0])), CallerRole::Admin(key(ADMINS[0])));
    assert_eq!(of(&keys(0).tls), CallerRole::Client(client(0)));
    assert_eq!(of(&keys(1).tls), CallerRole::Unauthenticated);
    assert_eq!(of(&key(ROOT)), CallerRole::Unauthenticated, "the root signs keysets and never connects");
    assert_eq!(of(&keys(0).commit), CallerRole::Unauthenticated);
    let nothing = RecordSet::new(testing::cluster(), key(ROOT));
    let empty = Ledger::new(testing::cluster(), key(ROOT), 0);
    assert_eq!(standing(&nothing, &empty, &key(ADMINS[0])), CallerRole::Unauthenticated);
}

#[test]
fn a_revocation_counts_at_once_and_without_the_log() {
    let mut records = records();
    let ledger = enrolled(1);
    records.insert(revocation(ADMINS[0], 0));
    records.insert(revocation(ADMINS[0], 1));
    assert_eq!(standing(&records, &ledger, &keys(0).tls), CallerRole::Revoked);
    assert_eq!(standing(&records, &ledger, &keys(1).tls), CallerRole::Revoked, "not enrolled here yet");
}

#[test]
fn the_newest_keyset_counts_whichever_way_it_came() {
    let fewer = record(ROOT, 2, Payload::Keyset(keyset_of(&ADMINS[..1], &ORCHESTRATORS[..2])));
    let gone = [key(ADMINS[1]), key(ORCHESTRATORS[2])];
    let mut by_gossip = (records(), enrolled(0));
    let mut by_log = (records(), enrolled(0));
    by_gossip.0.insert(fewer.clone());
    testing::apply(&mut by_log.1, 1, Command::AdmitKeyset { keyset: fewer.signed().clone() }).unwrap();
    for key in gone {
        assert_ne!(standing(&records(), &enrolled(0), &key), CallerRole::Unauthenticated);
        assert_eq!(standing(&by_gossip.0, &by_gossip.1, &key), CallerRole::Unauthenticated);
        assert_eq!(standing(&by_log.0, &by_log.1, &key), CallerRole::Unauthenticated);
    }
}

/// The allowed callers of each request: O orchestrators, C clients, G guests, K readers, A admins, S unauthenticated
/// peers, V viewers, U operators, W the owner of client 0.
fn table() -> Vec<(Request, &'static str)> {
    let token = TokenId([1; 32]);
    let lease = LeaseId { incarnation: 0, index: 1 };
    let repository = RepositoryId([1; 16]);
    let signed = keyset(1).signed().clone();
    let object = testing::object(lease, 0);
    let commit = CommitFacts {
        lease,
        object,
        sequence: 1,
        previous: None,
        series: SeriesId([1; 16]),
        complete: true,
        segments: vec![],
        bytes_stored: 0,
    };
    let list = |client| Request::from(ListSnapshots { client, after: None });
    let review = |number, retention| Request::from(ReviewSnapshots { client: client(number), after: None, retention });
    vec![
        (Hello { agent: "test".into() }.into(), "OCGKASVUW"),
        (Adopt { keyset: signed.clone(), root: key(ROOT), proof: Hash::default() }.into(), "OCGKASVUW"),
        (GetVersions {}.into(), "OCGKASVUW"),
        (Redeem { redemption: signed.head.clone() }.into(), "CS"),
        (GetEnrollmentSecret { token }.into(), "C"),
        (Acknowledge { token }.into(), "C"),
        (Configure {}.into(), "CGK"),
        (Watch { seen: Hash([0; 32]) }.into(), "C"),
        (Grant { repository, series: SeriesId([1; 16]), attempt: AttemptId([2; 16]), after: None }.into(), "C"),
        (MintPuts { lease, repository, objects: vec![] }.into(), "C"),
        (MintGets { repository, objects: vec![] }.into(), "CGK"),
        (Commit { repository, commit }.into(), "C"),
        (Close { lease }.into(), "C"),
        (GetView { repository }.into(), "CGK"),
        (CheckStorage { repository }.into(), "C"),
        (Report { repository, objects: vec![] }.into(), "C"),
        (
            RecordPresence { presence: Presence { last: None, next: MarkerId([1; 16]), host: "host".into() } }.into(),
            "C",
        ),
        (Separate { separation: signed.head.clone() }.into(), "C"),
        (StoreKeeperKey { keeper: protocol::format::keys::KeeperKey([1; 32]) }.into(), "C"),
        (ListAttests { after: None, lacking: false }.into(), "CAVUK"),
        (list(None), "CGAVUK"),
        (list(Some(client(0))), "CAVUW"),
        (list(Some(client(1))), "AVU"),
        (Submit { records: vec![signed.clone()] }.into(), "A"),
        (PutEnrollmentSecret { token, value: [0; 32], expires: UnixMillis(1) }.into(), "OA"),
        (Status {}.into(), "OAVU"),
        (ListClients { after: None }.into(), "CAVUW"),
        (ListTokens { after: None }.into(), "AVU"),
        (GetRecords::about(vec![]).into(), "OAVUW"),
        (Raft { to: 1, message: vec![] }.into(), "O"),
        (Propose { commands: vec![] }.into(), "O"),
        (ReadIndex {}.into(), "O"),
        (Push { records: vec![] }.into(), "O"),
        (Reconcile { probes: vec![] }.into(), "O"),
        (Fetch { hashes: vec![Hash([0; 32])] }.into(), "O"),
        (GetPromise { voter: 1 }.into(), "O"),
        (protocol::wire::GetAcknowledgements {}.into(), "O"),
        (protocol::wire::ProbeStorages {}.into(), "O"),
        (protocol::wire::TakeOver {}.into(), "O"),
        (Moved { to: "192.0.2.9:7300".into() }.into(), "OA"),
        (BeginRebuild { charter: signed.head.clone() }.into(), "A"),
        (Import { from: 0, items: vec![] }.into(), "A"),
        (Inspect {}.into(), "OAVU"),
        (GetDiagnostics {}.into(), "OAVU"),
        (ListAudit { after: 0 }.into(), "A"),
        (SetTime { check: signed.head.clone() }.into(), "A"),
        (DepositKeyRing { deposition: signed.head.clone() }.into(), "C"),
        (FindClient { proof: signed.head.clone() }.into(), "CS"),
        (ReplaceKeys { succession: signed.head.clone() }.into(), "CS"),
        (ListTenures { client: client(0), after: 0 }.into(), "A"),
        (GetSecrets {}.into(), "CGK"),
        (Rotate { secrets: signed.clone() }.into(), "A"),
        (PutShare { offer: signed.head.clone() }.into(), "CA"),
        (ListShares {}.into(), "CG"),
        (GetPolicies {}.into(), "A"),
        (AmendPolicies { after: None, index: signed.clone() }.into(), "A"),
        (ListAmendments { after: 0 }.into(), "AVU"),
        (RecordRuns { report: Box::default() }.into(), "C"),
        (PutOrder { order: signed.clone() }.into(), "AUW"),
        (ListOrders { only: None, after: None }.into(), "AVUW"),
        (ListAlerts { after: None }.into(), "AVU"),
        (TestAlert { target: "ops".into() }.into(), "AU"),
        (GetReferral {}.into(), "OCGKASVUW"),
        (review(0, None), "CAVUWK"),
        (review(0, Some(Vec::new())), "AVUW"),
        (review(1, None), "AVU"),
        (MarkSnapshots { statement: signed.head.clone() }.into(), "AW"),
        (OrderPrune { statement: signed.head.clone() }.into(), "A"),
        (GetPruning {}.into(), "AVU"),
        (ListUsage { repository, after: None }.into(), "AVU"),
        (protocol::wire::GetUsageHistory { repository }.into(), "AVU"),
        (protocol::wire::CountRecords { repository }.into(), "AVU"),
        (protocol::wire::GetCopies {}.into(), "AVU"),
        (protocol::wire::TestLocks { repository, slot: 1 }.into(), "A"),
        (run_copy(false), "AU"),
        (run_copy(true), "A"),
        (protocol::wire::MintCopyGets { slot: 1, gets: MintGets { repository, objects: Vec::new() } }.into(), "CGK"),
        (protocol::wire::ListCopySegments { repository, slot: 1, after: None }.into(), "CGK"),
        (ReportProgress { backups: vec![] }.into(), "OC"),
        (protocol::wire::ReportRestores { restores: vec![] }.into(), "OC"),
        (protocol::wire::ListRuns { client: client(0) }.into(), "AVUW"),
        (protocol::wire::ListRuns { client: client(1) }.into(), "AVU"),
        (protocol::wire::FindByToken { proof: signed.head.clone(), after: 0 }.into(), "CS"),
        (protocol::wire::AdmitReader { admission: signed.head.clone() }.into(), "KS"),
        (get_report(), "AVU"),
        (read_replica(list(None)), "C"),
        (read_replica(list(Some(client(1)))), ""),
        (read_replica(review(0, None)), "C"),
        (read_replica(review(1, None)), ""),
        (read_replica(review(0, Some(Vec::new()))), ""),
    ]
}

fn read_replica(request: Request) -> Request {
    ReadReplica { query: ReplicaQuery::of(request).unwrap(), needs: None }.into()
}

fn get_report() -> Request {
    let period = protocol::wire::ReportPeriod { from: Default::default(), until: Default::default() };
    protocol::wire::GetReport { period, after: None }.into()
}

fn run_copy(prune: bool) -> Request {
    let request = protocol::replicated::CopyRequest { prune, read: false };
    protocol::wire::RunCopy { repository: RepositoryId([1; 16]), slot: 1, request }.into()
}

#[test]
fn permissions_match_the_table() {
    let standings = [
        ('O', CallerRole::Orchestrator(NodeId::of_key(&key(ORCHESTRATORS[0])))),
        ('C', CallerRole::Client(client(0))),
        ('A', CallerRole::Admin(key(ADMINS[0]))),
        ('S', CallerRole::Unauthenticated),
        ('G', CallerRole::Guest(client(0))),
        ('K', CallerRole::Reader(client(0))),
        ('V', CallerRole::Person(Role::Viewer)),
        ('U', CallerRole::Person(Role::Operator)),
        ('W', CallerRole::Person(Role::Owner(client(0)))),
        ('R', CallerRole::Revoked),
        ('P', CallerRole::Replaced),
    ];
    for (request, allowed) in table() {
        for (letter, standing) in &standings {
            let outcome = authorize(standing, &request);
            assert_eq!(outcome.is_ok(), allowed.contains(*letter), "{} by {standing:?}", request.name());
            let Err(failure) = outcome else { continue };
            assert_eq!(failure.code, Code::Denied);
            let message = standing.lockout_message().unwrap_or(standing.description());
            assert!(!failure.message.contains(request.name()), "people do not know the names of calls: {failure}");
            assert!(failure.message.contains(message), "{failure}");
        }
    }
}

/// The names of the requests are read from the source of the `calls!` declaration.
#[test]
fn the_table_has_every_request() {
    let wire = include_str!("../../../../../protocol/src/wire/mod.rs");
    let declared = wire.split_once("\ncalls! {").unwrap().1.split_once("\n}").unwrap().0;
    let declared: BTreeSet<&str> =
        declared.lines().filter_map(|line| Some(line.split_once(" => ")?.0.trim())).collect();
    let table = table();
    let covered: BTreeSet<&str> = table.iter().map(|(request, _)| request.name()).collect();
    assert!(declared.len() > 20, "{declared:?}");
    assert_eq!(declared, covered);
}

/// The "by" column of WIRE.md must match the table above.
#[test]
fn the_document_has_the_same_table() {
    let document = include_str!("../../../../../protocol/WIRE.md");
    let documented = |name: &str| -> BTreeSet<char> {
        let call = format!("`{name}`");
        let row =
            document.lines().map(|line| line.split(" | ").collect::<Vec<_>>()).find(|row| row.get(1) == Some(&&*call));
        match row.unwrap_or_else(|| panic!("WIRE.md has no row of {name}"))[3] {
            "all" => "OCGKASVUW".chars().collect(),
            letters => letters.chars().filter(|letter| *letter != ' ').collect(),
        }
    };
    let mut allowed = std::collections::BTreeMap::<&str, BTreeSet<char>>::new();
    let table = table();
    for (request, letters) in &table {
        allowed.entry(request.name()).or_default().extend(letters.chars());
    }
    for (name, letters) in allowed {
        assert_eq!(documented(name), letters, "{name}");
    }
}
