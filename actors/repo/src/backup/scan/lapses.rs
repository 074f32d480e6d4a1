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
        tree::{Entry, What},
    },
    path::{Path, PathBuf},
};

use super::{Scanner, exclusions::TOO_LARGE, kept::has_contents};
use crate::{
    backup::{plan::Plan, rules::decide_within},
    paths, spelling,
};

/// The number of newly excluded paths that the warning names. The rest are counted.
const NAMED_MAX: usize = 10;
/// A link in place of a shorter file is reported only if its target is as long. Packages replace such files by links.
const MOVED_BYTES_MIN: u64 = 1 << 20;

/// Packages and services own these directories, and replace files elsewhere by links into them.
const SYSTEM_DIRECTORIES: [&str; 6] = ["/lib", "/nix/store", "/run", "/snap", "/usr/lib", "/usr/share"];
/// Removable disks are mounted here.
const MEDIA: &str = "/run/media";

/// The state of the whole walk.
pub struct Lapses {
    sources: Vec<PathBuf>,
    /// The number of newly excluded paths, and the first of them.
    excluded_count: usize,
    excluded: Vec<String>,
}

impl Lapses {
    pub fn new(plan: &Plan) -> Self {
        Self { sources: plan.clone().sources("/".into()), excluded_count: 0, excluded: Vec::new() }
    }
}

impl Scanner {
    /// Records an excluded entry, if the parents have it.
    pub(super) fn note_excluded(&mut self, path: &Path, before: &[Entry], reason: &str) {
        if before.is_empty() {
            return;
        }
        let was_small =
            |was: &Entry| matches!(was.what, What::File { len, .. } if !self.matcher.is_too_large(path, len));
        if reason == TOO_LARGE && before.iter().any(was_small) {
            return self.report_lapse(path, "it has outgrown the policy's largest_file, and is no longer backed up");
        }
        self.add_excluded(path);
    }

    /// Records a directory whose contents are excluded, if the parents have them.
    pub(super) fn note_excluded_contents(&mut self, path: &Path, before: &[Entry]) {
        let was_listed =
            |was: &Entry| !matches!(was.more.read("omissions", Omissions::TAG), Ok(Some(Omissions::Unknown)));
        if before.iter().any(|was| has_contents(was) && was_listed(was)) {
            self.add_excluded(path);
        }
    }

    fn add_excluded(&mut self, path: &Path) {
        self.lapses.excluded_count += 1;
        if self.lapses.excluded.len() < NAMED_MAX {
            self.lapses.excluded.push(path.display().to_string());
        }
    }

    /// Warns of the newly excluded paths, at the end of the walk.
    pub(super) fn report_newly_excluded(&self) {
        let Lapses { excluded_count, excluded, .. } = &self.lapses;
        if excluded.is_empty() {
            return;
        }
        let unnamed = excluded_count - excluded.len();
        let more = if unnamed > 0 { format!(" and {unnamed} more") } else { String::new() };
        self.progress.warn(format!(
            "These paths were backed up before, and are now excluded: {}{more}. `--dry-run` gives the reasons.",
            excluded.join(", ")
        ));
    }

    /// Reports a mount point that `one_file_system` excludes, if its files were once on the file system of the source.
    /// Returns whether it did. This must come before its volume gets a number.
    pub(super) fn report_new_mount(&mut self, path: &Path, before: &[Entry]) -> bool {
        let local = || self.volumes.known(self.within.last()?.device);
        let was_local = before.iter().any(|was| has_contents(was) && Some(was.attributes.volume) == local());
        let is_lapsed = self.skeleton_at(path).is_none() && (was_local || before.iter().any(|was| was.unsettled));
        if is_lapsed {
            self.report_lapse(
                path,
                "it was backed up before, but is now another file system, which this backup does not enter; add it to \
                 the sources, or exclude it",
            );
        } else {
            self.note_excluded_contents(path, before);
        }
        is_lapsed
    }

    /// Reports a symbolic link that has replaced stored data, if the backup lacks its target. Returns whether it did.
    pub(super) fn report_new_link(&mut self, path: &Path, link: &Metadata, before: &[Entry]) -> bool {
        let is_marked = |was: &Entry| was.unsettled && was.attributes.ctime == link.ctime;
        let file_len = |was: &Entry| if let What::File { len: len @ 1.., .. } = was.what { Some(len) } else { None };
        let Some(was) = before.iter().find(|was| has_contents(was) || file_len(was).is_some() || is_marked(was)) else {
            return false;
        };

        // With a name appended, the link is one of the parents that get resolved.
        let mut target = paths::resolve_parents(&*self.files, &path.join("_"));
        target.pop();
        if SYSTEM_DIRECTORIES.iter().any(|directory| target.starts_with(directory)) && !target.starts_with(MEDIA) {
            return false;
        }

        let found = self.files.stat(&target).ok();
        let is_moved = match file_len(was) {
            // A small file counts as moved only if the target has its length.
            Some(len) if len < MOVED_BYTES_MIN => found.as_ref().is_some_and(|found| found.len == len),
            _ => true,
        };
        // A link that leads nowhere may lead to a disk that is not mounted.
        let may_have_data = found.as_ref().is_none_or(|found| matches!(found.kind, Kind::File | Kind::Directory));
        let is_lapsed = is_moved && may_have_data && !self.is_in_sources(&target, found.as_ref());
        if is_lapsed {
            let reason = format!(
                "it was backed up before, but is now a link to {}, which this backup lacks; add that to the sources. If \
                 you do not need it, exclude the link or create it again",
                target.display()
            );
            self.report_lapse(path, &reason);
        }
        is_lapsed
    }

    /// Whether this backup stores a path that has no symbolic link in it. Ignore files are not considered.
    fn is_in_sources(&self, path: &Path, found: Option<&Metadata>) -> bool {
        let rules = self.matcher.rules();
        let is_dir = found.is_some_and(|found| found.kind == Kind::Directory);
        let is_excluded = |source: &Path| {
            decide_within(&self.matcher, source, path, is_dir).is_some_and(|pattern| !pattern.is_negated)
        };
        let is_on_other_device = |source: &Path| match (found, self.files.stat(source)) {
            (Some(found), Ok(of_source)) => found.device != of_source.device,
            _ => false,
        };

        let aliases = rules.aliases.iter().map(|(_, alias)| alias);
        for source in self.lapses.sources.iter().chain(aliases) {
            if !spelling::starts_with(path, source, rules.ignores_case) || is_excluded(source) {
                continue;
            }
            let is_skipped_mount = self.is_one_file_system(path) && is_on_other_device(source);
            if !is_skipped_mount {
                return true;
            }
        }
        false
    }

    fn report_lapse(&mut self, path: &Path, reason: &str) {
        self.skipped.shortfall.lapsed += 1;
        self.problem(path, reason);
    }
}
