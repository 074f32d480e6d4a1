//! The signals that ask a program to stop.

use std::{io, pin::pin};

#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};
#[cfg(windows)]
use tokio::signal::windows::{CtrlBreak, CtrlC, ctrl_break, ctrl_c};

/// Ctrl-C, and what service managers send.
#[cfg(unix)]
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

/// Ctrl-C and Ctrl-Break.
#[cfg(windows)]
pub struct StopSignals {
    interrupt: CtrlC,
    terminate: CtrlBreak,
}

impl StopSignals {
    /// Installs the handlers. From now on, these signals no longer terminate the process.
    pub fn listen() -> io::Result<Self> {
        #[cfg(unix)]
        let interrupt = signal(SignalKind::interrupt())?;
        #[cfg(unix)]
        let terminate = signal(SignalKind::terminate())?;
        #[cfg(windows)]
        let interrupt = ctrl_c()?;
        #[cfg(windows)]
        let terminate = ctrl_break()?;
        Ok(Self { interrupt, terminate })
    }

    /// Waits for the next one.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// Runs `work` to its end; None if a signal came first, and `work` is dropped.
    pub async fn guard<F: Future>(&mut self, work: F) -> Option<F::Output> {
        let work = pin!(work);
        tokio::select! {
            done = work => Some(done),
            () = self.next() => None,
        }
    }
}
