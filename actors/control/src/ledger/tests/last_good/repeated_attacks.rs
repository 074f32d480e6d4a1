//! Attacks in several steps, the restores after them, and further attacks, on a machine whose jobs overlap.

use std::collections::BTreeSet;

use super::*;

const JOBS: [&str; 4] = ["main", "hourly", "shop", "usb"];

/// The only chunk of a file. Encrypted files are larger, because they do not compress.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Chunk {
    id: u64,
    is_encrypted: bool,
}

fn size_of<'a>(chunks: impl Iterator<Item = &'a Chunk>) -> TreeSize {
    let sizes = chunks.map(|chunk| TreeSize { chunks: 1, bytes: if chunk.is_encrypted { 150_000 } else { 50_000 } });
    sizes.fold(TreeSize::default(), TreeSize::plus)
}

/// A machine on which `main` covers `docs` and `work`, `hourly` covers `work`, and each other job has its own folder.
struct Office {
    desk: Desk,
    folders: BTreeMap<&'static str, Vec<Chunk>>,
    good_folders: BTreeMap<&'static str, Vec<Chunk>>,
    last_chunk: u64,
    stored: BTreeMap<u64, BTreeSet<Chunk>>,
}

impl Office {
    /// Backs up each job three times, and returns their last snapshots.
    fn new(shop_files: usize) -> (Self, [SnapshotId; 4]) {
        let mut desk = Desk::new("0.8.0");
        let jobs = ["keep_last=1", "sources@shop=/shop", "sources@hourly=/work", "sources@usb=/usb"];
        let rules = ["keep_last@shop=1", "keep_last@hourly=1", "keep_last@usb=1"];
        desk.machine.amend_with(10, layer_with_jobs(&[&jobs[..], &rules[..]].concat()));
        let mut chunks = (0..).map(|id| Chunk { id, is_encrypted: false });
        let counts = [("docs", 30), ("work", 7), ("shop", shop_files), ("usb", 30)];
        let folders = BTreeMap::from(counts.map(|(name, count)| (name, chunks.by_ref().take(count).collect())));
        let mut office =
            Self { desk, good_folders: folders.clone(), folders, last_chunk: 1000, stored: BTreeMap::new() };
        let [.., last] = [(); 3].map(|()| office.back_up(JOBS));
        (office, last)
    }

    fn encrypt(&mut self, folder: &str) -> &mut Self {
        for chunk in self.folders.get_mut(folder).unwrap() {
            self.last_chunk += 1;
            *chunk = Chunk { id: self.last_chunk, is_encrypted: true };
        }
        self
    }

    fn delete_all_but(&mut self, folder: &str, files_left: usize) -> &mut Self {
        self.folders.get_mut(folder).unwrap().truncate(files_left);
        self
    }

    fn put_back(&mut self, folder: &'static str) -> &mut Self {
        self.folders.insert(folder, self.good_folders[folder].clone());
        self
    }

    fn back_up<const N: usize>(&mut self, jobs: [&str; N]) -> [SnapshotId; N] {
        jobs.map(|job| {
            let folders = match job {
                "main" => vec!["docs", "work"],
                "hourly" => vec!["work"],
                other => vec![other],
            };
            let chunks: BTreeSet<Chunk> = folders.into_iter().flat_map(|name| self.folders[name].clone()).collect();
            let previous = self.desk.last_sequences.get(&series_of_job(job)).map(|sequence| &self.stored[sequence]);
            let new_chunks = chunks.iter().filter(|chunk| previous.is_none_or(|previous| !previous.contains(chunk)));
            let encrypted = new_chunks.filter(|chunk| chunk.is_encrypted).count() as u64;
            let emptied = if chunks.is_empty() { vec![7] } else { Vec::new() };
            let extent = Extent { size: size_of(chunks.iter()), coverage: Coverage { mounted: Vec::new(), emptied } };
            let lost = |base| size_of(self.stored[&base].difference(&chunks));
            let id = self.desk.record_backup(job, extent, encrypted, lost);
            self.stored.insert(self.desk.last_sequences[&series_of_job(job)], chunks);
            id
        })
    }

    fn is_after_loss(&self, id: SnapshotId) -> bool {
        self.desk.listing().iter().find(|snapshot| snapshot.id == id).unwrap().is_after_loss()
    }

    fn pin(&mut self, id: SnapshotId) {
        let sequence = self.desk.sequence_of(id);
        self.desk.machine.change(DispositionAction::Pin, &[sequence]);
    }

    fn held(&self) -> Vec<SnapshotId> {
        self.desk.listing().iter().filter(|snapshot| snapshot.is_held()).map(|snapshot| snapshot.id).collect()
    }

    /// Checks over ten weeks with prunes that no hold returns.
    #[track_caller]
    fn assert_stays_calm(&mut self) {
        for _ in 0..10 {
            let newest = self.back_up(JOBS);
            assert_eq!(self.desk.issue(), None);
            assert_eq!(self.desk.last_good(), newest);
            let machine = &mut self.desk.machine;
            let now = machine.ledger.cluster_time().0 + 7 * 24 * HOUR;
            run_until(&mut machine.ledger, now);
            machine.publish();
            machine.purge();
            machine.drop_planned();
        }
    }
}

