//! The ledger items of clients and snapshots that never existed.
//!
//! Invariant: a client's items depend only on the fleet and its number, so a large fleet can be generated twice instead
//! of being held in memory.

use control::{Ledger, ledger::PartKey};
use env::Rng;
use protocol::{
    codec::{self, extensions::Extensions},
    crypto::sign::Signer,
    format::{commit::CommitFacts, keys::KeeperKey, kit::KitKeys},
    ids::{
        ClientId, ClusterId, DomainId, EncryptionKey, LeaseId, PublicKey, RepositoryId, SeriesId, Sha256, SnapshotId,
        TokenId,
    },
    limits,
    names::ObjectName,
    record::Domain,
    replicated::{
        ClientKeys, Command, Comparison, Coverage, Disposition, Enrollment, Entry, Extent, Forgotten, ForgottenBy,
        LedgerBackup, Loss, SnapshotRecord, TreeSize, cluster_version,
        ledger::{Charter, EMPTY_DIGEST, Item, extend_digest},
    },
    time::UnixMillis,
};

use crate::{error::BenchError, machine::Seeded};

const SNAPSHOT_BYTES: u64 = 10 << 20;
const HOUR_MS: u64 = 3_600_000;
/// The extensions in which a record carries its extent and its comparison through a rebuild.
const CARRIED_EXTENT: u32 = 70;
const CARRIED_COMPARISON: u32 = 72;
/// The retention preset keeps all snapshots of two days, and about this many older ones.
const KEPT_HOURS: u64 = 48;
const KEPT_OLDER: u64 = 37;
/// The average age at which a snapshot is purged: two days, the grace period, and half a week until the next prune.
const PURGED_HOURS: u64 = 300;

/// The kind of snapshots that each client has.
#[derive(Debug, Clone, Copy)]
pub enum History {
    /// Snapshots from 1970, without marks or extents.
    Unmarked,
    /// Hourly snapshots up to this time, all measured and purged. They are too small for holds, so real backups of a
    /// few files can continue the series.
    Purged(UnixMillis),
    /// Hourly snapshots up to this time, all measured, with the marks that the retention preset and weekly prunes leave.
    Steady(UnixMillis),
}

impl History {
    /// The cluster version that its items need.
    pub fn cluster_version(self) -> u8 {
        match self {
            Self::Unmarked => cluster_version::FIRST,
            Self::Purged(_) | Self::Steady(_) => cluster_version::OLDEST_SERVED,
        }
    }

    /// The date and the mark of one of `count` snapshots.
    fn date_and_mark(self, sequence: u64, count: u64) -> (UnixMillis, Option<Forgotten>) {
        let hours = count - sequence;
        let ago = |now: UnixMillis, hours: u64| UnixMillis(now.0.saturating_sub(hours * HOUR_MS));
        let purged = |now| Forgotten {
            at: ago(now, hours.saturating_sub(PURGED_HOURS)),
            by: ForgottenBy::Policy(0),
            purged: Some(LeaseId { incarnation: 1, index: u64::from(u32::MAX) }),
        };
        match self {
            Self::Unmarked => (UnixMillis(sequence), None),
            Self::Purged(now) => (ago(now, hours), Some(purged(now))),
            Self::Steady(now) if hours < KEPT_HOURS || sequence <= KEPT_OLDER => (ago(now, hours), None),
            // Retention would evaluate an expired snapshot again, and fail to find its commit.
            Self::Steady(now) if hours < PURGED_HOURS => {
                (ago(now, hours), Some(Forgotten { at: now, by: ForgottenBy::Admin, purged: None }))
            }
            Self::Steady(now) => (ago(now, hours), Some(purged(now))),
        }
    }

