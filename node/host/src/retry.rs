//! Polls a blocking operation until it succeeds.

use std::{io, time::Duration};

/// The longest interval between two polls.
const POLL_MAX: Duration = Duration::from_millis(250);

/// Repeats an attempt at growing intervals until it succeeds or the time is up.
#[expect(clippy::disallowed_methods, reason = "this is the machine itself, and the caller may block")]
pub fn retry<T>(timeout: Duration, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let started = std::time::Instant::now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < timeout => {}
            done => return done,
        }
        std::thread::sleep((started.elapsed() / 4).clamp(Duration::from_millis(1), POLL_MAX));
    }
}
