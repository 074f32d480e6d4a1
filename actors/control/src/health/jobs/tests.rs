use protocol::{
    ids::SeriesId,
    record::Selector,
    replicated::{ClientReport, Command, Condition, Run, Severity},
    wire::Health,
};

use super::*;
use crate::{
    alerts,
    health::{
        ClientSummaries, HealthJudge,
        verdict::{MachineVerdict, without_texts},
    },
    testing::{self, ROOT, apply, back_up_in, client, enrolled, layer_with_jobs, series_id, series_of_job},
};

const HOUR: u64 = 3_600_000;
const JOBS: [&str; 4] = ["sources@db=/dumps", "schedule@db=every 1h", "sources@usb=/mnt/usb", "overdue@usb=100h"];

struct Machine {
    records: RecordSet,
    ledger: Ledger,
    revision: u64,
}

impl Machine {
    fn new(settings: &[&str]) -> Self {
        let mut ledger = enrolled(1);
        testing::raise(&mut ledger);
        let mut records = RecordSet::new(testing::cluster(), testing::key(ROOT));
        records.insert(testing::keyset(1));
        let mut machine = Self { records, ledger, revision: 0 };
        machine.set_policy(0, settings);
        machine
    }

    fn set_policy(&mut self, hour: u64, settings: &[&str]) {
        self.revision += 1;
        let records = testing::policy_records(self.revision, &[(Selector::Cluster, layer_with_jobs(settings))].into());
        let index = records.last().unwrap();
        let after = self.ledger.amendments_after(0).next_back().map(|last| last.index.hash());
        apply(&mut self.ledger, hour * HOUR + 1, Command::AmendPolicies { after, index: index.signed().clone() })
            .unwrap();
        self.records.insert_all(records);
    }

    fn back_up(&mut self, hour: u64, series: SeriesId) {
        back_up_in(&mut self.ledger, series, hour * HOUR);
    }

    fn report(&mut self, hour: u64, main: Option<Run>, jobs: &[JobReport]) {
        let report = ClientReport {
            agent: "nuthatch/0.6.0".into(),
            backup: main,
            next_run: Some(UnixMillis(1)),
            ..ClientReport::default()
        };
        let report = Box::new(ClientReport { jobs: jobs.to_vec(), ..report });
        apply(&mut self.ledger, hour * HOUR, Command::RecordRuns { client: client(0), report }).unwrap();
    }

    fn health(&self, hour: u64) -> Health {
        let enrollment = self.ledger.enrollment(&client(0)).unwrap();
        let now = UnixMillis(hour * HOUR);
        let mut health = HealthJudge::default().health(&self.records, &self.ledger, enrollment, now).unwrap().0;
        // The fixture has no kit and no storage.
        health.issues.retain(|issue| !matches!(issue.kind, IssueKind::NoKit | IssueKind::Policy));
        health
    }

    fn states(&self, hour: u64) -> String {
        let state = |job: &JobHealth| format!("{}:{}", job.name, MachineVerdict::of_job(job).name());
        self.health(hour).jobs().iter().map(state).collect::<Vec<_>>().join(" ")
    }
}

fn run(hour: u64, failed: Option<Cause>) -> Option<Run> {
    Some(Run { at: UnixMillis(hour * HOUR), failed, files: 1, ..Run::default() })
}

#[test]
fn frequent_job_hides_the_lateness_of_no_other() {
    let mut machine = Machine::new(&JOBS);
    machine.back_up(1, series_id(0));
    machine.back_up(1, series_of_job("usb"));
    for (hour, expected) in
        [(30, "main:good db:good usb:good"), (50, "main:late db:good usb:good"), (110, "main:late db:good usb:late")]
    {
        machine.back_up(hour, series_of_job("db"));
        assert_eq!(machine.states(hour), expected);
    }

    let health = machine.health(110);
    let text = &health.issues[0].text;
    assert!(text.starts_with("Job main: ") && text.contains("Also affected: usb."), "{text}");
    assert_eq!(health.newest, Some(UnixMillis(HOUR)));
    assert!(!MachineVerdict::of(&health).is_protected);
}

#[test]
fn failure_of_a_job_ends_only_with_its_own_run() {
    let mut machine = Machine::new(&JOBS);
    let usb =
        JobReport { job: series_of_job("usb").job(), backup: run(1, Some(Cause::BEFORE_HOOK)), ..JobReport::default() };
    machine.report(1, run(1, Some(Cause::REFUSED)), &[usb]);
    machine.back_up(2, series_of_job("db"));
    assert_eq!(machine.states(2), "main:failing db:good usb:failing");
    assert_eq!(machine.health(2).issues.iter().filter(|issue| issue.kind == IssueKind::Failing).count(), 1);

    machine.back_up(3, series_id(0));
    machine.report(3, run(3, None), &[usb]);
    assert_eq!(machine.states(3), "main:good db:good usb:failing");
    machine.back_up(4, series_of_job("usb"));
    machine.report(4, run(3, None), &[JobReport { backup: run(4, None), ..usb }]);
    assert_eq!(machine.states(4), "main:good db:good usb:good");
}

