//! Selects and verifies the orders that apply to a client.
//!
//! Invariant: a client runs only orders signed for it by an admin, or by a person whom an admin has authorized. An
//! orchestrator can withhold an order, but cannot forge or redirect one.

use protocol::{
    ids::{ClientId, ClusterId, PublicKey},
    limits,
    path::{Component, Path},
    record::{Order, Payload, Record, Task},
    replicated::{Enrollment, OrderAnswer, audit::Act},
    time::UnixMillis,
    wire::ClientStatus,
};

use crate::{
    Ledger, RecordSet,
    ledger::{RESTORE_PATH_BYTES_MAX, StoredOrder},
    policy::{ClientAttributes, SelectedPolicies},
};

impl StoredOrder {
    /// Whether the order applies to a client.
    pub fn applies_to(&self, enrollment: &Enrollment, attributes: &ClientAttributes) -> bool {
        enrollment.at <= self.committed_at && attributes.matches(&self.order.to)
    }
}

/// A client's part in an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OrderParticipation {
    /// The order does not apply to it.
    NotAddressed,
    /// The order applies to it, and it has not answered.
    Waiting,
    /// It has answered.
    Answered(OrderAnswer),
}

/// A client's part in an order. An answer still counts after the client was revoked or its tags have changed.
pub fn participation(
    records: &RecordSet,
    ledger: &Ledger,
    stored: &StoredOrder,
    enrollment: &Enrollment,
) -> OrderParticipation {
    if let Some(answer) = ledger.order_answer(&enrollment.client, &stored.order.id) {
        return OrderParticipation::Answered(answer);
    }
    let is_selected = SelectedPolicies::of(records, enrollment)
        .is_ok_and(|selection| stored.applies_to(enrollment, &selection.attributes));
    if is_selected && !records.is_client_revoked(&enrollment.client) {
        OrderParticipation::Waiting
    } else {
        OrderParticipation::NotAddressed
    }
}

/// Whether a client is executing an order.
pub fn is_running(order: &Order, client: &ClientStatus, now: UnixMillis) -> bool {
    let Some(health) = &client.health else { return false };
    let reported = health.report.as_ref().map(|(_, report)| report.running_orders.as_slice()).unwrap_or_default();
    // A machine that was switched off cannot take its report back, and a backup can outlast its order.
    let is_busy = client.lease.is_some() || health.restoring.is_some();
    reported.contains(&order.id) && (now < order.expires || is_busy)
}

/// The order that an entry of the audit trail holds.
pub fn from_audit_entry(cluster: &ClusterId, act: &Act) -> Option<Order> {
    let Act::Signed { record: Some(signed), .. } = act else { return None };
    match Record::verify(signed.clone(), cluster).ok()?.payload() {
        Payload::Order(order) => Some(order.clone()),
        _ => None,
    }
}

/// The words for an order in the audit log, the event log and the weekly report.
pub fn audit_label(task: Task) -> &'static str {
    match task {
        Task::Restore => "restore ordered",
        Task::Pause(_) => "backups paused",
        Task::Resume => "backups resumed",
        Task::BackUp | Task::Verify(_) | Task::TestRestore | Task::Diagnose => "order given",
    }
}

/// The name of the subdirectory that an order to restore creates: the UTC date of the order, and its short id.
pub fn restore_directory_name(order: &Order) -> String {
    format!("{:.10}-{}", order.given.to_string(), order.id.short())
}

/// Refuses a path that an order to restore cannot name. Both the operator and the client check it.
pub fn check_restore_path(path: &Path) -> Result<(), String> {
    if !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
        Err("the path must be absolute, as it is on the client, and must not contain `..`".into())
    } else if path.file_name().is_none() {
        Err("an order cannot restore a whole snapshot: name a file or directory in it".into())
    } else if protocol::path::is_windows(path) && path.parent() == Some(Path::new("/")) {
        Err("an order cannot restore a whole drive: name a file or directory on it".into())
    } else if path.as_os_str().len() > RESTORE_PATH_BYTES_MAX {
        Err(format!("the path is longer than {RESTORE_PATH_BYTES_MAX} bytes: name a directory above it"))
    } else {
        Ok(())
    }
}

/// Whether a recovered client has answered an order. Its new machine has no record of what the old one ran, and would run
/// it again. Pauses and resumptions are still sent, so that an admin's pause also holds on the new machine.
fn would_be_repeated(ledger: &Ledger, client: &ClientId, order: &Order) -> bool {
    let is_repeatable = matches!(order.task, Task::Pause(_) | Task::Resume);
    !is_repeatable && ledger.recovered_at(client).is_some() && ledger.order_answer(client, &order.id).is_some()
}

