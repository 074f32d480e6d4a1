//! Hides the latency of a slow file system: workers stat entries, list directories and read small new files ahead of
//! the walk.
//!
//! Invariant: the walk alone decides, stores and reports, in sorted order. A prefetched result only replaces calls that
//! the walk would make, so the snapshot of a tree at rest does not depend on what was prefetched.

mod fetch;
mod latency;
mod window;
mod workers;

use std::{sync::Arc, time::Duration};

use env::files::Name;
use protocol::{
    codec::blob::Blob,
    path::{Path, PathBuf},
    system::System,
};

use self::fetch::{Fetcher, ListedDirectory, Listing, PATH_BYTES_MAX, Scope, SmallFile};
pub use self::{
    fetch::{Detail, Prefetched},
    latency::Latency,
    workers::Prefetcher,
};
use super::{Scanner, previous_chunks::PreviousChunks, read_file::Open, sqlite::is_same_version};

/// An older listing is used only if its directory is unchanged, because another may have been moved into it.
const LISTING_AGE_MAX: Duration = Duration::from_secs(1);

impl Scanner {
    /// Starts or stops the prefetcher according to the latency of the recent calls.
    pub(super) fn adjust_prefetcher(&mut self) {
        if self.latency.is_low() {
            self.prefetcher = None;
        } else if self.prefetcher.is_none() && self.latency.is_high() {
            let fetcher = Fetcher {
                clock: self.clock.clone(),
                latency: self.latency.clone(),
                matcher: self.matcher.clone(),
                protected: self.protected.clone(),
            };
            self.prefetcher = Some(Prefetcher::new(self.blocking.clone(), fetcher));
            for (depth, path) in (1..=self.stack.len()).rev().zip(self.path.ancestors()) {
                self.queue_open_directory(depth, path);
            }
        }
    }

    /// Allows prefetching in the directory that the walk has just entered with its whole listing. `is_queued` says
    /// whether the workers have entered it already.
    pub(super) fn allow_prefetch(&mut self, device: u64, is_queued: bool) {
        if self.skeleton_at(&self.path).is_some() || self.path.as_os_str().len() > PATH_BYTES_MAX {
            return;
        }
        let Some((frame, above)) = self.stack.split_last_mut() else { return };
        frame.prefetch_device = Some(device);

        let Some(prefetcher) = &self.prefetcher else { return };
        // The workers do not know the parent snapshots, so they have assumed that it is as new as the directory above.
        let is_as_assumed = above.last().is_some_and(|above| above.is_new == frame.is_new);
        if !is_queued || !is_as_assumed {
            prefetcher.discard_below(&self.path);
            self.queue_open_directory(self.stack.len(), &self.path);
        }
    }

    /// Queues the remaining names of the open directory at a stack depth, if they may be prefetched.
    fn queue_open_directory(&self, depth: usize, path: &Path) -> Option<()> {
        let frame = self.stack.get(depth - 1)?;
        let containing = self.within.partition_point(|source| source.depth <= depth);
        let scope = Scope {
            device: frame.prefetch_device?,
            source_device: self.within[..containing].last()?.device,
            sources: self.sources[..containing].to_vec(),
            ignore_files: self.ignore_files_at(depth).cloned().collect(),
            // Windows must be asked right after the reading whether a file is in use.
            reads_files: frame.is_new && self.dry.is_none() && self.system != System::Windows,
        };
        let (names, next) = frame.waiting.share();
        let listing = Listing {
            scope: Arc::new(scope),
            directory: frame.directory.clone()?,
            path: path.into(),
            names,
            planned: frame.waiting.planned().cloned().collect(),
        };
        self.prefetcher.as_ref()?.queue(listing, next);
        Some(())
    }

    /// The results for the entry whose turn it is.
    pub(super) fn take_prefetched(&self, path: &Path) -> Prefetched {
        let Some(prefetcher) = &self.prefetcher else { return Prefetched::default() };
        let prefetched = prefetcher.take(path);
        if matches!(&prefetched.detail, Detail::Directory(listed) if !self.is_current(path, listed)) {
            prefetcher.discard_below(path);
            return Prefetched::default();
        }
        prefetched
    }

    /// Whether a prefetched listing may still be used, because it is recent or its directory is unchanged.
    fn is_current(&self, path: &Path, listed: &ListedDirectory) -> bool {
        if self.clock.monotonic().saturating_sub(listed.listed_at) <= LISTING_AGE_MAX {
            return true;
        }
        let found = self.here().and_then(|here| here.stat(Name::last_of(path)?));
        found.is_ok_and(|found| is_same_version(&found, &listed.opened.metadata))
    }

    /// Has the next steps read a new file from its copy. A database, or a file that may be unsettled, is opened again.
    pub(super) fn read_prefetched(&mut self, path: PathBuf, name: Blob, file: SmallFile) {
        let settled = self.settling.is_settled(&*self.files, &file.metadata, file.began);
        let mut open = Open::new(path, name, Box::new(file.copy), file.metadata, settled);
        if !settled || self.is_live_database(&mut open) {
            return self.start_reading(open.path, open.name, Vec::new());
        }
        open.former = Some(PreviousChunks::default());
        self.begin(open);
    }
}
