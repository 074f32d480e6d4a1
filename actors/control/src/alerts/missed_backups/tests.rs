use protocol::{
    ids::OrderId,
    record::{Order, Person, Role, Selector},
    replicated::{ClientReport, Command, HealthIssue},
};

use super::*;
use crate::{
    alerts,
    health::table::new_issue,
    testing::{self, ADMINS, ROOT, apply, client},
};

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
const OPERATOR: u8 = 77;

/// A leader's alert rounds. All times are in seconds.
struct Leader {
    records: RecordSet,
    ledger: Ledger,
    outages: RecentOutages,
}

fn time(secs: u64) -> UnixMillis {
    UnixMillis(secs * 1000)
}

fn condition(client: Option<ClientId>, issue: HealthIssue) -> Condition {
    Condition { client, about: String::new(), tags: Vec::new(), notify: Vec::new(), issue }
}

/// The health of a machine that last backed up at `newest`, and is late a day later.
fn health(newest: u64, now: u64) -> Health {
    let late = (now > newest + DAY).then(|| new_issue(IssueKind::Late, "", ""));
    Health { newest: Some(time(newest)), overdue_secs: Some(DAY), issues: Vec::from_iter(late), ..Health::default() }
}

impl Leader {
    fn new(machines: u8) -> Self {
        let mut ledger = testing::enrolled(machines);
        testing::raise(&mut ledger);
        let mut records = RecordSet::new(testing::cluster(), testing::key(ROOT));
        records.insert(testing::keyset(1));
        Self { records, ledger, outages: RecentOutages::default() }
    }

    /// Runs a round, and returns the number of the machines' open alerts.
    fn round(&mut self, machines: Vec<Health>, alerted: &[Condition], now: u64) -> usize {
        let state = (&self.records, &self.ledger);
        let mut conditions = Vec::new();
        for (number, health) in (0..).zip(machines) {
            let enrollment = self.ledger.enrollment(&client(number)).unwrap();
            let opening = self.outages.alert_timing(state, enrollment, &health, alerted, time(now));
            for issue in health.issues.into_iter().filter(|issue| !is_storage_issue(issue)) {
                conditions.push((condition(Some(client(number)), issue), opening));
            }
        }
        let holding = select_alerted(state, conditions, time(now)).into_iter().map(|it| (it.key(), it)).collect();
        let changes = alerts::alert_changes(&self.ledger, &self.records, holding, &[], time(now));
        apply(&mut self.ledger, time(now).0, Command::UpdateAlerts { changes }).unwrap();
        self.ledger.alerts_after(None).filter(|(_, alert)| alert.over.is_none()).count()
    }

    fn order(&mut self, author: u8, task: Task, now: u64) {
        let id = OrderId([self.ledger.orders().count() as u8; 16]);
        let order = Order {
            id,
            to: Selector::Cluster,
            task,
            given: time(now),
            expires: time(now + DAY),
            source: None,
            job: None,
            run: None,
            more: Default::default(),
        };
        let order = testing::record(author, 0, Payload::Order(order)).signed().clone();
        let person = Person {
            key: testing::key(OPERATOR),
            name: "helpdesk".into(),
            role: Some(Role::Operator),
            expires: time(99 * DAY),
            page: None,
            more: Default::default(),
        };
        let person = Some(testing::record(ADMINS[0], 1, Payload::Person(person)).signed().clone());
        apply(&mut self.ledger, time(now).0, Command::AddOrder { order, person }).unwrap();
    }

    /// A round with one late machine that reports this pause.
    fn round_with_pause(&mut self, paused: Option<u64>, now: u64) -> usize {
        let report = ClientReport { paused: paused.map(time), ..ClientReport::default() };
        self.round(vec![Health { report: Some((time(0), report)), ..health(0, now) }], &[], now)
    }
}

#[test]
fn machines_that_turn_late_within_a_minute_open_their_alerts_together() {
    let mut leader = Leader::new(17);
    let mut counts = Vec::new();
    for now in (DAY..DAY + 330).step_by(3) {
        let machines = (0..17).map(|number| health(number * 60 / 16, now)).collect();
        counts.push(leader.round(machines, &[], now));
    }
    counts.dedup();
    assert_eq!(counts, [0, 17]);
}

#[test]
fn alerted_outage_holds_back_new_alerts_until_machines_could_catch_up() {
    let outage = new_issue(IssueKind::StorageUnreachable, "", "");
    let alerted = [condition(None, outage.clone())];
    let machines = |now: u64, is_out: bool| {
        let mut machines = vec![health(0, now), health(2 * DAY, now), health(2 * DAY, now)];
        // The third machine has another storage.
        for machine in machines.iter_mut().take(2).filter(|_| is_out) {
            machine.issues.push(outage.clone());
        }
        machines
    };
    let mut leader = Leader::new(3);
    assert_eq!(leader.round(machines(2 * DAY, true), &[], 2 * DAY), 1, "nobody has heard of the outage");
    assert_eq!(leader.round(machines(4 * DAY, true), &alerted, 4 * DAY), 2, "the first alert stays open");
    for (now, count) in [(4 * DAY + HOUR - 1, 2), (4 * DAY + HOUR, 3)] {
        assert_eq!(leader.round(machines(now, false), &[], now), count);
    }
}

#[test]
fn only_an_admins_pause_that_the_machine_follows_holds_back_its_alert() {
    let until = 20 * DAY;
    for (author, reported, now, count) in [
        (ADMINS[0], Some(until), 15 * DAY, 0),
        (ADMINS[0], Some(until), until + HOUR - 1, 0),
        (ADMINS[0], Some(until), until + HOUR, 1),
        (ADMINS[0], None, 15 * DAY, 1),
        (OPERATOR, Some(until), 15 * DAY, 1),
    ] {
        let mut leader = Leader::new(1);
        leader.order(author, Task::Pause(time(until)), 1);
        // A new order drops those that expired long ago.
        leader.order(ADMINS[0], Task::BackUp, 14 * DAY);
        assert_eq!(leader.round_with_pause(reported, now), count, "{author} {reported:?} {now}");
    }
}

#[test]
fn a_pause_does_not_excuse_a_job_that_cron_runs() {
    for (is_manual, count) in [(false, 0), (true, 1)] {
        let mut leader = Leader::new(1);
        leader.order(ADMINS[0], Task::Pause(time(7 * DAY)), 1);
        let report = ClientReport { paused: Some(time(7 * DAY)), ..ClientReport::default() };
        let machine = Health { report: Some((time(0), report)), ..health(0, 3 * DAY) };
        let job = JobHealth {
            name: "shop".parse().unwrap(),
            newest: machine.newest,
            overdue_secs: machine.overdue_secs,
            is_manual,
            backup: None,
            next_run: None,
            waits: None,
            issues: machine.issues.clone(),
            earlier_good: None,
        };
        assert_eq!(leader.round(vec![machine.with_jobs(&[job])], &[], 3 * DAY), count);
    }
}

#[test]
fn resumed_machine_has_an_hour_to_catch_up() {
    let mut leader = Leader::new(1);
    leader.order(ADMINS[0], Task::Pause(time(7 * DAY)), 1);
    leader.order(ADMINS[0], Task::Resume, 3 * DAY);
    assert_eq!(leader.round_with_pause(None, 3 * DAY + HOUR - 1), 0);
    assert_eq!(leader.round_with_pause(Some(7 * DAY), 3 * DAY + HOUR), 1);
}
