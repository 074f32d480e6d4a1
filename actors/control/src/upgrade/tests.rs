use super::*;

const HOUR: u64 = 3600;
const RETRY: Duration = Duration::from_secs(HOUR);

fn at(hours: u64) -> UnixMillis {
    UnixMillis(1_800_000_000_000).plus_secs(hours * HOUR)
}

fn plan(upgrades: &mut Upgrades, (own, wanted): (&str, &str), terms: u8, hours: u64) -> bool {
    let (own, wanted) = (own.parse().unwrap(), wanted.parse().ok());
    upgrades.plan(Wish { own: &own, wanted: wanted.as_ref(), terms: Hash([terms; 32]), delay: RETRY }, at(hours))
}

#[test]
fn a_share_is_about_as_large_as_it_says_and_part_of_every_larger_one() {
    let clients: Vec<ClientId> = (0..10_000_u128).map(|number| ClientId(number.to_le_bytes())).collect();
    let share = |text| {
        let rollout = Rollout::parse(text).unwrap().unwrap();
        clients.iter().filter(|client| rollout.includes(client)).collect::<Vec<_>>()
    };
    let (tenth, half) = (share("1.2.0 10%"), share("1.3.0 50%"));
    assert!((900..1100).contains(&tenth.len()) && tenth.iter().all(|client| half.contains(client)));
    assert_eq!([share("1.2.0 0%").len(), share("1.2.0").len()], [0, clients.len()]);
    assert_eq!(Rollout::parse("none"), Ok(None));
    ["1.2", "1.2.0 10", "1.2.0 101%", "none 10%", ""].iter().for_each(|text| _ = Rollout::parse(text).unwrap_err());
}

#[test]
fn attempts_become_rare_until_somebody_mends_something() {
    let (mut upgrades, mut attempts) = (Upgrades::default(), Vec::new());
    for hours in 0..90 {
        if plan(&mut upgrades, ("1.0.0", "1.1.0"), 0, hours) {
            upgrades.begin(RETRY, at(hours));
            upgrades.fail(Cause::TAKEN_BACK, String::new());
            attempts.push(hours);
        }
    }
    assert_eq!(attempts, [1, 2, 4, 8, 16, 32, 56, 80]);
    assert!(plan(&mut upgrades.clone(), ("1.0.0", "1.1.0"), 0, 0), "the clock was put back");
    assert_eq!(upgrades.failure().unwrap().0, FailedUpgrade { version: "1.1.0".into(), cause: Cause::TAKEN_BACK });
    assert_eq!([90, 91].map(|hours| plan(&mut upgrades, ("1.0.0", "1.1.0"), 1, hours)), [false, true]);
    upgrades.fail(Cause::TAKEN_BACK, String::new());
    assert!(!plan(&mut upgrades, ("1.0.0", "none"), 1, 92) && upgrades.failure().is_none());
}

#[test]
fn only_the_last_upgrade_is_undone_and_that_at_once() {
    let mut upgrades = Upgrades::default();
    let goes = |upgrades: &Upgrades, step| plan(&mut upgrades.clone(), step, 0, 0);
    assert!(!goes(&upgrades, ("1.2.0", "1.1.0")), "its owner has installed it");
    upgrades.install(&Version::new(1, 0, 0), &Version::new(1, 1, 0));
    upgrades.install(&Version::new(1, 1, 0), &Version::new(1, 2, 0));
    assert!(goes(&upgrades, ("1.2.0", "1.1.0")));
    upgrades.install(&Version::new(1, 2, 0), &Version::new(1, 1, 0));
    assert!(goes(&upgrades, ("1.2.0", "1.1.0")), "going back has failed");
    for step in [("1.2.0", "1.0.0"), ("1.1.0", "1.0.0"), ("1.3.0", "1.1.0"), ("1.2.0", "1.2.0")] {
        assert!(!goes(&upgrades, step), "{step:?}");
    }
}
