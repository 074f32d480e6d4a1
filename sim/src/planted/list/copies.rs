//! Planted faults in the copies of a storage.

use super::Fault;
use crate::scenario::copies::{lag, recovery, rounds};

pub const FAULTS: &[Fault] = &[
    Fault {
        name: "AbsenceDeletes",
        wrong: "an object that the primary lacks counts as pruned",
        breaks: "I22",
        scenarios: &[&rounds::SCENARIO],
    },
    Fault {
        name: "RoundIgnoresPrunes",
        wrong: "a round stores its commits although a prune has repacked since its listing",
        breaks: "I21",
        scenarios: &[&rounds::SCENARIO],
    },
    Fault {
        name: "SweepTrustsRecords",
        wrong: "a sweep deletes every recorded pack, even one that the copy's snapshots need",
        breaks: "I21",
        scenarios: &[&rounds::SCENARIO],
    },
    Fault {
        name: "SweepWithoutDelay",
        wrong: "a sweep deletes pruned objects before their delay has passed",
        breaks: "I22",
        scenarios: &[&rounds::SCENARIO],
    },
    Fault {
        name: "SweepWhileDisabled",
        wrong: "a sweep deletes although pruning is disabled",
        breaks: "I22",
        scenarios: &[&rounds::SCENARIO],
    },
    Fault {
        name: "PruneRecordsFirst",
        wrong: "prune records reach a copy before the commits of the newer snapshots",
        breaks: "I21",
        scenarios: &[&rounds::SCENARIO],
    },
    Fault {
        name: "RoundRemembers",
        wrong: "a round skips the backups that an earlier round has copied",
        breaks: "I22",
        scenarios: &[&rounds::SCENARIO],
    },
    Fault {
        name: "CopyNeverLate",
        wrong: "a copy that was complete once is never reported as late",
        breaks: "I21",
        scenarios: &[&rounds::SCENARIO],
    },
    Fault {
        name: "CopyIgnoresItsDamage",
        wrong: "a copy is said to restore every snapshot from before its last round",
        breaks: "I25",
        scenarios: &[&lag::SCENARIO],
    },
    Fault {
        name: "RepairNotResumed",
        wrong: "a round does not return the one object that an interrupted repair has deleted",
        breaks: "I22",
        scenarios: &[&rounds::SCENARIO],
    },
    Fault {
        name: "LateWritesStay",
        wrong: "the last writes to a former primary are not collected after a promotion",
        breaks: "I22",
        scenarios: &[&recovery::SCENARIO],
    },
    Fault {
        name: "PromotionDuringSweep",
        wrong: "a copy is promoted while a sweep is deleting in it",
        breaks: "I22",
        scenarios: &[&recovery::SCENARIO],
    },
    Fault {
        name: "RebuildIgnoresLag",
        wrong: "a rebuild from a copy keeps the snapshots and segments that never arrived",
        breaks: "I21",
        scenarios: &[&recovery::SCENARIO],
    },
    Fault {
        name: "LostSiteWrites",
        wrong: "a leader writes to a copy from which its cluster was rebuilt",
        breaks: "I22",
        scenarios: &[&recovery::SCENARIO],
    },
];
