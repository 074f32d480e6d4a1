//! The orchestrators' addresses as an operator knows them, and reconnection after they have moved.

use std::time::Duration;

use actors_net::link::ReconnectAdvice;
use futures_util::future::join_all;
use protocol::{
    failure::{Code, Failure},
    record::{Orchestrator, Record, SignedRecord, Subject, is_address},
    wire,
};

use super::{Operator, RETRY_DELAY, roster::keyset_of};

/// The advice shown when all orchestrators have moved.
pub(super) const REMEDY: ReconnectAdvice = ReconnectAdvice {
    after_move: "run `nuthatch cluster reconnect HOST:PORT` with the new address of any one. If they and their disks are \
           lost, run `nuthatch cluster rebuild`",
    after_rebuild: "run `nuthatch admin recover` with the root key of the rebuild and an empty directory as --home",
    read_saved_trust: |_| None,
};
/// The time that orchestrators may take to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

impl Operator {
    /// The orchestrators of a keyset, each with the addresses at which it is reached.
    pub(super) async fn locate_orchestrators(&self, keyset: &Record) -> Result<Vec<Orchestrator>, Failure> {
        let subjects = keyset_of(keyset)?.orchestrators.iter().map(|node| Subject::Address(node.id())).collect();
        let address_records = self.records(subjects).await?;
        let mut set = self.trust().empty_record_set();
        set.insert_all(address_records.into_iter().chain([keyset.clone()]));
        self.link.learn_records(&set)?;
        let roster = self.link.roster();
        self.offline_tracker.write(|offline| offline.roster = roster.clone());
        Ok(roster)
    }

    /// Finds orchestrators at new addresses, remembers them and introduces them to each other. They discover the rest
    /// through the storage. Fails if an address has no orchestrator, or if they do not connect.
    #[env::boxed]
    pub async fn reconnect(&self, addresses: &[String]) -> Result<Vec<Orchestrator>, Failure> {
        self.endpoint.rebind_for_addresses(addresses)?;
        let probes = addresses.iter().map(|address| self.link.find_orchestrator_at(address));
        let orchestrators: Vec<Orchestrator> = join_all(probes).await.into_iter().collect::<Result<_, _>>()?;
        if orchestrators.iter().any(|node| node.key != orchestrators[0].key) {
            self.connect_to_each_other(&orchestrators).await?;
        }
        Ok(orchestrators)
    }

    /// Introduces orchestrators to each other until none of them is isolated.
    async fn connect_to_each_other(&self, nodes: &[Orchestrator]) -> Result<(), Failure> {
        let deadline = self.env.clock.monotonic() + CONNECT_TIMEOUT;
        loop {
            self.exchange_addresses(nodes).await;
            let checks = join_all(nodes.iter().map(|node| self.is_connected(node, nodes))).await;
            let isolated = nodes.iter().zip(checks).filter(|(_, is_connected)| !is_connected);
            let isolated: Vec<String> =
                isolated.map(|(node, _)| format!("{} at {}", node.name, node.address)).collect();
            if isolated.is_empty() {
                return Ok(());
            }
            if self.env.clock.monotonic() >= deadline {
                return Err(Failure::retry(format!(
                    "this machine has saved the addresses, but these orchestrators do not reach the others: {}. Check \
                     that UDP passes between those addresses, or give the ones at which they reach each other",
                    isolated.join(", ")
                )));
            }
            self.env.clock.sleep(RETRY_DELAY).await;
        }
    }

    /// Whether `node` reaches a majority of the roster, or all of `nodes`.
    async fn is_connected(&self, node: &Orchestrator, nodes: &[Orchestrator]) -> bool {
        let status = match self.call_node(node, wire::Status {}).await {
            Ok(status) => status,
            // A person who may not see the status only needs the addresses saved.
            Err(failure) => return failure.code == Code::Denied,
        };
        let alive: Vec<_> = status.peers.iter().filter(|peer| peer.alive).map(|peer| peer.node).collect();
        2 * alive.len() > status.peers.len() || nodes.iter().all(|other| alive.contains(&other.id()))
    }

    /// Tells each orchestrator the address at which it has answered, and passes the address records that they then
    /// sign to all of them. Failures are ignored, because the caller checks the effect.
    pub(super) async fn exchange_addresses(&self, nodes: &[Orchestrator]) {
        let answers = join_all(nodes.iter().map(|node| self.address_record(node))).await;
        let records: Vec<SignedRecord> = answers.into_iter().flatten().flatten().collect();
        if !records.is_empty() {
            join_all(nodes.iter().map(|node| self.call_node(node, wire::Submit { records: records.clone() }))).await;
        }
    }

    /// Tells an orchestrator the address at which it was reached, and fetches the address record that it has signed
    /// itself. Returns `None` if it has none.
    async fn address_record(&self, node: &Orchestrator) -> Result<Option<SignedRecord>, Failure> {
        // Orchestrators do not dial public addresses.
        if is_address(&node.address) {
            // The node then announces its local address, which `cluster reconnect` can correct.
            let _ = self.call_node(node, wire::Moved { to: node.address.clone() }).await;
        }
        let subject = Subject::Address(node.id());
        let page = self.call_node(node, wire::GetRecords::about(vec![subject])).await?;
        // One foreign record would make the others refuse the whole submission.
        let is_own = |signed: &SignedRecord| {
            let record = Record::verify(signed.clone(), &self.cluster);
            record.is_ok_and(|record| record.subject() == subject && *record.author() == node.key)
        };
        Ok(page.items.into_iter().find(is_own))
    }
}
