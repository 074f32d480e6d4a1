//! Waits for background work that takes seconds, such as an election or a round of health checks.

use std::fmt::Debug;

use crate::support::agent::polls;

/// Like `eventually`, with a third of its attempts. One command costs as much as several seconds of an idle cluster.
///
/// The awaited state must last, because a brief one can fall between two attempts.
#[track_caller]
pub fn poll_slowly<T: Debug>(mut poll: impl FnMut() -> T, is_reached: impl Fn(&T) -> bool) -> T {
    let mut last = None;
    for () in polls().step_by(3) {
        let seen = poll();
        if is_reached(&seen) {
            return seen;
        }
        last = Some(seen);
    }
    panic!("it stays {:?}", last.unwrap());
}
