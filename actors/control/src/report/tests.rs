use jiff::tz::TimeZone;
use protocol::{
    record::{Channel, Payload, Selector, Target},
    replicated::{Applied, CheckScope, Command, Condition, HealthIssue, IssueKind, PassedCheck, Severity},
    wire::{FleetReport, Health},
};

use super::*;
use crate::{
    health::verdict::MachineVerdict,
    testing::{self, ADMINS, ROOT, Stored, apply, client, commit_of, enrolled, fresh_grant},
};

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;
/// The start of the week that the tests report. Clients enroll on day 0.
const MONDAY: u64 = 11 * DAY;
const WEEK: ReportPeriod = ReportPeriod { from: UnixMillis(MONDAY), until: UnixMillis(MONDAY + 7 * DAY) };

struct World {
    records: RecordSet,
    ledger: Ledger,
}

impl World {
    fn new(clients: u8) -> Self {
        let mut ledger = enrolled(clients);
        testing::raise(&mut ledger);
        let mut records = RecordSet::new(testing::cluster(), testing::key(ROOT));
        records.insert_all([testing::keyset(1)]);
        Self { records, ledger }
    }

    /// Replaces the cluster's policy.
    fn set_policy(&mut self, at: u64, settings: &[&str]) {
        let layer = testing::layer_with_jobs(settings);
        let records = testing::policy_records(self.ledger.policy_entry() + 1, &[(Selector::Cluster, layer)].into());
        let after = self.ledger.amendments_after(0).next_back().map(|last| last.index.hash());
        let index = records.last().unwrap().signed().clone();
        apply(&mut self.ledger, at, Command::AmendPolicies { after, index }).unwrap();
        self.records.insert_all(records);
    }

    fn commit(&mut self, at: u64, complete: bool) {
        self.commit_in("main", at, complete);
    }

    fn commit_in(&mut self, job: &str, at: u64, complete: bool) {
        let mut request = fresh_grant(&self.ledger, 0, 1);
        if let Command::GrantLease { series, .. } = &mut request {
            *series = series.in_job(&job.parse().unwrap());
        }
        let Ok(Applied::Granted(lease)) = apply(&mut self.ledger, at, request) else { panic!("no lease") };
        let mut commit = commit_of(&lease, complete);
        commit.bytes_stored = 1000;
        apply(&mut self.ledger, at, Command::Commit { client: client(0), commit }).unwrap();
    }

    /// Backs up at this hour of these days, which count from `MONDAY`.
    fn back_up(&mut self, hour: u64, days: &[i64]) {
        for day in days {
            self.commit(MONDAY.strict_add_signed(day * DAY as i64) + hour * HOUR, true);
        }
    }

    fn machines(&self, period: ReportPeriod) -> Vec<MachineReport> {
        ReportCollector::new(&self.records, &self.ledger, HealthJudge::default(), period, WEEK.until).page(None).items
    }

    fn made_and_missed(&self) -> (u64, Option<u64>) {
        let machine = self.machines(WEEK).remove(0);
        (machine.backups, machine.missed)
    }

    fn add_target(&mut self, name: &str, wants_report: bool) {
        let channel = Some(Channel::Command("page".into()));
        let mut target = Target { name: name.into(), channel, matcher: Default::default(), ..Target::default() };
        if wants_report {
            target.wants_weekly_report = true;
        }
        self.records.insert_all([testing::record(ADMINS[0], 0, Payload::Target(target))]);
    }

    fn owed(&self, now: u64) -> Vec<Target> {
        weekly::targets_awaiting_report(&self.records, &self.ledger, weekly::last_week(UnixMillis(now)))
    }

    /// Sends what is owed, and returns the names of the targets.
    fn deliver(&mut self, now: u64) -> Vec<String> {
        let targets = self.owed(now);
        let changes = targets.iter().map(|it| weekly::sent_change(it, weekly::last_week(UnixMillis(now)))).collect();
        apply(&mut self.ledger, now, Command::UpdateAlerts { changes }).unwrap();
        targets.into_iter().map(|target| target.name).collect()
    }
}

