//! Waiting until the ledger's backup has what was just done, where that could not be done again if all orchestrators
//! were lost.

use std::time::Duration;

use protocol::{failure::Failure, wire};

use super::Operator;

/// Longer than a change waits for its backup while somebody asks.
const PATIENCE: Duration = Duration::from_secs(90);
const PAUSE: Duration = Duration::from_millis(250);

impl Operator {
    /// How far the log has come.
    pub(super) async fn applied(&self) -> Result<u64, Failure> {
        let applied = self.status().await?.into_iter().filter_map(|(_, status)| Some(status.ok()?.applied)).max();
        applied.ok_or_else(|| Failure::retry("no orchestrator answers"))
    }

    /// Returns once a backup was made after the log had come further than this.
    pub(super) async fn wait_for_backup(&self, applied: u64) -> Result<(), Failure> {
        let (roster, give_up) = (self.roster().await?, self.env.clock.monotonic() + PATIENCE);
        loop {
            let asked = self.ask_each(&roster, wire::Inspect {}).await;
            if asked.into_iter().filter_map(|seen| seen.ok()?.backup).any(|backup| backup.applied > applied) {
                return Ok(());
            }
            if self.env.clock.monotonic() >= give_up {
                return Err(Failure::retry(
                    "the ledger is not backed up with this change: `nuthatch cluster status` says why",
                ));
            }
            self.env.clock.sleep(PAUSE).await;
        }
    }
}
