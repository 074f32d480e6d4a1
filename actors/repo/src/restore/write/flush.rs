//! Flushes restored data to disk, both during a restore and at its end.
//!
//! The kernel starts to write cached data only after half a minute or when much memory is dirty. Without the early
//! flushes, the disk would be idle while the processor works, and the other way round.
//!
//! Invariant: no failure is dropped. Linux reports a failed write-back once for each descriptor, so the last flush does
//! not repeat an error that an early flush has received.

use std::{collections::BTreeMap, io, sync::Arc};

use env::{files::Directory, run_blocking};
use futures_util::{FutureExt as _, future::BoxFuture};

use crate::context::RepoContext;

/// A flush starts after so many batches, about 32 MiB by default. More flushes would mostly rewrite the same metadata.
const BATCHES_PER_FLUSH: usize = 4;

/// One directory on each file system that a restore has written to, by device number.
pub type WrittenDisks = BTreeMap<u64, Arc<dyn Directory>>;

/// Runs at most one flush at a time, and keeps the first error.
#[derive(Default)]
pub struct DiskFlusher {
    running_flush: Option<BoxFuture<'static, Option<io::Error>>>,
    unflushed_batches: usize,
    first_error: Option<io::Error>,
}

impl DiskFlusher {
    /// Counts a written batch and starts a flush if one is due. The restore never waits for it.
    pub fn record_written_batch(&mut self, context: &RepoContext, disks: &WrittenDisks) {
        self.unflushed_batches += 1;
        if let Some(error) = self.running_flush.as_mut().and_then(|running| running.now_or_never()) {
            self.running_flush = None;
            self.first_error = self.first_error.take().or(error);
        }
        if self.running_flush.is_none() && self.unflushed_batches >= BATCHES_PER_FLUSH {
            self.running_flush = Some(start_flush(context, disks));
            self.unflushed_batches = 0;
        }
    }

    /// Flushes everything that was written, and returns the first error of any flush.
    pub async fn finish(self, context: &RepoContext, disks: &WrittenDisks) -> Option<io::Error> {
        let last_error = start_flush(context, disks).await;
        let running_error = match self.running_flush {
            Some(running) => running.await,
            None => None,
        };
        self.first_error.or(running_error).or(last_error)
    }
}

/// Starts to flush every disk, also after an error.
fn start_flush(context: &RepoContext, disks: &WrittenDisks) -> BoxFuture<'static, Option<io::Error>> {
    let disks = disks.clone();
    run_blocking(&*context.blocking, move || {
        disks.values().fold(None, |first_error, disk| first_error.or(disk.sync().err()))
    })
}
