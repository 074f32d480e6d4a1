//! Samples of the messages for policies, reports, orders and alerts.

use protocol::{
    codec::{self, blob::Blob},
    crypto::sign::Signer,
    ids::{ClientId, Hash, OrderId, PublicKey},
    record::{
        Channel, ClientName, Keyset, Layer, Matcher, Order, Payload, Person, Policy, PolicyIndex, Role, Selector,
        Setting, SignedRecord, Target, Task, Value, Version,
    },
    release::{Release, ReleaseFile},
    replicated::{
        Alert, AlertChange, Cause, ClientReport, Command, Condition, FailedUpgrade, HealthIssue, OrderAnswer, Run,
        Severity,
    },
    time::UnixMillis,
    token::PolicyTerms,
    wire::{self, Page, Reply, Request},
};

use super::{DOMAIN, admin, sealed_box};

const CLIENT: ClientId = ClientId([0x31; 16]);
const ORDER: OrderId = OrderId([0x71; 16]);
const KEY: Hash = Hash([0x72; 32]);

fn words(all: &[&str]) -> Vec<String> {
    all.iter().map(ToString::to_string).collect()
}

fn record() -> SignedRecord {
    super::record().signed().clone()
}

fn answer() -> OrderAnswer {
    let run = Run { at: UnixMillis(7), failed: Some(Cause::BEFORE_HOOK), files: 300, problems: 2, missed: 1 };
    OrderAnswer { order: ORDER, run, details: Some(sealed_box()) }
}

fn report() -> ClientReport {
    ClientReport {
        agent: "nuthatch/0.1.0".into(),
        policy: 3,
        not_understood: 1,
        next_run: Some(UnixMillis(9)),
        waits: Some(Cause::BATTERY),
        paused: Some(UnixMillis(8)),
        backup: Some(answer().run),
        check: None,
        answers: vec![answer()],
        ..Default::default()
    }
}

fn condition() -> Condition {
    let issue = HealthIssue {
        kind: "late".into(),
        severity: Severity::Critical,
        text: "It is.".into(),
        advice: "Look.".into(),
    };
    Condition { client: Some(CLIENT), about: "laptop-7".into(), tags: words(&["a"]), notify: words(&["*"]), issue }
}

pub fn payloads() -> Vec<(&'static str, Payload)> {
    let one = Setting { value: Value::One("daily".into()), fixed: true };
    let list =
        Setting { value: Value::List { replace: false, remove: words(&["a"]), add: words(&["b"]) }, fixed: false };
    let layer = Layer {
        settings: [("schedule".into(), one)].into(),
        paths: [("/srv".into(), [("exclude".into(), list)].into())].into(),
    };
    let policy = Policy { salt: [0x73; 16], layer, more: Default::default() };
    let selectors = [Selector::Cluster, Selector::Domain(DOMAIN), Selector::Tag("a".into()), Selector::Client(CLIENT)];
    let policies = selectors.map(|selector| (selector, policy.hash())).into();
    let matcher =
        Matcher { kinds: words(&["late"]), severity: Severity::Warning, tags: words(&["a"]), only_named: true };
    let given = UnixMillis(1);
    let expires = UnixMillis(2);
    let more = Default::default;
    vec![
        ("Policies", Payload::Policies(PolicyIndex { number: 3, message: "why".into(), policies, more: more() })),
        ("Policy", Payload::Policy(policy)),
        ("ClientName", Payload::ClientName(ClientName { client: CLIENT, name: "laptop-8".into(), more: more() })),
        (
            "Target",
            Payload::Target(Target {
                name: "ops".into(),
                channel: Some(Channel::Command("page".into())),
                matcher,
                wants_weekly_report: false,
                certificates: Vec::new(),
                more: more(),
            }),
        ),
        (
            "Person",
            Payload::Person(Person {
                key: admin().public(),
                name: "ada".into(),
                role: Some(Role::Owner(CLIENT)),
                expires,
                page: None,
                more: more(),
            }),
        ),
        (
            "Order",
            Payload::Order(Order {
                id: ORDER,
                to: Selector::Cluster,
                task: Task::BackUp,
                given,
                expires,
                source: None,
                job: None,
                run: None,
                more: more(),
            }),
        ),
    ]
}

