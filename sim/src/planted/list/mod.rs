//! The planted faults: what is wrong with each, what it breaks, and where that has to show.
//!
//! Each stands in the product as `probe::planted(Plant::…)`, at the place where somebody
//! could have made the mistake. One that is found in no scenario means that a checker, a
//! workload or an aimed fault is missing.

mod clients;
mod orchestrators;
mod pruning;

use probe::Plant;

use crate::scenario::Scenario;

/// One planted fault.
#[derive(Debug)]
pub struct Fault {
    /// The place of the fault.
    pub plant: Plant,
    /// A description of the fault, in one sentence.
    pub wrong: &'static str,
    /// The invariant that it breaks, as numbered in `ARCHITECTURE.md`.
    pub breaks: &'static str,
    /// The scenarios that should catch it. One catch is enough.
    pub scenarios: &'static [&'static Scenario],
}

/// All of them, in the order of `Plant`.
pub fn all() -> impl Iterator<Item = &'static Fault> {
    [orchestrators::FAULTS, clients::FAULTS, pruning::FAULTS].into_iter().flatten()
}

/// The faults of this name, or all.
pub fn named(name: Option<Plant>) -> impl Iterator<Item = &'static Fault> {
    all().filter(move |fault| name.is_none_or(|name| name == fault.plant))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_planted_fault_is_listed_once_and_has_a_scenario() {
        assert!(all().map(|fault| fault.plant).eq(Plant::ALL.iter().copied()));
        assert!(all().all(|fault| !fault.scenarios.is_empty() && !fault.wrong.is_empty()));
    }
}
