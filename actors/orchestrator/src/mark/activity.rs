//! The progress of a run, shared between the work and the task that reports it.

use actors_net::shared::Shared;
use protocol::replicated::PruneProgress;

/// The current activity of a run.
#[derive(Debug)]
pub struct Activity(Shared<PruneProgress>);

impl Default for Activity {
    fn default() -> Self {
        Self(Shared::new(PruneProgress::default()))
    }
}

impl Activity {
    /// Begins an activity of `total` items.
    pub fn begin(&self, activity: &str, total: usize) {
        self.0.write(|progress| {
            *progress = PruneProgress { activity: activity.into(), done: 0, total: total as u64, error: None }
        });
    }

    /// Counts items that are done.
    pub fn advance(&self, items: usize) {
        self.0.write(|progress| progress.done += items as u64);
    }

    /// The progress so far.
    pub fn get(&self) -> PruneProgress {
        self.0.read().clone()
    }
}