#[test]
fn only_complete_backups_of_the_period_count() {
    let mut world = World::new(1);
    world.set_policy(DAY, &["time_zone=UTC"]);
    world.back_up(1, &[-1, 0, 1]);
    world.commit(MONDAY + 2 * DAY + HOUR, false);
    world.back_up(1, &[4, 5]);
    world.back_up(9, &[5]);
    world.back_up(1, &[6, 7]);
    let machine = world.machines(WEEK).remove(0);
    assert_eq!((machine.backups, machine.missed, machine.bytes_added), (6, Some(2), 7000));
}

#[test]
fn frequent_job_hides_no_miss_of_another() {
    let mut world = World::new(1);
    let db = ["sources@db=/db", "schedule@db=every 6h"];
    let usb = ["sources@usb=/usb", "wait_for@usb=/usb"];
    world.set_policy(DAY, &[&["time_zone=UTC", "jitter=0s"][..], &db, &usb].concat());
    for at in (MONDAY - DAY..WEEK.until.0).step_by(HOUR as usize) {
        world.commit_in("db", at + 1, true);
        if at % DAY == HOUR && at < MONDAY + 4 * DAY {
            world.commit(at + 2, true);
        }
    }

    let machine = world.machines(WEEK).remove(0);
    let figures: Vec<_> = machine.jobs.iter().map(|it| (it.name.to_string(), it.backups, it.missed)).collect();
    assert_eq!(figures, [("main".into(), 4, Some(3)), ("db".into(), 168, Some(0)), ("usb".into(), 0, None)]);
    assert_eq!((machine.backups, machine.missed), (172, Some(3)));
}

#[test]
fn misses_of_consecutive_periods_add_up() {
    let mut world = World::new(1);
    world.set_policy(DAY, &["time_zone=UTC"]);
    world.back_up(1, &[-1, 0]);
    let middle = UnixMillis(MONDAY + 3 * DAY + 5 * HOUR);
    let halves = [ReportPeriod { until: middle, ..WEEK }, ReportPeriod { from: middle, ..WEEK }];
    assert_eq!(halves.map(|half| world.machines(half)[0].missed), [Some(2), Some(3)]);
    assert_eq!(world.made_and_missed(), (1, Some(5)));

    let future = ReportPeriod { until: UnixMillis(u64::MAX), ..WEEK };
    assert_eq!(world.machines(future)[0].missed, Some(5));
}

#[test]
fn unknown_time_zone_causes_no_false_miss_and_hides_no_day() {
    // These are 10:00 in Tokyo, in UTC and in Los Angeles.
    for hour in [1, 10, 18] {
        for (days, expected) in [(&[-3, 0, 1, 2, 3, 4][..], (5, Some(0))), (&[-3, 0, 1, 3, 4], (4, Some(1)))] {
            let mut world = World::new(1);
            world.set_policy(DAY, &["schedule=mon..fri 09:15"]);
            world.back_up(hour, days);
            assert_eq!(world.made_and_missed(), expected, "at {hour} on {days:?}");
        }
    }
}

#[test]
fn each_day_is_judged_by_the_schedule_of_its_time() {
    let mut world = World::new(1);
    world.back_up(1, &[-1, 0, 1, 2, 3, 4, 5, 6]);
    assert_eq!(world.made_and_missed(), (7, Some(0)));
    world.set_policy(MONDAY + 6 * DAY + 19 * HOUR + 1, &["schedule=hourly", "time_zone=UTC", "jitter=0s"]);
    assert_eq!(world.made_and_missed(), (7, Some(4)));

    let mut world = World::new(1);
    world.set_policy(DAY, &["time_zone=UTC"]);
    world.set_policy(MONDAY + 3 * DAY, &["time_zone=UTC", "keep_last=3"]);
    assert_eq!(world.made_and_missed(), (0, Some(7)), "an unrelated change hides nothing");
}

