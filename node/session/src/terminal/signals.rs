//! The signals that ask a program to stop.

use std::{io, pin::pin};

#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};
#[cfg(windows)]
use tokio::signal::windows::{CtrlBreak, CtrlC, ctrl_break, ctrl_c};

use crate::error::CliError;

/// `/proc/self/status` has about 1.5 KB.
#[cfg(unix)]
const STATUS_BYTES_MAX: u64 = 1 << 20;

/// Ctrl-C, the signal of service managers, and that of a closed terminal.
#[cfg(unix)]
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// None if SIGHUP is not handled, or no longer counts.
    hangup: Option<Signal>,
}

/// Ctrl-C and Ctrl-Break.
#[cfg(windows)]
pub struct StopSignals {
    interrupt: CtrlC,
    terminate: CtrlBreak,
}

impl StopSignals {
    /// Installs the handlers. From now on, these signals no longer terminate the process.
    pub fn listen() -> Result<Self, CliError> {
        Self::install().map_err(|error| CliError::internal(format!("cannot listen for signals: {error}")))
    }

    fn install() -> io::Result<Self> {
        #[cfg(unix)]
        let interrupt = signal(SignalKind::interrupt())?;
        #[cfg(unix)]
        let terminate = signal(SignalKind::terminate())?;
        #[cfg(windows)]
        let interrupt = ctrl_c()?;
        #[cfg(windows)]
        let terminate = ctrl_break()?;
        Ok(Self {
            interrupt,
            terminate,
            #[cfg(unix)]
            hangup: listen_for_hangup(),
        })
    }

    /// Waits for the next one. SIGHUP counts only as the first, because a second signal aborts a command's cleanup. A
    /// closed terminal may send it twice, and systemd sends it after SIGTERM when a login session ends.
    #[cfg(unix)]
    pub async fn next(&mut self) {
        let Self { interrupt, terminate, hangup } = self;
        tokio::select! {
            biased;
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            Some(()) = async { hangup.as_mut()?.recv().await } => {}
        }
        // The handler stays installed, so a further SIGHUP has no effect.
        *hangup = None;
    }

    /// Waits for the next one.
    #[cfg(windows)]
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// Runs `work` to its end; None if a signal came first, and `work` is dropped.
    pub async fn run_until_signal<F: Future>(&mut self, work: F) -> Option<F::Output> {
        let work = pin!(work);
        tokio::select! {
            done = work => Some(done),
            () = self.next() => None,
        }
    }
}

/// Listens for SIGHUP. Returns `None` if the signal is ignored, as it is under `nohup`, or if that cannot be determined.
#[cfg(unix)]
fn listen_for_hangup() -> Option<Signal> {
    let status = node_host::text_file::read_bytes("/proc/self/status".as_ref(), STATUS_BYTES_MAX).ok()?;
    if is_hangup_ignored(&String::from_utf8_lossy(&status))? {
        return None;
    }
    signal(SignalKind::hangup()).ok()
}

/// Whether a process with this `/proc/PID/status` ignores SIGHUP.
#[cfg(unix)]
fn is_hangup_ignored(status: &str) -> Option<bool> {
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    // The lowest bit is signal 1, SIGHUP.
    Some(u128::from_str_radix(ignored.trim(), 16).ok()? & 1 == 1)
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn nohup_is_recognised() {
        assert_eq!(is_hangup_ignored("SigBlk:\t0000000000000000\nSigIgn:\t0000000000001001\n"), Some(true));
        assert_eq!(is_hangup_ignored("SigBlk:\t0000000000000001\nSigIgn:\t0000000000001000\n"), Some(false));
        assert_eq!(is_hangup_ignored(""), None);
    }
}
