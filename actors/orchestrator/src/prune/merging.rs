//! Merges small prune records, so that a reader without a ledger fetches a few instead of one for every prune.

use control::prune::{PruneRecordMerge, PruneRecordPass};
use futures_util::future::join_all;
use protocol::{failure::Failure, format::pruned};

use super::PruneRun;
use crate::index::store::retryable_failure;

impl PruneRun<'_> {
    /// Writes a merged record if one is due. It only saves requests, so a failure is left to the next run.
    pub(super) async fn merge_records(&self) {
        if let Err(failure) = self.write_merged_record().await {
            tracing::warn!(%failure, "cannot merge the prune records; the next prune tries again");
        }
    }

    async fn write_merged_record(&self) -> Result<(), Failure> {
        let objects = &self.store.objects;
        let directory = pruned::directory(&self.store.domain);
        let listed = objects.list(&directory).await.map_err(|error| retryable_failure(&error))?;
        let mut reading = PruneRecordPass::for_merge(listed);
        let mut merge = PruneRecordMerge::default();
        while let Some(paths) = reading.next_batch() {
            let reads = join_all(paths.iter().map(|path| objects.get(path, pruned::BYTES_MAX))).await;
            for (path, read) in paths.iter().zip(reads) {
                if let Some(fetched) = read.ok().and_then(|bytes| reading.accept(path, &bytes)) {
                    merge.add(fetched);
                }
            }
        }
        let Some(merged) = merge.finish() else { return Ok(()) };
        self.store_records(&directory, vec![merged.encode()]).await
    }
}
