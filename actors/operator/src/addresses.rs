//! The orchestrators' addresses as an operator knows them, and reconnection after they have moved.

use std::time::Duration;

use actors_net::link::Remedy;
use protocol::{
    failure::{Code, Failure},
    record::{Orchestrator, Record, SignedRecord, Subject},
    wire,
};

use super::{Operator, PAUSE, roster::keyset_of};

/// The advice shown when all orchestrators have moved.
pub(super) const REMEDY: Remedy = Remedy {
    text: "run `nuthatch cluster reconnect HOST:PORT` with the new address of any one. If they and their disks are \
           lost, run `nuthatch cluster rebuild`",
    read_saved: |_| None,
};
/// The time that isolated orchestrators may take to publish their address records.
const WORD_TIMEOUT: Duration = Duration::from_secs(30);

impl Operator {
    /// The orchestrators of a keyset, each with the addresses at which it is reached.
    pub(super) async fn located(&self, keyset: &Record) -> Result<Vec<Orchestrator>, Failure> {
        let subjects = keyset_of(keyset)?.orchestrators.iter().map(|node| Subject::Address(node.id())).collect();
        let said = match self.records(subjects).await {
            // An older orchestrator has no address records.
            Err(failure) if failure.code == Code::Invalid => Vec::new(),
            said => said?,
        };
        let mut set = self.trust().records();
        set.insert_all(said.into_iter().chain([keyset.clone()]));
        self.link.learn(&set)?;
        self.offline.write(|offline| offline.roster = set.roster());
        Ok(set.roster())
    }

    /// Finds orchestrators at new addresses, remembers them and introduces them to each other. They discover the rest
    /// through the storage.
    pub async fn reconnect(&self, addresses: &[String]) -> Result<Vec<Orchestrator>, Failure> {
        let probes = addresses.iter().map(|address| self.link.find(address));
        let found: Vec<Orchestrator> =
            futures_util::future::join_all(probes).await.into_iter().collect::<Result<_, _>>()?;
        if found.len() > 1 {
            self.introduce(&found).await;
        }
        Ok(found)
    }

    /// Exchanges the address records of these orchestrators among them.
    async fn introduce(&self, nodes: &[Orchestrator]) {
        let give_up = self.env.clock.monotonic() + WORD_TIMEOUT;
        loop {
            let ask = |node: &Orchestrator| {
                let subjects = vec![Subject::Address(node.id())];
                let node = node.clone();
                async move { self.ask(&node, wire::GetRecords::about(subjects)).await }
            };
            let said = futures_util::future::join_all(nodes.iter().map(ask)).await;
            let records: Vec<SignedRecord> = said.into_iter().flatten().flat_map(|page| page.items).collect();
            // An isolated orchestrator publishes its address shortly.
            if records.len() >= nodes.len() || self.env.clock.monotonic() >= give_up {
                let submit_to = |node| self.ask(node, wire::Submit { records: records.clone() });
                futures_util::future::join_all(nodes.iter().map(submit_to)).await;
                return;
            }
            self.env.clock.sleep(PAUSE).await;
        }
    }
}
