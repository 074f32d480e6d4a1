//! The progress of a run, shared between the work and the task that reports it.

use actors_net::shared::SingleWriter;
use protocol::replicated::PruneProgress;

/// The current activity of a run.
#[derive(Debug)]
pub struct PruneActivity(SingleWriter<PruneProgress>);

impl Default for PruneActivity {
    fn default() -> Self {
        Self(SingleWriter::new(PruneProgress::default()))
    }
}

impl PruneActivity {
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
    pub fn progress(&self) -> PruneProgress {
        self.0.read().clone()
    }
}
