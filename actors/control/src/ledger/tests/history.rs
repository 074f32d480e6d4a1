//! Daily history: good and failed days, and the space used.

use protocol::{
    replicated::{Applied, Cause, ClientReport, Command, Measurement, Run, Usage},
    time::UnixMillis,
};

use crate::{Ledger, ledger::PartKey, testing::*};

/// The outcomes of a backup.
const COMPLETE: bool = true;
const PARTIAL: bool = false;

const DAY: u64 = 86_400_000;

fn back_up(ledger: &mut Ledger, day: u64, complete: bool) {
    let grant = fresh_grant(ledger, 0, 1);
    let Ok(Applied::Granted(lease)) = apply(ledger, day * DAY, grant) else { panic!("no lease") };
    let commit = commit_of(&lease, complete);
    apply(ledger, day * DAY, Command::Commit { client: client(0), commit }).unwrap();
}

/// Reports on one day the failure of a backup that began on another.
fn report_failure(ledger: &mut Ledger, day: u64, began: u64) {
    let run = Run { at: UnixMillis(began * DAY), failed: Some(Cause::UNREACHABLE), ..Run::default() };
    let report = Box::new(ClientReport { backup: Some(run), ..ClientReport::default() });
    apply(ledger, day * DAY, Command::RecordRuns { client: client(0), report }).unwrap();
}

/// The days with a good backup, and those with a failed one.
fn days(ledger: &Ledger, today: u64) -> (Vec<u64>, Vec<u64>) {
    let activity = ledger.activity(&client(0), UnixMillis(today * DAY));
    let good = activity.days().filter(|day| day.good).map(|day| day.start.0 / DAY).collect();
    (good, activity.days().filter(|day| day.failed).map(|day| day.start.0 / DAY).collect())
}

#[test]
fn activity_covers_the_last_30_days() {
    let mut ledger = enrolled(1);
    raise(&mut ledger);
    back_up(&mut ledger, 100, COMPLETE);
    report_failure(&mut ledger, 101, 101);
    // The agent repeats its last report every few hours.
    report_failure(&mut ledger, 102, 101);
    back_up(&mut ledger, 103, PARTIAL);
    report_failure(&mut ledger, 110, 110);
    back_up(&mut ledger, 110, COMPLETE);
    assert_eq!(days(&ledger, 129), (vec![100, 110], vec![101, 110]));
    assert_eq!(days(&ledger, 131), (vec![110], vec![110]));
    assert_eq!(days(&ledger, 200), (vec![], vec![]));
    assert_eq!(days(&ledger, 105).1, [101], "the clocks were set back");
    assert_eq!(Stored::new(&ledger).read(), ledger);
}

#[test]
fn usage_follows_commits_and_measurements() {
    let mut ledger = enrolled(1);
    raise(&mut ledger);
    let stored = |ledger: &Ledger, today: u64| -> Vec<u64> {
        ledger.usage_history(&repository(1), UnixMillis(today * DAY)).iter().map(|sample| sample.stored).collect()
    };
    assert_eq!(stored(&ledger, 100), [0; 0]);
    for day in [100, 100, 102] {
        back_up(&mut ledger, day, COMPLETE);
    }
    let usage = Usage { stored: 500, committed: 3000, ..Usage::default() };
    let measurement = Measurement::Domain { request: 0, result: Ok(Box::new(usage)) };
    apply(&mut ledger, 103 * DAY, Command::RecordUsage { repository: repository(1), domain: DOMAIN, measurement })
        .unwrap();
    back_up(&mut ledger, 104, COMPLETE);
    assert_eq!(stored(&ledger, 105), [2000, 2000, 3000, 500, 1500, 1500]);
    assert_eq!(stored(&ledger, 1000), [1500; 400]);
    assert_eq!(Stored::new(&ledger).read(), ledger);
}

#[test]
fn a_first_backup_ends_with_the_first_complete_snapshot() {
    let mut ledger = enrolled(1);
    raise(&mut ledger);
    for (day, complete) in [(100, false), (100, false), (101, true), (101, true), (102, false)] {
        back_up(&mut ledger, day, complete);
    }
    assert_eq!(ledger.first_backup_bytes(&repository(1)), [(100, 2000), (101, 1000)].into());
}

#[test]
fn older_cluster_versions_keep_no_history() {
    let mut ledger = enrolled(1);
    raise_to(&mut ledger, 5);
    back_up(&mut ledger, 100, COMPLETE);
    report_failure(&mut ledger, 101, 101);
    assert_eq!(days(&ledger, 101), (vec![100], vec![]));
    assert!(!ledger.parts().any(|(key, _)| matches!(key, PartKey::UsageDays(..))));
}