pub fn commands() -> Vec<(&'static str, Command)> {
    let notified = AlertChange::Notified { key: KEY, entry: 5, over: true, target: "ops".into() };
    let changes = vec![AlertChange::Holds(condition()), AlertChange::Over(KEY), notified, AlertChange::Forget(KEY)];
    let record_runs = Command::RecordRuns { client: CLIENT, report: Box::new(report()) };
    vec![
        ("Under", Command::UseKeyCertificate { certificate_number: 2, command: Blob(codec::encode(&record_runs)) }),
        ("Amend", Command::AmendPolicies { after: Some(KEY), index: record() }),
        ("Tell", record_runs),
        ("Order", Command::AddOrder { order: record(), person: Some(record()) }),
        ("Alert", Command::UpdateAlerts { changes }),
    ]
}

pub fn calls() -> Vec<(Request, Reply)> {
    fn page<T>(item: T) -> Page<T> {
        Page { items: vec![item], more: false }
    }
    let clients = vec![(CLIENT, "laptop-7".into(), Some(answer()))];
    let status = wire::OrderStatus { id: ORDER, order: record(), done: 1, failed: 2, waiting: 3, clients };
    let alert = Alert {
        condition: condition(),
        entry: 5,
        since: UnixMillis(1),
        over: Some(UnixMillis(2)),
        notified: words(&["ops"]),
    };
    vec![
        (wire::GetPolicies {}.into(), Reply::Policies(wire::PolicyBase { decided: Some(KEY), index: Some(record()) })),
        (wire::AmendPolicies { after: Some(KEY), index: record() }.into(), Reply::Amended(())),
        (
            wire::ListAmendments { after: 1 }.into(),
            Reply::Amendments(page(wire::Amendment { entry: 2, at: UnixMillis(1), index: record() })),
        ),
        (wire::RecordRuns { report: Box::new(report()) }.into(), Reply::RunsRecorded(())),
        (wire::PutOrder { order: record() }.into(), Reply::OrderAdded(())),
        (wire::ListOrders { only: Some(ORDER), after: None }.into(), Reply::Orders(page(status))),
        (wire::ListAlerts { after: Some(KEY) }.into(), Reply::Alerts(page(alert))),
        (wire::TestAlert { target: "ops".into() }.into(), Reply::Tested(())),
        (wire::GetReferral {}.into(), Reply::Referred(Some("10.0.0.1:7301".into()))),
    ]
}

/// Types that travel inside others.
pub fn others() -> Vec<(&'static str, Vec<u8>)> {
    let health = wire::Health {
        tags: words(&["a"]),
        newest: Some(UnixMillis(1)),
        is_present: true,
        lacking: 2,
        overdue_secs: Some(3),
        issues: vec![condition().issue],
        report: Some((UnixMillis(4), report())),
        ..Default::default()
    };
    let channels = [
        Channel::Mail {
            server: "s".into(),
            login: Some(("u".into(), "p".into())),
            from: "f".into(),
            to: words(&["t"]),
        },
        Channel::Webhook { url: "u".into(), headers: vec![("n".into(), "v".into())], template: "t".into() },
        Channel::Heartbeat { url: "u".into(), every_secs: 300 },
    ];
    let tasks = [Task::Pause(UnixMillis(1)), Task::Resume, Task::Verify(5), Task::TestRestore, Task::Diagnose];
    let files = vec![ReleaseFile { name: "n".into(), len: 1, hash: Hash([2; 32]) }];
    let release = Release { version: "1.2.0".into(), files, more: Default::default() };
    let failed = FailedUpgrade { version: "1.2.0".into(), cause: Cause::ROLLED_BACK };
    let (admins, orchestrators, more) = Default::default();
    let mut keyset = Keyset { name: "k".into(), admins, orchestrators, founds: false, release_key: None, more };
    keyset.release_key = Some(PublicKey([3; 32]));
    vec![
        ("release", release.sign(&Signer::from_seed(&[4; 32]))),
        ("keyset with a release key", codec::encode(&keyset)),
        (
            "report of a failed upgrade",
            codec::encode(&ClientReport { failed_upgrade: Some(failed), ..ClientReport::default() }),
        ),
        ("health", codec::encode(&health)),
        ("channels", codec::encode(&channels)),
        ("tasks", codec::encode(&tasks)),
        ("roles", codec::encode(&[Role::Viewer, Role::Operator])),
        ("key of a condition", condition().key().0.to_vec()),
        ("terms of policies", codec::encode(&PolicyTerms { tags: words(&["a"]), floor: Some(Version::first(2)) })),
    ]
}
