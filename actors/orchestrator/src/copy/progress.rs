//! The progress of a run, which is written into the ledger so that any orchestrator can show it.

use std::{sync::Arc, time::Duration};

use actors_net::shared::SingleWriter;
use env::Clock;
use protocol::{
    failure::{Code, Failure},
    replicated::{CopyPhase, CopyProgress, CopyStep},
};

use super::LocationTask;

/// The time between two reports. It grows with the run, because a first round can take weeks.
const REPORT_INTERVAL_MIN: Duration = Duration::from_secs(2);
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// The time between two checks that a long run may go on.
const CLAIM_CHECK_INTERVAL: Duration = Duration::from_secs(120);

/// The current phase of a run.
pub struct PhaseProgress {
    clock: Arc<dyn Clock>,
    /// The monotonic start time of the phase, and its counters.
    phase: SingleWriter<(Duration, CopyProgress)>,
}

fn new_phase(phase: CopyPhase, objects_total: u64, bytes_total: u64) -> CopyProgress {
    CopyProgress { phase, elapsed_ms: 0, objects: 0, objects_total, bytes: 0, bytes_total }
}

impl PhaseProgress {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { phase: SingleWriter::new((clock.monotonic(), new_phase(CopyPhase::Listing, 0, 0))), clock }
    }

    /// Begins a phase with so many objects and bytes.
    pub fn begin(&self, phase: CopyPhase, objects: u64, bytes: u64) {
        self.phase.write(|current| *current = (self.clock.monotonic(), new_phase(phase, objects, bytes)));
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
    pub fn report_step(&self) -> CopyStep {
        let (began, progress) = *self.phase.read();
        let elapsed_ms = self.clock.monotonic().saturating_sub(began).as_millis() as u64;
        CopyStep::Progress(CopyProgress { elapsed_ms, ..progress })
    }
}

impl LocationTask {
    /// Reports the progress until another leader, a changed storage record or a rebuilt cluster ends the run, and
    /// returns that reason. Other failures are ignored.
    pub(super) async fn report_progress(&self) -> Failure {
        let clock = &self.context.env.clock;
        let began = clock.monotonic();
        let mut checked_at = began;
        loop {
            let elapsed = clock.monotonic().saturating_sub(began);
            clock.sleep((elapsed / 30).clamp(REPORT_INTERVAL_MIN, REPORT_INTERVAL_MAX)).await;
            let mut reported = self.commit_step(self.progress.report_step()).await;
            if clock.monotonic() >= checked_at + CLAIM_CHECK_INTERVAL {
                checked_at = clock.monotonic();
                reported = self.check_claim_and_owner().await;
            }
            match reported {
                Err(failure) if matches!(failure.code, Code::Fenced | Code::Superseded) => return failure,
                _ => {}
            }
        }
    }
}
