//! Waits until the ledger backup includes a change that could not be repeated if all orchestrators were lost.

use std::time::Duration;

use protocol::{failure::Failure, ids::Hash, wire};

use super::Operator;

/// Longer than the delay before a requested ledger backup.
const TIMEOUT: Duration = Duration::from_secs(90);
const PAUSE: Duration = Duration::from_millis(250);

impl Operator {
    /// The highest applied log index of any orchestrator.
    pub(super) async fn applied(&self) -> Result<u64, Failure> {
        let applied = self.status().await?.into_iter().filter_map(|(_, status)| Some(status.ok()?.applied)).max();
        applied.ok_or_else(|| Failure::retry("no orchestrator responds"))
    }

    /// Returns once a backup has all records that were submitted to a majority before this call.
    ///
    /// `applied` is the log position before they were submitted. It is all that a leader of 0.1.0 can be judged by,
    /// and it is not enough: a backup that began a moment before the records arrived is beyond it too.
    pub(super) async fn wait_for_backup(&self, applied: u64) -> Result<(), Failure> {
        let (roster, give_up) = (self.roster().await?, self.env.clock.monotonic() + TIMEOUT);
        loop {
            let (inspections, statuses) =
                futures_util::join!(self.ask_each(&roster, wire::Inspect {}), self.ask_each(&roster, wire::Status {}));
            let digests: Vec<_> = statuses.iter().map(|status| status.as_ref().ok().map(|it| it.records)).collect();
            let is_done = |(inspection, status): (Result<wire::Inspection, _>, Result<wire::NodeStatus, _>)| {
                let is_later = inspection.is_ok_and(|it| it.backup.is_some_and(|backup| backup.applied > applied));
                is_later && status.is_ok_and(|status| has_majority_records(status.records_backed_up(), &digests))
            };
            if inspections.into_iter().zip(statuses).any(is_done) {
                return Ok(());
            }
            if self.env.clock.monotonic() >= give_up {
                return Err(Failure::retry(
                    "the ledger backup does not include this change yet: run `nuthatch cluster status` to see why",
                ));
            }
            self.env.clock.sleep(PAUSE).await;
        }
    }
}

/// Whether a backup has the same records as a majority of the orchestrators. At least one of those has received
/// whatever was submitted to a majority earlier.
fn has_majority_records(backed_up: Option<Option<Hash>>, digests: &[Option<Hash>]) -> bool {
    backed_up.is_none_or(|backed_up| {
        backed_up.is_some() && digests.iter().filter(|digest| **digest == backed_up).count() > digests.len() / 2
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_began_before_the_records_arrived_does_not_count() {
        let (old, new) = (Some(Hash([1; 32])), Some(Hash([2; 32])));
        assert!(!has_majority_records(Some(old), &[old, new, new]));
        assert!(!has_majority_records(Some(None), &[new, None, None]));
        assert!(has_majority_records(Some(new), &[new, new, None]));
        assert!(has_majority_records(None, &[old, new, new]), "a leader of 0.1.0 does not report it");
    }
}
