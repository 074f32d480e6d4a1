//! The cluster of one part, with a relay in front of its storage and enrolled clients.

use std::{fs, path::Path, time::Duration};

use benches::{
    cluster::Nodes,
    error::BenchError,
    relay::Relay,
    site::{Site, poll},
};
use protocol::record::Trust;

use crate::{
    Trial,
    clients::{Backup, Clients},
    progress::{KEPT, Progress},
};

/// The backups that each client makes before any is measured. The storage checks read the last three of a client.
pub const WARM_UP_BACKUPS: u32 = 3;
/// Longer than the pauses of the leader's jobs, so none has work left if the storage is quiet for this long.
const QUIET: Duration = Duration::from_millis(2500);
/// The requests in that time that periodic checks of the storage explain.
const QUIET_REQUESTS_MAX: u64 = 6;

pub struct Stage {
    pub site: Site,
    pub relay: Relay,
    pub clients: Clients,
}

impl Stage {
    /// Founds a cluster in `work`, and enrolls so many clients.
    pub async fn found(trial: &Trial<'_>, work: &Path, trust: Trust, clients: u32) -> Result<Self, BenchError> {
        fs::create_dir_all(work).map_err(|error| BenchError::about("make", work, &error))?;
        let mut nodes = Nodes::start(trial.program, work)?;
        let relay = nodes.add_relay()?;
        let site = Site::found(trial.program, work, nodes, trust, trial.timeout).await?;
        let clients = Clients::enroll(&site, clients).await?;
        Ok(Self { site, relay, clients })
    }

    /// Makes the first backups of every client, and lets the leader complete them.
    pub async fn warm_up(&mut self) -> Result<(), BenchError> {
        let backups = self.clients.back_up_each(WARM_UP_BACKUPS).await?;
        self.start_retention(backups).await
    }

    /// Sets the retention policy, and waits until these backups are attested and measured.
    pub async fn start_retention(&self, backups: Vec<Backup>) -> Result<(), BenchError> {
        // The cluster version rises during the backups, and the policy must not expire anything before it has holds.
        self.site.await_ready().await?;
        self.site.run(&["policy", "set", "cluster", &format!("keep_last={KEPT}"), "--yes"]).await?;
        let mut progress = Progress::new(&self.site)?;
        progress.add(backups);
        progress.await_all(self.site.timeout).await
    }

    /// Waits until the orchestrators have no work in the storage, and resets the count of requests.
    pub async fn await_quiet(&self) -> Result<(), BenchError> {
        let check = async || {
            self.relay.take_requests();
            tokio::time::sleep(QUIET).await;
            Ok((self.relay.take_requests().total() <= QUIET_REQUESTS_MAX).then_some(()))
        };
        poll("the requests to the storage to end", self.site.timeout, check).await
    }

    /// The leader's CPU time since its start. Fails if the orchestrator `leader` no longer leads.
    pub async fn leader_cpu(&self, leader: &str) -> Result<Duration, BenchError> {
        let cpu = self.site.reading(leader)?.cpu;
        if self.site.await_ready().await? != leader {
            return Err(BenchError("the leader has changed during the measurement".into()));
        }
        Ok(cpu)
    }
}
