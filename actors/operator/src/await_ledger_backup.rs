//! Waits until the ledger backup includes a change that could not be repeated if all orchestrators were lost.

use std::time::Duration;

use control::advice::Cure;
use protocol::{failure::Failure, ids::Hash, wire};

use super::Operator;

/// Longer than the delay before a requested ledger backup.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Operator {
    /// Returns once the storages have a ledger backup with all records that were submitted to a majority so far.
    #[env::boxed]
    pub async fn await_ledger_backup(&self) -> Result<(), Failure> {
        let roster = self.roster().await?;
        let deadline = self.env.clock.monotonic() + BACKUP_TIMEOUT;
        loop {
            let statuses = self.call_each_node(&roster, wire::Status {}).await;
            let digests: Vec<_> =
                statuses.iter().map(|status| status.as_ref().ok().map(|answer| answer.records)).collect();
            if statuses.iter().flatten().any(|status| is_backed_up(status.records_backed_up.flatten(), &digests)) {
                return Ok(());
            }
            if self.env.clock.monotonic() >= deadline {
                return Err(Failure::retry(format!(
                    "the ledger backup does not include this change yet: run {} to see why",
                    Cure::ClusterStatus
                )));
            }
            self.env.clock.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Whether a backup's digest of records equals those of a majority of the orchestrators, at least one of which has
/// received every earlier submission.
fn is_backed_up(backed_up: Option<Hash>, digests: &[Option<Hash>]) -> bool {
    backed_up.is_some() && digests.iter().filter(|digest| **digest == backed_up).count() > digests.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Option<Hash> = Some(Hash([1; 32]));
    const NEW: Option<Hash> = Some(Hash([2; 32]));

    #[test]
    fn a_backup_that_began_before_the_records_arrived_does_not_count() {
        assert!(!is_backed_up(OLD, &[OLD, NEW, NEW]));
        assert!(!is_backed_up(None, &[NEW, None, None]));
    }

    #[test]
    fn a_backup_of_the_records_counts_although_the_log_is_idle() {
        assert!(is_backed_up(NEW, &[NEW, NEW, None]));
    }
}
