//! Alarms on a machine with several jobs: what they hold, the last good state, and their end.

mod drawn;
mod scenarios;

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{SeriesId, SnapshotId},
    record::{Lockout, Payload, ReleasedHolds, Revocation},
    replicated::{
        Applied, Command, Comparison, Coverage, Extent, FileCounts, Findings, HealthIssue, IssueKind, Loss,
        SnapshotRecord, TreeSize,
    },
    time::UnixMillis,
};

use super::{holds::Machine, retention::run_until};
use crate::{
    Ledger,
    health::HealthJudge,
    retention::{AwaitedReturn, MeasuredBackup, PartialChange, SeriesChanges},
    snapshots::{HoldFlags, Moment},
    testing::*,
};

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;

/// `main` covers the folders `docs`, `photos` and `work`, `hourly` covers `work`, and `shop` has its own folder.
const JOBS: [&str; 3] = ["main", "hourly", "shop"];

/// The only chunk of a file. Encrypted files are larger, because they do not compress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Chunk {
    id: u64,
    is_encrypted: bool,
}

fn size_of<'a>(chunks: impl Iterator<Item = &'a Chunk>) -> TreeSize {
    let sizes = chunks.map(|chunk| TreeSize { chunks: 1, bytes: if chunk.is_encrypted { 150_000 } else { 50_000 } });
    sizes.fold(TreeSize::default(), TreeSize::plus)
}

/// Binds a command to the keys that a takeover has given the machine, if there was one.
fn from_client(ledger: &Ledger, command: Command) -> Command {
    ledger.with_key_certificate(&keys(7).tls, command.clone()).unwrap_or(command)
}

type Folders = BTreeMap<&'static str, Vec<Chunk>>;

/// A machine under `keep_last=1`, and a leader that measures its snapshots.
struct Office {
    machine: Machine,
    folders: Folders,
    /// The folders that are on a disk of their own.
    mounts: BTreeSet<&'static str>,
    last_chunk: u64,
    last_sequences: BTreeMap<SeriesId, u64>,
    stored: BTreeMap<u64, BTreeSet<Chunk>>,
    released: ReleasedHolds,
}

impl Office {
    /// Backs up each job three times, and returns their last snapshots.
    fn new(photos: usize, shop_files: usize) -> (Self, [SnapshotId; 3]) {
        let mut machine = Machine::new();
        let policy = ["keep_last=1", "sources@shop=/shop", "sources@hourly=/work"];
        machine.amend_with(9, layer_with_jobs(&policy));
        let mut office = Self {
            machine,
            folders: Folders::new(),
            mounts: BTreeSet::new(),
            last_chunk: 0,
            last_sequences: BTreeMap::new(),
            stored: BTreeMap::new(),
            released: ReleasedHolds::none(client(0)),
        };
        office.add("docs", 100).add("photos", photos).add("work", 7).add("shop", shop_files);
        let [.., last] = [(); 3].map(|()| office.back_up(JOBS));
        (office, last)
    }

    fn new_chunk(&mut self, is_encrypted: bool) -> Chunk {
        self.last_chunk += 1;
        Chunk { id: self.last_chunk, is_encrypted }
    }

    fn add(&mut self, folder: &'static str, count: usize) -> &mut Self {
        let chunks: Vec<Chunk> = (0..count).map(|_| self.new_chunk(false)).collect();
        self.folders.entry(folder).or_default().extend(chunks);
        self
    }

    /// Replaces up to `count` files that are not encrypted.
    fn replace(&mut self, folder: &'static str, count: usize, is_encrypted: bool) -> &mut Self {
        let mut files = self.folders.remove(folder).unwrap();
        for file in files.iter_mut().filter(|file| !file.is_encrypted).take(count) {
            *file = self.new_chunk(is_encrypted);
        }
        self.folders.insert(folder, files);
        self
    }

    fn encrypt(&mut self, folder: &'static str, count: usize) -> &mut Self {
        self.replace(folder, count, true)
    }

    /// Writes an encrypted dump over the last one.
    fn dump(&mut self, folder: &'static str, count: usize) -> &mut Self {
        let files = (0..count).map(|_| self.new_chunk(true)).collect();
        self.folders.insert(folder, files);
        self
    }

