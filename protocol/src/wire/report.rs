//! The report about a period: each machine's backups in it, and the current state of the fleet.

use serde::{Deserialize, Serialize};

use super::{Health, Page, StorageHealth};
use crate::{
    codec::extensions::{Extensible, Extensions},
    ids::ClientId,
    job::JobName,
    replicated::{Condition, Custody, GuestBoot, PassedCheck},
    time::UnixMillis,
};

/// A span of time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportPeriod {
    /// Its first moment.
    pub from: UnixMillis,
    /// The first moment after it.
    pub until: UnixMillis,
}

impl ReportPeriod {
    /// Whether a moment lies in the period.
    pub fn contains(&self, at: UnixMillis) -> bool {
        (self.from..self.until).contains(&at)
    }
}

/// Asks for the report about a period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetReport {
    /// The period.
    pub period: ReportPeriod,
    /// Only the machines that come after this one.
    pub after: Option<ClientId>,
}

/// The report, with one page of its machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetReport {
    /// The cluster's name.
    pub cluster: String,
    /// The period that was asked for.
    pub period: ReportPeriod,
    /// The time at which the report was made. A figure that is not about the period is the state at this time.
    pub at: UnixMillis,
    /// The machines, by their ids.
    pub machines: Page<MachineReport>,
    /// The storages. Only the first page has them.
    pub storages: Vec<StorageReport>,
    /// The health issues that belong to no machine. Only the first page has them.
    pub issues: Vec<Condition>,
    /// Extension fields.
    pub more: Extensions,
}

impl FleetReport {
    /// The call for the next page, if there is one.
    pub fn next_call(&self) -> Option<GetReport> {
        if !self.machines.more {
            return None;
        }
        let last = self.machines.items.last()?;
        Some(GetReport { period: self.period, after: Some(last.client) })
    }

    /// Adds the machines of the next page.
    pub fn append(&mut self, next: Self) {
        self.machines.more = next.machines.more && !next.machines.items.is_empty();
        self.machines.items.extend(next.machines.items);
    }
}

/// One machine in a report.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
pub struct MachineReport {
    /// Its client.
    pub client: ClientId,
    /// Its name.
    pub name: String,
    /// The number of complete backups in the period, including those that have expired since, and without imports.
    pub backups: u64,
    /// The number of scheduled backups that it missed in the period. None if none were scheduled, or too many to count.
    pub missed: Option<u64>,
    /// The stored bytes that its snapshots need.
    pub bytes: u64,
    /// The bytes that it stored in the period.
    pub bytes_added: u64,
    /// The state of its recovery kit and escrow, if it has reported one.
    pub custody: Option<Custody>,
    /// Its last passed check.
    pub check: Option<PassedCheck>,
    /// Its health. None if it is permanently revoked.
    pub health: Option<Health>,
    /// The time from which the figures about the period are complete, if the ledger has dropped records from before it.
    /// `backups` and `bytes_added` are then too low, and `missed` counts only from that time.
    #[tag(2)]
    pub complete_from: Option<UnixMillis>,
    /// The figures of its jobs, beginning with `main`. It is empty unless the machine has had named jobs in the period.
    #[tag(4)]
    pub jobs: Vec<JobFigures>,
    /// The guests in its backups.
    #[tag(140)]
    pub guests: Vec<GuestBoot>,
    /// The other extensions.
    pub more: Extensions,
}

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

/// One storage in a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageReport {
    /// Its space and its copies.
    pub health: StorageHealth,
    /// The change of its stored bytes over the period, if the daily history covers that.
    pub growth: Option<i64>,
    /// Extension fields.
    pub more: Extensions,
}
