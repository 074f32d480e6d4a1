//! Constant stand-ins for the switches, in a build without debug assertions.

use crate::{Limit, Point};

pub(crate) const fn reach(_: &'static str) {}

pub(crate) const fn draw(_: Point) -> bool {
    false
}

pub(crate) const fn ceiling(_: Limit) -> usize {
    usize::MAX
}

/// Shrinks nothing.
pub fn shrink_limits(_: impl FnMut(Limit) -> Option<usize>) {}

/// Switches nothing on.
pub fn enable_buggify(_: u64, _: impl Fn(Point) -> u32) {}

/// No path was recorded.
pub fn reached() -> Vec<(&'static str, u64)> {
    Vec::new()
}

/// No point has fired.
pub fn buggified() -> Vec<(Point, u64)> {
    Vec::new()
}
