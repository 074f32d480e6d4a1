//! Recognizes moved files and directories among the removed and added entries of a comparison.
//!
//! A file has moved if its content is removed at one path and added at another. A directory has moved if most of its
//! files have moved to the same relative paths in one added directory. The rest of it is then compared by name. All
//! empty files are equal, so they are no evidence of a move.
//!
//! Invariant: an entry belongs to at most one move, so a deletion is never hidden by a duplicate that has moved.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use protocol::{
    codec,
    format::tree::EntryContent,
    path::{Path, PathBuf},
};

use super::{ChangeKind, PathChange, sides::compared_attributes};

/// The entries that are remembered of each side, in about 100 MB. Further ones count as removed and added.
const ENTRIES_MAX: usize = 500_000;

/// The other end of a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveEnd<'a> {
    /// The new path of a removed entry, or the old path of an added one.
    pub other_path: &'a Path,
    /// Whether it has only moved with the directory that contains it.
    pub is_carried: bool,
    /// What has changed besides the path: `Modified`, `Metadata` or nothing.
    pub change: Option<ChangeKind>,
    /// The length of the file at `other_path`.
    pub other_bytes: u64,
}

/// An entry that only one snapshot has.
struct OneSidedEntry {
    path: PathBuf,
    /// `None` for a directory.
    content_hash: Option<u128>,
    metadata_hash: u128,
    bytes: u64,
    /// Its position on the other side, if it has moved.
    partner: Option<usize>,
    is_carried: bool,
}

impl OneSidedEntry {
    /// Whether it is a file with data, by which a move can be recognized.
    fn has_data(&self) -> bool {
        self.content_hash.is_some() && self.bytes > 0
    }
}

/// The removed or the added entries, sorted by path.
#[derive(Default)]
struct OneSidedEntries(Vec<OneSidedEntry>);

impl OneSidedEntries {
    fn position(&self, path: &Path) -> Option<usize> {
        self.0.binary_search_by(|entry| entry.path.as_path().cmp(path)).ok()
    }

    /// The positions of the entries at and below a path.
    fn subtree(&self, path: &Path) -> Range<usize> {
        let start = self.0.partition_point(|entry| entry.path.as_path() < path);
        start..start + self.0[start..].partition_point(|entry| entry.path.starts_with(path))
    }

    fn unpaired_files(&self) -> impl Iterator<Item = (usize, &OneSidedEntry)> {
        self.0.iter().enumerate().filter(|(_, entry)| entry.has_data() && entry.partner.is_none())
    }
}

/// Collects the changes of a comparison.
#[derive(Default)]
pub struct MoveFinder(Moves);

impl MoveFinder {
    /// Remembers a change if it may be one end of a move.
    pub fn record(&mut self, change: &PathChange<'_>) {
        let (side, entry) = match (change.before, change.after) {
            (Some(entry), None) => (&mut self.0.removed, entry),
            (None, Some(entry)) => (&mut self.0.added, entry),
            _ => return,
        };
        if side.0.len() == ENTRIES_MAX {
            return;
        }
        let is_directory = matches!(entry.what, EntryContent::Directory { .. });
        side.0.push(OneSidedEntry {
            path: change.path.to_path_buf(),
            content_hash: (!is_directory).then(|| short_hash(&codec::encode(&entry.what))),
            metadata_hash: short_hash(&codec::encode(&compared_attributes(entry))),
            bytes: change.bytes_added.max(change.bytes_removed),
            partner: None,
            is_carried: false,
        });
    }

    /// Pairs the directories, and then the files that are left.
    pub fn finish(self) -> Moves {
        let mut moves = self.0;
        for side in [&mut moves.removed, &mut moves.added] {
            side.0.sort_by(|one, other| one.path.cmp(&other.path));
        }
        moves.pair_directories();
        for must_share_name in [true, false] {
            for (from, to) in moves.equal_files(must_share_name) {
                moves.pair(from, to, false);
            }
        }
        moves
    }
}

/// The moves between two snapshots.
#[derive(Default)]
pub struct Moves {
    removed: OneSidedEntries,
    added: OneSidedEntries,
}

