//! The queue of admin actions that wait to be committed to the audit trail.
//!
//! Invariant: a record is taken whether or not a majority answers. If one does, its entry is
//! decided before the admin hears that it was taken; if not, it waits here, in memory, until
//! one does: should this node be lost before, the record may be there without its entry.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use control::RecordSet;
use futures_util::future::join_all;
use protocol::{
    failure::{Code, Failure},
    limits,
    record::SignedRecord,
    replicated::Command,
};

use crate::{consensus::Log, shared::Shared};

/// How long an admin is kept waiting for the entry of what it did: the record is in force
/// without.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(2);

/// Acts that are entered at once: after a partition there are many.
const AT_ONCE: usize = 64;

/// Acts that wait to be entered. Clones share them.
#[derive(Clone, Default)]
pub struct Acts {
    waiting: Arc<Mutex<VecDeque<SignedRecord>>>,
    /// Held by whoever enters them, so that they are entered once and in order.
    entering: Arc<tokio::sync::Mutex<()>>,
}

impl Acts {
    fn with<R>(&self, look: impl FnOnce(&mut VecDeque<SignedRecord>) -> R) -> R {
        look(&mut self.waiting.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Notes what was submitted. Of too many, the oldest are given up.
    pub fn note(&self, records: Vec<SignedRecord>) {
        self.with(|waiting| {
            waiting.extend(records);
            let over = waiting.len().saturating_sub(limits::ACTS_WAITING_MAX);
            if over > 0 {
                tracing::warn!(
                    dropped = over,
                    "too many admin actions are waiting for a quorum; some will be missing from the audit trail"
                );
                waiting.drain(..over);
            }
        });
    }

    /// Has what waits entered into the audit trail.
    pub async fn enter(&self, log: &Log, records: &Shared<RecordSet>) -> Result<(), Failure> {
        let _entering = self.entering.lock().await;
        loop {
            let next: Vec<SignedRecord> = self.with(|waiting| waiting.iter().take(AT_ONCE).cloned().collect());
            if next.is_empty() {
                return Ok(());
            }
            let entered = join_all(next.iter().map(|record| enter(log, records, record))).await;
            for (record, entered) in next.iter().zip(entered) {
                match entered {
                    // What was entered after it is entered once, though it is told again.
                    Err(failure) if failure.code == Code::Retry => return Err(failure),
                    // Its author may have been removed since: then nobody believes it anyway.
                    Err(failure) => tracing::warn!(%failure, "cannot add an admin action to the audit trail"),
                    Ok(()) => {}
                }
                self.with(|waiting| {
                    if waiting.front() == Some(record) {
                        waiting.pop_front();
                    }
                });
            }
        }
    }

    /// Has what waits entered now, if a majority answers soon.
    pub async fn enter_soon(&self, log: &Log, records: &Shared<RecordSet>) {
        if !matches!(tokio::time::timeout(ENTRY_TIMEOUT, self.enter(log, records)).await, Ok(Ok(()))) {
            tracing::info!("an admin action will be added to the audit trail when there is a quorum");
        }
    }
}

async fn enter(log: &Log, records: &Shared<RecordSet>, record: &SignedRecord) -> Result<(), Failure> {
    let witness = || log.propose(Command::AppendAudit { record: record.clone() });
    match witness().await {
        // Its author may have become an admin by a keyset that the log has not admitted.
        // Not before: one that was removed since has acted while it still was one.
        Err(failure) if failure.code == Code::Denied => {
            log.admit_newest(records).await?;
            witness().await.map(drop)
        }
        done => done.map(drop),
    }
}