/// The unexpired orders to send to a client. At the limit, unanswered ones have priority, then admins', then newer
/// ones.
pub fn to_send<'a>(
    ledger: &'a Ledger,
    enrollment: &Enrollment,
    attributes: &ClientAttributes,
    now: UnixMillis,
) -> Vec<&'a StoredOrder> {
    let mut orders: Vec<_> = ledger
        .orders()
        .filter(|stored| now < stored.order.expires && stored.applies_to(enrollment, attributes))
        .collect();
    orders.retain(|stored| !would_be_repeated(ledger, &enrollment.client, &stored.order));
    orders.sort_by_key(|stored| {
        let is_unanswered = ledger.order_answer(&enrollment.client, &stored.order.id).is_none();
        (is_unanswered, ledger.is_admin(&stored.record.head.author), stored.committed_at)
    });
    let mut orders = orders.split_off(orders.len().saturating_sub(limits::ANSWERS_MAX));
    orders.sort_by_key(|stored| stored.committed_at);
    orders
}

/// Verifies that the client may run an order at its local time `now`. Returns the order and its author.
pub fn verify(
    record: &Record,
    records: &RecordSet,
    attributes: &ClientAttributes,
    now: UnixMillis,
) -> Option<(Order, PublicKey)> {
    let Payload::Order(order) = record.payload() else { return None };
    let author = record.author();
    let is_admin = records.keyset().is_some_and(|(_, keyset)| keyset.admins.iter().any(|admin| admin.key == *author));
    let is_authorized = is_admin || records.person(author).is_some_and(|person| person.may_order(&order.to, now));
    let is_current = now < order.expires && order.expires <= order.given.plus_secs(limits::ORDER_SECS_MAX);
    (is_authorized && is_current && attributes.matches(&order.to)).then(|| (order.clone(), *author))
}

#[cfg(test)]
mod tests {
    use protocol::{
        ids::{DomainId, OrderId},
        record::{Person, Role, Selector, Task},
    };

    use super::*;
    use crate::testing::{ADMINS, ORCHESTRATORS, ROOT, client, cluster, key, keyset, record};

    #[test]
    fn client_accepts_orders_only_from_admins_and_authorized_people() {
        let mut records = RecordSet::new(cluster(), key(ROOT));
        let person = |by, number, role, expires| {
            let key = key(number);
            let name = "somebody".into();
            record(
                by,
                0,
                Payload::Person(Person {
                    key,
                    name,
                    role,
                    expires: UnixMillis(expires),
                    page: None,
                    more: Default::default(),
                }),
            )
        };
        records.insert_all([
            keyset(1),
            person(ADMINS[0], 80, Some(Role::Operator), 99),
            person(ADMINS[0], 81, Some(Role::Owner(client(0))), 99),
            person(ADMINS[0], 82, Some(Role::Owner(client(1))), 99),
            person(ADMINS[0], 83, Some(Role::Viewer), 99),
            person(ADMINS[0], 84, Some(Role::Operator), 5),
            person(ADMINS[0], 85, None, 99),
            person(ORCHESTRATORS[0], 86, Some(Role::Operator), 99),
        ]);
        let member = ClientAttributes { client: client(0), domain: DomainId([1; 16]), tags: vec!["a".into()] };
        let is_believed = |by, to: &Selector, expires| {
            let id = OrderId([1; 16]);
            let given = UnixMillis(1);
            let expires = UnixMillis(expires);
            let order = Order {
                id,
                to: to.clone(),
                task: Task::BackUp,
                given,
                expires,
                source: None,
                job: None,
                run: None,
                more: Default::default(),
            };
            verify(&record(by, 0, Payload::Order(order)), &records, &member, UnixMillis(5)).is_some()
        };
        let own = Selector::Client(client(0));
        let tag = Selector::Tag("a".into());
        let authors = [ADMINS[0], ORCHESTRATORS[0], 80, 81, 82, 83, 84, 85, 86];
        assert_eq!(authors.into_iter().filter(|by| is_believed(*by, &own, 9)).collect::<Vec<_>>(), [ADMINS[0], 80, 81]);
        assert_eq!(authors.into_iter().filter(|by| is_believed(*by, &tag, 9)).collect::<Vec<_>>(), [ADMINS[0], 80]);
        assert!(!is_believed(ADMINS[0], &Selector::Client(client(1)), 9) && !is_believed(ADMINS[0], &own, 5));
        assert!(!is_believed(ADMINS[0], &own, u64::MAX));
    }
}
