//! Progress reports and cancellation of a run. A terminal gets a bar, a pipe an occasional line, and `--json` nothing.

use std::{
    cell::{Cell, RefCell},
    io::IsTerminal as _,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use control::pace::{ProgressEstimate, RateWindow};
use env::Clock;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use node_host::{human, text};
use repo::{CancellationToken, RunProgress};

use super::{
    output::{CommandOutput, print_stderr},
    signals::StopSignals,
};
use crate::error::CliError;

/// The interval at which the progress bar is redrawn.
const REDRAW_INTERVAL: Duration = Duration::from_millis(120);
/// The interval between two progress lines in a pipe.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between two lines in a pipe that say why the run waits.
const WAITING_LINE_INTERVAL: Duration = Duration::from_secs(30);

/// A run's label and total size.
#[derive(Debug, Clone, Copy)]
pub struct ProgressLabel {
    /// `backing up`, `restoring`.
    pub verb: &'static str,
    /// The verb for transferred bytes: `stored` or `fetched`.
    pub transfer_verb: &'static str,
    /// Bytes in all, if that is known from the start. A long backup or restore finds it by itself.
    pub bytes_total: Option<u64>,
}

/// Awaits an operation: shows how far it is, and cancels it on Ctrl-C. A second Ctrl-C does not wait for it to end.
pub async fn run_cancellable<F: Future>(
    output: CommandOutput,
    clock: Arc<dyn Clock>,
    label: ProgressLabel,
    progress: &RunProgress,
    cancel: &CancellationToken,
    operation: F,
) -> Result<F::Output, CliError> {
    let mut signals = StopSignals::listen()?;
    let mut watched = pin!(run_with_progress(output, clock, label, progress, operation));
    loop {
        tokio::select! {
            done = &mut watched => return Ok(done),
            () = signals.next() => {
                if cancel.is_cancelled() {
                    return Err(CliError::cancelled("aborted by a second signal"));
                }
                output.status("stopping (press Ctrl-C again to abort immediately)");
                cancel.cancel();
            }
        }
    }
}

/// Awaits an operation, and shows how far it is.
pub async fn run_with_progress<F: Future>(
    output: CommandOutput,
    clock: Arc<dyn Clock>,
    label: ProgressLabel,
    progress: &RunProgress,
    operation: F,
) -> F::Output {
    let view = ProgressView::new(output, label, clock.monotonic());
    let mut operation = pin!(operation);
    loop {
        tokio::select! {
            done = &mut operation => return done,
            () = clock.sleep(view.update_interval()) => view.show(progress, clock.monotonic()),
        }
    }
}

struct ProgressView {
    output: CommandOutput,
    label: ProgressLabel,
    started: Duration,
    bar: Option<ProgressBar>,
    /// The time of the last message about waiting.
    waiting_shown_at: Cell<Option<Duration>>,
    rate_window: RefCell<RateWindow>,
}

impl ProgressView {
    fn new(output: CommandOutput, label: ProgressLabel, started: Duration) -> Self {
        let watched = output.is_watched() && std::io::stderr().is_terminal();
        let bar = watched
            .then(|| ProgressBar::with_draw_target(Some(100), ProgressDrawTarget::stderr()).with_style(style(false)));
        if bar.is_none() {
            output.status(label.verb);
        }
        Self { output, label, started, bar, waiting_shown_at: Cell::new(None), rate_window: RefCell::default() }
    }

    fn update_interval(&self) -> Duration {
        if self.bar.is_some() { REDRAW_INTERVAL } else { LINE_INTERVAL }
    }

    fn show(&self, progress: &RunProgress, now: Duration) {
        if self.output.is_json() {
            return;
        }
        let bytes_done = progress.bytes_done();
        let waiting = progress.wait_reason();
        let rate = self.rate_window.borrow_mut().measure(now, bytes_done, waiting.is_some());
        if let Some(waiting) = waiting {
            return self.show_waiting(&waiting, now);
        }
        self.waiting_shown_at.set(None);

        let ProgressLabel { verb, transfer_verb: moved, bytes_total } = self.label;
        let completion = ProgressEstimate::new(bytes_done, bytes_total.or(progress.bytes_expected()), rate);
        // The share comes first, because a narrow terminal cuts the line.
        let share = completion.map(|completion| format!("{}; ", share_text(completion))).unwrap_or_default();
        let mut text = format!(
            "{verb}: {share}{}, {}, {}, {moved} {}",
            human::counted(progress.files.get(), "file"),
            human::bytes(bytes_done),
            human::speed(bytes_done, (now - self.started).as_secs_f64()),
            human::bytes(progress.bytes_transferred()),
        );
        let problems = progress.problems.get();
        if problems > 0 {
            text.push_str(&format!(", {}", human::counted(problems, "problem")));
        }
        match &self.bar {
            Some(bar) => {
                bar.set_style(style(completion.is_some()));
                bar.set_message(text);
                bar.set_position(completion.map_or(0, |completion| completion.percent));
                bar.tick();
            }
            None => print_stderr(&text),
        }
    }

    /// Says what the run waits for, to a person who can stop it.
    fn show_waiting(&self, what: &str, now: Duration) {
        let what = text::escape_controls(what);
        if let Some(bar) = &self.bar {
            bar.set_message(format!("waiting: {what} (Ctrl-C to stop)"));
            bar.tick();
        } else if self.waiting_shown_at.get().is_none_or(|last_shown| now - last_shown >= WAITING_LINE_INTERVAL) {
            self.waiting_shown_at.set(Some(now));
            print_stderr(&format!("waiting: {what}"));
        }
    }
}

fn style(has_total: bool) -> ProgressStyle {
    let template = if has_total { "{bar:10} {wide_msg}" } else { "{spinner} {wide_msg}" };
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

impl Drop for ProgressView {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

/// `42% of about 310 GB, about 5 hours left`.
pub fn share_text(completion: ProgressEstimate) -> String {
    let ProgressEstimate { percent, bytes_expected, ms_left } = completion;
    let left = ms_left.map(|ms| format!(", about {} left", human::rough_duration(ms))).unwrap_or_default();
    format!("{percent}% of about {}{left}", human::bytes(bytes_expected))
}
