//! Reports data that leaves the backups although nobody has deleted it.
//!
//! A new exclusion is somebody's decision, and causes one warning. Data that has moved out of the sources' reach is a
//! problem of every backup until somebody decides, so the link or mount point in its place is marked as unsettled.
//!
//! Invariant: only an entry that differs from its parent's, or is so marked, costs a system call.

use env::files::{Kind, Metadata};
use protocol::{
    format::{
        manifest::Omissions,
        tree::{Entry, EntryContent},
    },
    path::{Path, PathBuf},
};

use super::{TOO_LARGE, WalkRules};
use crate::{
    backup::{
        rules::{deciding_pattern_within, matcher::ExclusionMatcher},
        scan::{disks::volumes::VolumeTable, is_nonempty_directory, output::report::WalkReport},
        sources::plan::SourceTree,
    },
    paths, spelling,
};

/// The number of newly excluded paths that the warning names. The rest are counted.
const NAMED_MAX: usize = 10;
/// A link in place of a shorter file is reported only if its target is as long. Packages replace such files by links.
const MOVED_BYTES_MIN: u64 = 1 << 20;
/// Packages and services own these directories, and replace files elsewhere by links into them.
const SYSTEM_DIRECTORIES: [&str; 6] = ["/lib", "/nix/store", "/run", "/snap", "/usr/lib", "/usr/share"];
/// Removable disks are mounted here.
const REMOVABLE_MEDIA_DIR: &str = "/run/media";

/// Finds the paths that the parent snapshots have, and that this backup no longer reaches.
pub struct DroppedPathDetector {
    sources: Vec<PathBuf>,
    /// The number of newly excluded paths, and the first of them.
    excluded_count: usize,
    first_excluded_paths: Vec<String>,
}

impl DroppedPathDetector {
    pub fn new(source_tree: &SourceTree) -> Self {
        Self {
            sources: source_tree.clone().into_source_paths("/".into()),
            excluded_count: 0,
            first_excluded_paths: Vec::new(),
        }
    }

    /// Records an excluded entry for the warning about newly excluded paths, if the parent snapshots have it.
    pub fn note_excluded(
        &mut self,
        path: &Path,
        parent_entries: &[Entry],
        reason: &str,
        matcher: &ExclusionMatcher,
        report: &mut WalkReport,
    ) {
        let was_bare_mount_point =
            matcher.rejection_reason(path).is_some() && !parent_entries.iter().any(is_nonempty_directory);
        if parent_entries.is_empty() || was_bare_mount_point {
            return;
        }
        let was_within_limit =
            |entry: &Entry| matches!(entry.what, EntryContent::File { len, .. } if !matcher.is_too_large(path, len));
        // Nobody has decided to exclude a file that merely grew, so that is a problem and not a warning.
        if reason == TOO_LARGE && parent_entries.iter().any(was_within_limit) {
            let reason = "it has outgrown the policy's largest_file, and is no longer backed up";
            return report_no_longer_backed_up(path, reason, report);
        }
        self.add_newly_excluded(path);
    }

    /// Records a directory whose contents are excluded, if the parent snapshots have them.
    pub fn note_excluded_contents(&mut self, path: &Path, parent_entries: &[Entry]) {
        // Unknown omissions mean that the parent did not store its whole listing either.
        let was_fully_listed =
            |entry: &Entry| !matches!(entry.more.read("omissions", Omissions::TAG), Ok(Some(Omissions::Unknown)));
        if parent_entries.iter().any(|entry| is_nonempty_directory(entry) && was_fully_listed(entry)) {
            self.add_newly_excluded(path);
        }
    }

    fn add_newly_excluded(&mut self, path: &Path) {
        self.excluded_count += 1;
        if self.first_excluded_paths.len() < NAMED_MAX {
            self.first_excluded_paths.push(path.display().to_string());
        }
    }

    /// Warns of the newly excluded paths, at the end of the walk.
    pub fn warn_of_newly_excluded(&self, report: &WalkReport) {
        if self.first_excluded_paths.is_empty() {
            return;
        }
        let unnamed = self.excluded_count - self.first_excluded_paths.len();
        let more = if unnamed > 0 { format!(" and {unnamed} more") } else { String::new() };
        report.warn(format!(
            "These paths were backed up before, and are now excluded: {}{more}. `--dry-run` gives the reasons.",
            self.first_excluded_paths.join(", ")
        ));
    }

