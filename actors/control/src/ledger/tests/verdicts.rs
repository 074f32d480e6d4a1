//! The way from a client's ledger entries and policy to its advice, its verdict and the count of protected machines.

use std::collections::BTreeSet;

use protocol::{
    record::Payload,
    replicated::{Cause, ClientReport, Command, HealthIssue, IssueKind, Severity},
    time::UnixMillis,
    wire::{ClientStatus, Health},
};

use super::imports::{ledger, records};
use crate::{
    Ledger, RecordSet,
    health::{
        HealthJudge, describe_cause,
        verdict::{FleetCoverage, MachineVerdict},
    },
    testing::*,
};

const HOUR: u64 = 3_600_000;

/// One client with a storage.
struct Machine {
    ledger: Ledger,
    records: RecordSet,
}

impl Machine {
    fn new(settings: &[&str]) -> Self {
        let mut records = records(&[settings, &["storage=main"]].concat());
        records.insert(record(ADMINS[0], 1, Payload::Storage(storage_named("main"))));
        Self { ledger: ledger(), records }
    }

    fn back_up(&mut self) {
        let commit = commit_of(&grant(&mut self.ledger, 0, 1), true);
        apply(&mut self.ledger, HOUR, Command::Commit { client: client(0), commit }).unwrap();
    }

    fn report(&mut self, hour: u64, report: ClientReport) {
        let command = Command::RecordRuns { client: client(0), report: Box::new(report) };
        apply(&mut self.ledger, hour * HOUR, command).unwrap();
    }

    fn health(&self, hour: u64) -> Health {
        let enrollment = self.ledger.enrollment(&client(0)).unwrap();
        HealthJudge::default().health(&self.records, &self.ledger, enrollment, UnixMillis(hour * HOUR)).unwrap().0
    }

    fn issue(&self, hour: u64, kind: IssueKind) -> Option<HealthIssue> {
        self.health(hour).issues.into_iter().find(|issue| issue.kind == kind)
    }

    /// Its entry in the list of clients.
    fn status(&self, hour: u64) -> ClientStatus {
        let mut status = ClientStatus { ..ClientStatus::new(self.ledger.enrollment(&client(0)).unwrap().clone()) };
        status.health = Some(self.health(hour));
        status
    }
}

#[test]
fn the_verdict_names_the_worst_issue_and_a_missing_kit_counts_after_a_day() {
    let mut machine = Machine::new(&[]);
    assert_eq!(MachineVerdict::of(&machine.health(1)).name(), "new");
    machine.back_up();
    for (hour, expected) in [(23, "good"), (25, "no_kit"), (40, "late")] {
        assert_eq!(MachineVerdict::of(&machine.health(hour)).name(), expected);
    }
}

#[test]
fn coverage_counts_the_machines_with_a_snapshot_and_no_critical_issue() {
    let mut machine = Machine::new(&[]);
    let new = machine.status(1);
    machine.back_up();
    let revoked = ClientStatus { revoked: true, ..machine.status(40) };
    let mut clients = vec![new, machine.status(23), machine.status(25), machine.status(40), revoked];
    let expected =
        FleetCoverage { protected: 2, total: 4, with_issues: 2, critical: 1, late: 1, blocked: 0, manual: 2 };
    assert_eq!(FleetCoverage::of(&clients), Some(expected));

    clients[0].health = None;
    assert_eq!(FleetCoverage::of(&clients), None, "a count that omits a machine would look too good");
}

#[test]
fn a_late_machine_is_said_to_have_no_schedule_only_if_it_has_none() {
    for next_run in [None, Some(UnixMillis(50 * HOUR))] {
        let mut machine = Machine::new(&[]);
        machine.report(40, ClientReport { next_run, ..ClientReport::default() });
        let late = machine.issue(40, IssueKind::Late).unwrap();
        assert_eq!(late.severity, Severity::Critical);
        assert_eq!(late.text.contains("No backup is scheduled"), next_run.is_none(), "{late:?}");
    }
}

#[test]
fn an_old_client_may_ignore_optional_file_system_snapshots_but_not_required_ones() {
    for (setting, is_reported) in [("fs_snapshot=auto", false), ("fs_snapshot=required", true)] {
        let mut machine = Machine::new(&[setting]);
        machine.report(1, ClientReport { agent: "nuthatch/0.2.0".into(), not_understood: 1, ..Default::default() });
        let issue = machine.issue(1, IssueKind::Policy);
        assert_eq!(issue.is_some(), is_reported, "{setting}: {issue:?}");
    }
}

#[test]
fn an_old_client_may_ignore_the_rights_of_local_users() {
    for (not_understood, is_reported) in [(1, false), (2, true)] {
        let mut machine = Machine::new(&["local_users+=restore", "fs_snapshot=auto"]);
        machine.report(1, ClientReport { agent: "nuthatch/0.3.0".into(), not_understood, ..Default::default() });
        assert_eq!(machine.issue(1, IssueKind::Policy).is_some(), is_reported, "{not_understood}");
    }
}

#[test]
fn every_cause_has_a_description_of_its_own() {
    let numbers = (Cause::OTHER.0..=Cause::STORAGE_FULL.0).chain([Cause::FS_SNAPSHOT.0, Cause::NOT_SELF_TESTED.0]);
    let mut descriptions = BTreeSet::new();
    for cause in numbers.map(Cause) {
        assert!(descriptions.insert(describe_cause(cause).0), "{cause:?}");
    }
}
