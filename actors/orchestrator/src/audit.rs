//! The queue of admin actions that wait to be committed to the audit trail.
//!
//! Invariant: a record is accepted with or without a quorum. With one, its audit entry is committed before the admin
//! gets the reply. Otherwise the entry waits in memory, and is lost if this node fails before the quorum returns.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use actors_net::shared::SingleWriter;
use control::RecordSet;
use futures_util::future::join_all;
use protocol::{
    failure::{Code, Failure},
    limits,
    record::SignedRecord,
    replicated::Command,
};

use crate::consensus::RaftLog;

/// The time that an admin's request waits for its audit entry. The record takes effect either way.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of entries proposed concurrently. A partition can leave a long queue.
const PROPOSALS_IN_FLIGHT: usize = 64;

/// Admin actions that await their audit entries. Clones share the queue.
#[derive(Clone, Default)]
pub struct AuditQueue {
    waiting: Arc<Mutex<VecDeque<SignedRecord>>>,
    /// Held while the queue is flushed, so that entries are committed once and in order.
    flush_lock: Arc<tokio::sync::Mutex<()>>,
}

impl AuditQueue {
    fn with_waiting<R>(&self, access: impl FnOnce(&mut VecDeque<SignedRecord>) -> R) -> R {
        access(&mut self.waiting.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Queues submitted records, dropping the oldest on overflow.
    pub fn enqueue(&self, records: Vec<SignedRecord>) {
        self.with_waiting(|waiting| {
            waiting.extend(records);
            let excess = waiting.len().saturating_sub(limits::AUDIT_QUEUE_MAX);
            if excess > 0 {
                tracing::warn!(
                    dropped = excess,
                    "too many admin actions are waiting for a quorum; some will be missing from the audit trail"
                );
                waiting.drain(..excess);
            }
        });
    }

    /// Commits the queued actions to the audit trail.
    pub async fn flush(&self, log: &RaftLog, records: &SingleWriter<RecordSet>) -> Result<(), Failure> {
        let _flush_guard = self.flush_lock.lock().await;
        loop {
            let batch: Vec<SignedRecord> =
                self.with_waiting(|waiting| waiting.iter().take(PROPOSALS_IN_FLIGHT).cloned().collect());
            if batch.is_empty() {
                return Ok(());
            }
            let results = join_all(batch.iter().map(|record| commit_entry(log, records, record))).await;
            for (record, result) in batch.iter().zip(results) {
                match result {
                    // Later entries of this batch will be proposed again; the ledger ignores duplicates.
                    Err(failure) if failure.code == Code::Retry => return Err(failure),
                    // Its author may have been removed since, which also invalidates the record.
                    Err(failure) => tracing::warn!(%failure, "cannot add an admin action to the audit trail"),
                    Ok(()) => {}
                }
                self.with_waiting(|waiting| {
                    if waiting.front() == Some(record) {
                        waiting.pop_front();
                    }
                });
            }
        }
    }

    /// Flushes the queue, waiting at most `ENTRY_TIMEOUT` for a quorum.
    pub async fn try_flush(&self, log: &RaftLog, records: &SingleWriter<RecordSet>) {
        if !matches!(tokio::time::timeout(ENTRY_TIMEOUT, self.flush(log, records)).await, Ok(Ok(()))) {
            tracing::info!("an admin action will be added to the audit trail when there is a quorum");
        }
    }
}

async fn commit_entry(log: &RaftLog, records: &SingleWriter<RecordSet>, record: &SignedRecord) -> Result<(), Failure> {
    let append = || log.propose(Command::AppendAudit { record: record.clone() });
    match append().await {
        // The author may be an admin only in a keyset that the ledger has not admitted yet. Admit it only after a
        // denial, because it may instead remove an author who was still an admin when acting.
        Err(failure) if failure.code == Code::Denied => {
            log.admit_newest_keyset(records).await?;
            append().await.map(drop)
        }
        done => done.map(drop),
    }
}
