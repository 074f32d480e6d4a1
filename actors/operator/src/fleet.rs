//! An operator's calls about orders, alerts, alert targets, and roles for people who are not admins.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use protocol::{
    crypto::encryption::EncryptedBox,
    failure::Failure,
    ids::{ClientId, OrderId, PublicKey},
    job::JobName,
    record::{
        Orchestrator, Order, Payload, Person, Record, RestoreSource, Selector, Silence, Subject, Target, Task, Version,
    },
    replicated::{Alert, DETAILS_HPKE_INFO, RunKey},
    time::UnixMillis,
    wire,
};

use super::Operator;

impl Operator {
    /// Issues an order, which stays valid for `lifetime` for offline clients.
    #[env::boxed]
    pub async fn order_task(&self, to: Selector, task: Task, lifetime: Duration) -> Result<Order, Failure> {
        self.submit_order(self.new_order(to, task, lifetime)).await
    }

    /// Orders clients to run one of their jobs.
    #[env::boxed]
    pub async fn order_job(&self, to: Selector, job: &JobName, lifetime: Duration) -> Result<Order, Failure> {
        self.submit_order(Order { job: Some(job.clone()), ..self.new_order(to, Task::BackUp, lifetime) }).await
    }

    /// Orders a client to send the error messages of one run.
    #[env::boxed]
    pub async fn order_diagnosis(&self, client: ClientId, run: &RunKey, lifetime: Duration) -> Result<Order, Failure> {
        self.submit_order(Order {
            run: Some(*run),
            ..self.new_order(Selector::Client(client), Task::Diagnose, lifetime)
        })
        .await
    }

    /// Returns a client's recent backups, newest first.
    #[env::boxed]
    pub async fn runs(&self, client: ClientId) -> Result<Vec<wire::ListedRun>, Failure> {
        Ok(self.link.call(wire::ListRuns { client }).await?.runs)
    }

    /// The names of the admins, and of those people with these keys whose records the caller may see.
    #[env::boxed]
    pub async fn names_of(&self, keys: &BTreeSet<PublicKey>) -> Result<BTreeMap<PublicKey, String>, Failure> {
        let subjects = keys.iter().map(|key| Subject::Person(*key)).chain([Subject::Keyset]);
        let records = self.authorized_records(self.records(subjects.collect()).await?).await?;
        let people = records.winners().filter_map(|record| match record.payload() {
            Payload::Person(person) => Some((person.key, person.name.clone())),
            _ => None,
        });
        let admins = records.keyset().into_iter().flat_map(|(_, keyset)| &keyset.admins);
        Ok(people.chain(admins.map(|admin| (admin.key, admin.name.clone()))).collect())
    }

    /// Orders a client to restore files into the directory that its configuration names.
    #[env::boxed]
    pub async fn order_restore(
        &self,
        client: ClientId,
        source: &RestoreSource,
        lifetime: Duration,
    ) -> Result<Order, Failure> {
        self.submit_order(Order {
            source: Some(source.clone()),
            ..self.new_order(Selector::Client(client), Task::Restore, lifetime)
        })
        .await
    }

    fn new_order(&self, to: Selector, task: Task, lifetime: Duration) -> Order {
        let id = OrderId(self.env.rng.array());
        let given = self.env.clock.now();
        Order {
            id,
            to,
            task,
            given,
            expires: given.plus_secs(lifetime.as_secs()),
            source: None,
            job: None,
            run: None,
            more: Default::default(),
        }
    }

    async fn submit_order(&self, order: Order) -> Result<Order, Failure> {
        self.call(wire::PutOrder { order: self.sign(Version::default(), Payload::Order(order.clone())) }).await?;
        Ok(order)
    }

    /// Suppresses the alerts about a client until a time. `None` ends the silence.
    #[env::boxed]
    pub async fn silence_alerts(
        &self,
        client: ClientId,
        until: Option<UnixMillis>,
        reason: &str,
    ) -> Result<(), Failure> {
        let until = until.unwrap_or_default();
        let reason = reason.into();
        let more = Default::default();
        self.submit(vec![Payload::Silence(Silence { client, until, reason, more })]).await
    }

    /// Lists all orders, or one, with their results.
    #[env::boxed]
    pub async fn orders(&self, only: Option<OrderId>) -> Result<Vec<(Order, wire::OrderStatus)>, Failure> {
        let page = |last: Option<&wire::OrderStatus>| wire::ListOrders { only, after: last.map(|last| last.id) };
        let mut all = Vec::new();
        for status in self.link.list_all_pages(page).await? {
            if let Payload::Order(order) = Record::verify(status.order.clone(), &self.cluster)?.payload() {
                all.push((order.clone(), status));
            }
        }
        all.sort_by_key(|(order, _)| order.given);
        Ok(all)
    }

