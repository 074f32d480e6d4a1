//! Drops the records of old purged snapshots from the ledger.
//!
//! A floor is the highest lease among a client's dropped records.
//!
//! Invariant: a floor rises only after this run has found no unknown commit, and has stored prune records that name
//! every purged snapshot. Nothing else remembers the commits below a floor (I23).

use control::{ledger::DropCutoffs, prune::drop_steps};
use futures_util::future::try_join_all;
use protocol::{failure::Failure, ids::ClientId, limits, replicated::PruneStep};

use super::PruneRun;

impl PruneRun<'_> {
    /// The times up to which this run drops records. It must take them before it lists the commits.
    pub(super) fn drop_times(&self) -> Option<DropCutoffs> {
        let context = self.context;
        let now = context.log.agreed_time()?;
        let records = context.records.set().read();
        let ledger = context.log.ledger().read();
        DropCutoffs::of(&records, &ledger, &self.store.repository, now)
    }

    /// Drops the records of the domain's members, one client and a bounded number of records in each step.
    pub(super) async fn drop_records(&self, times: DropCutoffs) -> Result<(), Failure> {
        let context = self.context;
        // The listing and the prune records say nothing about a location that was promoted meanwhile.
        self.check_current().await?;
        let members: Vec<ClientId> = {
            let ledger = context.log.ledger().read();
            ledger
                .enrollments()
                .filter(|member| member.domain == self.store.domain)
                .map(|member| member.client)
                .collect()
        };
        self.activity.begin("dropping the records of purged snapshots", members.len());

        let mut steps = Vec::new();
        for client in members {
            steps.extend(self.plan_drops(&client, times));
            while let Some(rest) = steps.len().checked_sub(limits::DROPS_IN_FLIGHT) {
                self.commit_steps(steps.split_off(rest)).await?;
            }
            self.activity.advance(1);
            // Many clients in a row may have nothing to drop, and other tasks must run between them.
            tokio::task::yield_now().await;
        }
        self.commit_steps(steps).await
    }

    fn plan_drops(&self, client: &ClientId, times: DropCutoffs) -> Vec<PruneStep> {
        let records = self.context.records.set().read();
        let ledger = self.context.log.ledger().read();
        drop_steps(&records, &ledger, client, &self.store.repository, times)
    }

    /// Proposes steps at the same time, so that they share a log entry.
    async fn commit_steps(&self, steps: Vec<PruneStep>) -> Result<(), Failure> {
        try_join_all(steps.into_iter().map(|step| self.commit_step(step))).await.map(drop)
    }
}
