//! Attacks, deletions, restores and lockouts whose outcome is known.

use protocol::replicated::{ClientReport, LossKind, Severity};

use super::{
    super::keys::{FIRST_DEPOSIT, KITS, deposit, succeed},
    *,
};

#[test]
fn an_alarm_holds_all_jobs_with_their_expired_snapshots_and_no_later_ones() {
    let (mut office, good) = Office::new(0, 30);
    office.encrypt("docs", 100).back_up(["main"]);
    let at_alarm = office.unpurged_ids();
    assert_eq!(at_alarm.len(), 10);

    let newest = office.pass_days(60);
    assert_eq!(office.listed_ids(), &at_alarm | &BTreeSet::from(newest));
    assert_eq!(office.last_good(), good);
    let issue = office.issue().unwrap();
    assert_eq!(issue.severity, Severity::Critical);
    assert!(issue.text.contains("ransomware") && issue.text.contains(&good[0].short()), "{}", issue.text);
    assert!(issue.advice.find("--compromised") < issue.advice.find("nuthatch restore"), "{}", issue.advice);

    office.release(None);
    office.machine.retain();
    assert_eq!((office.listed_ids(), office.issue()), (BTreeSet::from(newest), None));
}

/// Such an agent ends each series at its oldest snapshot with `HELD`, and skips those with `AFTER_LOSS`.
#[test]
fn an_agent_of_0_8_0_finds_the_same_last_good_state() {
    let (mut office, good) = Office::new(0, 30);
    office.encrypt("docs", 100).encrypt("shop", 30).back_up(JOBS);
    let listing = office.listing();
    let marked: Vec<_> = listing.iter().filter(|it| it.is_before_loss()).map(|it| it.id).collect();
    assert_eq!(marked, [good[0], good[2]]);
    assert!(listing.iter().rev().take(3).all(SnapshotRecord::is_after_loss));
}

#[test]
fn an_older_deletion_is_no_part_of_an_attack() {
    for photos_left in [130, 0] {
        let (mut office, _) = Office::new(200, 30);
        office.delete_all_but("photos", photos_left).back_up(JOBS);
        office.pass_days(21);
        let eve = office.add("docs", 5).back_up(JOBS);
        let good = office.folders.clone();
        office.encrypt("docs", 200).encrypt("photos", 200).back_up(JOBS);
        assert_eq!(office.last_good(), eve, "{photos_left}");

        office.put_back(&good).back_up(JOBS);
        if photos_left == 0 {
            assert!(office.issue().is_some(), "nobody has answered the deletion");
        } else {
            office.assert_ends();
        }
    }
}

#[test]
fn the_first_encrypted_files_of_an_attack_are_not_good() {
    for (first_folder, first_count, quiet_days) in [("docs", 16, 0), ("docs", 1, 2), ("shop", 1, 2), ("work", 7, 0)] {
        let (mut office, _) = Office::new(800, 30);
        let good = office.back_up(JOBS);
        let good_folders = office.folders.clone();
        office.encrypt(first_folder, first_count).back_up(JOBS);
        office.wait(quiet_days * DAY).back_up(JOBS);
        assert_eq!(office.issue(), None);
        office.encrypt("docs", 100).back_up(["main"]);
        let listing = office.listing();
        let state = Moment::LastGood.newest_of_each_series(&listing);
        assert!(!state.iter().any(|snapshot| office.has_encrypted_file(snapshot)), "{first_folder}");
        assert_eq!(office.last_good()[2], good[2]);

        office.put_back(&good_folders).back_up(JOBS);
        office.assert_ends();
    }
}

#[test]
fn small_counts_add_up_and_excuse_no_later_one() {
    let cases: [(&[usize], bool); 6] = [
        (&[16, 16], true),
        (&[4; 5], true),
        (&[16, 0, 22], true),
        (&[16, 0, 16, 0, 22], true),
        (&[16, 0, 3], false),
        (&[3; 12], false),
    ];
    for (counts, is_alarm) in cases {
        let (mut office, good) = Office::new(2000, 30);
        for count in counts {
            office.encrypt("docs", *count).back_up(["main"]);
        }
        assert_eq!(office.issue().is_some(), is_alarm, "{counts:?}");
        assert_eq!(office.last_good() == good, is_alarm, "{counts:?}");
    }
}

#[test]
fn a_daily_encrypted_dump_raises_no_alarm_and_begins_none() {
    let (mut office, _) = Office::new(0, 2);
    let mut eve = Vec::new();
    for _ in 0..25 {
        eve = office.dump("shop", 2).wait(DAY).back_up(JOBS).to_vec();
        assert_eq!(office.issue(), None);
    }
    office.encrypt("docs", 100).dump("shop", 2).back_up(JOBS);
    assert_eq!(office.last_good(), eve);
}

