//! The run-time switch that enables one planted fault in this process.
//!
//! In the copy, this file is a module of `probe`, so it may use only the standard library.

use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

static ENABLED: OnceLock<&str> = OnceLock::new();
static STRUCK: AtomicU64 = AtomicU64::new(0);

/// Enables a fault for the rest of the process, which plays only one seed.
pub fn turn_on(name: &'static str) {
    assert!(ENABLED.set(name).is_ok(), "a planted fault is already enabled in this process");
}

/// Whether this fault is enabled. The edits call it as `probe::planted`.
pub fn planted(name: &str) -> bool {
    let strikes = ENABLED.get() == Some(&name);
    if strikes {
        STRUCK.fetch_add(1, Relaxed);
    }
    strikes
}

/// The number of times that the enabled fault was reached.
pub fn struck() -> u64 {
    STRUCK.load(Relaxed)
}
