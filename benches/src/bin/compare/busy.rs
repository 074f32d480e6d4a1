//! Busy loops that compete with a measured command for the processor.
//!
//! Invariant: they are threads of this program, so none outlives it, and no command is charged for their time.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
};

/// Stops the loops when it is dropped, which also happens in a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Runs `work` beside so many busy loops. They have ended when this returns.
pub fn beside_loops<T>(loops: u8, work: impl FnOnce() -> T) -> T {
    let is_stopped = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_stopped);
        for _ in 0..loops {
            // A hypervisor takes the processor away from a guest that uses `spin_loop`.
            #[allow(clippy::missing_spin_loop, reason = "the loop exists to use the processor")]
            scope.spawn(|| while !is_stopped.load(Relaxed) {});
        }
        work()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loops_end_when_the_work_returns_or_panics() {
        assert_eq!(beside_loops(2, || 7), 7);
        std::panic::catch_unwind(|| beside_loops(2, || panic!("the work failed"))).unwrap_err();
    }
}