#[test]
fn manual_and_uncountable_schedules_have_no_count() {
    for schedule in ["schedule=manual", "schedule=every 1s"] {
        let mut world = World::new(1);
        world.set_policy(DAY, &[schedule]);
        assert_eq!(world.made_and_missed(), (0, None), "{schedule}");
    }
}

#[test]
fn revoked_machine_is_listed_while_it_has_snapshots() {
    let mut world = World::new(1);
    world.records.insert_all([testing::revocation(ADMINS[0], 0)]);
    assert_eq!(world.machines(WEEK), []);
    world.back_up(1, &[-1]);
    assert_eq!(world.made_and_missed(), (0, None));
    let machine = world.machines(ReportPeriod { from: UnixMillis(0), ..WEEK }).remove(0);
    assert_eq!((MachineVerdict::of_report(&machine).name(), machine.backups, machine.missed), ("revoked", 1, None));
}

#[test]
fn frequent_schedules_end_a_page_early_and_lose_no_machine() {
    let mut world = World::new(30);
    world.set_policy(DAY, &["schedule=every 1m", "time_zone=UTC"]);
    let page = |after| {
        ReportCollector::new(&world.records, &world.ledger, HealthJudge::default(), WEEK, WEEK.until).page(after)
    };
    let first = page(None);
    let second = page(first.items.last().map(|last| last.client));
    assert_eq!((first.more, second.more, first.items.len() + second.items.len()), (true, false, 30));
    assert_eq!(first.items[0].missed, Some(7 * 24 * 60));
}

#[test]
fn growth_is_the_change_over_the_days_of_the_period() {
    let mut world = World::new(1);
    world.back_up(1, &[-2, -1, 0, 6, 7]);
    let growth = |period| storage_growth(&world.ledger, &testing::repository(1), period, UnixMillis(MONDAY + 8 * DAY));
    assert_eq!(growth(WEEK), Some(2000));
    assert_eq!(growth(ReportPeriod { from: UnixMillis(0), ..WEEK }), Some(4000));
}

#[test]
fn each_target_gets_each_week_once_whichever_replica_leads() {
    let mut world = World::new(1);
    world.add_target("ops", true);
    world.add_target("pager", false);
    assert_eq!(weekly::last_week(UnixMillis(MONDAY + 13 * DAY)), WEEK);
    assert_eq!(world.owed(3 * DAY), [], "no machine was enrolled in the week before");
    assert_eq!(world.deliver(MONDAY), ["ops"]);

    // A restarted or new leader has only the stored ledger, and its clock may be a little behind.
    world.ledger = Stored::new(&world.ledger).read();
    for now in [MONDAY - 1, MONDAY, MONDAY + 7 * DAY - 1] {
        assert_eq!(world.owed(now), []);
    }
    world.add_target("later", true);
    assert_eq!(world.deliver(MONDAY + DAY), ["later"]);
    assert_eq!(world.deliver(MONDAY + 7 * DAY).len(), 2);

    assert_eq!(world.deliver(MONDAY + 700 * DAY).len(), 2);
    assert_eq!(world.owed(MONDAY + 14 * DAY).len(), 2, "clocks that were wrong do not stop the reports");
}

#[test]
fn weekly_changes_are_grouped_by_author_and_kind() {
    let mut world = World::new(1);
    for day in [1, 12, 13] {
        world.set_policy(day * DAY, &["keep_last=3"]);
    }
    let changes = weekly::admin_changes(&world.ledger, WEEK);
    let found: Vec<_> = changes.iter().map(|change| (change.at.0, &*change.action, &*change.details)).collect();
    assert_eq!(found, [(13 * DAY, "policies changed", "the last of 2 times")]);
}

