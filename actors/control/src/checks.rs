//! A machine's checks: the snapshots that they cover, the location whose turn it is, and the position at which reading
//! continues there.
//!
//! Invariant: each location has its own position, so that the checks of one location add up to all of its data.

use std::collections::BTreeMap;

use protocol::{
    ids::{ClientId, RepositoryId},
    limits,
    record::{Location, Slot, Storage, StorageFlag},
    replicated::{CheckScope, ClientAttest, PassedCheck, SnapshotRecord},
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use crate::{
    policy::{ResolvedSettings, SettingOrigin},
    snapshots::{DataState, in_time_order, newest_of_each_job, newest_of_other_series},
};

/// The least that checks with the default share read in `READ_PERIOD_MS`, so that a pass over 48 GB takes a year.
const READ_BYTES_MIN: u64 = 4_000_000_000;
const READ_PERIOD_MS: u64 = 30 * 86_400_000;
/// A series is live if its newest snapshot is at most this much older than the machine's. A monthly one stays live.
const LIVE_SERIES_SECS: u64 = 40 * 86_400;
/// The live series from which a check restores files, besides the newest of each job. Each costs a walk of a whole
/// snapshot.
const SAMPLED_SERIES_MAX: usize = 8;

/// The snapshots that a check covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckedSnapshots {
    /// The storage that has them all.
    pub repository: RepositoryId,
    /// Those whose structure and data it verifies, in the order of their commits.
    pub verified: Vec<SnapshotRecord>,
    /// The newest of each live series and of each job, from which it restores a sample.
    pub sampled: Vec<SnapshotRecord>,
}

impl CheckedSnapshots {
    /// Selects the complete snapshots that have the keys and the storage of the newest one. None if there is none.
    ///
    /// An older snapshot that is known to be damaged is left out. It has its own health issue, no backup may be able to
    /// repair it, and it would keep the checks from ever getting past its pack.
    pub fn select(mut snapshots: Vec<SnapshotRecord>, attests: &[ClientAttest]) -> Option<Self> {
        snapshots.retain(|snapshot| snapshot.commit.complete);
        let newest = in_time_order(&snapshots).into_iter().next_back()?.clone();
        let repository = newest.repository;
        snapshots.retain(|snapshot| snapshot.client == newest.client && snapshot.repository == repository);

        let mut live = newest_of_other_series(snapshots.clone(), &newest);
        live.retain(|other| other.taken_at().plus_secs(LIVE_SERIES_SECS) >= newest.taken_at());
        live.insert(0, newest);

        let is_damaged = |snapshot: &SnapshotRecord| DataState::of(snapshot, attests).missing_chunks() > 0;
        let is_covered = |snapshot: &SnapshotRecord| !is_damaged(snapshot) || live.contains(snapshot);
        let mut sampled: Vec<SnapshotRecord> = live.iter().take(SAMPLED_SERIES_MAX).cloned().collect();
        // The bound matters only for removed jobs, whose snapshots never expire.
        for newest in newest_of_each_job(&snapshots).into_iter().take(limits::JOBS_MAX + 1) {
            if !sampled.contains(newest) && is_covered(newest) {
                sampled.push(newest.clone());
            }
        }
        snapshots.retain(is_covered);
        Some(Self { repository, verified: snapshots, sampled })
    }
}

/// Whether no policy sets the share that checks read. Only then does it have a floor, because downloads may cost money.
pub fn has_default_share(policy: &ResolvedSettings) -> bool {
    policy.items("verify_read").iter().all(|item| item.origin == SettingOrigin::Default)
}

/// The checks of the storage that has the machine's newest snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckLog {
    repository: Option<RepositoryId>,
    /// The location that the last scheduled check has read.
    last_turn: Option<Slot>,
    locations: BTreeMap<Slot, LocationLog>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LocationLog {
    /// The position among the packs at which the next check starts to read.
    position: Option<u32>,
    passed: Option<PassedCheck>,
    /// Its name, if it is a copy whose last check has found damage.
    damaged_copy: Option<String>,
}

impl CheckLog {
    /// Forgets the locations that this storage does not have, and everything if the log was about another storage.
    pub fn sync_with_storage(&mut self, storage: &Storage) {
        if self.repository != Some(storage.repository) {
            *self = Self { repository: Some(storage.repository), ..Self::default() };
        }
        self.locations.retain(|slot, _| storage.location(*slot).is_some());
    }

    /// The copies whose turn comes before the primary's. A scheduled check reads the first one that it can.
    pub fn copies_due(&self, storage: &Storage) -> Vec<Location> {
        let locations = storage.locations();
        let Some(last) = locations.iter().position(|location| Some(location.slot) == self.last_turn) else {
            return Vec::new();
        };
        let later = locations.into_iter().skip(last + 1);
        later.filter(|copy| !copy.storage.has_flag(StorageFlag::Archive)).collect()
    }

