//! Ledger backups in copies. The ledger backup task writes them, and a round waits until its copy has a current one.
//!
//! Invariant: nothing is written to a copy that is found to hold a backup of a later incarnation.

use std::time::Duration;

use env::ObjectStore as _;
use protocol::{
    failure::Failure,
    format::ledger::{HEADS_PREFIX, LedgerBackupHead},
    limits,
    names::ObjectName,
};

use super::LocationTask;
use crate::{context::Context, index::store::retryable_failure, marker_check::VerifiedStore, state::CopyBackupState};

/// The number of later heads that are read. Those of another cluster do not count.
const LATER_HEADS_MAX: usize = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time for which a round waits for its backup.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(900);

/// Fails if this cluster was rebuilt from the copy, which then belongs to the new cluster. Returns the heads there.
pub async fn check_not_taken_over(context: &Context, store: &VerifiedStore) -> Result<Vec<ObjectName>, Failure> {
    let (cluster, incarnation) = {
        let ledger = context.log.ledger().read();
        (*ledger.cluster(), ledger.incarnation())
    };
    let listed = store.unchecked().list(HEADS_PREFIX).await.map_err(|error| retryable_failure(&error))?;
    let heads: Vec<ObjectName> = listed.iter().filter_map(|(path, _)| path.rsplit_once('/')?.1.parse().ok()).collect();
    let later: Vec<ObjectName> =
        heads.iter().rev().filter(|head| head.lease.incarnation > incarnation).take(LATER_HEADS_MAX).copied().collect();
    for name in later {
        let bytes = store.get(&format!("{HEADS_PREFIX}/{name}"), limits::OBJECT_BYTES_MAX).await;
        let bytes = bytes.map_err(|error| retryable_failure(&error))?;
        let is_of_this_cluster = LedgerBackupHead::verify(&bytes, &cluster).is_ok();
        if is_of_this_cluster {
            return Err(Failure::superseded(
                "a cluster that was rebuilt from this one has taken over the copy, so nothing is written to it. If \
                 that cluster replaces this one, shut down these old orchestrators. If it was only a rehearsal, stop \
                 it, run `nuthatch storage copy remove`, and add the copy again in an empty directory or prefix. \
                 `nuthatch cluster rebuild --rehearse` leaves a copy untouched",
            ));
        }
    }
    Ok(heads)
}

impl LocationTask {
    fn ledger_backup_state(&self) -> Option<CopyBackupState> {
        self.context.copy_backups.read().get(&(self.repository(), self.target.location.slot)).cloned()
    }

    /// Asks for a ledger backup, unless one of these heads in the copy is current.
    pub(super) fn request_ledger_backup(&self, heads: &[ObjectName]) {
        let records = self.context.records.set().read().digest();
        let applied = self.context.log.ledger().read().last_changed_index().unwrap_or_default();
        let is_current = match self.ledger_backup_state() {
            Some(CopyBackupState::Written(head, fingerprint)) => {
                heads.contains(&head) && fingerprint.records == records && fingerprint.applied_index == applied
            }
            _ => false,
        };
        if !is_current {
            let copy = (self.repository(), self.target.location.slot);
            self.context.copy_backups.write(|backups| backups.insert(copy, CopyBackupState::Wanted));
        }
    }

    /// Waits for the backup, without which no cluster could be rebuilt from the copy.
    pub(super) async fn await_ledger_backup(&self) -> Result<(), Failure> {
        let clock = &self.context.env.clock;
        let deadline = clock.monotonic() + BACKUP_TIMEOUT;
        let reason = loop {
            match self.ledger_backup_state() {
                Some(CopyBackupState::Written(..)) => return Ok(()),
                Some(CopyBackupState::Failed(reason)) => break reason,
                _ if clock.monotonic() >= deadline => break "it timed out".into(),
                Some(CopyBackupState::Wanted) | None => clock.sleep(POLL_INTERVAL).await,
            }
        };
        Err(Failure::retry(format!("the ledger backup to {} failed: {reason}", self.target.name())))
    }
}