    /// Decrypts a client's answer to an order that this operator issued.
    pub fn decrypt_answer(&self, sealed: &EncryptedBox) -> Option<String> {
        self.signer
            .decryption_key()
            .decrypt(sealed, DETAILS_HPKE_INFO)
            .ok()
            .map(|text| String::from_utf8_lossy(&text).into_owned())
    }

    /// Lists active alerts, and resolved ones whose notification is pending.
    #[env::boxed]
    pub async fn alerts(&self) -> Result<Vec<Alert>, Failure> {
        self.link
            .list_all_pages(|last: Option<&Alert>| wire::ListAlerts { after: last.map(|last| last.condition.key()) })
            .await
    }

    /// Lists the alert targets, which only admins can see.
    #[env::boxed]
    pub async fn alert_targets(&self) -> Result<Vec<Target>, Failure> {
        let records = self.authorized_records(self.records(Vec::new()).await?).await?;
        Ok(records.alert_targets().map(|(target, _)| target.clone()).collect())
    }

    /// Sends a test alert from every orchestrator, since any of them may become the leader.
    #[env::boxed]
    pub async fn test_alert(&self, target: &str) -> Result<Vec<(Orchestrator, Result<(), Failure>)>, Failure> {
        let nodes = self.roster().await?.nodes.into_iter().map(|(node, _)| async move {
            let sent = self.call_node_in_bulk(&node, wire::TestAlert { target: target.into() }).await;
            (node, sent)
        });
        Ok(join_all(nodes).await)
    }

    /// Lists all enrolled clients. A client counts as `connected` if it is connected to any orchestrator that answers.
    #[env::boxed]
    pub async fn clients_with_connections(&self) -> Result<Vec<wire::ClientStatus>, Failure> {
        let mut all = self.clients().await?;
        let already_asked = self.link.report().connected.map(|node| node.key);
        let orchestrators = self.locate_orchestrators(&self.keyset_record().await?).await?;
        let probes = orchestrators
            .iter()
            .filter(|node| Some(node.key) != already_asked)
            .map(|node| self.clients_connected_to(node, all.len()));
        let connected: BTreeSet<ClientId> = join_all(probes).await.into_iter().flatten().collect();
        for client in all.iter_mut() {
            client.connected |= connected.contains(&client.enrollment.client);
        }
        Ok(all)
    }

    /// Corrects the numbers of connected clients, so that a machine whose processes use several orchestrators counts
    /// only at the first. `count` is the approximate number of enrolled clients.
    #[env::boxed]
    pub async fn count_clients_once(&self, roster: &mut super::ClusterRoster, count: usize) {
        let mut lists = Vec::new();
        let mut counters = Vec::new();
        for (node, status) in &mut roster.nodes {
            let Some(status) = status.as_mut().ok().filter(|status| status.clients_connected > 0) else { continue };
            lists.push(self.clients_connected_to(node, count));
            counters.push(&mut status.clients_connected);
        }
        if lists.len() < 2 {
            return;
        }
        let mut seen = BTreeSet::new();
        for (connected, counter) in join_all(lists).await.into_iter().zip(counters) {
            let repeated = connected.into_iter().filter(|client| !seen.insert(*client)).count();
            *counter = counter.saturating_sub(repeated as u64);
        }
    }

    /// The clients connected to one orchestrator. `count` is the approximate number of enrolled clients.
    async fn clients_connected_to(&self, node: &Orchestrator, count: usize) -> Vec<ClientId> {
        let mut connected = Vec::new();
        let mut after = None;
        let mut listed = 0;
        while let Ok(page) = self.call_node(node, wire::ListClients { after }).await {
            after = page.items.last().map(|last| last.enrollment.client);
            listed += page.items.len();
            for client in page.items.iter().filter(|client| client.connected) {
                connected.push(client.enrollment.client);
            }
            if !page.more || after.is_none() || listed >= count {
                break;
            }
        }
        connected
    }

    /// Lists the people who have a role, including an expired one.
    #[env::boxed]
    pub async fn people(&self) -> Result<Vec<Person>, Failure> {
        let records = self.authorized_records(self.records(Vec::new()).await?).await?;
        let people = records.winners().filter_map(|record| match record.payload() {
            Payload::Person(person) if person.role.is_some() => Some(person.clone()),
            _ => None,
        });
        Ok(people.collect())
    }
}