    /// The extensions of a record, which hold its measurements.
    fn measurements(self, sequence: u64) -> Extensions {
        let mut more = Extensions::default();
        let (size, lost) = match self {
            Self::Unmarked => return more,
            Self::Purged(_) => (TreeSize { chunks: 8, bytes: 8 << 10 }, TreeSize::default()),
            Self::Steady(_) => (TreeSize { chunks: 200_000, bytes: 50 << 30 }, TreeSize { chunks: 20, bytes: 5 << 20 }),
        };
        let coverage = Coverage { mounted: vec![u64::MAX], emptied: Vec::new() };
        let coverage = if matches!(self, Self::Steady(_)) { coverage } else { Coverage::default() };
        more.set(CARRIED_EXTENT, &Extent { size, coverage });
        let losses = (sequence > 1).then(|| Loss { base: sequence - 1, size: lost }).into_iter().collect();
        more.set(CARRIED_COMPARISON, &Comparison { generation: 0, losses });
        more
    }
}

/// A client, and the series of its snapshots.
#[derive(Debug, Clone)]
pub struct Member {
    /// Its enrollment.
    pub enrollment: Enrollment,
    /// The series of all its snapshots.
    pub series: SeriesId,
}

/// Clients with synthetic snapshots.
pub struct Fleet {
    /// The number of clients.
    pub clients: u64,
    /// The total for all clients.
    pub snapshots: u64,
    /// The kind of the snapshots.
    pub history: History,
    /// Real clients, which take the first numbers. The others are synthetic too.
    pub real: Vec<Member>,
    repository: RepositoryId,
    domain: DomainId,
}

impl Fleet {
    /// A fleet of synthetic clients in this domain.
    pub fn new(domain: &Domain, clients: u64, snapshots: u64, history: History) -> Self {
        Self { clients, snapshots, history, real: Vec::new(), repository: domain.repository, domain: domain.id }
    }

    /// The number of snapshots that are neither forgotten nor purged.
    pub fn listed_snapshots(&self) -> u64 {
        let listed = |count: u64| {
            let marks = (1..=count).map(|sequence| self.history.date_and_mark(sequence, count).1);
            marks.filter(Option::is_none).count() as u64
        };
        (0..self.clients).map(|number| listed(self.share_of(number))).sum()
    }

    /// The number of snapshots of one client.
    fn share_of(&self, number: u64) -> u64 {
        self.snapshots * (number + 1) / self.clients - self.snapshots * number / self.clients
    }

    /// The ledger items of one client, with an even share of the snapshots.
    pub fn items(&self, number: u64) -> Vec<Item> {
        let rng: &dyn Rng = &Seeded::new(number, "synthetic client");
        let Member { enrollment, series } =
            self.real.get(number as usize).cloned().unwrap_or_else(|| self.member(rng, number));
        let client = enrollment.client;
        let repository = self.repository;
        // A real client registers its keeper key by itself.
        let keepers = (number >= self.real.len() as u64).then(|| KeeperKey(rng.array())).into_iter().collect();
        let mut items = vec![Item::Client { enrollment, welcomed: true, keepers }];

        let mut previous = None;
        let count = self.share_of(number);
        for sequence in 1..=count {
            let lease = LeaseId { incarnation: 1, index: (sequence * self.clients + number) << 16 };
            let object = ObjectName { lease, hash: Sha256(rng.array()) };
            let id = SnapshotId(object.hash.0);
            let commit = CommitFacts {
                lease,
                object,
                sequence,
                previous,
                series,
                complete: true,
                // A small change writes one segment of the index.
                segments: vec![ObjectName { lease, hash: Sha256(rng.array()) }],
                bytes_stored: SNAPSHOT_BYTES,
            };
            let (at, mark) = self.history.date_and_mark(sequence, count);
            let more = self.history.measurements(sequence);
            let record = SnapshotRecord { id, client, repository, at, epoch: 0, commit, adopted: Vec::new(), more };
            items.push(Item::Snapshot(record));
            let marks = mark.map(Disposition::Forgotten);
            items.extend(marks.map(|disposition| Item::Disposition { client, repository, sequence, disposition }));
            previous = Some(id);
        }
        items
    }