#[test]
fn a_small_job_keeps_the_alarm_open_until_its_own_data_is_back() {
    for is_main_released in [false, true] {
        let (mut office, [.., shop]) = Office::new(0, 3);
        let good = office.folders.clone();
        office.encrypt("docs", 100).encrypt("shop", 3).back_up(JOBS);
        if is_main_released {
            office.release(Some("main"));
        } else {
            office.folders.insert("docs", good["docs"].clone());
        }
        let [main, ..] = office.pass_days(60);
        assert!(office.machine.sequences().len() < 70, "no records were dropped");
        let state = office.last_good();
        assert_eq!((state[0], state[2]), (main, shop));
        assert!(office.issue().unwrap().text.contains(&format!("{} (job shop)", shop.short())));

        office.folders.insert("shop", good["shop"].clone());
        office.back_up(JOBS);
        office.assert_ends();
    }
}

#[test]
fn files_that_were_encrypted_and_then_deleted_come_from_before_both() {
    for files_left in [0, 1] {
        let (mut office, good) = Office::new(0, 30);
        let good_folders = office.folders.clone();
        office.encrypt("docs", 100).back_up(["main", "main"]);
        office.delete_all_but("docs", files_left).back_up(["main"]);
        assert_eq!(office.last_good(), good);
        office.put_back(&good_folders).back_up(JOBS);
        office.assert_ends();
    }
}

#[test]
fn each_reinfection_raises_its_own_alarm() {
    for shop_files in [7, 30] {
        let (mut office, mut good) = Office::new(0, shop_files);
        let good_folders = office.folders.clone();
        for round in 0..4 {
            office.encrypt("docs", 100).encrypt("shop", 30).back_up(JOBS);
            assert_eq!(office.last_good(), good, "{shop_files} {round}");
            office.put_back(&good_folders).back_up(JOBS);
            good = office.back_up(JOBS);
            assert_eq!(office.issue(), None, "{shop_files} {round}");
        }
        office.assert_ends();
    }
}

#[test]
fn an_attack_during_a_false_alarm_is_held_and_proposed() {
    let (mut office, _) = Office::new(0, 30);
    office.replace("docs", 100, false).back_up(JOBS);
    let eve = office.pass_days(42);
    office.encrypt("docs", 100).back_up(JOBS);
    office.pass_days(30);
    assert_eq!(office.last_good(), eve);
    assert!(office.issue().unwrap().text.contains("Another alarm is open"));
    let earlier = office.listing().iter().find(|snapshot| snapshot.id == eve[0]).unwrap().alarm();
    assert_eq!(earlier.map(|alarm| alarm.kind), Some(LossKind::Replaced));
}

#[test]
fn a_missing_disk_of_any_size_is_no_alarm_unless_an_attack_comes_with_it() {
    for (photos, encrypted) in [(2, 0), (900, 0), (900, 100)] {
        let (mut office, _) = Office::new(photos, 3);
        office.mounts.insert("photos");
        let good = office.back_up(JOBS);
        office.mounts.clear();
        let newest = office.delete_all_but("photos", 0).encrypt("docs", encrypted).back_up(JOBS);
        let issue = office.issue().unwrap();
        assert_eq!(issue.text.contains("lack a source or disk"), encrypted == 0, "{}", issue.text);
        assert_eq!(office.last_good(), if encrypted == 0 { newest } else { good });
        assert!(issue.text.contains(&good[0].short()), "{}", issue.text);
    }
}

#[test]
fn the_time_of_a_lockout_decides_until_the_files_are_back() {
    let (mut office, good) = Office::new(800, 30);
    let (good_folders, good_until) = (office.folders.clone(), office.machine.ledger.cluster_time());
    office.replace("docs", 5, false).back_up(JOBS);
    office.encrypt("docs", 100).back_up(JOBS);
    office.lock_out(0, Some(good_until));
    assert_eq!(office.last_good(), good);

    office.pass_days(45);
    assert_eq!(office.last_good()[0], good[0], "the replacement has the attacker's files");
    office.put_back(&good_folders).back_up(JOBS);
    office.assert_ends();
}

#[test]
fn a_lockout_holds_everything_whatever_was_released_and_shows_until_it_is_finished() {
    let (mut office, _) = Office::new(0, 30);
    let all = office.unpurged_ids();
    office.release(None);
    office.lock_out(1, None);
    assert_eq!(office.listed_ids(), all);
    assert_eq!(office.issue(), None);
}

#[test]
fn a_finished_recovery_ends_an_alarm_only_after_a_takeover() {
    for (is_taken_over, is_blank) in [(true, false), (false, false), (true, true)] {
        let (mut office, good) = Office::new(100, 30);
        let good_folders = office.folders.clone();
        office.encrypt("docs", 100).back_up(JOBS);
        if is_taken_over {
            office.machine.apply(deposit(FIRST_DEPOSIT));
            office.machine.apply(succeed(&KITS[0], 1, keys(7), &KITS[0]));
        }
        let finished_recovery = Some((office.machine.ledger.cluster_time(), good.to_vec()));
        let report = Box::new(ClientReport { finished_recovery, ..ClientReport::default() });
        office.machine.apply(from_client(&office.machine.ledger, Command::RecordRuns { client: client(0), report }));

        // The photos stand for the files of a system that was installed anew.
        office.put_back(&good_folders).replace("photos", 100, false);
        if is_blank {
            office.delete_all_but("docs", 0).delete_all_but("photos", 50);
        }
        office.back_up(JOBS);
        assert_eq!(office.issue().is_none(), is_taken_over && !is_blank, "{is_taken_over} {is_blank}");
    }
}
