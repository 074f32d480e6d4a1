//! As much of the interface of `fastant` as `foyer` uses, over the standard clock.
//!
//! The original calibrates the processor's cycle counter before `main`. That is a busy loop of at least 20 ms in every
//! command, and much longer on a loaded machine. `foyer` reads this clock only to throttle its disk, which we never ask.

use std::sync::{Mutex, PoisonError, atomic::Ordering};
pub use std::time::Instant;

/// An instant that threads share.
#[derive(Debug)]
pub struct Atomic(Mutex<Instant>);

impl Atomic {
    /// Starts with this instant.
    pub fn new(instant: Instant) -> Self {
        Self(Mutex::new(instant))
    }

    /// Reads the instant.
    pub fn load(&self, _: Ordering) -> Instant {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the instant.
    pub fn store(&self, instant: Instant, _: Ordering) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = instant;
    }
}
