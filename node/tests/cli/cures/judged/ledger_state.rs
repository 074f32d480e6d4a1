//! The issues that are judged from the ledger and the policy.

use control::{Ledger, RecordSet, cluster_health::describe_storages, health::HealthJudge, policy::FieldChange};
use protocol::{
    record::{Layer, Payload, Selector},
    replicated::{Applied, Cause, ClientReport, Command, CopyStep, FailedUpgrade, IssueKind, Run, TornFiles},
    time::UnixMillis,
};

use super::{
    Facts,
    testing::{self, ADMINS, ROOT, apply, client, repository},
};

/// One machine, whose agent has made a backup.
struct Machine {
    records: RecordSet,
    ledger: Ledger,
    revision: u64,
    now: UnixMillis,
}

impl Machine {
    fn new() -> Self {
        let mut ledger = testing::enrolled(1);
        testing::raise(&mut ledger);
        let mut records = RecordSet::new(testing::cluster(), testing::key(ROOT));
        let storage = testing::record(ADMINS[0], 1, Payload::Storage(testing::storage_named("main")));
        records.insert_all([testing::keyset(1), storage]);

        let mut machine = Self { records, ledger, revision: 0, now: UnixMillis(1000) };
        machine.set_policy(&[]);
        machine.back_up(|report| report);
        machine
    }

    fn set_policy(&mut self, settings: &[&str]) {
        let changes: Vec<FieldChange> =
            ["storage=main"].iter().chain(settings).map(|text| FieldChange::parse(text).unwrap()).collect();
        let mut layer = Layer::default();
        FieldChange::apply_all(&changes, &mut layer, None, None);
        self.revision += 1;
        self.records.insert_all(testing::policy_records(self.revision, &[(Selector::Cluster, layer)].into()));
    }

    fn wait_days(&mut self, days: u64) {
        self.now = self.now.plus_secs(days * 86_400);
    }

    fn apply(&mut self, command: Command) -> Applied {
        self.now = self.now.plus_secs(60);
        apply(&mut self.ledger, self.now.0, command).unwrap()
    }

    fn back_up_by_hand(&mut self) {
        let lease = testing::grant(&mut self.ledger, 0, 1);
        self.apply(Command::Commit { client: client(0), commit: testing::commit_of(&lease, true) });
    }

    /// Makes a scheduled backup. `change` edits the report of a flawless one.
    fn back_up(&mut self, change: impl FnOnce(ClientReport) -> ClientReport) {
        self.back_up_by_hand();
        let report = ClientReport {
            agent: "nuthatch/1.0.0".into(),
            next_run: Some(self.now.plus_secs(86_400)),
            backup: Some(Run { at: self.now, files: 1, ..Run::default() }),
            ..ClientReport::default()
        };
        self.apply(Command::RecordRuns { client: client(0), report: Box::new(change(report)) });
    }

    fn upgrade(&mut self) {
        self.back_up(|report| ClientReport { agent: "nuthatch/2.0.0".into(), ..report });
    }
}

impl Facts for Machine {
    fn advice(&self, kind: &IssueKind) -> Option<String> {
        let enrollment = self.ledger.enrollment(&client(0)).unwrap();
        let (health, _) = HealthJudge::default().health(&self.records, &self.ledger, enrollment, self.now).unwrap();
        let storages = describe_storages((&self.records, &self.ledger), &Default::default(), self.now);
        let of_storages = storages.into_iter().flat_map(|storage| storage.issues).map(|(_, issue)| issue);
        health.issues.into_iter().chain(of_storages).find(|issue| issue.kind == *kind).map(|issue| issue.advice)
    }
}

#[test]
pub fn an_upgrade_cures_the_issues_of_an_old_program() {
    for (kind, setting) in [(IssueKind::Outdated, "least_version=2.0.0"), (IssueKind::Behind, "wanted_version=2.0.0")] {
        let mut machine = Machine::new();
        machine.set_policy(&[setting]);
        machine.cure(kind, "Upgrade nuthatch", Machine::upgrade);
    }

    let mut machine = Machine::new();
    machine.set_policy(&["upgrade=2.0.0"]);
    let failed = FailedUpgrade { version: "2.0.0".into(), cause: Cause::NOT_ALLOWED };
    machine.back_up(|report| ClientReport { failed_upgrade: Some(failed), ..report });
    machine.cure(IssueKind::UpgradeFailed, "there by hand", Machine::upgrade);

    machine.back_up(|report| ClientReport { not_understood: 1, ..report });
    machine.cure(IssueKind::Policy, "Upgrade nuthatch", Machine::upgrade);
}

#[test]
pub fn a_flawless_backup_ends_the_issues_of_the_last_one() {
    let mut machine = Machine::new();
    let back_up = |machine: &mut Machine| machine.back_up(|report| report);

    machine.back_up(|report| ClientReport { torn_files: TornFiles { by_policy: 1, named: 0 }, ..report });
    machine.cure(IssueKind::Inconsistent, "stop the program that writes them", back_up);

    machine.back_up(|report| ClientReport { cloud_only_count: 3, ..report });
    machine.cure(IssueKind::CloudOnly, "available offline", back_up);

    // This is a note without advice.
    machine.back_up(|report| ClientReport { backup: report.backup.map(|run| Run { missed: 2, ..run }), ..report });
    machine.cure(IssueKind::Missed, "", back_up);
}

#[test]
pub fn advice_cures_overdue_checks_and_schedules() {
    let mut machine = Machine::new();
    machine.wait_days(90);
    machine.back_up(|report| report);
    machine.cure(IssueKind::Unchecked, "order verify", |it| {
        it.back_up(|report| ClientReport { check: report.backup, ..report })
    });

    machine.wait_days(90);
    machine.back_up(|report| ClientReport { next_run: None, ..report });
    machine.cure(IssueKind::Unchecked, "verify=manual", |it| it.set_policy(&["verify=manual"]));

    machine.wait_days(3);
    machine.back_up_by_hand();
    machine.back_up_by_hand();
    machine.cure(IssueKind::Unscheduled, "schedule=manual", |it| it.set_policy(&["schedule=manual"]));
}

#[test]
pub fn the_warning_about_a_repair_ends_after_a_week() {
    let mut machine = Machine::new();
    let repository = repository(1);
    let Applied::Claimed(claim) = machine.apply(Command::ClaimLocation { repository, slot: 0 }) else {
        panic!("no claim")
    };
    machine.apply(Command::Copy { repository, slot: 0, claim, step: CopyStep::Repaired { slot: 0, objects: 1 } });
    machine.cure(IssueKind::Repaired, "ends after a week", |it| it.wait_days(7));
}
