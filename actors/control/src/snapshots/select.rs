//! Selection of snapshots by id or by age. Every list that is passed in has the oldest snapshot first.

use std::collections::BTreeSet;

use protocol::{
    ids::{ClientId, SnapshotId},
    path::PathBuf,
    replicated::{Forgotten, SnapshotRecord},
    time::UnixMillis,
    wire::ReviewedSnapshot,
};

use super::{UnreadableReason, filter::in_time_order};

/// The digits of an id that are needed to forget, undelete or pin a snapshot. A shorter prefix could be a typing error.
pub const STRICT_PREFIX_DIGITS_MIN: usize = 4;

/// The reason why an address selects no snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoMatch {
    /// `latest` was requested, and there are no snapshots.
    NoSnapshots,
    /// `latest` was requested, and all snapshots are partial.
    OnlyPartial {
        /// The newest partial snapshot.
        newest: SnapshotId,
    },
    /// `latest` was requested, and a clone of this machine has made all complete snapshots.
    OnlyOfClones {
        /// The newest of them.
        newest: SnapshotId,
    },
    /// `latest` was requested with keys that do not decrypt the newest snapshots.
    OutdatedKeys {
        /// The number of those snapshots.
        count: u64,
        /// The kind of keys.
        obstacle: UnreadableReason,
        /// The newest snapshot that the keys decrypt, with its time.
        readable: Option<(SnapshotId, UnixMillis)>,
    },
    /// There are snapshots, but no complete one matches the filter.
    FilteredOut,
    /// `latest~N` goes back further than the oldest snapshot that it can mean.
    TooFewSnapshots {
        /// The number of snapshots that it can mean, which is at least 1.
        available: usize,
        /// The newest snapshot of the same job before those, with its time. It is of another series, or lacks the path.
        older: Option<(SnapshotId, UnixMillis)>,
    },
    /// No complete snapshot contains this path.
    PathNotFound(PathBuf),
    /// The command names several paths, and no complete snapshot contains this one together with the others.
    PathApart(PathBuf),
    /// The newest backup of this path followed a symbolic link, and stored the files under their real path.
    BehindLink {
        /// The path that was asked for.
        path: PathBuf,
        /// The path in the snapshot.
        real: PathBuf,
        /// The snapshot.
        snapshot: SnapshotId,
    },
    /// No id starts with this prefix.
    UnknownId(String),
    /// Several ids start with this prefix.
    AmbiguousId(String),
    /// This text is too short or not hexadecimal, and the snapshot is about to be changed.
    InvalidId(String),
    /// The snapshot is forgotten, and must be undeleted before it can be read.
    Forgotten {
        /// The snapshot.
        id: SnapshotId,
        /// The client that it belongs to.
        client: ClientId,
    },
    /// The snapshot was forgotten and then purged.
    Purged {
        /// The snapshot.
        id: SnapshotId,
        /// The time of the purge.
        at: UnixMillis,
    },
}

/// The snapshots that `latest` can mean, newest first. The result is never empty.
///
/// Partial snapshots are left out: they are checkpoints of a long backup, and hold only some of the files.
pub fn latest_candidates(
    snapshots: &[SnapshotRecord],
    is_eligible: impl Fn(&SnapshotRecord) -> bool,
) -> Result<Vec<&SnapshotRecord>, NoMatch> {
    let eligible = in_time_order(snapshots).into_iter().rev().filter(|snapshot| is_eligible(snapshot));
    let (complete, partial): (Vec<_>, Vec<_>) = eligible.partition(|snapshot| snapshot.commit.complete);
    if !complete.is_empty() {
        return Ok(complete);
    }
    Err(partial.first().map_or(NoMatch::NoSnapshots, |newest| NoMatch::OnlyPartial { newest: newest.id }))
}

/// The only snapshot whose id starts with `prefix`, which is in lower case.
pub fn find_by_prefix<'a>(
    snapshots: impl IntoIterator<Item = &'a SnapshotRecord>,
    prefix: &str,
) -> Result<&'a SnapshotRecord, NoMatch> {
    only_match(snapshots, |snapshot| snapshot.id, prefix)
}

/// Looks up a prefix among the forgotten snapshots, after it has matched no visible one.
///
/// A snapshot without details is known only from a prune record in the storage. It may be read, because that record
/// could be forged. A snapshot that the orchestrators have forgotten may not.
pub fn find_forgotten<'a>(
    forgotten: &'a [(SnapshotRecord, Option<Forgotten>)],
    prefix: &str,
) -> Result<&'a SnapshotRecord, NoMatch> {
    match only_match(forgotten, |(snapshot, _)| snapshot.id, prefix) {
        Ok((snapshot, None)) => Ok(snapshot),
        Ok((snapshot, Some(Forgotten { purged: Some(_), at, .. }))) => {
            Err(NoMatch::Purged { id: snapshot.id, at: *at })
        }
        Ok((snapshot, Some(_))) => Err(NoMatch::Forgotten { id: snapshot.id, client: snapshot.client }),
        Err(_) => Err(NoMatch::UnknownId(prefix.into())),
    }
}

/// The snapshot that a user wants to forget, undelete or pin. `latest` and short prefixes are refused.
pub fn find_reviewed<'a>(snapshots: &'a [ReviewedSnapshot], text: &str) -> Result<&'a ReviewedSnapshot, NoMatch> {
    if text.len() < STRICT_PREFIX_DIGITS_MIN || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(NoMatch::InvalidId(text.into()));
    }
    only_match(snapshots, |snapshot| snapshot.record.id, &text.to_ascii_lowercase())
}

fn only_match<'a, T>(
    items: impl IntoIterator<Item = &'a T>,
    id: impl Fn(&T) -> SnapshotId,
    prefix: &str,
) -> Result<&'a T, NoMatch> {
    let mut matching = items.into_iter().filter(|item| !prefix.is_empty() && id(item).to_string().starts_with(prefix));
    match (matching.next(), matching.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => Err(NoMatch::AmbiguousId(prefix.into())),
        (None, _) => Err(NoMatch::UnknownId(prefix.into())),
    }
}

/// The newest complete snapshot of each set of source paths other than that of `selected`, newest first.
pub fn newest_of_other_series(snapshots: Vec<SnapshotRecord>, selected: &SnapshotRecord) -> Vec<SnapshotRecord> {
    let mut seen = BTreeSet::from([selected.commit.series]);
    let newest_first = in_time_order(&snapshots).into_iter().rev();
    newest_first.filter(|other| other.commit.complete && seen.insert(other.commit.series)).cloned().collect()
}

/// Splits snapshots into those with the same client and repository as the newest one, and the rest.
///
/// One operation can read only the first group. Snapshots from before a machine separated have other keys, and those from
/// before a change of storage are in another repository.
pub fn partition_current(snapshots: Vec<SnapshotRecord>) -> (Vec<SnapshotRecord>, Vec<SnapshotRecord>) {
    let current = snapshots.last().map(|newest| (newest.client, newest.repository));
    snapshots.into_iter().partition(|snapshot| Some((snapshot.client, snapshot.repository)) == current)
}
