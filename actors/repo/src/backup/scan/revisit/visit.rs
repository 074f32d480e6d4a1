//! The record of one visit to a directory: what had changed lately when the walk read it, and what has changed since.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use env::files::{Directory, Kind, Metadata, Name, Names};
use protocol::{
    codec::blob::Blob,
    path::{OsStr, Path},
};

use super::{activity::Activity, tree::Stamp};
use crate::{
    backup::{
        rules::matcher::ExclusionMatcher,
        scan::{exclusions::pattern_scope::PatternScope, file::appended::ContentHash},
    },
    paths, sqlite_names,
};

/// The way in which a file is written, as far as the walk has seen. A later kind overrules an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WritePattern {
    /// It only grows, as a log does.
    Appended,
    Rewritten,
    /// Each reading of it is one moment, however busy it is: a SQLite database with its journals, or a reflink copy.
    SelfConsistent,
}

/// The stored version of an entry that is no directory.
#[derive(Clone)]
pub struct EntryReading {
    pub stamp: Stamp,
    pub inode: u64,
    pub len: u64,
    pub pattern: WritePattern,
    /// Whether it changed after the round began.
    pub is_late: bool,
    /// Whether the previous round lacks its name.
    pub is_new: bool,
    pub is_torn: bool,
    /// Whether the disk has a later version, which was too long to read again or would not keep still.
    pub is_stale: bool,
    /// Whether it is stale, and may lack data of files that have left the snapshot.
    pub is_outdated: bool,
    /// Present if its timestamps may hide a change.
    pub hash: Option<ContentHash>,
    /// Whether the verification has found another version.
    pub has_changed: bool,
}

impl EntryReading {
    pub fn new(metadata: &Metadata, pattern: WritePattern) -> Self {
        Self {
            stamp: Stamp::of(metadata),
            inode: metadata.inode,
            len: metadata.len,
            pattern,
            is_late: false,
            is_new: false,
            is_torn: false,
            is_stale: false,
            is_outdated: false,
            hash: None,
            has_changed: false,
        }
    }
}

/// The names that a directory had, and the patterns that say which of them matter.
pub struct Listing {
    pub names: Arc<Names>,
    pub patterns: PatternScope,
}

#[derive(Default)]
pub struct DirectoryVisit {
    /// Whether `entries` has all that was stored. Otherwise it has only those that changed lately.
    pub is_complete: bool,
    pub entries: BTreeMap<Blob, EntryReading>,
    pub directory: Option<Arc<dyn Directory>>,
    /// Present if it is complete, and the walk has visited the whole listing.
    pub listing: Option<Listing>,
    /// Whether its names changed between the start of the backup and the listing.
    pub has_recent_stamp: bool,
    /// Whether they changed between the start of the round and the listing.
    pub has_late_stamp: bool,
    /// Whether a listed name was gone when the walk came to it.
    pub has_vanished_name: bool,
    /// Whether it has a name that the previous round lacks.
    pub has_added_name: bool,
    /// Whether it lacks a name of the previous round, and whether that entry is older than the backup.
    pub has_dropped_name: bool,
    pub has_dropped_old_name: bool,
    /// Whether it has lost a name in this visit or an earlier one.
    pub has_ever_lost_name: bool,
    /// Whether a file has replaced its version of the previous round, other than by growing.
    pub has_rewritten_file: bool,
    /// The round that has made the visit.
    pub round: u32,
}

impl DirectoryVisit {
    /// Whether anything in it has changed lately.
    pub fn has_signs(&self) -> bool {
        self.has_late_stamp || self.has_vanished_name || !self.entries.is_empty()
    }

    /// Whether data that the previous round has stored may have left it.
    pub fn has_given_up_data(&self) -> bool {
        self.has_dropped_name || self.has_rewritten_file
    }

    /// Marks the stale entries that may have taken over data which the snapshot no longer has.
    pub fn mark_outdated_entries(&mut self, has_neighbourhood_given_up_data: bool) {
        for reading in self.entries.values_mut().filter(|reading| reading.is_stale) {
            // Temporary files come and go beside logs and databases, without passing data to them.
            let is_rewritten = reading.pattern == WritePattern::Rewritten;
            reading.is_outdated |= self.has_dropped_old_name || is_rewritten && has_neighbourhood_given_up_data;
        }
    }

