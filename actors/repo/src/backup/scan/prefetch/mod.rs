//! Hides the latency of a slow file system: workers stat entries, list directories and read small new files ahead of
//! the walk.
//!
//! Invariant: the walk alone decides, stores and reports, in sorted order. A prefetched result only replaces calls that
//! the walk would make, so the snapshot of a tree at rest does not depend on what was prefetched.

pub(super) mod fetch;
pub(super) mod latency;
mod window;
mod workers;

use std::sync::Arc;

use env::{Blocking, Clock};
use protocol::{path::Path, system::System};

use self::{
    fetch::{EntryFetcher, PATH_BYTES_MAX, PrefetchListing, PrefetchScope, PrefetchedEntry},
    latency::LatencyScore,
    workers::PrefetchWorkers,
};
use super::{
    directory::DirectoryStack,
    exclusions::{WalkRules, pattern_scope::PatternScope},
};

/// Runs the prefetcher while the file system is slow, and tells it which directories the walk will visit.
pub struct PrefetchControl {
    blocking: Arc<dyn Blocking>,
    clock: Arc<dyn Clock>,
    latency: Arc<LatencyScore>,
    is_dry_run: bool,
    /// Present while the file system is slow.
    prefetcher: Option<PrefetchWorkers>,
}

impl PrefetchControl {
    pub fn new(
        blocking: Arc<dyn Blocking>,
        clock: Arc<dyn Clock>,
        latency: Arc<LatencyScore>,
        is_dry_run: bool,
    ) -> Self {
        Self { blocking, clock, latency, is_dry_run, prefetcher: None }
    }

    /// The score that the walk's own calls must feed.
    pub fn latency(&self) -> &LatencyScore {
        &self.latency
    }

    /// Drops the prefetcher with all its results. It starts again if the file system is still slow.
    pub fn stop(&mut self) {
        self.prefetcher = None;
    }

    /// Starts or stops the prefetcher according to the latency of the recent calls.
    pub fn adjust_to_latency(&mut self, stack: &DirectoryStack, rules: &WalkRules) {
        if self.latency.is_low() {
            self.stop();
        } else if self.prefetcher.is_none() && self.latency.is_high() {
            let fetcher = EntryFetcher {
                clock: self.clock.clone(),
                latency: self.latency.clone(),
                matcher: rules.matcher().clone(),
                protected_dirs: rules.protected_dirs().clone(),
            };
            self.prefetcher = Some(PrefetchWorkers::new(self.blocking.clone(), fetcher));
            for (depth, path) in (1..=stack.depth()).rev().zip(stack.current_path().ancestors()) {
                self.queue_open_directory(depth, path, stack, rules);
            }
        }
    }

    /// Allows prefetching in the directory that the walk has just entered with its whole listing. `is_queued` says
    /// whether the workers have already queued its entries.
    pub fn allow_in_current_directory(
        &self,
        device: u64,
        is_queued: bool,
        stack: &mut DirectoryStack,
        rules: &WalkRules,
    ) {
        let path = stack.current_path();
        // The workers do not know which parts of a directory that a default exclusion empties are stored.
        if rules.is_in_skeleton(path) || path.as_os_str().len() > PATH_BYTES_MAX {
            return;
        }
        let Some((frame, outer_frames)) = stack.frames_mut().split_last_mut() else { return };
        frame.prefetch_device = Some(device);

        let Some(prefetcher) = &self.prefetcher else { return };
        // Workers read small files only in directories that no parent snapshot has. They have assumed that this one is
        // like the directory above, and must start over if it is not.
        let is_as_assumed = outer_frames.last().is_some_and(|outer| outer.is_new == frame.is_new);
        if !is_queued || !is_as_assumed {
            prefetcher.discard_below(stack.current_path());
            self.queue_open_directory(stack.depth(), stack.current_path(), stack, rules);
        }
    }

    /// Queues the remaining names of the open directory at a stack depth. Returns `None` if they may not be prefetched.
    fn queue_open_directory(&self, depth: usize, path: &Path, stack: &DirectoryStack, rules: &WalkRules) -> Option<()> {
        let frame = stack.frames().get(depth - 1)?;
        let scope = PrefetchScope {
            device: frame.prefetch_device?,
            source_device: rules.source_device_at_depth(depth)?,
            patterns: PatternScope::at_depth(rules, depth),
            // Windows must be asked right after the reading whether a file is in use.
            reads_files: frame.is_new && !self.is_dry_run && stack.system() != System::Windows,
        };
        let (names, next_index) = frame.pending_names.shared_names_and_index();
        let listing = PrefetchListing {
            scope: Arc::new(scope),
            directory: frame.directory.clone()?,
            path: path.into(),
            names,
            source_names: frame.pending_names.source_names().cloned().collect(),
        };
        self.prefetcher.as_ref()?.queue(listing, next_index);
        Some(())
    }

    /// The results for the entry that the walk visits next. They are empty if it was not prefetched.
    pub fn take_results(&self, path: &Path) -> PrefetchedEntry {
        self.prefetcher.as_ref().map(|prefetcher| prefetcher.take(path)).unwrap_or_default()
    }
}
