//! Scenarios that steer retention and pruning into the exact situations for which the design has a rule.
//!
//! Random timing rarely finds these, because a backup has to stop at one step while a prune passes another. Here a
//! `Director` runs one command at a time and delays chosen storage requests. A seed selects the episodes and their
//! order, the domain's trust, the network's weather, and the moments at which orchestrators fail.

pub(in crate::scenario) mod admin;
pub(in crate::scenario) mod director;
pub mod hostile;
pub(in crate::scenario) mod members;
pub mod races;
pub mod rebuilds;
pub mod repack;
pub mod retention;
pub mod rewrites;

use crate::{
    kernel::{
        fault::{Planned, Weather},
        rng::Stream,
    },
    world::Options,
};

pub(in crate::scenario) fn options(seed: u64) -> Options {
    Options { weather: Weather::drawn(&mut Stream::new(seed, "directed options", 0)), ..Options::default() }
}

/// The director strikes the faults itself, because their times depend on the play.
pub(in crate::scenario) fn plan(_: u64) -> Vec<Planned> {
    Vec::new()
}