#[test]
fn only_the_last_step_of_each_upgrade_is_reported() {
    use protocol::replicated::audit::{Act, AuditEntry};

    let entry = |number, secs, act| AuditEntry { number, at: WEEK.from.plus_secs(secs), act };
    let log = [
        entry(1, 0, Act::ClusterVersion(2)),
        entry(2, 1, Act::Rebuilt(2)),
        entry(3, 1, Act::ClusterVersion(3)),
        entry(4, 2, Act::ClusterVersion(4)),
        entry(5, 86_400, Act::ClusterVersion(5)),
    ];
    assert_eq!(Vec::from_iter(AdminChange::intermediate_steps(log.iter())), [1, 3]);
}

#[test]
fn a_period_that_the_audit_log_does_not_cover_is_not_called_unchanged() {
    use protocol::replicated::audit::{Act, AuditEntry};

    let entry = |number, at, act| AuditEntry { number, at, act };
    let is_lost = |entries: &[AuditEntry]| AdminChange::of_lost_entries(entries.iter(), WEEK).is_some();
    let first = entry(1, UnixMillis(0), Act::ClusterVersion(9));
    assert!(!is_lost(&[]) && !is_lost(&[entry(1, WEEK.until, Act::ClusterVersion(9))]));
    assert!(is_lost(&[entry(2, WEEK.until, Act::ClusterVersion(9))]));
    assert!(!is_lost(&[entry(2, WEEK.from, Act::ClusterVersion(9))]));
    assert!(is_lost(&[first.clone(), entry(2, WEEK.until, Act::Rebuilt(2))]));
    assert!(!is_lost(&[first, entry(2, WEEK.from, Act::Rebuilt(2))]));
}

fn issue(kind: IssueKind, severity: Severity, text: &str) -> HealthIssue {
    HealthIssue { kind, severity, text: text.into(), advice: String::new() }
}

fn machine(name: &str, issues: Vec<HealthIssue>) -> MachineReport {
    let scope = CheckScope { location: name.into(), bytes_read: 1, bytes_total: 3, ..CheckScope::default() };
    MachineReport {
        guests: Vec::new(),
        client: client(0),
        name: name.into(),
        backups: 7,
        missed: Some(1),
        bytes: 2000,
        bytes_added: 1000,
        custody: None,
        check: Some(PassedCheck { at: WEEK.from, scope: Some(scope) }),
        health: Some(Health { newest: Some(WEEK.from), tags: vec![name.into()], issues, ..Health::default() }),
        complete_from: None,
        jobs: Vec::new(),
        more: Default::default(),
    }
}

fn report(machines: Vec<MachineReport>) -> FleetReport {
    FleetReport {
        cluster: "home".into(),
        period: WEEK,
        at: WEEK.until,
        machines: Page { items: machines, more: false },
        storages: Vec::new(),
        issues: Vec::new(),
        more: Default::default(),
    }
}

#[test]
fn headline_says_all_is_well_only_if_it_is() {
    let verdict = |report: &FleetReport| {
        let document = ReportDocument::new(report, None, &TimeZone::UTC, 10);
        (document.headline, document.tone)
    };
    let with = |issues| report(vec![machine("a", Vec::new()), machine("b", issues)]);
    let manual = issue(IssueKind::Manual, Severity::Info, "");
    assert_eq!(verdict(&with(vec![manual])), ("All 2 machines are protected".into(), Tone::Good));
    let no_kit = issue(IssueKind::NoKit, Severity::Warning, "");
    assert_eq!(
        verdict(&with(vec![no_kit])),
        ("All 2 machines are protected, but 1 issue is open".into(), Tone::Warning)
    );

    let full = issue(IssueKind::StorageFull, Severity::Critical, "");
    let mut blocked = with(vec![full.clone()]);
    blocked.issues = vec![Condition { client: None, about: "main".into(), tags: vec![], notify: vec![], issue: full }];
    assert_eq!(verdict(&blocked), ("1 of 2 machines is protected, and 1 issue is open".into(), Tone::Critical));

    let new = MachineReport { health: Some(Health::default()), ..machine("a", Vec::new()) };
    assert_eq!(verdict(&report(vec![new])), ("The machine is not protected".into(), Tone::Neutral));
    assert_eq!(verdict(&report(Vec::new())), ("No machine is enrolled".into(), Tone::Neutral));
}

