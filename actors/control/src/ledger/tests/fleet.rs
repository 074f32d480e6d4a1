//! Changes of the policies, reports and orders.

use protocol::{
    codec::blob::Blob,
    ids::OrderId,
    limits,
    record::{Order, Person, PolicyIndex, RestoreSource, Role, Selector, SignedRecord, Subject, Task},
    replicated::{ClientReport, audit::Act},
};

use super::{keys::decide, *};
use crate::testing::raise;

fn ledger() -> Ledger {
    let mut ledger = enrolled(2);
    raise(&mut ledger);
    ledger
}

fn index(by: u8, number: u64) -> SignedRecord {
    record(by, number, Payload::Policies(PolicyIndex { number, ..PolicyIndex::default() })).signed().clone()
}

#[test]
fn concurrent_policy_change_is_superseded() {
    let mut ledger = ledger();
    let mut amend = |after: Option<&SignedRecord>, index: &SignedRecord| {
        let outcome =
            decide(&mut ledger, Command::AmendPolicies { after: after.map(SignedRecord::hash), index: index.clone() });
        outcome.err().map(|failure| failure.code)
    };
    let first = index(ADMINS[0], 1);
    let second = index(ADMINS[1], 2);
    assert_eq!(amend(None, &index(ORCHESTRATORS[0], 1)), Some(Code::Denied));
    assert_eq!([amend(None, &first), amend(None, &second)], [None, Some(Code::Superseded)]);
    assert_eq!([amend(Some(&first), &second), amend(None, &first)], [None, None], "an answer was lost");
    assert_eq!(
        amend(Some(&second), &index(ADMINS[1], 1)),
        Some(Code::Superseded),
        "one that had lost is proposed again"
    );
    assert!(ledger.amendments_after(0).map(|amendment| &amendment.index).eq([&first, &second]));
}

#[test]
fn a_report_is_short_and_plain() {
    let mut ledger = ledger();
    let mut is_accepted = |agent: &str| {
        let report = Box::new(ClientReport { agent: agent.into(), ..ClientReport::default() });
        decide(&mut ledger, Command::RecordRuns { client: client(0), report }).is_ok()
    };
    assert_eq!(["nuthatch/1.0.0-rc.1", "see http://x", &"x".repeat(65)].map(&mut is_accepted), [true, false, false]);
}

#[test]
fn owner_orders_are_limited_in_target_and_number() {
    let mut ledger = ledger();
    let owner = Person {
        key: key(80),
        name: "ada".into(),
        role: Some(Role::Owner(client(0))),
        expires: UnixMillis(99),
        page: None,
        more: Default::default(),
    };
    let mut order = |by, word_of: u8, id: u8, to: u8| {
        let id = OrderId([id; 16]);
        let to = Selector::Client(client(to));
        let given = UnixMillis(1);
        let expires = UnixMillis(50);
        let order = record(
            by,
            0,
            Payload::Order(Order {
                id,
                to,
                task: Task::BackUp,
                given,
                expires,
                source: None,
                job: None,
                run: None,
                more: Default::default(),
            }),
        );
        let person = Some(record(word_of, 0, Payload::Person(owner.clone())).signed().clone());
        decide(&mut ledger, Command::AddOrder { order: order.signed().clone(), person }).is_ok()
    };
    assert_eq!([order(80, ADMINS[0], 0, 1), order(81, ADMINS[0], 0, 0), order(80, 80, 0, 0)], [false; 3]);
    assert_eq!((0..199).filter(|id| order(80, ADMINS[0], *id, 0)).count(), limits::ORDERS_OF_ONE_MAX);
    assert_eq!([order(ADMINS[0], 80, 0, 1), order(ADMINS[0], 80, 200, 1)], [false, true]);

    // An owner's later orders do not crowd out an admin's.
    assert!(order(ADMINS[0], 80, 201, 0));
    let enrollment = ledger.enrollment(&client(0)).unwrap();
    let member = crate::policy::ClientAttributes { client: client(0), domain: enrollment.domain, tags: Vec::new() };
    let mut later = ledger.clone();
    let others = later.fleet.orders.values_mut().filter(|kept| kept.order.id != OrderId([201; 16]));
    for kept in others {
        std::sync::Arc::make_mut(kept).committed_at.0 += 1;
    }
    let sent = crate::orders::to_send(&later, enrollment, &member, UnixMillis(2));
    assert_eq!((sent.len(), sent[0].order.id), (limits::ANSWERS_MAX, OrderId([201; 16])));
}

fn restore_order(to: Selector) -> Command {
    let id = OrderId([1; 16]);
    let given = UnixMillis(1);
    let expires = UnixMillis(50);
    let source = RestoreSource { snapshot: "latest".into(), path: Blob(vec![b'a'; RESTORE_PATH_BYTES_MAX]) };
    let order = Order {
        id,
        to,
        task: Task::Restore,
        given,
        expires,
        source: None,
        job: None,
        run: None,
        more: Default::default(),
    };
    let order = record(80, 0, Payload::Order(Order { source: Some(source.clone()), ..order })).signed().clone();
    let name = "helpdesk".into();
    let role = Some(Role::Operator);
    let person = Person { key: key(80), name, role, expires: UnixMillis(99), page: None, more: Default::default() };
    Command::AddOrder { order, person: Some(record(ADMINS[0], 0, Payload::Person(person)).signed().clone()) }
}

#[test]
fn restore_order_needs_version_6_and_one_client_and_is_audited() {
    let mut ledger = enrolled(1);
    let order = restore_order(Selector::Client(client(0)));
    raise_to(&mut ledger, 5);
    assert_eq!(code(decide(&mut ledger, order.clone())), Code::Invalid);
    raise(&mut ledger);
    assert_eq!(code(decide(&mut ledger, restore_order(Selector::Cluster))), Code::Invalid);
    decide(&mut ledger, order.clone()).unwrap();
    decide(&mut ledger, order).unwrap();
    let audited = ledger.audit_entries_after(0).filter_map(|entry| match &entry.act {
        Act::Signed { name, subject: Subject::Order(_), record: Some(_), .. } => Some(name.as_str()),
        _ => None,
    });
    assert_eq!(audited.collect::<Vec<_>>(), ["helpdesk"]);
}
