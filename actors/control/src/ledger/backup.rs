//! The schedule, extent and retention of ledger backups.
//!
//! Invariant: a function of what has changed since the last backup, of its age and of its
//! size: backups never take more than a small part of what the orchestrators can send. Those
//! that are kept do not all rely on the same volumes.

use std::{collections::BTreeSet, time::Duration};

use protocol::{ids::Hash, names::ObjectName};

/// What cannot be had from anywhere else is backed up after this time.
const SOON: Duration = Duration::from_secs(5);
/// What can, from the commits in the storage, after this.
const LATER: Duration = Duration::from_secs(15 * 60);
/// After this, if somebody asks.
const ASKED: Duration = Duration::from_secs(60);
/// What backups may take on average, in bytes a second.
const BYTES_PER_SEC: u64 = 256 << 10;
/// After this time everything is written anew, also if nothing has changed: people want to see that backups work.
const WHOLE_EACH: Duration = Duration::from_secs(24 * 3600);
/// Volumes of changes that one relies upon.
const CHANGES_MAX: usize = 256;

/// What a ledger is, as far as a backup is concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint {
    /// The digest of the records.
    pub records: Hash,
    /// How many clients there are.
    pub clients: u64,
    /// How often their keys have changed.
    pub key_changes: u64,
    /// How many objects are in doubt.
    pub doubted: u64,
    /// The last entry that was applied.
    pub applied: u64,
}

/// The last backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Last {
    /// Of what.
    pub of: Fingerprint,
    /// How long ago it was begun.
    pub age: Duration,
    /// For how many bytes the next one waits: 0 after a large whole, as `Series::ends` holds the next whole back.
    pub bytes: u64,
}

impl Fingerprint {
    /// What is known nowhere else.
    fn only_here(&self) -> (Hash, u64, u64, u64) {
        (self.records, self.clients, self.key_changes, self.doubted)
    }
}

/// Whether a storage whose last backup this is gets another if one is written anyway.
pub fn is_behind(last: Option<&Last>, now: &Fingerprint) -> bool {
    last.is_none_or(|last| last.of.only_here() != now.only_here())
}

/// Whether it is time for another backup. Where somebody `asks` how they are, no change waits long: a storage that is
/// full since the last one takes no client's backup, either.
pub fn is_due(last: Option<&Last>, now: &Fingerprint, asks: bool) -> bool {
    let Some(Last { of, age, bytes }) = last else { return true };
    let pause = SOON.max(time_for(*bytes));
    match (of.only_here() == now.only_here(), of.applied == now.applied) {
        (true, true) => *age >= WHOLE_EACH,
        (true, false) => *age >= pause.max(if asks { ASKED } else { LATER }),
        (false, _) => *age >= pause,
    }
}

/// How long backups of so many bytes take, as much as they may.
pub fn time_for(bytes: u64) -> Duration {
    Duration::from_secs(bytes / BYTES_PER_SEC)
}

/// What a storage has of a ledger whose backups name again what was written before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Series {
    /// How long ago it began with everything.
    pub age: Duration,
    /// How many bytes that was.
    pub whole: u64,
    /// How many bytes of changes came after it.
    pub changes: u64,
    /// In how many volumes.
    pub volumes: usize,
}

impl Series {
    /// Whether the next backup writes everything anew: each day, and once the changes are as large as the whole or too
    /// many, so that a rebuild does not read much more than it has to. What is `small` is always written as a whole.
    pub fn ends(&self, small: u64) -> bool {
        let Self { age, whole, changes, volumes } = *self;
        let is_long = changes >= whole || volumes >= CHANGES_MAX;
        whole <= small || age >= WHOLE_EACH || is_long && age >= time_for(whole)
    }
}

/// Which of these backups are kept, given by their volumes, the oldest first: the `newest`, and of a quarter as many of
/// the last wholes the newest one that relies on each.
pub fn kept(backups: &[Vec<ObjectName>], newest: usize) -> Vec<bool> {
    let mut wholes = BTreeSet::new();
    let newest_first = backups.iter().rev().enumerate();
    let mut kept: Vec<bool> = newest_first
        .map(|(place, volumes)| {
            let is_other = wholes.insert(volumes.first());
            place < newest || (is_other && wholes.len() <= newest / 4)
        })
        .collect();
    kept.reverse();
    kept
}