#[test]
fn message_of_a_large_fleet_is_bounded_and_starts_with_the_trouble() {
    let mut machines: Vec<_> = (0..2000).map(|number| machine(&format!("m{number}"), Vec::new())).collect();
    machines.push(machine("zebra", vec![issue(IssueKind::Late, Severity::Critical, "It is late.")]));
    let message = weekly::WeeklyMessage::new(&report(machines), &[]);
    assert_eq!(message.title, "Weekly report: 2,000 of 2,001 machines are protected, and 1 issue is open");
    assert!(message.summary.contains("- zebra. Severity: critical; Issue: It is late.\n"), "{}", message.summary);
    assert!(message.text.contains("\nMachines\n- zebra. Health: late; Backups: 7; Missed: 1;"));
    assert!(message.text.contains("first 500 of 2,001 rows") && message.html.contains("first 500 of 2,001 rows"));
    assert!(message.summary.len() < 1000 && message.html.len() < 500_000);
}

#[test]
fn a_check_shows_the_files_that_it_restored() {
    for (bytes_read, expected) in [(0, ", restored 2 files from main"), (1, "read 25% and restored 2 files from main")]
    {
        let scope =
            CheckScope { location: "main".into(), bytes_read, bytes_total: 4, files_restored: 2, is_copy: false };
        let check = Some(PassedCheck { at: WEEK.from, scope: Some(scope) });
        let report = report(vec![MachineReport { check, ..machine("a", Vec::new()) }]);
        let html = weekly::WeeklyMessage::new(&report, &[]).html;
        assert!(html.contains(expected), "{html}");
    }
}

#[test]
fn names_stay_text_in_html_and_mail() {
    let name = "<x a='\"`<x>`&lt;\u{202e}\n";
    let mut report = report(vec![machine(name, vec![issue(IssueKind::Late, Severity::Critical, name)])]);
    report.cluster = name.into();
    let change = AdminChange { at: WEEK.from, who: name.into(), action: name.into(), details: name.into() };
    let message = weekly::WeeklyMessage::new(&report, &[change]);
    assert!(message.html.contains(r"&lt;x a=&#39;&quot;`&lt;x&gt;`&amp;lt;\u{202e}\n"), "{}", message.html);
    assert!(!message.html.contains("<x"));
    for text in [message.title, message.summary, message.text, message.html] {
        assert!(!text.contains('\u{202e}'), "{text}");
    }
}

#[test]
fn names_stay_text_in_spreadsheets() {
    for (name, field) in [
        ("laptop-7", r#""laptop-7""#),
        ("=1+1", r#""'=1+1""#),
        (" +1", r#""' +1""#),
        ("-1", r#""'-1""#),
        ("@SUM(A1)", r#""'@SUM(A1)""#),
        ("＝1", r#""'＝1""#),
        ("a;=1;\"=2", r#""a;'=1;'""=2""#),
        ("a\",=1", r#""a"",=1""#),
        ("\t=1\r\n=2", r#""\t=1\r\n=2""#),
    ] {
        assert_eq!(csv::quoted_cell(name), field);
    }
    let table = csv(&report(vec![machine("=a", vec![issue(IssueKind::Late, Severity::Critical, "")])]));
    let time = "1970-01-12 00:00:00";
    let row = format!(r#""'=a",{},"'=a","late",7,1,{time},,{time},"'=a",1,3,"no kit",2000,1000,"late","#, client(0));
    assert_eq!(table.lines().nth(1), Some(&*row));
    assert_eq!(table.lines().next().unwrap().split(',').count(), row.split(',').count());
}
