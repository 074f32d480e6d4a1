//! Lets a full copy give up the snapshots that the primary has purged.
//!
//! A round sends prune records only after the newer snapshots, and a sweep keeps every snapshot that the copy's own
//! records do not hide. A copy that cannot hold both generations would stay full for good. With an admin's waiver, the
//! records go first. The sweep still keeps whatever an unpurged snapshot needs (I21).

use protocol::{failure::Failure, format::pruned, replicated::CopyRequest};

use super::{LocationTask, store::ObjectContent};

impl LocationTask {
    /// Sends the copy the prune records that it lacks, if an admin has asked for this sweep under a waiver.
    pub(super) async fn apply_waiver(&self, request: CopyRequest) -> Result<(), Failure> {
        if !request.prune || !self.target.location.settings.has_waiver(self.context.now()) {
            return Ok(());
        }
        let directories: Vec<String> = self.stored_domains().iter().map(pruned::directory).collect();
        let mut records = self.primary.list(&directories).await?;
        let copied = self.target.list(&directories).await?;
        records.remove(|record| copied.contains(record));
        for (record, _) in records.iter() {
            // Without a damaged record, the sweep merely keeps more.
            if let ObjectContent::Intact(bytes) = self.primary.read(record).await? {
                self.target.write(record, &bytes).await?;
            }
        }
        Ok(())
    }
}
