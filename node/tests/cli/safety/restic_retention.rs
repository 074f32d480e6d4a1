//! Compares the retention rules with those of a real restic.

use std::{collections::BTreeSet, path::Path, process::Command, time::Duration};

use control::retention::{DatedSnapshot, KeepReason, KeepRules};
use jiff::{Timestamp, tz::TimeZone};
use protocol::time::UnixMillis;
use serde_json::Value;

use crate::support::fleet::run;

const HISTORIES: u8 = 3;
const SNAPSHOTS: u64 = 30;
const POLICIES: u8 = 40;
const HOUR: u64 = 3600;
const PERIODS: [&str; 5] = ["hourly", "daily", "weekly", "monthly", "yearly"];

fn restic(repository: &Path, args: &[String]) -> Value {
    let mut command = Command::new("restic");
    command.env("TZ", "UTC").env("RESTIC_PASSWORD", "test").args(["--json", "--no-cache", "--repo"]).arg(repository);
    let done = run(command.args(args));
    assert_eq!(done.code, 0, "{done:?}");
    done.json()
}

fn random(seed: [u8; 2]) -> impl FnMut(u64) -> u64 {
    let mut stream = blake3::Hasher::new().update(&seed).finalize_xof();
    move |bound| {
        let mut bytes = [0; 8];
        stream.fill(&mut bytes);
        u64::from_le_bytes(bytes) % bound
    }
}

/// Makes a history with gaps from minutes to months, as the snapshots of one host.
fn history(repository: &Path, source: &Path, host: u8) -> Vec<DatedSnapshot> {
    let mut below = random([0, host]);
    let mut secs = 1_400_000_000;
    let snapshot = |sequence| {
        let longest = [HOUR, 30 * HOUR, 240 * HOUR, 4000 * HOUR][below(4) as usize];
        secs += 1 + below(longest);
        let time = Timestamp::from_second(secs as i64).unwrap().strftime("--time=%Y-%m-%d %H:%M:%S").to_string();
        restic(repository, &["backup".into(), format!("--host={host}"), time, source.display().to_string()]);
        DatedSnapshot { sequence, at: UnixMillis(secs * 1000), is_complete: true, is_missing_data: false }
    };
    (1..=SNAPSHOTS).map(snapshot).collect()
}

fn policy(number: u8) -> (KeepRules, Vec<String>) {
    let mut below = random([1, number]);
    let mut count = |most| if below(2) == 0 { 0 } else { 1 + below(most) as u32 };
    let last = count(4);
    let periods = [6, 10, 8, 14, 4].map(&mut count);
    let hours = count(3000);
    let mut args = vec!["forget".into(), "--dry-run".into(), "--no-lock".into(), format!("--keep-last={last}")];
    args.extend(PERIODS.iter().zip(periods).map(|(period, count)| format!("--keep-{period}={count}")));
    if hours > 0 {
        args.push(format!("--keep-within={hours}h"));
    }
    let within = (hours > 0).then(|| Duration::from_secs(u64::from(hours) * HOUR));
    (KeepRules { last, periods, within, zone: TimeZone::UTC }, args)
}

#[test]
#[ignore = "needs minutes and restic 0.18"]
fn retention_keeps_all_that_restic_keeps() {
    let dir = tempfile::tempdir().unwrap();
    let source = tempfile::tempdir().unwrap();
    restic(dir.path(), &["init".into()]);
    let histories: Vec<Vec<DatedSnapshot>> =
        (0..HISTORIES).map(|host| history(dir.path(), source.path(), host)).collect();
    for (keep, args) in (0..POLICIES).map(policy).filter(|(keep, _)| !keep.is_off()) {
        let groups = restic(dir.path(), &args);
        assert_eq!(groups.as_array().map(Vec::len), Some(histories.len()));
        for group in groups.as_array().unwrap() {
            let snapshots = &histories[group["host"].as_str().unwrap().parse::<usize>().unwrap()];
            let date = |it: &Value| it["time"].as_str().unwrap().parse::<Timestamp>().unwrap().as_millisecond() as u64;
            let theirs: BTreeSet<u64> = group["keep"].as_array().unwrap().iter().map(date).collect();
            for (snapshot, reasons) in snapshots.iter().zip(keep.reasons(snapshots)) {
                let is_deliberate = reasons
                    .iter()
                    .all(|it| matches!(it, KeepReason::LastDay | KeepReason::Within | KeepReason::FirstOfPeriod));
                let agrees = if theirs.contains(&snapshot.at.0) { !reasons.is_empty() } else { is_deliberate };
                assert!(agrees, "{args:?}: {snapshot:?} has the reasons {reasons:?}, and restic keeps {theirs:?}");
            }
        }
    }
}
