//! Changes of the policies, reports and orders.

use protocol::{
    ids::OrderId,
    limits,
    record::{Order, Person, PolicyIndex, Role, Selector, SignedRecord, Task},
    replicated::ClientReport,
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
fn of_two_changes_of_the_same_policies_one_hears_of_the_other() {
    let mut ledger = ledger();
    let mut amend = |after: Option<&SignedRecord>, index: &SignedRecord| {
        let outcome =
            decide(&mut ledger, Command::AmendPolicies { after: after.map(SignedRecord::hash), index: index.clone() });
        outcome.err().map(|failure| failure.code)
    };
    let (first, second) = (index(ADMINS[0], 1), index(ADMINS[1], 2));
    assert_eq!(amend(None, &index(ORCHESTRATORS[0], 1)), Some(Code::Denied));
    assert_eq!([amend(None, &first), amend(None, &second)], [None, Some(Code::Superseded)]);
    assert_eq!([amend(Some(&first), &second), amend(None, &first)], [None, None], "an answer was lost");
    assert_eq!(
        amend(Some(&second), &index(ADMINS[1], 1)),
        Some(Code::Superseded),
        "one that had lost is proposed again"
    );
    assert!(ledger.amendments(0).map(|amendment| &amendment.index).eq([&first, &second]));
}

#[test]
fn a_report_is_short_and_plain() {
    let mut ledger = ledger();
    let mut tell = |agent: &str| {
        let report = Box::new(ClientReport { agent: agent.into(), ..ClientReport::default() });
        decide(&mut ledger, Command::RecordRuns { client: client(0), report }).is_ok()
    };
    assert_eq!(["nuthatch/1.0.0-rc.1", "see http://x", &"x".repeat(65)].map(&mut tell), [true, false, false]);
}

#[test]
fn who_owns_a_machine_gives_orders_to_that_alone_and_not_without_end() {
    let mut ledger = ledger();
    let owner = Person {
        key: key(80),
        name: "ada".into(),
        role: Some(Role::Owner(client(0))),
        expires: UnixMillis(99),
        more: Default::default(),
    };
    let mut order = |by, word_of: u8, id: u8, to: u8| {
        let (id, to, given, expires) = (OrderId([id; 16]), Selector::Client(client(to)), UnixMillis(1), UnixMillis(50));
        let order = record(
            by,
            0,
            Payload::Order(Order { id, to, task: Task::BackUp, given, expires, more: Default::default() }),
        );
        let person = Some(record(word_of, 0, Payload::Person(owner.clone())).signed().clone());
        decide(&mut ledger, Command::AddOrder { order: order.signed().clone(), person }).is_ok()
    };
    assert_eq!([order(80, ADMINS[0], 0, 1), order(81, ADMINS[0], 0, 0), order(80, 80, 0, 0)], [false; 3]);
    assert_eq!((0..199).filter(|id| order(80, ADMINS[0], *id, 0)).count(), limits::ORDERS_OF_ONE_MAX);
    assert_eq!([order(ADMINS[0], 80, 0, 1), order(ADMINS[0], 80, 200, 1)], [false, true]);

    // Nor does she hide an admin's behind later ones of her own.
    assert!(order(ADMINS[0], 80, 201, 0));
    let enrollment = ledger.enrollment(&client(0)).unwrap();
    let member = crate::policy::Member { client: client(0), domain: enrollment.domain, tags: Vec::new() };
    let mut later = ledger.clone();
    let others = later.fleet.orders.values_mut().filter(|kept| kept.order.id != OrderId([201; 16]));
    others.for_each(|kept| std::sync::Arc::make_mut(kept).at.0 += 1);
    let told = crate::orders::told(&later, enrollment, &member, UnixMillis(2));
    assert_eq!((told.len(), told[0].order.id), (limits::ANSWERS_MAX, OrderId([201; 16])));
}
