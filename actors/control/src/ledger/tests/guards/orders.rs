//! The times for which an order is accepted, kept and sent.

use protocol::{
    ids::OrderId,
    limits,
    path::Path,
    record::{Order, Selector, Task},
};

use super::*;
use crate::{
    orders::{check_restore_path, to_send},
    policy::ClientAttributes,
};

impl Site {
    /// An order for all clients that is given with the next command, and lasts a day.
    fn new_order(&self, id: u8, task: Task) -> Order {
        let given = UnixMillis(self.now().0 + 1);
        let expires = UnixMillis(given.0 + DAY);
        Order {
            id: OrderId([id; 16]),
            to: Selector::Cluster,
            task,
            given,
            expires,
            source: None,
            job: None,
            run: None,
            more: Default::default(),
        }
    }

    fn add_order(&mut self, order: Order) -> Outcome {
        let order = record(ADMIN, 0, Payload::Order(order)).signed().clone();
        self.apply(Command::AddOrder { order, person: None })
    }

    fn orders_to_send(&self, number: u8, now: UnixMillis) -> Vec<OrderId> {
        let attributes = ClientAttributes { client: client(number), domain: DOMAIN, tags: Vec::new() };
        let enrollment = self.ledger.enrollment(&client(number)).unwrap();
        to_send(&self.ledger, enrollment, &attributes, now).iter().map(|stored| stored.order.id).collect()
    }
}

#[test]
fn order_needs_a_correct_clock_and_ends_within_thirty_days() {
    let mut site = Site::new();
    site.wait(1);
    let valid = site.new_order(1, Task::BackUp);
    let now = valid.given.0;
    let latest = now + limits::ORDER_SECS_MAX * 1000;
    let skew = limits::CLOCKS_APART_MS_MAX;
    for (order, is_accepted) in [
        (Order { expires: UnixMillis(latest), ..valid.clone() }, true),
        (Order { expires: UnixMillis(latest + 1), ..valid.clone() }, false),
        (Order { expires: UnixMillis(now - 1), ..valid.clone() }, false),
        (Order { task: Task::Pause(UnixMillis(latest)), ..valid.clone() }, true),
        (Order { task: Task::Pause(UnixMillis(latest + 1)), ..valid.clone() }, false),
        (Order { given: UnixMillis(now + skew), ..valid.clone() }, true),
        (Order { given: UnixMillis(now + skew + 1), ..valid.clone() }, false),
        (Order { given: UnixMillis(now - skew - 1), ..valid }, false),
    ] {
        assert_eq!(site.clone().add_order(order.clone()).is_ok(), is_accepted, "{order:?}");
    }
}

#[test]
fn order_to_pause_is_kept_until_the_pause_is_over() {
    let mut site = Site::new();
    site.add_order(site.new_order(1, Task::Pause(site.in_days(20)))).unwrap();
    site.add_order(site.new_order(2, Task::BackUp)).unwrap();
    site.wait(10);
    site.add_order(site.new_order(3, Task::BackUp)).unwrap();
    assert_eq!(site.ledger.orders().map(|stored| stored.order.id.0[0]).collect::<Vec<_>>(), [1, 3]);
}

#[test]
fn order_is_sent_until_it_expires_to_the_selected_clients_that_were_enrolled_before_it() {
    let mut site = Site::new();
    let for_all = site.new_order(1, Task::BackUp);
    site.add_order(for_all.clone()).unwrap();
    site.add_order(Order { to: Selector::Client(client(1)), ..site.new_order(2, Task::BackUp) }).unwrap();
    site.apply(redeem(terms_record(ADMIN, 1, terms(2, 1, u64::MAX)), redemption(2, keys(2), "late"))).unwrap();

    assert_eq!(site.orders_to_send(0, site.now()), [for_all.id]);
    assert_eq!(site.orders_to_send(1, site.now()), [for_all.id, OrderId([2; 16])]);
    assert!(site.orders_to_send(2, site.now()).is_empty());
    assert!(site.orders_to_send(0, for_all.expires).is_empty());
}

#[test]
fn order_to_restore_names_an_absolute_path_within_a_snapshot() {
    assert_eq!(check_restore_path(Path::new("/home/ada")), Ok(()));
    for path in ["home/ada", "/home/../etc", "/", "/C:", &"/a".repeat(513)] {
        assert!(check_restore_path(Path::new(path)).is_err(), "{path}");
    }
}
