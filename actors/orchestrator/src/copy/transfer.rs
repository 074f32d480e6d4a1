//! Sends objects from one location to another.
//!
//! Invariant: only bytes that match the hash in their name are written, and a stage ends only when the target shows all
//! of them.

use control::{
    copies::{CopiedObject, LocationListing},
    ledger::PruneGeneration,
};
use protocol::{failure::Failure, names::ObjectKey};

use super::{
    LocationTask, concurrent,
    store::{LocationStore, ObjectContent},
};

/// The result of a transfer.
#[derive(Debug, Default)]
pub struct TransferTotals {
    pub objects: u64,
    pub bytes: u64,
    /// The objects that were skipped, because they are damaged in the source.
    pub skipped: Vec<CopiedObject>,
    /// The commits that the primary has received, and that may be of backups which the cluster does not list.
    pub unlisted_commits: Vec<ObjectKey>,
}

impl LocationTask {
    /// Sends these stages, which were listed in `generation`, in order. Objects for which `was_lost` is true count as
    /// repairs of the target.
    pub(super) async fn transfer<const N: usize>(
        &self,
        (source, target): (&LocationStore, &LocationStore),
        stages: [LocationListing; N],
        generation: &PruneGeneration,
        was_lost: impl Fn(CopiedObject) -> bool,
        sent: &mut TransferTotals,
    ) -> Result<(), Failure> {
        for mut stage in stages {
            if stage.is_empty() {
                continue;
            }
            if target.is_primary {
                Box::pin(self.record_hidden(&stage)).await?;
            }
            let send = |object, len| self.send_object((source, target), generation, object, len);
            let skipped = concurrent::filter_objects(&stage, target.bytes_in_flight(), send).await?;
            stage.remove(|object| skipped.contains(object));
            // Checking afterwards also notices a disk that was swapped or rolled back during the stage.
            concurrent::for_each(&stage, |object, len| target.confirm_stored(object, len)).await?;
            target.check_marker().await?;
            sent.objects += stage.count();
            sent.bytes += stage.total_bytes();
            sent.skipped.extend(skipped.iter().map(|(object, _)| object).filter(|object| !self.may_be_pruned(*object)));
            if target.is_primary {
                sent.unlisted_commits.extend(self.unlisted_commits(&stage));
            }
            let repaired = stage.iter().filter(|(object, _)| was_lost(*object)).count() as u64;
            self.record_repairs(target, repaired).await?;
        }
        Ok(())
    }

    /// Sends one object. Returns true if it was skipped, because the source no longer has it intact.
    async fn send_object(
        &self,
        (source, target): (&LocationStore, &LocationStore),
        generation: &PruneGeneration,
        object: CopiedObject,
        len: u64,
    ) -> Result<bool, Failure> {
        let content = source.read(object).await?;
        match &content {
            ObjectContent::Intact(bytes) => _ = target.write(object, bytes).await?,
            ObjectContent::Missing if source.is_primary && !self.may_be_pruned(object) => {
                // A later prune may have replaced the ledger's list of condemned packs.
                if self.prune_generation() == *generation {
                    self.mark_suspect(&[object], true).await?;
                }
            }
            ObjectContent::Missing => {}
            ObjectContent::Corrupt | ObjectContent::Unreadable => self.report_damage(source, object).await?,
        }
        self.progress.advance(len);
        Ok(!matches!(content, ObjectContent::Intact(_)))
    }

    pub(super) fn prune_generation(&self) -> PruneGeneration {
        self.context.log.ledger().read().prune_generation(&self.repository())
    }

    fn may_be_pruned(&self, object: CopiedObject) -> bool {
        let ledger = self.context.log.ledger().read();
        let prunable = object.key().zip(object.prunable_domain());
        prunable.is_some_and(|(key, domain)| ledger.may_be_pruned(&self.repository(), &domain, &key))
    }
}
