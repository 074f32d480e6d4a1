//! Damage handling on the client: reports missing or damaged objects, and continues without them.
//!
//! A suspect object is one that the orchestrators have excluded from deduplication as possibly damaged.
//!
//! Invariant: later backups do not reuse an object that an operation found damaged, even if no orchestrator confirms
//! it.

mod fallback_index;
pub(super) mod read_failures;
mod unconfirmed;

use std::time::Duration;

use protocol::{
    failure::Code,
    ids::RepositoryId,
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    wire,
};
use repo::CancellationToken;

pub(super) use self::{
    fallback_index::LedgerFallbackIndex,
    unconfirmed::{avoided_packs, load_unconfirmed},
};
use crate::{Client, state::formats::UnconfirmedDamage};

/// The time that a finished operation waits for the orchestrators to scrub the objects that it reported.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// A shorter wait, for results that must not be delayed, such as a backup's success.
pub(super) const BRIEF_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// Records and reports objects that seem missing or damaged. Those that the orchestrators confirm become suspect,
    /// so that no backup reuses them.
    #[env::boxed]
    pub(super) async fn report_damage(&self, repository: RepositoryId, damaged_keys: &[ObjectKey], timeout: Duration) {
        let reportable = damaged_keys.iter().copied().filter(|key| self.may_report(key));
        let now = self.env.clock.now();
        // Save first, because reporting can be slow and may be cancelled.
        let unconfirmed =
            UnconfirmedDamage::change(&self.env, repository, |unconfirmed| unconfirmed.add(reportable, now)).await;
        if !unconfirmed.due_for_report(now).is_empty() {
            // Do not keep the user waiting for the findings of earlier operations.
            let timeout = if damaged_keys.is_empty() { BRIEF_TIMEOUT } else { timeout };
            let _ = tokio::time::timeout(timeout, self.send_reports(repository)).await;
        }
    }

    fn may_report(&self, key: &ObjectKey) -> bool {
        match key.prefix {
            ObjectPrefix::Pack(_) | ObjectPrefix::Index(_) => true,
            // Skip objects that this machine stored under a former client identity.
            ObjectPrefix::Snapshot(client) => client == self.enrollment.client,
        }
    }

    /// Reports objects that seem missing or damaged in a copy. They are not recorded, because backups use the primary.
    /// One report is enough: the leader answers it with a run that covers the whole copy.
    pub(super) async fn report_damage_in_copy(
        &self,
        repository: RepositoryId,
        damaged_keys: &[ObjectKey],
        cancel: &CancellationToken,
    ) {
        let reportable = damaged_keys.iter().copied().filter(|key| self.may_report(key));
        let objects: Vec<ObjectKey> = reportable.take(limits::REPORT_OBJECTS_MAX).collect();
        if objects.is_empty() {
            return;
        }
        let call = tokio::time::timeout(
            REPORT_TIMEOUT,
            self.link.call_with_scrub_timeout(wire::Report { repository, objects }),
        );
        if let Some(Ok(Err(failure))) = cancel.run_until_cancelled(call).await {
            tracing::warn!(%failure, "cannot report the damage in the copy to the orchestrators");
        }
    }

    /// Sends the reports that are due. This is best effort: the next operation continues it.
    async fn send_reports(&self, repository: RepositoryId) {
        let Ok(view) = self.link.call(wire::GetView { repository }).await else { return };
        let suspects: Vec<ObjectName> = view.suspects.iter().map(|suspect| suspect.name).collect();
        let change = |unconfirmed: &mut UnconfirmedDamage| unconfirmed.remove_suspects(&suspects);
        let due = UnconfirmedDamage::change(&self.env, repository, change).await.due_for_report(self.env.clock.now());

        for objects in due.chunks(limits::REPORT_OBJECTS_MAX) {
            // Count the report before the call, which may be cancelled after it was sent.
            let now = self.env.clock.now();
            let change = |unconfirmed: &mut UnconfirmedDamage| unconfirmed.count_report(objects, now);
            UnconfirmedDamage::change(&self.env, repository, change).await;

            let confirmed = match self
                .link
                .call_with_scrub_timeout(wire::Report { repository, objects: objects.to_vec() })
                .await
            {
                Ok(confirmed) => confirmed,
                // The orchestrator is still scrubbing. Report the rest later.
                Err(failure) if matches!(failure.code, Code::Retry | Code::Unavailable) => {
                    tracing::warn!(%failure, "the orchestrators have not yet confirmed the damage that this job found");
                    return;
                }
                Err(failure) => {
                    tracing::warn!(%failure, "the orchestrators rejected this job's damage report");
                    Vec::new()
                }
            };
            for key in &confirmed {
                tracing::warn!(
                    %key,
                    "the orchestrators confirmed that the object is missing or damaged; it will not be reused"
                );
            }

            // Keep the others: the orchestrator may just have been unable to check them.
            let change = |unconfirmed: &mut UnconfirmedDamage| unconfirmed.remove_confirmed(&confirmed);
            UnconfirmedDamage::change(&self.env, repository, change).await;
        }
    }

    /// Records and reports objects that seem missing or damaged, and gives up shortly after the user cancels.
    pub(super) async fn report_damage_until_cancelled(
        &self,
        repository: RepositoryId,
        damaged_keys: &[ObjectKey],
        cancel: &CancellationToken,
    ) {
        let ended = async {
            cancel.cancelled().await;
            self.env.clock.sleep(BRIEF_TIMEOUT).await;
        };
        tokio::select! {
            () = self.report_damage(repository, damaged_keys, REPORT_TIMEOUT) => {}
            () = ended => {}
        }
    }
}