#[test]
fn a_small_job_that_was_encrypted_first_is_held_until_its_own_restore() {
    let (mut office, [main, hourly, _, usb]) = Office::new(30);
    let [.., shop, _] = office.encrypt("work").back_up(["hourly", "main", "shop", "hourly"]);
    office.encrypt("docs").back_up(["main"]);
    assert_eq!(office.desk.last_good(), [main, hourly, usb, shop]);

    office.put_back("docs").put_back("work").back_up(["main"]);
    assert_eq!(office.held(), [hourly]);
    office.back_up(["hourly", "shop"]);
    assert_eq!(office.held(), []);
    office.assert_stays_calm();
}

#[test]
fn restoring_a_small_job_whose_encryption_went_unnoticed_is_no_loss() {
    let (mut office, _) = Office::new(7);
    office.encrypt("shop").back_up(["shop", "main", "shop"]);
    office.encrypt("docs").back_up(["main"]);
    office.put_back("docs").put_back("shop").back_up(["main", "shop"]);
    assert_eq!(office.held(), []);
    office.assert_stays_calm();
}

#[test]
fn a_job_that_was_encrypted_and_deleted_beside_an_old_hold_is_good_after_its_restore() {
    for shop_files in [7, 30] {
        let (mut office, [.., usb]) = Office::new(shop_files);
        office.encrypt("usb").back_up(["usb"]);
        office.encrypt("shop").back_up(["shop"]);
        office.put_back("shop").back_up(["shop"]);

        let [encrypted] = office.encrypt("shop").back_up(["shop"]);
        office.delete_all_but("shop", 1).back_up(["shop"]);
        office.pin(encrypted);
        let [restored] = office.put_back("shop").back_up(["shop"]);
        assert_eq!(office.held(), [usb], "{shop_files}");
        assert_eq!(office.desk.last_good().last(), Some(&restored));

        office.desk.release("usb");
        office.assert_stays_calm();
        assert!(office.is_after_loss(encrypted));
    }
}

#[test]
fn a_small_job_stays_held_when_a_job_that_has_only_shrunk_is_back() {
    // `main` has too few files for a hold for replaced data.
    let in_steps = [Backup { lost: 3, ..calm(7) }, Backup { lost: 3, ..calm(4) }];
    let at_once = [Backup { lost: 8, ..calm(2) }, calm(2)];
    for shrinking in [in_steps, at_once] {
        let (mut desk, [main, _]) = Desk::with_history("0.8.0", calm(10), calm(3));
        for backup in shrinking {
            desk.back_up("main", backup);
        }
        let shop = desk.back_up("shop", calm(3));
        desk.back_up("shop", encrypted(3));
        assert_eq!(desk.last_good(), [main, shop]);

        let restored = desk.back_up("main", calm(10));
        assert_eq!(desk.last_good(), [shop, restored]);
        let [.., [newest, _]] = [(); 4].map(|()| desk.week(calm(10), calm(3)));
        assert_eq!(desk.last_good(), [shop, newest]);
    }
}

#[test]
fn each_reinfection_is_held() {
    for shop_files in [7, 30] {
        let (mut office, [mut main, _, mut shop, _]) = Office::new(shop_files);
        for round in 0..4 {
            office.encrypt("docs").encrypt("shop").back_up(["main", "shop"]);
            assert_eq!(office.held(), [main, shop], "{shop_files} {round}");
            office.put_back("docs").put_back("shop").back_up(["main", "shop"]);
            [main, shop] = office.back_up(["main", "shop"]);
            assert_eq!(office.held(), [], "{shop_files} {round}");
        }
    }
}

#[test]
fn an_encrypted_dump_stays_usual_after_an_older_one_was_restored() {
    let (mut office, _) = Office::new(30);
    for _ in 0..3 {
        office.encrypt("shop").back_up(["shop"]);
    }
    office.desk.release("shop");
    office.good_folders = office.folders.clone();
    office.encrypt("shop").back_up(["shop"]);
    office.put_back("shop").back_up(["shop"]);
    for _ in 0..3 {
        office.encrypt("shop").back_up(["shop"]);
        assert_eq!(office.held(), []);
    }
}

#[test]
fn the_hold_on_encrypted_files_that_were_deleted_ends_with_the_restore() {
    for (folders, files_left) in [(&["docs", "work"][..], 0), (&["docs", "work"], 1), (&["docs"], 1), (&["work"], 1)] {
        let (mut office, _) = Office::new(30);
        for folder in folders {
            office.encrypt(folder);
        }
        let [_, encrypted] = office.back_up(["main", "main"]);
        office.delete_all_but("docs", files_left).delete_all_but("work", 0).back_up(["main"]);
        assert!(office.held().contains(&encrypted));

        office.put_back("docs").put_back("work").back_up(["main"]);
        assert_eq!(office.held(), [], "{folders:?}");
        assert!(office.is_after_loss(encrypted), "{folders:?}");
        office.assert_stays_calm();
        assert!(!office.desk.listing().iter().any(|snapshot| snapshot.id == encrypted));
    }
}