    /// Compares the directory with what the walk has read of it. `matters` says whether a change to a path counts.
    pub fn verify(&mut self, path: &Path, matcher: &ExclusionMatcher, matters: &dyn Fn(&Path) -> bool) -> Activity {
        let mut activity = Activity {
            directories: 1,
            has_lost_name: self.has_vanished_name,
            has_late_names: self.has_late_stamp && (self.has_added_name || self.has_dropped_name || !self.is_complete),
            has_late_removal: self.has_late_stamp && self.has_dropped_name,
            ..Activity::default()
        };
        let Some(directory) = self.directory.clone() else { return activity };
        // A database and its journals count as one file.
        let mut busy_files: BTreeMap<Blob, WritePattern> = BTreeMap::new();
        let stored_names: BTreeSet<Blob> = self.entries.keys().cloned().collect();
        let database_of = |name: &[u8]| {
            let database = Blob(sqlite_names::database_of(name)?.to_vec());
            stored_names.contains(&database).then_some(database)
        };

        for name in self.changed_names(&*directory, path, matcher, matters) {
            match database_of(&name.0) {
                Some(database) => {
                    busy_files.insert(database, WritePattern::SelfConsistent);
                    activity.has_changed_file = true;
                }
                None => activity.has_changed_names = true,
            }
        }

        for (name, reading) in &mut self.entries {
            // A torn file has a problem of its own, and says nothing about the others.
            if reading.is_torn {
                activity.has_torn_file = true;
                continue;
            }
            let database = database_of(&name.0);
            let mut pattern = if database.is_some() { WritePattern::SelfConsistent } else { reading.pattern };
            match paths::to_entry_name(name).and_then(|name| Ok((name, directory.stat(name)?))) {
                Ok((name, metadata)) if Stamp::of(&metadata) == reading.stamp => {
                    let has_other_content =
                        |hash: &ContentHash| !directory.file(name).is_ok_and(|mut file| hash.matches(&mut *file));
                    reading.has_changed = reading.hash.as_ref().is_some_and(has_other_content);
                }
                Ok((_, metadata)) => {
                    reading.has_changed = true;
                    let has_grown = metadata.inode == reading.inode && metadata.len > reading.len;
                    if has_grown && !reading.is_late && pattern == WritePattern::Rewritten {
                        pattern = WritePattern::Appended;
                    } else if !has_grown {
                        pattern = pattern.max(WritePattern::Rewritten);
                    }
                }
                Err(_) => {
                    reading.has_changed = true;
                    activity.has_changed_names |= database.is_none();
                }
            }

            activity.has_outdated_file |= reading.is_outdated;
            activity.has_stale_file |= reading.is_stale && pattern == WritePattern::Rewritten;
            activity.has_changed_file |= reading.has_changed || reading.is_stale;
            // Where files are deleted, one that grows may be the manifest that names their successors.
            let may_name_files = pattern == WritePattern::Rewritten || self.has_ever_lost_name;
            activity.has_late_file |= may_name_files && (reading.is_stale || reading.is_late && !reading.is_new);
            if reading.has_changed || reading.is_late || reading.is_stale {
                let known = busy_files.entry(database.unwrap_or_else(|| name.clone())).or_insert(pattern);
                *known = pattern.max(*known);
            }
        }
        for pattern in busy_files.into_values() {
            activity.count_busy_file(pattern);
        }
        activity
    }

    /// The names that have appeared since the listing, and the subdirectories that have gone, unless they are excluded.
    fn changed_names(
        &self,
        directory: &dyn Directory,
        path: &Path,
        matcher: &ExclusionMatcher,
        matters: &dyn Fn(&Path) -> bool,
    ) -> Vec<Blob> {
        let Some(Listing { names: before, patterns }) = &self.listing else { return Vec::new() };
        let mut now = directory.names().unwrap_or_default();
        now.sort();
        let added = now.iter().filter(|name| !before.contains(name));
        let removed = before.iter().filter(|name| before.contains_directory(name) && !now.contains(name));
        let is_included = |name: &&OsStr| {
            let is_dir = || {
                let stat_result = Name::new(*name).and_then(|name| directory.stat_cached(name));
                before.contains_directory(name) || stat_result.is_ok_and(|metadata| metadata.kind == Kind::Directory)
            };
            let entry_path = path.join(name);
            !patterns.excludes(matcher, &entry_path, &is_dir) && matters(&entry_path)
        };
        added.chain(removed).filter(is_included).map(paths::to_blob).collect()
    }

    /// Whether the visit has met a name, and has not stored it as a file.
    pub fn has_skipped(&self, name: &OsStr) -> bool {
        self.listing.as_ref().is_some_and(|listing| listing.names.contains(name)) && self.reading_of(name).is_none()
    }

    pub fn reading_of(&self, name: &OsStr) -> Option<&EntryReading> {
        self.entries.get(&paths::to_blob(name))
    }
}
