//! The lasting results of checks and orders.

use crate::testing::versions;
use protocol::{
    ids::OrderId,
    record::{Order, Selector, Task},
    replicated::{Cause, ClientReport, OrderAnswer, PassedCheck, Run},
};

use super::{
    keys::{KITS, decide, succeed},
    *,
};
use crate::{
    RecordSet,
    orders::{OrderParticipation, participation, to_send},
    policy::ClientAttributes,
};

const ORDER: OrderId = OrderId([1; 16]);

/// A ledger with two clients, and an order to both.
fn with_order(level: u8) -> Ledger {
    let mut ledger = enrolled(2);
    raise_to(&mut ledger, level);
    let given = UnixMillis(1);
    let expires = UnixMillis(50);
    let order = Order {
        id: ORDER,
        to: Selector::Cluster,
        task: Task::TestRestore,
        given,
        expires,
        source: None,
        job: None,
        run: None,
        more: Default::default(),
    };
    let order = record(ADMINS[0], 0, Payload::Order(order)).signed().clone();
    decide(&mut ledger, Command::AddOrder { order, person: None }).unwrap();
    ledger
}

fn answer(order: OrderId, failed: Option<Cause>) -> OrderAnswer {
    OrderAnswer { order, run: Run { failed, files: 16, ..Run::default() }, details: None }
}

fn report_answers(ledger: &mut Ledger, answers: Vec<OrderAnswer>) {
    let report = Box::new(ClientReport { answers, ..ClientReport::default() });
    decide(ledger, Command::RecordRuns { client: client(0), report }).unwrap();
}

#[test]
fn first_answer_stays_whatever_the_client_reports_later() {
    let mut ledger = with_order(versions::RECOVERY);
    let unknown = OrderId([2; 16]);
    report_answers(&mut ledger, vec![answer(ORDER, None), answer(unknown, None)]);
    for later in [vec![], vec![answer(ORDER, Some(Cause::DAMAGED))], vec![]] {
        report_answers(&mut ledger, later);
        assert_eq!(ledger.order_answer(&client(0), &ORDER), Some(answer(ORDER, None)));
    }
    assert_eq!(ledger.order_answer(&client(0), &unknown), None);
}

#[test]
fn older_cluster_version_uses_the_report_and_keeps_it_once_it_rises() {
    let mut ledger = with_order(versions::COPIES);
    report_answers(&mut ledger, vec![answer(ORDER, None)]);
    assert_eq!(ledger.order_answer(&client(0), &ORDER), Some(answer(ORDER, None)));
    assert!(!ledger.parts().any(|(key, _)| key == PartKey::Client(client(0), parts::ClientPart::Results)));

    raise(&mut ledger);
    report_answers(&mut ledger, Vec::new());
    assert_eq!(ledger.order_answer(&client(0), &ORDER), Some(answer(ORDER, None)));
}

#[test]
fn replacement_is_sent_only_pauses_and_unanswered_orders() {
    let mut ledger = with_order(versions::RECOVERY);
    let given = UnixMillis(1);
    let expires = UnixMillis(50);
    for (id, task) in [(2, Task::BackUp), (3, Task::Pause(expires)), (4, Task::Resume), (5, Task::BackUp)] {
        let id = OrderId([id; 16]);
        let order = Order {
            id,
            to: Selector::Cluster,
            task,
            given,
            expires,
            source: None,
            job: None,
            run: None,
            more: Default::default(),
        };
        let order = record(ADMINS[0], 0, Payload::Order(order)).signed().clone();
        decide(&mut ledger, Command::AddOrder { order, person: None }).unwrap();
    }
    let sent = |ledger: &Ledger, number| {
        let enrollment = ledger.enrollment(&client(number)).unwrap();
        let attributes = ClientAttributes { client: client(number), domain: enrollment.domain, tags: Vec::new() };
        let orders = to_send(ledger, enrollment, &attributes, UnixMillis(2));
        let mut ids: Vec<u8> = orders.iter().map(|stored| stored.order.id.0[0]).collect();
        ids.sort_unstable();
        ids
    };
    report_answers(&mut ledger, (1..=4).map(|id| answer(OrderId([id; 16]), None)).collect());
    assert_eq!(sent(&ledger, 0), [1, 2, 3, 4, 5], "an answer alone must not change the configuration");

    decide(&mut ledger, succeed(&KITS[0], 1, keys(7), &KITS[0])).unwrap();
    assert_eq!(sent(&ledger, 0), [3, 4, 5]);
    let first_report = Command::RecordRuns { client: client(0), report: Box::default() };
    let with_new_keys = ledger.with_key_certificate(&keys(7).tls, first_report).unwrap();
    decide(&mut ledger, with_new_keys).unwrap();
    assert_eq!(sent(&ledger, 0), [3, 4, 5], "the new machine's report has none of the old answers");
    assert_eq!(sent(&ledger, 1), [1, 2, 3, 4, 5]);
}

#[test]
fn answer_still_counts_after_a_revocation() {
    let mut ledger = with_order(versions::RECOVERY);
    report_answers(&mut ledger, vec![answer(ORDER, None)]);
    let mut records = RecordSet::new(cluster(), key(ROOT));
    records.insert_all([keyset(1)]);
    let kept = ledger.orders().next().unwrap();
    let parts = |records: &RecordSet| {
        [0, 1].map(|number| participation(records, &ledger, kept, ledger.enrollment(&client(number)).unwrap()))
    };
    let answered = OrderParticipation::Answered(answer(ORDER, None));
    assert_eq!(parts(&records), [answered.clone(), OrderParticipation::Waiting]);

    records.insert_all([revocation(ADMINS[0], 0), revocation(ADMINS[0], 1)]);
    assert_eq!(parts(&records), [answered, OrderParticipation::NotAddressed]);
}

#[test]
fn passed_check_outlasts_a_failure_and_is_never_dated_in_the_future() {
    let mut ledger = with_order(versions::RECOVERY);
    let mut report = |now: u64, at: u64, failed: Option<Cause>| {
        let check = Some(Run { at: UnixMillis(at), failed, ..Run::default() });
        let report = Box::new(ClientReport { check, ..ClientReport::default() });
        apply(&mut ledger, now, Command::RecordRuns { client: client(0), report }).unwrap();
        ledger.last_passed_check(&client(0))
    };
    let passed = |at| Some(PassedCheck { at: UnixMillis(at), scope: None });
    assert_eq!(report(10, 9, None), passed(9));
    assert_eq!(report(20, 19, Some(Cause::DAMAGED)), passed(9));
    assert_eq!(report(30, 9999, None), passed(30));
    assert_eq!(report(40, 9999, None), passed(30), "the same check is reported again");
}