    fn delete_all_but(&mut self, folder: &str, files_left: usize) -> &mut Self {
        self.folders.get_mut(folder).unwrap().truncate(files_left);
        self
    }

    fn put_back(&mut self, good: &Folders) -> &mut Self {
        self.folders.clone_from(good);
        self
    }

    fn wait(&mut self, millis: u64) -> &mut Self {
        let now = self.machine.ledger.cluster_time().0 + millis;
        run_until(&mut self.machine.ledger, now);
        self
    }

    fn back_up<const N: usize>(&mut self, jobs: [&str; N]) -> [SnapshotId; N] {
        jobs.map(|job| {
            let folders = match job {
                "main" => vec!["docs", "photos", "work"],
                "hourly" => vec!["work"],
                other => vec![other],
            };
            let mounted = folders.iter().filter(|name| self.mounts.contains(*name)).map(|name| name.len() as u64);
            let coverage = Coverage { mounted: mounted.collect(), emptied: Vec::new() };
            let chunks = folders.into_iter().flat_map(|name| self.folders[name].clone()).collect();
            self.commit_and_measure(series_of_job(job), chunks, coverage)
        })
    }

    fn commit_and_measure(&mut self, series: SeriesId, chunks: BTreeSet<Chunk>, coverage: Coverage) -> SnapshotId {
        self.wait(HOUR);
        let Machine { ledger, records } = &mut self.machine;
        let now = ledger.cluster_time().0;
        let Command::GrantLease { client: id, repository, attempt, after, .. } = fresh_grant(ledger, 0, 1) else {
            unreachable!()
        };
        let grant = from_client(ledger, Command::GrantLease { client: id, repository, series, attempt, after });
        let Ok(Applied::Granted(lease)) = apply(ledger, now + 1, grant) else { panic!("no lease") };
        let commit = from_client(ledger, Command::Commit { client: id, commit: commit_of(&lease, true) });
        apply(ledger, now + 1, commit).unwrap();
        let newest = ledger.newest_complete_backup(&client(0)).unwrap().clone();
        let SnapshotRecord { client, repository, at, .. } = newest;
        let sequence = newest.commit.sequence;
        let size = size_of(chunks.iter());

        let changes = SeriesChanges::before((records, ledger), &newest);
        let awaited = AwaitedReturn::before((records, ledger), &newest);
        let mut comparison = Comparison::default();
        if let Some(base) = self.last_sequences.insert(series, sequence) {
            let loss_of = |base| Loss { base, size: size_of(self.stored[&base].difference(&chunks)) };
            let gained = || chunks.difference(&self.stored[&base]);
            let change = PartialChange {
                files: FileCounts { all: size.chunks, encrypted: gained().filter(|it| it.is_encrypted).count() as u64 },
                is_count_comparable: true,
                lost_chunks: loss_of(base).size.chunks,
                gained_chunks: gained().count() as u64,
                wiped_chunks: 0,
            };
            let further = changes.further_bases(size, &loss_of(base), false);
            let last_good = awaited.filter(|it| it.is_worth_comparing(change.gained_chunks)).map(|it| it.sequence);
            comparison.losses = [base].into_iter().chain(last_good).chain(further).map(loss_of).collect();
            for (measure, amount) in changes.judge_partial_change(&change, at) {
                comparison.add_amount(measure, amount);
            }
        }
        let returned = awaited.filter(|it| it.has_returned(size, &comparison));
        if let Some(returned) = returned {
            comparison.add_return(returned.sequence);
        }
        let looks_attacked = changes.looks_attacked(&MeasuredBackup {
            sequence,
            at,
            size,
            comparison: Some(&comparison),
            is_released: false,
            excluded: None,
            adopts_new_defaults: false,
            ends_holds_from: returned.map(|it| it.ends_holds_from),
        });
        let (extent, findings) = (Extent { size, coverage }, Findings { excluded: None, looks_attacked });
        self.machine.apply(if looks_attacked {
            Command::RecordFindings { client, repository, sequence, extent, comparison, findings }
        } else {
            Command::RecordComparison { client, repository, sequence, extent, comparison }
        });
        self.stored.insert(sequence, chunks);
        self.machine.retain();
        newest.id
    }