    fn member(&self, rng: &dyn Rng, number: u64) -> Member {
        let tls = PublicKey(rng.array());
        let enrollment = Enrollment {
            client: ClientId::of_key(&tls),
            keys: ClientKeys { tls, commit: PublicKey(rng.array()), sealing: EncryptionKey(rng.array()) },
            kit: KitKeys { opening: EncryptionKey(rng.array()), signing: PublicKey(rng.array()) },
            certificate_number: 1,
            name: format!("machine-{number:06}"),
            token: TokenId([7; 32]),
            domain: self.domain,
            tags: vec!["fleet".into()],
            at: UnixMillis::default(),
            former: None,
            more: Default::default(),
        };
        Member { enrollment, series: SeriesId(rng.array()) }
    }

    /// A ledger that has imported these items of the fleet, as in a rebuild.
    pub fn ledger(&self, root: &Signer, items: &[Item]) -> Result<Ledger, BenchError> {
        let failed = |error: &dyn std::fmt::Display| BenchError(format!("cannot build the synthetic ledger: {error}"));
        let mut ledger = Ledger::new(ClusterId::of_root(&root.public()), root.public(), 0);
        // Raising the cluster version by commands would need orchestrators, so this loads the part that holds it.
        let version = codec::encode(&(self.history.cluster_version(), None::<LedgerBackup>, None::<u64>));
        ledger.load_part(&PartKey::Versioned, &version).map_err(|error| failed(&error))?;

        let begin = Command::BeginRebuild { charter: charter(root, 1, items.iter().cloned()).sign(root) };
        let batches = (0..).step_by(limits::IMPORT_ITEMS_MAX).zip(items.chunks(limits::IMPORT_ITEMS_MAX));
        let imports = batches.map(|(from, items)| Command::ImportItems { from, items: items.to_vec() });
        for (index, command) in (1..).zip(std::iter::once(begin).chain(imports)) {
            for outcome in ledger.apply(index, &Entry { at: None, commands: vec![command] }) {
                outcome.map_err(|error| failed(&error))?;
            }
        }
        Ok(ledger)
    }
}

/// The charter for importing these items into the cluster of this root key.
pub fn charter(root: &Signer, incarnation: u32, items: impl Iterator<Item = Item>) -> Charter {
    let cluster = ClusterId::of_root(&root.public());
    let mut charter = Charter { cluster, incarnation, items: 0, digest: EMPTY_DIGEST, more: Default::default() };
    for item in items {
        charter.items += 1;
        charter.digest = extend_digest(&charter.digest, &item);
    }
    charter
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn synthetic_snapshots_add_up_and_form_chains() {
        let fleet = Fleet::new(&crate::domain(), 7, 24, History::Unmarked);
        let mut all = 0;
        for number in 0..fleet.clients {
            let items = fleet.items(number);
            assert!(matches!(items[0], Item::Client { .. }));
            let mut before = None;
            for (sequence, item) in (1..).zip(&items[1..]) {
                let Item::Snapshot(snapshot) = item else { panic!("{item:?}") };
                assert_eq!((snapshot.commit.sequence, snapshot.commit.previous), (sequence, before));
                before = Some(snapshot.id);
                all += 1;
            }
        }
        assert_eq!(all, fleet.snapshots);
    }

    #[test]
    fn ledger_reads_the_marks_and_measurements_of_a_steady_history() {
        let fleet = Fleet::new(&crate::domain(), 1, 1000, History::Steady(UnixMillis(limits::CLOCK_MS_MIN)));
        let ledger = fleet.ledger(&Signer::from_seed(&[1; 32]), &fleet.items(0)).unwrap();
        let client = ledger.enrollments().next().unwrap().client;
        let mut kept = 0;
        let mut purged = 0;
        for (entry, extent) in ledger.backups_with_extents(&client) {
            assert!(extent.is_some() && ledger.comparison(entry.original).is_some());
            let mark = entry.disposition;
            kept += u32::from(mark.is_none());
            purged += u32::from(mark.is_some_and(|mark| mark.is_purged()));
        }
        assert_eq!((kept, purged), (85, 663));
    }
}
