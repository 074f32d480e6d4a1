//! The progress of a run, which is written into the ledger so that any orchestrator can show it.

use std::{sync::Arc, time::Duration};

use actors_net::shared::Shared;
use env::Clock;
use protocol::{
    failure::{Code, Failure},
    replicated::{CopyPhase, CopyProgress, CopyStep},
};

use super::Task;

/// The time between two reports. It grows with the run, because a first round can take weeks.
const REPORT_PAUSE_MIN: Duration = Duration::from_secs(2);
const REPORT_PAUSE_MAX: Duration = Duration::from_secs(15);
/// The time between two checks that a long run may go on.
const CHECK_INTERVAL: Duration = Duration::from_secs(120);

/// The current phase of a run.
pub struct Progress {
    clock: Arc<dyn Clock>,
    /// The monotonic start time of the phase, and its counters.
    phase: Shared<(Duration, CopyProgress)>,
}

fn start(phase: CopyPhase, objects_total: u64, bytes_total: u64) -> CopyProgress {
    CopyProgress { phase, elapsed_ms: 0, objects: 0, objects_total, bytes: 0, bytes_total }
}

impl Progress {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { phase: Shared::new((clock.monotonic(), start(CopyPhase::Listing, 0, 0))), clock }
    }

    /// Begins a phase with so many objects and bytes.
    pub fn begin(&self, phase: CopyPhase, objects: u64, bytes: u64) {
        self.phase.write(|current| *current = (self.clock.monotonic(), start(phase, objects, bytes)));
    }

    pub fn begin_listing(&self) {
        self.begin(CopyPhase::Listing, 0, 0);
    }

    /// Counts one object of this length as done.
    pub fn advance(&self, len: u64) {
        self.phase.write(|(_, progress)| {
            progress.objects += 1;
            progress.bytes = progress.bytes.saturating_add(len);
        });
    }

    /// The step that reports the progress so far.
    pub fn report(&self) -> CopyStep {
        let (began, progress) = *self.phase.read();
        let elapsed_ms = self.clock.monotonic().saturating_sub(began).as_millis() as u64;
        CopyStep::Progress(CopyProgress { elapsed_ms, ..progress })
    }
}

impl Task {
    /// Reports the progress until another leader, a changed storage record or a rebuilt cluster ends the run, and
    /// returns that reason. Other failures are ignored.
    pub(super) async fn report_progress(&self) -> Failure {
        let clock = &self.context.env.clock;
        let began = clock.monotonic();
        let mut checked_at = began;
        loop {
            let elapsed = clock.monotonic().saturating_sub(began);
            clock.sleep((elapsed / 30).clamp(REPORT_PAUSE_MIN, REPORT_PAUSE_MAX)).await;
            let mut reported = self.step(self.progress.report()).await;
            if clock.monotonic() >= checked_at + CHECK_INTERVAL {
                checked_at = clock.monotonic();
                reported = self.check_current().await;
            }
            match reported {
                Err(failure) if matches!(failure.code, Code::Fenced | Code::Superseded) => return failure,
                _ => {}
            }
        }
    }
}