    /// Backs up all jobs every third day, with a prune after each time. Returns their last snapshots.
    fn pass_days(&mut self, days: u64) -> [SnapshotId; 3] {
        let rounds = (0..days.div_ceil(3)).map(|_| {
            let newest = self.wait(3 * DAY).back_up(JOBS);
            self.machine.publish();
            self.machine.purge();
            self.machine.drop_planned();
            newest
        });
        rounds.collect::<Vec<_>>().pop().unwrap()
    }

    fn release(&mut self, job: Option<&str>) {
        let through = self.machine.ledger.newest_complete_backup(&client(0)).unwrap().commit.lease;
        self.released = self.released.clone().with_release(job.map(series_of_job), through);
        let version = self.machine.ledger.cluster_time().0 + self.released.series.len() as u64;
        self.machine.records.insert(record(ADMINS[0], version, Payload::ReleasedHolds(self.released.clone())));
    }

    /// Stores a lockout. With the certificate 0, the machine counts as its own replacement.
    fn lock_out(&mut self, certificate: u64, good_until: Option<UnixMillis>) {
        let through = Some(self.machine.ledger.newest_complete_backup(&client(0)).unwrap().commit.lease);
        let lockout = Lockout { certificate, through, good_until, generation: 0, refuses_kit: false };
        let revocation = Revocation::new(client(0), "").through_certificate(certificate).with_lockout(Some(lockout));
        self.machine.records.insert(record(ADMINS[0], 1, Payload::ClientRevocation(revocation)));
        self.machine.retain();
    }

    fn listing(&self) -> Vec<SnapshotRecord> {
        let Machine { ledger, records } = &self.machine;
        let flags = HoldFlags::of(records, ledger, &client(0));
        ledger.visible_snapshots(&client(0)).into_iter().map(|it| flags.add_flags(it.clone(), it)).collect()
    }

    fn listed_ids(&self) -> BTreeSet<SnapshotId> {
        self.listing().iter().map(|snapshot| snapshot.id).collect()
    }

    /// The snapshots that are listed, or have expired and can still come back.
    fn unpurged_ids(&self) -> BTreeSet<SnapshotId> {
        self.machine.history().judged_snapshots().map(|(snapshot, _)| snapshot.id).collect()
    }

    /// The snapshots of the last good state, in the order of `JOBS`.
    fn last_good(&self) -> Vec<SnapshotId> {
        let listing = self.listing();
        let state = Moment::LastGood.newest_of_each_series(&listing);
        let of_job = |job| state.iter().find(|snapshot| snapshot.commit.series == series_of_job(job));
        JOBS.into_iter().filter_map(of_job).map(|snapshot| snapshot.id).collect()
    }

    fn has_encrypted_file(&self, snapshot: &SnapshotRecord) -> bool {
        self.stored[&snapshot.commit.sequence].iter().any(|chunk| chunk.is_encrypted)
    }

    fn issues(&self) -> Vec<HealthIssue> {
        let Machine { ledger, records } = &self.machine;
        let enrollment = ledger.enrollment(&client(0)).unwrap();
        HealthJudge::default().health(records, ledger, enrollment, ledger.cluster_time()).unwrap().0.issues
    }

    fn issue(&self) -> Option<HealthIssue> {
        self.issues().into_iter().find(|issue| issue.kind == IssueKind::Held)
    }

    /// Checks that no alarm is open, and that nothing of it is left or returns after its 30 days.
    #[track_caller]
    fn assert_ends(&mut self) {
        let before = self.listed_ids();
        assert_eq!(self.issue(), None);
        self.pass_days(24);
        assert!(self.listed_ids().intersection(&before).count() > JOBS.len(), "the hold has ended at once");
        self.pass_days(9);
        for _ in 0..4 {
            let newest = self.pass_days(12);
            assert_eq!(self.issue(), None);
            assert_eq!(self.listed_ids(), BTreeSet::from(newest));
        }
    }
}
