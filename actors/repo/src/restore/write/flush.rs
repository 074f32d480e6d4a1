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

use crate::context::Context;

/// A flush starts after so many batches, about 32 MiB by default. More flushes would mostly rewrite the same metadata.
const WAVES_PER_FLUSH: usize = 4;

/// One directory on each file system that a restore has written to, by device number.
pub type Disks = BTreeMap<u64, Arc<dyn Directory>>;

/// Runs at most one flush at a time, and keeps the first error.
#[derive(Default)]
pub struct Flusher {
    running: Option<BoxFuture<'static, Option<io::Error>>>,
    /// Batches that were written since the last flush started.
    waves: usize,
    error: Option<io::Error>,
}

impl Flusher {
    /// Counts a written batch and starts a flush if one is due. The restore never waits for it.
    pub fn wave_written(&mut self, context: &Context, disks: &Disks) {
        self.waves += 1;
        if let Some(error) = self.running.as_mut().and_then(|running| running.now_or_never()) {
            self.running = None;
            self.error = self.error.take().or(error);
        }
        if self.running.is_none() && self.waves >= WAVES_PER_FLUSH {
            self.running = Some(flush(context, disks));
            self.waves = 0;
        }
    }

    /// Flushes everything that was written, and returns the first error of any flush.
    pub async fn finish(self, context: &Context, disks: &Disks) -> Option<io::Error> {
        let last_error = flush(context, disks).await;
        let running_error = match self.running {
            Some(running) => running.await,
            None => None,
        };
        self.error.or(running_error).or(last_error)
    }
}

/// Starts to flush every disk, also after an error.
fn flush(context: &Context, disks: &Disks) -> BoxFuture<'static, Option<io::Error>> {
    let disks = disks.clone();
    run_blocking(&*context.blocking, move || {
        disks.values().fold(None, |first_error, disk| first_error.or(disk.sync().err()))
    })
}
