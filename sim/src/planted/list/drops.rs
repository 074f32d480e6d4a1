//! Planted faults in dropping the records of purged snapshots.

use super::Fault;
use crate::scenario::drops;

pub const FAULTS: &[Fault] = &[
    Fault {
        name: "DropIgnoresHolds",
        wrong: "of the three successors that a hold compares, only the first keeps its record",
        breaks: "I23",
        scenarios: &[&drops::SCENARIO],
    },
    Fault {
        name: "DropIgnoresCopies",
        wrong: "a record is dropped although a copy has had no round since its purge",
        breaks: "I23",
        scenarios: &[&drops::SCENARIO],
    },
    Fault {
        name: "FloorCoversEverything",
        wrong: "once a chain has a floor, none of its commits counts as unknown",
        breaks: "I23",
        scenarios: &[&drops::SCENARIO],
    },
    Fault {
        name: "VoterTrustsFloor",
        wrong: "a voter accepts a missing record below the floor although it cannot have been purged",
        breaks: "I23",
        scenarios: &[&drops::SCENARIO],
    },
];
