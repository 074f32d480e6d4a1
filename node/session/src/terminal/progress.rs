//! Progress reports and cancellation of a run. A terminal gets a bar, a pipe an occasional line, and `--json` nothing.

use std::{
    cell::{Cell, RefCell},
    io::IsTerminal as _,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use control::pace::{Completion, RateWindow};
use env::Clock;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use node_host::{human, text};
use repo::{CancellationToken, Progress};

use super::{
    output::{Output, say},
    signals::StopSignals,
};
use crate::{error::CliError, render::activity};

/// The interval at which the progress bar is redrawn.
const GLANCE: Duration = Duration::from_millis(120);
/// The interval between two progress lines in a pipe.
const LINE: Duration = Duration::from_secs(5);
/// The interval between two lines in a pipe that say why the run waits.
const WAITING_LINE: Duration = Duration::from_secs(30);

/// A run's label and total size.
#[derive(Debug, Clone, Copy)]
pub struct Shown {
    /// `backing up`, `restoring`.
    pub verb: &'static str,
    /// The verb for transferred bytes: `stored` or `fetched`.
    pub moved: &'static str,
    /// Bytes in all, if that is known from the start. A long backup or restore finds it by itself.
    pub bytes_total: Option<u64>,
}

/// Awaits an operation: shows how far it is, and cancels it on Ctrl-C. A second Ctrl-C does not wait for it to end.
pub async fn follow<F: Future>(
    output: Output,
    clock: Arc<dyn Clock>,
    label: Shown,
    progress: &Progress,
    cancel: &CancellationToken,
    operation: F,
) -> Result<F::Output, CliError> {
    let mut signals =
        StopSignals::listen().map_err(|error| CliError::internal(format!("cannot listen for signals: {error}")))?;
    let mut watched = pin!(watch(output, clock, label, progress, operation));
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
pub async fn watch<F: Future>(
    output: Output,
    clock: Arc<dyn Clock>,
    label: Shown,
    progress: &Progress,
    operation: F,
) -> F::Output {
    let view = View::new(output, label, clock.monotonic());
    let mut operation = pin!(operation);
    loop {
        tokio::select! {
            done = &mut operation => return done,
            () = clock.sleep(view.pause()) => view.show(progress, clock.monotonic()),
        }
    }
}

struct View {
    output: Output,
    shown: Shown,
    started: Duration,
    bar: Option<ProgressBar>,
    /// The time of the last message about waiting.
    waiting_shown: Cell<Option<Duration>>,
    window: RefCell<RateWindow>,
}

impl View {
    fn new(output: Output, label: Shown, started: Duration) -> Self {
        let watched = output.is_watched() && std::io::stderr().is_terminal();
        let bar = watched
            .then(|| ProgressBar::with_draw_target(Some(100), ProgressDrawTarget::stderr()).with_style(style(false)));
        if bar.is_none() {
            output.status(label.verb);
        }
        Self { output, shown: label, started, bar, waiting_shown: Cell::new(None), window: RefCell::default() }
    }

    fn pause(&self) -> Duration {
        if self.bar.is_some() { GLANCE } else { LINE }
    }

    fn show(&self, progress: &Progress, now: Duration) {
        if self.output.is_json() {
            return;
        }
        let bytes_done = progress.bytes_done();
        let waiting = progress.waiting();
        let rate = self.window.borrow_mut().measure(now, bytes_done, waiting.is_some());
        if let Some(waiting) = waiting {
            return self.show_waiting(&waiting, now);
        }
        self.waiting_shown.set(None);

        let Shown { verb, moved, bytes_total } = self.shown;
        let completion = Completion::new(bytes_done, bytes_total.or(progress.bytes_expected()), rate);
        // The share comes first, because a narrow terminal cuts the line.
        let share = completion.map(|completion| format!("{}; ", activity::share(completion))).unwrap_or_default();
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
            None => say(&text),
        }
    }
}

impl View {
    /// Says what the run waits for, to a person who can stop it.
    fn show_waiting(&self, what: &str, now: Duration) {
        let what = text::safe(what);
        if let Some(bar) = &self.bar {
            bar.set_message(format!("waiting: {what} (Ctrl-C to stop)"));
            bar.tick();
        } else if self.waiting_shown.get().is_none_or(|last_shown| now - last_shown >= WAITING_LINE) {
            self.waiting_shown.set(Some(now));
            say(&format!("waiting: {what}"));
        }
    }
}

fn style(has_total: bool) -> ProgressStyle {
    let template = if has_total { "{bar:10} {wide_msg}" } else { "{spinner} {wide_msg}" };
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

impl Drop for View {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
