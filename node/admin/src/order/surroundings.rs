//! The facts about orders that their results lack: the names of their authors, and the machines that are at work.

use std::collections::{BTreeMap, BTreeSet};

use control::orders;
use node_session::{render::activity, session::OperatorSession};
use protocol::{
    ids::{ClientId, PublicKey},
    record::Order,
    time::UnixMillis,
    wire::{ClientStatus, OrderStatus},
};

/// The names of the people who have given orders.
pub struct OrderAuthors(BTreeMap<PublicKey, String>);

impl OrderAuthors {
    /// Looks up the names of the orders' authors. If that fails, their keys are shown instead, so that the orders can
    /// still be listed.
    #[env::boxed]
    pub async fn fetch(session: &OperatorSession, orders: &[&OrderStatus]) -> Self {
        let keys: BTreeSet<PublicKey> = orders.iter().map(|status| status.order.head.author).collect();
        if keys.is_empty() {
            return Self(BTreeMap::new());
        }
        Self(session.operator.names_of(&keys).await.unwrap_or_default())
    }

    /// The name of an order's author. A removed admin, and a person whom the caller may not see, have only a key.
    pub fn name_for(&self, status: &OrderStatus) -> String {
        let key = &status.order.head.author;
        let key_name = self.0.get(key).cloned().unwrap_or_else(|| format!("key {}", key.short()));
        status.order.author_name(key_name)
    }
}

/// The state of the machines, as far as unanswered orders need it.
pub(super) struct MachineStates {
    clients: Vec<ClientStatus>,
    now: UnixMillis,
}

impl MachineStates {
    /// Lists the clients if any is awaited. The list is empty if that fails, because the orders matter more.
    pub async fn fetch(session: &OperatorSession, is_any_awaited: bool) -> Self {
        let clients = if is_any_awaited { session.operator.clients().await.unwrap_or_default() } else { Vec::new() };
        Self { clients, now: session.env().clock.now() }
    }

    /// The machines that are executing an order.
    pub fn executing(&self, order: &Order, status: &OrderStatus) -> BTreeSet<ClientId> {
        if status.waiting == 0 {
            return BTreeSet::new();
        }
        let is_running = |client: &&ClientStatus| {
            let listed = status.clients.iter().find(|(id, ..)| *id == client.enrollment.client);
            match listed {
                Some((.., Some(_answer))) => false,
                _ => orders::is_running(order, client, self.now),
            }
        };
        self.clients.iter().filter(is_running).map(|client| client.enrollment.client).collect()
    }

    /// The activity of each busy machine.
    pub fn activities(&self) -> BTreeMap<ClientId, String> {
        let of_client =
            |client: &ClientStatus| Some((client.enrollment.client, activity::of_client(client, self.now)?));
        self.clients.iter().filter_map(of_client).collect()
    }
}
