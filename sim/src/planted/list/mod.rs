//! The list of planted faults, with the invariant that each breaks and the scenarios that should catch it.
//!
//! The edits that plant a fault are in `sim/faults/`, under the same name. A fault that no scenario catches shows that
//! a checker, a workload or an aimed fault is missing.

mod clients;
mod copies;
mod drops;
mod orchestrators;
mod pruning;

use crate::scenario::Scenario;

/// One planted fault.
#[derive(Debug)]
pub struct Fault {
    /// The name that switches it on.
    pub name: &'static str,
    /// A description of the fault, in one sentence.
    pub wrong: &'static str,
    /// The invariant that it breaks, as numbered in `docs/design/invariants.md`.
    pub breaks: &'static str,
    /// The scenarios that should catch it. One catch is enough.
    pub scenarios: &'static [&'static Scenario],
}

/// All faults.
pub fn all() -> impl Iterator<Item = &'static Fault> {
    [orchestrators::FAULTS, clients::FAULTS, pruning::FAULTS, copies::FAULTS, drops::FAULTS].into_iter().flatten()
}

/// The fault of this name.
pub fn find(name: &str) -> Option<&'static Fault> {
    all().find(|fault| fault.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_planted_fault_is_listed_once_and_has_a_scenario() {
        assert_eq!(all().map(|fault| fault.name).collect::<BTreeSet<_>>().len(), all().count());
        assert!(all().all(|fault| !fault.scenarios.is_empty() && !fault.wrong.is_empty()));
    }
}