impl Moves {
    /// The other end, if this removal or addition belongs to a move.
    pub fn other_end(&self, change: &PathChange<'_>) -> Option<MoveEnd<'_>> {
        let (side, other_side) = self.sides_of(change)?;
        let entry = &side.0[side.position(change.path)?];
        let other = &other_side.0[entry.partner?];
        let change = if entry.content_hash == other.content_hash {
            (entry.metadata_hash != other.metadata_hash).then_some(ChangeKind::Metadata)
        } else {
            Some(ChangeKind::Modified)
        };
        Some(MoveEnd { other_path: &other.path, is_carried: entry.is_carried, change, other_bytes: other.bytes })
    }

    /// The length of the files at and below a removed or added path that have moved with the same content.
    pub fn moved_bytes(&self, change: &PathChange<'_>) -> u64 {
        let Some((side, other_side)) = self.sides_of(change) else { return 0 };
        let has_moved = |entry: &&OneSidedEntry| {
            entry.partner.is_some_and(|partner| other_side.0[partner].content_hash == entry.content_hash)
        };
        side.0[side.subtree(change.path)].iter().filter(has_moved).fold(0, |sum, entry| sum.saturating_add(entry.bytes))
    }

    /// The side that has the entry of a change, and the other one.
    fn sides_of(&self, change: &PathChange<'_>) -> Option<(&OneSidedEntries, &OneSidedEntries)> {
        match change.kind {
            ChangeKind::Removed => Some((&self.removed, &self.added)),
            ChangeKind::Added => Some((&self.added, &self.removed)),
            _ => None,
        }
    }

    /// Matches unpaired files by their content, one to one and in the order of their paths.
    fn equal_files(&self, must_share_name: bool) -> Vec<(usize, usize)> {
        let mut added_by_key: BTreeMap<_, VecDeque<usize>> = BTreeMap::new();
        for (to, file) in self.added.unpaired_files() {
            let name = file.path.file_name().filter(|_| must_share_name);
            added_by_key.entry((file.content_hash, name)).or_default().push_back(to);
        }
        let mut pairs = Vec::new();
        for (from, file) in self.removed.unpaired_files() {
            let name = file.path.file_name().filter(|_| must_share_name);
            if let Some(to) = added_by_key.get_mut(&(file.content_hash, name)).and_then(VecDeque::pop_front) {
                pairs.push((from, to));
            }
        }
        pairs
    }

    /// Counts, for each removed and added directory, the equal files that they have at the same relative paths.
    fn count_shared_files(&self) -> BTreeMap<(usize, usize), usize> {
        let mut shared_files = BTreeMap::new();
        for (from, to) in self.equal_files(true) {
            let old_parents = self.removed.0[from].path.ancestors().skip(1);
            let new_parents = self.added.0[to].path.ancestors().skip(1);
            for (old, new) in old_parents.zip(new_parents) {
                let Some(directories) = self.removed.position(old).zip(self.added.position(new)) else { break };
                *shared_files.entry(directories).or_default() += 1;
                if old.file_name() != new.file_name() {
                    break;
                }
            }
        }
        shared_files
    }

    /// Pairs the directories that have moved, outermost first, and their entries by relative path.
    fn pair_directories(&mut self) {
        let mut candidates: Vec<_> = self.count_shared_files().into_iter().collect();
        candidates.sort_by_key(|&((from, _), shared_files)| (from, Reverse(shared_files)));
        // Only the best candidate of a directory can have most of its files.
        candidates.dedup_by_key(|((from, _), _)| *from);

        for ((from, to), shared_files) in candidates {
            if self.removed.0[from].partner.is_some() || self.added.0[to].partner.is_some() {
                continue;
            }
            let old_directory = self.removed.0[from].path.clone();
            let subtree = self.removed.subtree(&old_directory);
            let files = self.removed.0[subtree.clone()].iter().filter(|entry| entry.has_data()).count();
            if shared_files * 2 <= files {
                continue;
            }

            self.pair(from, to, false);
            for position in subtree.skip(1) {
                let old = &self.removed.0[position];
                let Ok(relative) = old.path.strip_prefix(&old_directory) else { continue };
                let Some(counterpart) = self.added.position(&self.added.0[to].path.join(relative)) else { continue };
                let new = &self.added.0[counterpart];
                if new.partner.is_none() && new.content_hash.is_some() == old.content_hash.is_some() {
                    self.pair(position, counterpart, true);
                }
            }
        }
    }

    fn pair(&mut self, from: usize, to: usize, is_carried: bool) {
        for (entry, partner) in [(&mut self.removed.0[from], to), (&mut self.added.0[to], from)] {
            entry.partner = Some(partner);
            entry.is_carried = is_carried;
        }
    }
}

fn short_hash(bytes: &[u8]) -> u128 {
    let mut start = [0; 16];
    blake3::Hasher::new().update(bytes).finalize_xof().fill(&mut start);
    u128::from_le_bytes(start)
}
