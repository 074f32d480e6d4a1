//! Drawn histories of several jobs, with ordinary deletions and attacks that are fast, slow or repeated.

use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum Event {
    Quiet {
        hours: u64,
    },
    Add(&'static str, usize),
    Edit(&'static str, usize),
    /// Deletes this percentage of a folder.
    Delete(&'static str, usize),
    /// Encrypts so many files of these folders before each of so many rounds of backups.
    Attack {
        folders: Vec<&'static str>,
        files: usize,
        rounds: usize,
        hours_apart: u64,
    },
    /// Puts back the files from before the attacks since the last restore.
    Restore,
}

fn event() -> impl Strategy<Value = Event> {
    let folders = || vec!["docs", "photos", "work", "shop"];
    let folder = move || prop::sample::select(folders());
    let attack =
        (prop::sample::subsequence(folders(), 1..=4), prop::sample::select(vec![3, 8, 16, 500]), 1..6_usize, 0..60_u64);
    prop_oneof![
        3 => (1..400_u64).prop_map(|hours| Event::Quiet { hours }),
        2 => (folder(), 1..20_usize).prop_map(|(folder, count)| Event::Add(folder, count)),
        2 => (folder(), 1..4_usize).prop_map(|(folder, count)| Event::Edit(folder, count)),
        2 => (folder(), 5..90_usize).prop_map(|(folder, percent)| Event::Delete(folder, percent)),
        3 => attack.prop_map(|(folders, files, rounds, hours_apart)| Event::Attack { folders, files, rounds, hours_apart }),
        2 => Just(Event::Restore),
    ]
}

/// Follows a history, and checks both promises after each backup.
struct Observer {
    office: Office,
    /// The snapshots that existed when the last alarm was raised, if it is still open.
    at_alarm: Option<BTreeSet<SnapshotId>>,
}

impl Observer {
    fn back_up(&mut self) {
        for job in JOBS {
            self.office.back_up([job]);
            let listing = self.office.listing();
            let is_open = listing.iter().any(|snapshot| snapshot.alarm().is_some_and(|alarm| alarm.is_open));
            assert_eq!(is_open, self.office.issue().is_some());
            if !is_open {
                self.at_alarm = None;
                continue;
            }
            let at_alarm = self.at_alarm.get_or_insert_with(|| self.office.unpurged_ids());
            assert!(at_alarm.is_subset(&self.office.listed_ids()));
        }
        self.check_newest_state();
    }

    /// A restore without a moment reads the newest snapshots, and stops at one that has the mark of an alarm.
    fn check_newest_state(&self) {
        let listing = self.office.listing();
        let newest = Moment::Now.newest_of_each_series(&listing);
        let is_refused = newest.iter().any(|snapshot| snapshot.alarm().is_some());
        assert!(is_refused || self.at_alarm.is_none() || !newest.iter().any(|it| self.office.has_encrypted_file(it)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn an_unanswered_alarm_keeps_every_snapshot_and_lets_no_encrypted_file_pass(
        photos in prop::sample::select(vec![0, 100, 600]),
        shop_files in prop::sample::select(vec![3, 40]),
        events in prop::collection::vec(event(), 3..12),
    ) {
        let mut observer = Observer { office: Office::new(photos, shop_files).0, at_alarm: None };
        let mut before_attack = None;
        for event in events {
            let office = &mut observer.office;
            match event {
                Event::Quiet { hours } => _ = office.wait(hours * HOUR),
                Event::Add(folder, count) => _ = office.add(folder, count),
                Event::Edit(folder, count) => _ = office.replace(folder, count, false),
                Event::Delete(folder, percent) => {
                    let files_left = office.folders[folder].len() * (100 - percent) / 100;
                    office.delete_all_but(folder, files_left);
                }
                Event::Attack { folders, files, rounds, hours_apart } => {
                    before_attack.get_or_insert_with(|| office.folders.clone());
                    for _ in 0..rounds {
                        for folder in &folders {
                            observer.office.encrypt(folder, files);
                        }
                        observer.office.wait(hours_apart * HOUR);
                        observer.back_up();
                    }
                }
                Event::Restore => office.folders = before_attack.take().unwrap_or_else(|| office.folders.clone()),
            }
            observer.back_up();
        }

        if let Some(at_alarm) = observer.at_alarm.clone() {
            let last_good = observer.office.last_good();
            observer.office.pass_days(60);
            prop_assert!(observer.office.issue().is_some());
            prop_assert!(at_alarm.is_subset(&observer.office.listed_ids()));
            prop_assert!(last_good.iter().all(|id| observer.office.listed_ids().contains(id) || !at_alarm.contains(id)));
            observer.check_newest_state();
        }
    }
}
