//! Scenarios: the workloads that run in a world, and the conditions that must hold.
//!
//! Invariant: a scenario's options, fault plan and workload are functions of the seed. The plan is separate from the
//! workload, so that it can be shrunk.

pub mod cluster;
pub mod copies;
pub mod decay;
pub mod drops;
pub mod excess;
pub mod fleet;
pub mod hostile;
pub mod interruptions;
pub mod joins;
pub mod leases;
pub mod minority;
pub mod network;
pub mod pruning;
pub mod quorum;
pub mod rebuilds;
pub mod removals;
pub mod residents;
pub mod restores;
pub mod returns;
pub mod revocations;
pub mod roster;
pub mod rotations;
pub mod sharing;
pub mod split;
pub mod stage;
pub mod swarm;
pub mod upgrades;

use self::pruning::directed;
use crate::{
    kernel::fault::Planned,
    world::{Options, World},
};

/// One kind of run.
#[derive(Debug)]
pub struct Scenario {
    /// The name on the command line.
    pub name: &'static str,
    /// A one-line description.
    pub about: &'static str,
    /// Derives the world's configuration from the seed.
    pub options: fn(seed: u64) -> Options,
    /// Derives the fault plan from the seed.
    pub plan: fn(seed: u64) -> Vec<Planned>,
    /// Substrings of expected panic messages, from libraries whose panics the product must survive.
    pub panics: &'static [&'static str],
    /// Runs the workload. The error describes the check that failed.
    pub play: fn(&mut World) -> anyhow::Result<()>,
}

/// The scenarios that run by default, and must pass.
pub const ALL: &[&Scenario] = &[
    &cluster::SCENARIO,
    &joins::SCENARIO,
    &roster::SCENARIO,
    &returns::SCENARIO,
    &minority::SCENARIO,
    &split::SCENARIO,
    &removals::SCENARIO,
    &leases::SCENARIO,
    &restores::SCENARIO,
    &hostile::SCENARIO,
    &excess::SCENARIO,
    &interruptions::SCENARIO,
    &sharing::SCENARIO,
    &network::SCENARIO,
    &upgrades::SCENARIO,
    &rebuilds::SCENARIO,
    &residents::SCENARIO,
    &decay::SCENARIO,
    &rotations::SCENARIO,
    &fleet::SCENARIO,
    &pruning::SCENARIO,
    &directed::races::SCENARIO,
    &directed::repack::SCENARIO,
    &directed::retention::SCENARIO,
    &directed::rebuilds::SCENARIO,
    &directed::hostile::SCENARIO,
    &copies::random::SCENARIO,
    &copies::rounds::SCENARIO,
    &copies::recovery::SCENARIO,
    &copies::lag::SCENARIO,
    &copies::disks::SCENARIO,
    &drops::SCENARIO,
    &quorum::SCENARIO,
    &directed::rewrites::SCENARIO,
    &copies::erasure::SCENARIO,
    &revocations::SCENARIO,
];

/// Negative controls, which must fail to show that the checks work.
pub const CONTROLS: &[&Scenario] = &[&network::LYING_DISKS];

/// Scenarios that take minutes, and are played only if they are named.
pub const LONG: &[&Scenario] = &[&fleet::WEEK];

/// The scenario of a seed if none is named. Consecutive seeds cycle through `ALL`.
pub fn of(seed: u64) -> &'static Scenario {
    ALL[(seed % ALL.len() as u64) as usize]
}

/// All scenarios and controls.
pub fn all() -> impl Iterator<Item = &'static Scenario> {
    ALL.iter().chain(CONTROLS).copied()
}

/// The scenario of this name.
pub fn find(name: &str) -> Option<&'static Scenario> {
    all().chain(LONG.iter().copied()).find(|scenario| scenario.name == name)
}
