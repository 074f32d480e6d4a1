//! The figures of each job of a machine. Only a machine that has had named jobs in the period has them.

use protocol::{job::JobName, wire::MachineReport};
use serde::{Deserialize, Serialize};

/// The extension of a `MachineReport` that has a list of `JobFigures`.
const EXTENSION: u32 = 4;

/// The backups of one job in the period of a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobFigures {
    /// The job.
    pub name: JobName,
    /// The number of its complete backups.
    pub backups: u64,
    /// The number of its scheduled runs that it missed. None if none were scheduled, or too many to count.
    pub missed: Option<u64>,
}

impl JobFigures {
    /// The figures of a machine's jobs, beginning with `main`.
    pub fn of(machine: &MachineReport) -> Vec<Self> {
        machine.more.read("machine in a report", EXTENSION).ok().flatten().unwrap_or_default()
    }

    /// Adds the figures to a machine's, unless `main` is its only job.
    pub(super) fn attach(mut jobs: Vec<Self>, machine: &mut MachineReport) {
        jobs.sort_by_key(|job| !job.name.is_main());
        if jobs.iter().any(|job| !job.name.is_main()) {
            machine.more.set(EXTENSION, &jobs);
        }
    }
}