#[test]
fn lateness_of_a_new_job_counts_from_its_revision() {
    let mut machine = Machine::new(&["overdue=never"]);
    machine.back_up(1, series_id(0));
    assert_eq!(machine.health(500).jobs(), []);

    machine.set_policy(500, &["overdue=never", "schedule@dump=manual", "overdue@dump=10h"]);
    assert_eq!([machine.states(509), machine.states(511)], ["main:good dump:new", "main:good dump:late"]);
    assert!(machine.health(511).issues[0].advice.contains("cron job"));
}

#[test]
fn machine_without_main_is_judged_by_its_jobs() {
    let mut machine = Machine::new(&["sources=", "sources@usb=/mnt/usb", "overdue@usb=100h"]);
    machine.back_up(1, series_of_job("usb"));
    assert_eq!(machine.states(90), "usb:good");
    assert!(MachineVerdict::of(&machine.health(90)).is_protected);
}

#[test]
fn backups_of_other_paths_neither_protect_the_sources_nor_end_their_failure() {
    let mut machine = Machine::new(&[]);
    let main = JobReport { series: Some(series_id(0)), ..JobReport::default() };
    machine.back_up(1, series_id(0));
    machine.report(2, run(2, Some(Cause::REFUSED)), &[main]);
    machine.back_up(3, series_id(1));
    assert_eq!(MachineVerdict::of(&machine.health(3)).name(), "failing");

    machine.report(4, run(4, None), &[main]);
    machine.back_up(700, series_id(1));
    let verdict = MachineVerdict::of(&machine.health(700));
    assert_eq!((verdict.name(), verdict.is_protected), ("unscheduled", false));
    assert_eq!(verdict.last_good.time(), Some(UnixMillis(HOUR)));

    machine.back_up(701, series_id(0));
    assert_eq!(MachineVerdict::of(&machine.health(701)).name(), "good");
}

#[test]
fn open_alert_is_sent_again_when_a_further_job_becomes_late() {
    let mut machine = Machine::new(&JOBS);
    for series in [series_id(0), series_of_job("db"), series_of_job("usb")] {
        machine.back_up(1, series);
    }
    let mut alert_entry_at = |hour: u64| {
        let health = machine.health(hour);
        let issue = health.issues[0].clone();
        let tags = alerts::job_tags(&health.jobs(), &issue.kind);
        let late = Condition { client: Some(client(0)), about: "a".into(), tags, notify: Vec::new(), issue };
        let holding = [(late.key(), late)].into();
        let changes = alerts::alert_changes(&machine.ledger, &machine.records, holding, &[], UnixMillis(hour * HOUR));
        if !changes.is_empty() {
            apply(&mut machine.ledger, hour * HOUR, Command::UpdateAlerts { changes }).unwrap();
        }
        let (_, alert) = machine.ledger.alerts_after(None).next().unwrap();
        assert_eq!(alert.over, None);
        alert.entry
    };
    let [db, same, with_main] = [10, 20, 50].map(&mut alert_entry_at);
    assert!(db == same && same < with_main);
}

#[test]
fn snapshots_of_failed_runs_are_neither_the_last_good_backup_nor_good_days() {
    let mut machine = Machine::new(&JOBS);
    for hour in [1, 25, 49] {
        machine.back_up(hour, series_id(0));
        machine.back_up(hour + 1, series_of_job("db"));
    }
    machine.back_up(73, series_of_job("usb"));
    let failed = run(48, Some(Cause::SOURCE_MISSING));
    let main = JobReport { failing_since: Some(UnixMillis(24 * HOUR)), ..JobReport::default() };
    let db = JobReport { job: series_of_job("db").job(), backup: failed, failing_since: Some(UnixMillis(0)), ..main };
    machine.report(74, failed, &[main, db]);

    let health = without_texts(machine.health(74));
    let last_good = |verdict: MachineVerdict| verdict.last_good.time().map(|at| at.0 / HOUR);
    assert_eq!(last_good(MachineVerdict::of(&health)), Some(1));
    let of_jobs: Vec<_> = health.jobs().iter().map(MachineVerdict::of_job).map(last_good).collect();
    assert_eq!(of_jobs, [Some(1), None, Some(73)]);
    let good_days = |machine: &Machine| {
        let now = UnixMillis(74 * HOUR);
        ClientSummaries::default().activity(&machine.ledger, &client(0), Some(&machine.health(74)), now).good
    };
    assert_eq!(good_days(&machine), 0b1000);

    machine.report(74, run(48, None), &[]);
    assert_eq!(last_good(MachineVerdict::of(&machine.health(74))), Some(49));
    assert_eq!(good_days(&machine), 0b1110, "the job usb makes no day of main good");
}

