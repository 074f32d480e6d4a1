use super::*;
use crate::policy::UpgradeRollout;

const HOUR: u64 = 3600;
const RETRY: Duration = Duration::from_secs(HOUR);

fn at(hours: u64) -> UnixMillis {
    UnixMillis(1_800_000_000_000).plus_secs(hours * HOUR)
}

fn plan(upgrades: &mut UpgradeState, (own, wanted): (&str, &str), terms: u8, hours: u64) -> bool {
    let own = own.parse().unwrap();
    let wanted = wanted.parse().ok();
    upgrades.plan(
        UpgradeGoal {
            running_version: &own,
            target_version: wanted.as_ref(),
            settings_hash: Hash([terms; 32]),
            delay: RETRY,
            last_backup_at: None,
        },
        at(hours),
    )
}

#[test]
fn rollout_selects_its_percentage_and_grows_monotonically() {
    let clients: Vec<ClientId> = (0..10_000_u128).map(|number| ClientId(number.to_le_bytes())).collect();
    let share = |text| {
        let rollout = UpgradeRollout::parse(text).unwrap().unwrap();
        clients.iter().filter(|client| rollout.includes(client)).collect::<Vec<_>>()
    };
    let tenth = share("1.2.0 10%");
    let half = share("1.3.0 50%");
    assert!((900..1100).contains(&tenth.len()) && tenth.iter().all(|client| half.contains(client)));
    assert_eq!([share("1.2.0 0%").len(), share("1.2.0").len()], [0, clients.len()]);
    assert_eq!(UpgradeRollout::parse("none"), Ok(None));
    for text in ["1.2", "1.2.0 10", "1.2.0 101%", "none 10%", ""].iter() {
        UpgradeRollout::parse(text).unwrap_err();
    }
}

#[test]
fn attempts_back_off_until_the_terms_change() {
    let mut upgrades = UpgradeState::default();
    let mut attempts = Vec::new();
    for hours in 0..90 {
        if plan(&mut upgrades, ("1.0.0", "1.1.0"), 0, hours) {
            upgrades.record_attempt(RETRY, at(hours));
            upgrades.record_failure((Cause::ROLLED_BACK, String::new()), RETRY, at(hours));
            attempts.push(hours);
        }
    }
    assert_eq!(attempts, [1, 2, 4, 8, 16, 32, 56, 80]);
    assert!(plan(&mut upgrades.clone(), ("1.0.0", "1.1.0"), 0, 0), "the clock was put back");
    assert_eq!(upgrades.failure().unwrap().0, FailedUpgrade { version: "1.1.0".into(), cause: Cause::ROLLED_BACK });
    assert_eq!([90, 91].map(|hours| plan(&mut upgrades, ("1.0.0", "1.1.0"), 1, hours)), [false, true]);
    upgrades.record_failure((Cause::ROLLED_BACK, String::new()), RETRY, at(91));
    assert!(!plan(&mut upgrades, ("1.0.0", "none"), 1, 92) && upgrades.failure().is_none());
}

fn start(upgrades: &mut UpgradeState, own: &str) -> StartupState {
    upgrades.record_start(&own.parse().unwrap(), at(2))
}

/// Advances an upgrade up to its installation.
fn install(upgrades: &mut UpgradeState, step: (&str, &str)) {
    plan(upgrades, step, 0, 0);
    assert!(plan(upgrades, step, 0, 1));
    upgrades.begin_probation(&step.0.parse().unwrap(), at(1));
}

#[test]
fn only_the_last_upgrade_is_undone_and_that_at_once() {
    let mut upgrades = UpgradeState::default();
    let goes = |upgrades: &UpgradeState, step, hours| plan(&mut upgrades.clone(), step, 0, hours);
    assert!(!goes(&upgrades, ("1.3.0", "1.1.0"), 3), "its owner has installed it");
    // The last two are not installed after all.
    for (step, runs) in [
        (("1.0.0", "1.1.0"), "1.1.0"),
        (("1.1.0", "1.3.0"), "1.3.0"),
        (("1.3.0", "1.4.0"), "1.3.0"),
        (("1.3.0", "1.1.0"), "1.3.0"),
    ] {
        install(&mut upgrades, step);
        start(&mut upgrades, runs);
    }
    assert!(goes(&upgrades, ("1.3.0", "1.1.0"), 3) && goes(&upgrades, ("1.3.0", "1.2.0"), 3));
    assert!(!goes(&upgrades, ("1.3.0", "1.1.0"), 31 * 24));
    for step in [("1.3.0", "1.0.0"), ("1.1.0", "1.0.0"), ("1.4.0", "1.1.0"), ("1.3.0", "1.3.0")] {
        assert!(!goes(&upgrades, step, 3), "{step:?}");
    }
}

#[test]
fn no_downgrade_goes_below_the_previous_release() {
    let mut upgrades = UpgradeState::default();
    install(&mut upgrades, ("0.7.0", "0.9.0"));
    start(&mut upgrades, "0.9.0");
    let own = Version::new(0, 9, 0);
    let goes = |minor: u64| {
        let target = Version::new(0, minor, 0);
        let goal = UpgradeGoal {
            running_version: &own,
            target_version: Some(&target),
            settings_hash: Hash([0; 32]),
            delay: RETRY,
            last_backup_at: None,
        };
        upgrades.clone().plan(goal, at(3))
    };
    assert_eq!([goes(7), goes(8)], [false, true]);
}

#[test]
fn crashing_upgrade_is_rolled_back_and_not_retried_for_a_day() {
    let mut upgrades = UpgradeState::default();
    install(&mut upgrades, ("1.0.0", "1.1.0"));
    for _ in 0..10 {
        assert_eq!([(); 3].map(|()| start(&mut upgrades, "1.1.0")), [StartupState::OnProbation; 3]);
        upgrades.record_clean_shutdown();
    }
    let mut proven = upgrades.clone();
    let own = Version::new(1, 1, 0);
    proven.plan(
        UpgradeGoal {
            running_version: &own,
            target_version: None,
            settings_hash: Hash([0; 32]),
            delay: RETRY,
            last_backup_at: Some(at(2)),
        },
        at(3),
    );
    assert_eq!(start(&mut proven, "1.1.0"), StartupState::Proven);
    assert_eq!(upgrades.clone().record_start(&own, at(31 * 24)), StartupState::Proven);

    assert_eq!(
        [(); 5].map(|()| start(&mut upgrades, "1.1.0"))[3..],
        [StartupState::RollBack; 2],
        "until that has worked"
    );
    assert_eq!(start(&mut upgrades, "1.0.0"), StartupState::Proven);
    assert_eq!([25, 26].map(|hours| plan(&mut upgrades, ("1.0.0", "1.1.0"), 0, hours)), [false, true]);
    assert_eq!(upgrades.failure().unwrap().0.cause, Cause::ROLLED_BACK);
}
