//! The outcome of a restore: its totals, and everything that it could not bring back as it was.

pub(super) mod cloud_only;
pub(super) mod limitations;
pub(super) mod older;

use std::io;

use env::files::{AttributeKind, Limitation, UnsupportedMetadata};
use protocol::path::{Path, PathBuf};

use self::{cloud_only::CloudOnlyItems, limitations::TargetLimitations, older::OlderEntries};
use super::{attributes::privileges::SkippedAttributes, survey::journals::StaleJournal, write::write_failures};
use crate::problems::FileProblems;

/// The totals of a restore. A dry run predicts them as far as it can without fetching file data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreOutcome {
    /// Files that were written completely.
    pub files: u64,
    /// Files that were there already with the same content.
    pub unchanged: u64,
    /// Existing entries that the overwrite policy kept.
    pub kept: u64,
    /// The first of them.
    pub kept_paths: Vec<PathBuf>,
    /// Directories.
    pub directories: u64,
    /// Symbolic links, pipes, sockets, devices and additional hard links.
    pub others: u64,
    /// Hard links that were restored as copies because the target refused the link.
    pub links_copied: u64,
    /// Bytes written into files.
    pub bytes: u64,
    /// Bytes fetched from the store.
    pub bytes_fetched: u64,
    /// Users and groups that were mapped by name to a different local id.
    pub owners_renumbered: u64,
    /// Users and groups without a local account, whose files now belong to another account with the same id.
    pub owners_mistaken: u64,
    /// Whether the list of accounts was restored, so that all owners kept their ids.
    pub has_restored_passwd: bool,
    /// Users and groups that kept their ids for that reason, although those ids mean something else on this machine.
    pub ids_kept: u64,
    /// Attributes that this process lacked the privileges to restore.
    pub skipped_attributes: SkippedAttributes,
    /// Whether this process has root's privileges, but the target does not store owners.
    pub stores_no_owners: bool,
    /// The names, types and basic attributes that the target cannot store.
    pub limitations: TargetLimitations,
    /// The number of items that lack another attribute because the target can never store it.
    pub unsupported: u64,
    /// One of those items, with the attribute.
    pub unsupported_example: Option<(PathBuf, String)>,
    /// Entries that were not restored, or only in part.
    pub problems: FileProblems,
    /// The journals that stay beside restored databases. Each is also one of the problems.
    pub stale_journals: Vec<StaleJournal>,
    /// The number of problems caused by a full disk or an exceeded quota.
    pub no_space_problems: u64,
    /// Whether some of the problems are due to stored data that could not be read.
    pub has_damage: bool,
    /// Whether some of that data is archived on purpose.
    pub has_archived: bool,
    /// Whether entries were left out because they belong to other accounts than that of the local user.
    pub has_withheld: bool,
    /// The selected items that the snapshot has torn, or lacks because no backup could read them.
    pub flaws: FileProblems,
    /// The items that the backup left out because they were cloud-only.
    pub cloud_only: CloudOnlyItems,
    /// The entries that the backup could not read, and has in an older version.
    pub older_entries: OlderEntries,
    /// The dumps that a backup has stored in place of the tables of MariaDB or MySQL, by their paths in the target.
    pub database_dumps: Vec<PathBuf>,
    /// Paths that were skipped because a data directory in use is there.
    pub skipped_data_dirs: Vec<PathBuf>,
    /// Whether an exclusion has matched an entry, and no exception has.
    pub has_excluded: bool,
    /// Those warnings of this run that are about patterns which seem mistyped.
    pub pattern_warnings: Vec<String>,
}

impl RestoreOutcome {
    /// Whether no entry other than a directory was restored, unchanged or kept.
    pub fn is_empty(&self) -> bool {
        self.files + self.unchanged + self.kept + self.others == 0
    }

    /// Whether the exclusions have left no file to restore.
    pub fn is_all_excluded(&self) -> bool {
        self.has_excluded && self.is_empty() && self.problems.count == 0
    }

    /// The problems that no limitation of the target explains.
    pub fn other_problems(&self) -> FileProblems {
        let count = self.problems.count.saturating_sub(self.limitations.problems.count);
        // The problems of the limitations are at the end of the list.
        let named = self.problems.listed.iter().take(usize::try_from(count).unwrap_or(usize::MAX));
        FileProblems { count, listed: named.cloned().collect(), ..FileProblems::default() }
    }

    pub(super) fn record_kept(&mut self, path: &Path) {
        self.kept += 1;
        if self.kept_paths.len() < protocol::limits::PROBLEMS_NAMED_MAX {
            self.kept_paths.push(path.into());
        }
    }