#[cfg(test)]
mod tests {
    use protocol::ids::{LeaseId, Sha256};

    use super::*;

    #[test]
    fn a_chain_ends_before_it_is_long() {
        let chain = Series { age: Duration::from_secs(60), whole: 1000, changes: 0, volumes: 0 };
        assert!(!chain.ends(999) && chain.ends(1000));
        assert!(!Series { changes: 999, ..chain }.ends(0) && Series { changes: 1000, ..chain }.ends(0));
        assert!(!Series { volumes: 255, ..chain }.ends(0) && Series { volumes: 256, ..chain }.ends(0));
        let large = Series { whole: 61 * BYTES_PER_SEC, volumes: 256, ..chain };
        assert!(
            !large.ends(0) && Series { age: Duration::from_secs(61), ..large }.ends(0),
            "wholes are not written often"
        );
        assert!(!Series { age: WHOLE_EACH / 2, ..chain }.ends(0) && Series { age: WHOLE_EACH, ..chain }.ends(0));
    }

    #[test]
    fn not_all_that_are_kept_rely_on_the_same_volumes() {
        let name = |number| ObjectName { lease: LeaseId { incarnation: 1, index: number }, hash: Sha256([0; 32]) };
        // Backups 0 to 9 begin with volume 0, 10 to 19 with volume 1, and so on.
        let backups: Vec<Vec<ObjectName>> =
            (0..60).map(|number| vec![name(number / 10), name(1000 + number)]).collect();
        let kept = kept(&backups, 16);
        let places: Vec<usize> = (0..60).filter(|place| kept[*place]).collect();
        assert_eq!(places, [vec![29, 39], (44..60).collect()].concat());
        assert!(super::kept(&backups[..16], 16).iter().all(|kept| *kept));
    }

    const NOW: Fingerprint =
        Fingerprint { records: Hash([1; 32]), clients: 3, key_changes: 0, doubted: 0, applied: 90 };

    fn last(of: Fingerprint, secs: u64, bytes: u64) -> Option<Last> {
        Some(Last { of, age: Duration::from_secs(secs), bytes })
    }

    #[test]
    fn what_is_nowhere_else_is_backed_up_soon() {
        assert!(is_due(None, &NOW, false));
        assert!(
            !is_due(last(NOW, 86_399, 0).as_ref(), &NOW, false) && is_due(last(NOW, 86_400, 0).as_ref(), &NOW, false)
        );
        for before in [
            Fingerprint { records: Hash([2; 32]), ..NOW },
            Fingerprint { clients: 2, ..NOW },
            Fingerprint { key_changes: 1, ..NOW },
            Fingerprint { doubted: 1, ..NOW },
        ] {
            assert!(
                !is_due(last(before, 4, 1000).as_ref(), &NOW, false)
                    && is_due(last(before, 5, 1000).as_ref(), &NOW, false)
            );
            assert!(is_behind(last(before, 0, 0).as_ref(), &NOW));
        }
    }

    #[test]
    fn snapshots_can_wait_and_so_can_large_ledgers() {
        let commits = Fingerprint { applied: 80, ..NOW };
        assert!(
            !is_due(last(commits, 899, 0).as_ref(), &NOW, false) && is_due(last(commits, 900, 0).as_ref(), &NOW, false)
        );
        let asked = |secs, bytes| is_due(last(commits, secs, bytes).as_ref(), &NOW, true);
        assert!(!asked(59, 0) && asked(60, 0) && !asked(60, 3600 * BYTES_PER_SEC), "somebody asks");
        let clients = Fingerprint { clients: 2, ..NOW };
        let large = 3600 * BYTES_PER_SEC;
        assert!(
            !is_due(last(clients, 3599, large).as_ref(), &NOW, false)
                && is_due(last(clients, 3600, large).as_ref(), &NOW, false)
        );
    }
}
