//! Reads the deletion records of the primary and a copy.
//!
//! Invariant: the records are listed after the objects. A prune stores its record before its first delete, so every
//! pruned object that the primary's listing lacks is named.

use std::collections::BTreeSet;

use control::copies::{CopiedObject, CopyDeletions, LocationListing};
use protocol::{
    failure::Failure,
    format::deleted::{self, DeletionRecord},
    ids::DomainId,
};

use super::{LocationTask, store::ObjectContent};

impl LocationTask {
    /// Takes a domain's packs and segments out of `only_copy`, and sorts them by their deletion records.
    pub(super) async fn classify_deletions(
        &self,
        domain: DomainId,
        only_copy: &mut LocationListing,
    ) -> Result<CopyDeletions, Failure> {
        let delay_secs = control::copies::full::delay_secs(&self.target.location.settings, self.context.now());
        let mut deletions = CopyDeletions::new(domain, only_copy, delay_secs, self.context.now());
        if deletions.unrecorded.is_empty() {
            return Ok(deletions);
        }
        let directory = [deleted::directory(&domain)];
        let (primary, copy) = tokio::try_join!(self.primary.list(&directory), self.target.list(&directory))?;
        let mut records: BTreeSet<CopiedObject> = primary.iter().chain(copy.iter()).map(|(record, _)| record).collect();
        // Names begin with the claim of the prune, so the newest record of each object is read first.
        while !deletions.unrecorded.is_empty()
            && let Some(record) = records.pop_last()
        {
            if let Some(record) = self.read_deletion_record(record).await? {
                deletions.apply_record(&record);
            }
        }
        Ok(deletions)
    }

    /// Reads a deletion record from the primary, or else from the copy. Returns `None` if it is lost on both sides or
    /// cannot be decoded. Its objects then go back to the primary, and are pruned again.
    async fn read_deletion_record(&self, record: CopiedObject) -> Result<Option<DeletionRecord>, Failure> {
        let mut outcome = Ok(None);
        for side in [&self.primary, &self.target] {
            match side.read(record).await? {
                ObjectContent::Intact(bytes) => return Ok(DeletionRecord::decode(&bytes).ok()),
                ObjectContent::Missing | ObjectContent::Corrupt => {}
                ObjectContent::Unreadable => {
                    let advice = "if this persists, delete that object, which holds no backup data";
                    outcome = Err(Failure::retry(format!("{} cannot read {record}: {advice}", side.name())));
                }
            }
        }
        outcome
    }
}