    /// Reports a mount point that `one_file_system` excludes, if its files were once on the file system of the source
    /// and so were backed up. Returns whether it did. This must come before its volume gets a number.
    pub fn report_if_mount_hides_data(
        &mut self,
        path: &Path,
        parent_entries: &[Entry],
        volumes: &VolumeTable,
        rules: &WalkRules,
        report: &mut WalkReport,
    ) -> bool {
        let source_volume = || volumes.number_of(rules.innermost_source()?.device);
        let was_on_source_volume = parent_entries
            .iter()
            .any(|entry| is_nonempty_directory(entry) && Some(entry.attributes.volume) == source_volume());
        // A reported mount point is stored as unsettled, so that every later backup reports it too.
        let was_reported = parent_entries.iter().any(|entry| entry.unsettled);
        let is_no_longer_backed_up = !rules.is_in_skeleton(path) && (was_on_source_volume || was_reported);
        if is_no_longer_backed_up {
            report_no_longer_backed_up(
                path,
                "it was backed up before, but is now another file system, which this backup does not enter; add it to \
                 the sources, or exclude it",
                report,
            );
        } else {
            self.note_excluded_contents(path, parent_entries);
        }
        is_no_longer_backed_up
    }

    /// Reports a symbolic link that has replaced stored data, if the backup lacks its target. Returns whether it did.
    pub fn report_if_link_replaces_data(
        &self,
        path: &Path,
        link_metadata: &Metadata,
        parent_entries: &[Entry],
        rules: &WalkRules,
        report: &mut WalkReport,
    ) -> bool {
        // A reported link is stored as `unsettled`, and is reported again until somebody recreates it.
        let is_reported_link = |entry: &Entry| entry.unsettled && entry.attributes.ctime == link_metadata.ctime;
        let nonempty_file_len =
            |entry: &Entry| if let EntryContent::File { len: len @ 1.., .. } = entry.what { Some(len) } else { None };
        let had_data = |entry: &&Entry| {
            is_nonempty_directory(entry) || nonempty_file_len(entry).is_some() || is_reported_link(entry)
        };
        let Some(replaced_entry) = parent_entries.iter().find(had_data) else { return false };

        // With a name appended, the link is one of the parents that get resolved.
        let mut target = paths::resolve_parents(&*rules.files, &path.join("_"));
        target.pop();
        // Packages and services routinely replace files by links into their own directories.
        if SYSTEM_DIRECTORIES.iter().any(|directory| target.starts_with(directory))
            && !target.starts_with(REMOVABLE_MEDIA_DIR)
        {
            return false;
        }

        let target_metadata = rules.files.stat(&target).ok();
        let target_metadata = target_metadata.as_ref();
        let is_moved = match nonempty_file_len(replaced_entry) {
            // A small file counts as moved only if the target has its length.
            Some(len) if len < MOVED_BYTES_MIN => target_metadata.is_some_and(|metadata| metadata.len == len),
            _ => true,
        };
        // A link that leads nowhere may lead to a disk that is not mounted.
        let may_have_data =
            target_metadata.is_none_or(|metadata| matches!(metadata.kind, Kind::File | Kind::Directory));
        let is_no_longer_backed_up = is_moved && may_have_data && !self.is_backed_up(&target, target_metadata, rules);
        if is_no_longer_backed_up {
            let reason = format!(
                "it was backed up before, but is now a link to {}, which this backup lacks; add that to the sources. If \
                 you do not need it, exclude the link or create it again",
                target.display()
            );
            report_no_longer_backed_up(path, &reason, report);
        }
        is_no_longer_backed_up
    }

    /// Whether this backup stores a path that has no symbolic link in it. Ignore files are not considered.
    fn is_backed_up(&self, path: &Path, metadata: Option<&Metadata>, walk_rules: &WalkRules) -> bool {
        let rules = walk_rules.matcher.rules();
        let is_dir = metadata.is_some_and(|metadata| metadata.kind == Kind::Directory);
        let is_excluded_from = |source: &Path| {
            deciding_pattern_within(&walk_rules.matcher, source, path, is_dir)
                .is_some_and(|pattern| !pattern.is_negated)
        };
        let is_on_other_device_than = |source: &Path| match (metadata, walk_rules.files.stat(source)) {
            (Some(metadata), Ok(source_metadata)) => metadata.device != source_metadata.device,
            _ => false,
        };

        let aliases = rules.aliases.iter().map(|(_, alias)| alias);
        for source in self.sources.iter().chain(aliases) {
            if !spelling::starts_with(path, source, rules.ignores_case) || is_excluded_from(source) {
                continue;
            }
            let is_skipped_mount = walk_rules.stays_on_one_file_system(path) && is_on_other_device_than(source);
            if !is_skipped_mount {
                return true;
            }
        }
        false
    }
}

/// Reports a path that an earlier backup has read, and that this one lacks although it was not deleted.
fn report_no_longer_backed_up(path: &Path, reason: &str, report: &mut WalkReport) {
    report.count_no_longer_backed_up();
    report.add_problem(path, reason);
}