    pub(super) fn record_refusal(&mut self, path: &Path, message: impl Into<String>, reason: io::ErrorKind) {
        self.no_space_problems += u64::from(write_failures::is_out_of_space(reason));
        self.problems.add(path, message);
    }

    /// Records a failure other than one to write file content. Metadata that the target does not take counts as a
    /// limitation, so that each kind is reported once and not for every file.
    pub(super) fn record_failure(&mut self, path: &Path, error: &io::Error, message_prefix: &str) {
        let Some(unsupported) = UnsupportedMetadata::of(error) else {
            return self.record_refusal(path, format!("{message_prefix}{error}"), error.kind());
        };
        let mut errors = Vec::new();
        for limitation in &unsupported.limitations {
            self.limitations.count(*limitation, path);
            if limitation.is_error() {
                errors.push(limitation.to_string());
            }
        }
        if !errors.is_empty() {
            self.limitations.problems.add(path, format!("{message_prefix}{}", errors.join(", and ")));
        }
        if let Some(attribute) = &unsupported.attribute {
            self.note_unsupported(path, attribute);
        }
    }

    pub(super) fn note_unsupported(&mut self, path: &Path, attribute: &str) {
        self.unsupported += 1;
        self.unsupported_example.get_or_insert_with(|| (path.into(), attribute.into()));
    }

    /// Records the result of setting the attributes of an item, which stays restored in either case.
    pub(super) fn record_attributes_result(&mut self, path: &Path, result: io::Result<()>) {
        if let Err(error) = result {
            self.record_failure(path, &error, "its content was restored, but not all of its attributes: ");
        }
    }

    /// Records a failure to set the attributes of the target itself, whose owner, mode and time are no restored file.
    pub(super) fn record_target_failure(&mut self, path: &Path, error: io::Error) {
        let mut lost = match error.downcast::<UnsupportedMetadata>() {
            Ok(lost) => lost,
            Err(error) => return self.record_failure(path, &error, ""),
        };
        for mut limitation in std::mem::take(&mut lost.limitations) {
            if let Limitation::Failed(failure) = &mut limitation
                && matches!(failure.attribute, AttributeKind::Owner | AttributeKind::Mode | AttributeKind::Time)
            {
                failure.attribute = AttributeKind::Destination;
            }
            lost.add(limitation);
        }
        self.record_attributes_result(path, lost.into_result());
    }

    /// Adds the totals of another part of the same restore.
    pub fn merge(&mut self, other: Self) {
        self.has_excluded |= other.has_excluded;
        self.no_space_problems += other.no_space_problems;
        self.has_damage |= other.has_damage;
        self.has_withheld |= other.has_withheld;
        self.has_archived |= other.has_archived;
        self.stale_journals.extend(other.stale_journals);
        self.flaws.merge(other.flaws);
        self.cloud_only.merge(other.cloud_only);
        self.older_entries.merge(other.older_entries);
        self.database_dumps.extend(other.database_dumps);
        self.owners_renumbered += other.owners_renumbered;
        self.owners_mistaken += other.owners_mistaken;
        self.has_restored_passwd |= other.has_restored_passwd;
        self.ids_kept += other.ids_kept;
        self.files += other.files;
        self.unchanged += other.unchanged;
        self.kept += other.kept;
        self.kept_paths.extend(other.kept_paths);
        self.kept_paths.truncate(protocol::limits::PROBLEMS_NAMED_MAX);
        self.directories += other.directories;
        self.others += other.others;
        self.links_copied += other.links_copied;
        self.bytes += other.bytes;
        self.bytes_fetched += other.bytes_fetched;
        self.skipped_data_dirs.extend(other.skipped_data_dirs);
        self.unsupported += other.unsupported;
        self.unsupported_example = self.unsupported_example.take().or(other.unsupported_example);
        self.stores_no_owners |= other.stores_no_owners;
        self.limitations.merge(other.limitations);
        self.skipped_attributes.merge(other.skipped_attributes);
        self.problems.merge(other.problems);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcome_with_any_non_directory_entry_is_not_empty() {
        let nothing = RestoreOutcome { directories: 9, links_copied: 1, ..RestoreOutcome::default() };
        assert!(nothing.is_empty());
        for outcome in [
            RestoreOutcome { files: 1, ..nothing.clone() },
            RestoreOutcome { unchanged: 1, ..nothing.clone() },
            RestoreOutcome { kept: 1, ..nothing.clone() },
            RestoreOutcome { others: 1, ..nothing.clone() },
        ] {
            assert!(!outcome.is_empty(), "{outcome:?}");
        }
    }
}