    /// The copies whose last check has found damage.
    pub fn damaged_copies(&self, storage: &Storage) -> Vec<Location> {
        let is_damaged = |copy: &Location| self.locations.get(&copy.slot).is_some_and(|log| log.damaged_copy.is_some());
        storage.copies().into_iter().filter(is_damaged).collect()
    }

    /// The position at which the next check of a location starts. Machines start at different positions, because they
    /// may share their packs.
    pub fn start_position(&self, slot: Slot, client: &ClientId) -> u32 {
        let [a, b, c, d, ..] = client.0;
        self.locations.get(&slot).and_then(|log| log.position).unwrap_or(u32::from_be_bytes([a, b, c, d]))
    }

    /// The least that a check with the default share reads now. Frequent checks divide the floor between them.
    pub fn min_read_bytes(&self, now: UnixMillis) -> u64 {
        let has_read = |check: &PassedCheck| check.scope.as_ref().is_some_and(|scope| scope.bytes_read > 0);
        let last = self.passed_checks().into_iter().find(has_read);
        let elapsed_ms = last.map_or(READ_PERIOD_MS, |check| now.millis_since(check.at).min(READ_PERIOD_MS));
        (u128::from(READ_BYTES_MIN) * u128::from(elapsed_ms) / u128::from(READ_PERIOD_MS)) as u64
    }

    /// Sets the position at which the next check of a location starts.
    pub fn continue_at(&mut self, slot: Slot, position: u32) {
        self.locations.entry(slot).or_default().position = Some(position);
    }

    /// Records that a scheduled check has read this location.
    pub fn end_turn(&mut self, slot: Slot) {
        self.last_turn = Some(slot);
    }

    /// Records a passed check.
    pub fn record_pass(&mut self, slot: Slot, check: PassedCheck) {
        let log = self.locations.entry(slot).or_default();
        log.passed = Some(check);
        log.damaged_copy = None;
    }

    /// Records that a check has found damage in a copy.
    pub fn record_damage(&mut self, copy: &Location) {
        self.locations.entry(copy.slot).or_default().damaged_copy = Some(reported_name(copy));
    }

    /// The last passed check of each location, newest first.
    pub fn passed_checks(&self) -> Vec<PassedCheck> {
        let mut passed: Vec<PassedCheck> = self.locations.values().filter_map(|log| log.passed.clone()).collect();
        passed.sort_by_key(|check| std::cmp::Reverse(check.at));
        passed
    }

    /// The name of a copy whose last check has found damage.
    pub fn damaged_copy(&self) -> Option<&str> {
        self.locations.values().find_map(|log| log.damaged_copy.as_deref())
    }
}

/// The scope of a check of this location that has read nothing yet.
pub fn empty_scope(location: &Location, is_copy: bool) -> CheckScope {
    CheckScope { location: reported_name(location), is_copy, ..CheckScope::default() }
}

fn reported_name(location: &Location) -> String {
    let name = &location.storage.name;
    name[..name.floor_char_boundary(limits::CHECK_LOCATION_BYTES_MAX)].to_owned()
}

#[cfg(test)]
mod tests {
    use protocol::{
        format::commit::CommitFacts,
        ids::{LeaseId, SnapshotId},
        record::Selector,
        replicated::{Attest, IncompleteSnapshot},
    };

    use super::*;
    use crate::{
        policy::{FieldChange, PolicyLayers},
        testing::{client, object, repository, series_id, storage_named},
    };

    const DAY_MS: u64 = 86_400_000;

    /// A complete snapshot whose sequence number is its day.
    fn snapshot(day: u8, series: u8) -> SnapshotRecord {
        let lease = LeaseId { incarnation: 1, index: day.into() };
        let commit = CommitFacts {
            lease,
            object: object(lease, day),
            sequence: day.into(),
            previous: None,
            series: series_id(series),
            complete: true,
            segments: Vec::new(),
            bytes_stored: 0,
        };
        SnapshotRecord {
            id: SnapshotId([day; 32]),
            client: client(0),
            repository: repository(0),
            at: UnixMillis(u64::from(day) * DAY_MS),
            epoch: 0,
            commit,
            adopted: Vec::new(),
            more: Default::default(),
        }
    }

    /// The days of the verified and of the sampled snapshots, if those of these days are known to be damaged.
    fn selected(snapshots: &[SnapshotRecord], damaged: &[u8]) -> [Vec<u64>; 2] {
        let incomplete =
            |day: &u8| IncompleteSnapshot { snapshot: SnapshotId([*day; 32]), chunks: 1, never_stored: false };
        let attest = Attest { lacking: damaged.iter().map(incomplete).collect(), ..Attest::default() };
        let attests = [ClientAttest { client: client(0), repository: repository(0), attest }];
        let checked = CheckedSnapshots::select(snapshots.to_vec(), &attests).unwrap();
        [checked.verified, checked.sampled].map(|list| list.iter().map(|snapshot| snapshot.commit.sequence).collect())
    }