const DUMPS: [&str; 3] = ["overdue=never", "schedule@dumps=manual", "overdue@dumps=36h"];

fn dump(number: u8) -> SeriesId {
    series_id(number).in_job(&"dumps".parse().unwrap())
}

#[test]
fn regular_series_that_stops_warns_until_it_is_replaced_or_lapses() {
    let is_warned = |backups: u64, replacement: Option<SeriesId>, day: u64| {
        let mut machine = Machine::new(&DUMPS);
        for today in 0..=day {
            machine.back_up(24 * today + 1, dump(1));
            if let Some(series) = if today < backups { Some(dump(2)) } else { replacement } {
                machine.back_up(24 * today + 2, series);
            }
        }
        let issues = machine.health(24 * day + 3).issues;
        issues.iter().any(|issue| issue.kind == IssueKind::Late && issue.severity == Severity::Warning)
    };
    assert_eq!([3, 4, 29, 30].map(|day| is_warned(3, None, day)), [false, true, true, false]);
    assert!(!is_warned(2, None, 4));
    assert!(!is_warned(3, Some(dump(3)), 4));
}

#[test]
fn failure_beside_good_dumps_is_critical_only_if_it_recurs() {
    for (last_failure, severity) in [(1, Severity::Warning), (49, Severity::Critical)] {
        let mut machine = Machine::new(&DUMPS);
        machine.back_up(50, dump(1));
        let backup = run(last_failure, Some(Cause::OTHER));
        let failing_since = Some(UnixMillis(HOUR));
        machine.report(50, None, &[JobReport { job: dump(1).job(), backup, failing_since, ..JobReport::default() }]);
        let issue = &machine.health(50).issues[0];
        assert_eq!((&issue.kind, issue.severity), (&IssueKind::Failing, severity));
    }
}

#[test]
fn job_beyond_the_limit_is_named() {
    let settings: Vec<String> = (10..27).map(|number| format!("sources@j{number}=/srv")).collect();
    let machine = Machine::new(&settings.iter().map(String::as_str).collect::<Vec<_>>());
    let enrollment = machine.ledger.enrollment(&client(0)).unwrap();
    let terms = HealthJudge::default().health(&machine.records, &machine.ledger, enrollment, UnixMillis(1)).unwrap().1;
    assert_eq!((terms.jobs.len(), terms.surplus_job.as_ref().map(JobName::as_str)), (17, Some("j26")));
}

#[test]
fn backup_of_other_paths_does_not_end_a_failure_that_the_policy_has_caused() {
    for (cause, is_lasting) in [
        (Cause::REFUSED, false),
        (Cause::SOURCE_MISSING, true),
        (Cause::FILE_ERRORS, true),
        (Cause::BEFORE_HOOK, true),
        (Cause::AFTER_HOOK, true),
        (Cause::STALLED, true),
        (Cause::FS_SNAPSHOT, true),
    ] {
        let mut machine = Machine::new(&[]);
        machine.report(1, run(1, Some(cause)), &[]);
        machine.back_up(2, series_id(1));
        let is_failing = machine.health(2).issues.iter().any(|issue| issue.kind == IssueKind::Failing);
        assert_eq!(is_failing, is_lasting, "{cause:?}");
    }
}

#[test]
fn policy_that_ignores_file_errors_does_not_accept_a_backup_of_next_to_nothing() {
    for (setting, files, problems, expected) in [
        ("file_errors=warn", 2, 0, None),
        ("file_errors=warn", 2, 1, Some(IssueKind::FileErrors)),
        ("file_errors=ignore", 2, 2, None),
        ("file_errors=ignore", 2, 3, Some(IssueKind::FileErrors)),
        ("file_errors=ignore", 0, 0, Some(IssueKind::Empty)),
    ] {
        let mut machine = Machine::new(&[setting]);
        machine.back_up(1, series_id(0));
        machine.report(1, Some(Run { at: UnixMillis(HOUR), files, problems, ..Run::default() }), &[]);
        let mut kinds = machine.health(1).issues.into_iter().map(|issue| issue.kind);
        let found = kinds.find(|kind| matches!(kind, IssueKind::FileErrors | IssueKind::Empty));
        assert_eq!(found, expected, "{setting}, {files} files, {problems} problems");
    }
}