    #[test]
    fn check_verifies_all_snapshots_and_samples_each_live_series() {
        let mut snapshots =
            [(1, 1), (2, 3), (70, 1), (71, 2), (99, 1), (100, 1)].map(|(day, series)| snapshot(day, series));
        snapshots[0].repository = repository(1);
        snapshots[5].commit.complete = false;
        assert_eq!(selected(&snapshots, &[]), [vec![2, 70, 71, 99], vec![99, 71]]);
        assert_eq!(selected(&snapshots, &[2, 70, 71, 99]), [vec![71, 99], vec![99, 71]]);
        assert_eq!(CheckedSnapshots::select(snapshots[5..].to_vec(), &[]), None);
    }

    #[test]
    fn check_samples_each_job_however_old_or_many() {
        let of_job = |day: u8, name: &str| {
            let mut snapshot = snapshot(day, 1);
            snapshot.commit.series = snapshot.commit.series.in_job(&name.parse().unwrap());
            snapshot
        };
        let mut snapshots = vec![of_job(1, "usb"), of_job(2, "usb"), of_job(3, "main")];
        snapshots.extend((90..100).map(|day| of_job(day, &format!("db{day}"))));
        let recent = (90..100).rev();
        assert_eq!(selected(&snapshots, &[])[1], Vec::from_iter(recent.clone().chain([3, 2])));
        // No backup can repair it while its disk is away, so it would fail every check.
        assert_eq!(selected(&snapshots, &[2])[1], Vec::from_iter(recent.chain([3])));
    }

    #[test]
    fn floor_is_divided_between_frequent_checks() {
        let mut log = CheckLog::default();
        assert_eq!(log.min_read_bytes(UnixMillis(0)), READ_BYTES_MIN);
        let scope = Some(CheckScope { bytes_read: 1, ..CheckScope::default() });
        log.record_pass(0, PassedCheck { at: UnixMillis(DAY_MS), scope });
        let floors = [0, 4, 31, 999].map(|day| log.min_read_bytes(UnixMillis(day * DAY_MS)));
        assert_eq!(floors, [0, READ_BYTES_MIN / 10, READ_BYTES_MIN, READ_BYTES_MIN]);
    }

    #[test]
    fn share_that_a_policy_sets_has_no_floor() {
        assert!(has_default_share(&PolicyLayers::default().resolve()));
        let mut layer = protocol::record::Layer::default();
        FieldChange::apply_all(&[FieldChange::parse("verify_read=1%").unwrap()], &mut layer, None, Some(false));
        let layers = PolicyLayers { layers: vec![(Selector::Cluster, layer)], ..PolicyLayers::default() };
        assert!(!has_default_share(&layers.resolve()));
    }

    fn with_copies(names: &[&str]) -> Storage {
        let mut storage = storage_named("main");
        for name in names {
            let mut copy = storage.primary();
            copy.slot = storage.next_slot();
            copy.storage.name = (*name).into();
            copy.storage.bucket = (*name).into();
            copy.storage.set_flag(StorageFlag::Archive, *name == "archive");
            storage.set_location(copy).unwrap();
        }
        storage
    }

    fn passed_at(millis: u64) -> PassedCheck {
        PassedCheck { at: UnixMillis(millis), scope: None }
    }

    #[test]
    fn primary_comes_first_and_readable_copies_take_turns() {
        let storage = with_copies(&["usb", "archive", "cloud"]);
        let mut log = CheckLog::default();
        let mut next_turn = || {
            let slot = log.copies_due(&storage).first().map_or(0, |copy| copy.slot);
            log.end_turn(slot);
            slot
        };
        assert_eq!([(); 7].map(|()| next_turn()), [0, 1, 3, 0, 1, 3, 0]);
    }

    #[test]
    fn each_location_keeps_its_own_position_and_result() {
        let mut log = CheckLog::default();
        let start = log.start_position(1, &client(0));
        log.continue_at(0, start.wrapping_add(7));
        assert_eq!([0, 1].map(|slot| log.start_position(slot, &client(0))), [start.wrapping_add(7), start]);

        log.record_pass(0, passed_at(1));
        log.record_pass(1, passed_at(2));
        assert_eq!(log.passed_checks(), [passed_at(2), passed_at(1)]);
    }

    #[test]
    fn damage_of_a_copy_ends_only_with_its_own_check_or_its_removal() {
        let mut storage = with_copies(&["usb"]);
        let mut log = CheckLog::default();
        log.sync_with_storage(&storage);
        log.record_damage(&storage.copies()[0]);
        log.record_pass(0, passed_at(1));
        assert_eq!(log.damaged_copy(), Some("usb"));
        assert_eq!(log.damaged_copies(&storage), storage.copies());

        let mut repaired = log.clone();
        repaired.record_pass(1, passed_at(2));
        assert_eq!(repaired.damaged_copy(), None);

        storage.remove_copy(1).unwrap();
        log.sync_with_storage(&storage);
        assert_eq!((log.damaged_copy(), log.passed_checks()), (None, vec![passed_at(1)]));
    }
}
