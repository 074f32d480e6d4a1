//! Directories that are renamed or moved while the walk runs.
//!
//! The walk lists each directory once, so it would miss a subdirectory that gets another name before it is visited. It
//! therefore lists a directory again when there is a sign of such a change, and looks for new names of directories that
//! are older than the walk. Trees are sorted, so only a name that is still ahead can be backed up. Any other is
//! reported.
//!
//! A directory that was moved further away cannot be told from a deleted one. It causes only a warning, because
//! temporary directories vanish all the time.
//!
//! Invariant: every sign comes from data that the walk has anyway, so an unchanged tree costs no system call.

use std::sync::Arc;

use env::{
    Clock,
    files::{Directory, FileTime, Kind, Metadata, Name, Names},
};
use protocol::{
    codec::blob::Blob,
    format::tree::{Branch, Entry},
    path::{OsStr, OsStrExt as _, PathBuf},
    time::UnixMillis,
};

use super::DirectoryStack;
use crate::{
    backup::{
        parents::cursor::{NextParentName, ParentLookup},
        scan::{
            exclusions::WalkRules, is_directory, is_nonempty_directory, output::report::WalkReport,
            prefetch::PrefetchControl,
        },
    },
    paths,
};

/// The number of times that a directory is listed again to pick up names. A last listing only reports them.
const RELISTINGS_MAX: u32 = 4;
/// The number of visited directories that are remembered, in 8 MiB. A later one may be reported although it was stored.
const VISITED_MAX: usize = 1 << 20;
/// The number of vanished directories that are remembered.
const VANISHED_MAX: usize = 1000;
/// The number of them that the warning names.
const NAMED_MAX: usize = 10;
/// A directory that was created this shortly before the walk is probably a temporary one that gets its final name.
const TEMPORARY_SECS: i64 = 60;
const MOVED_TOO_LATE: &str = "it got this name during the backup, too late to be included; run the backup again";

/// The directories that the whole walk has entered, missed, or found under a new name.
pub struct DirectoryMoves {
    clock: Arc<dyn Clock>,
    walk_started_at: FileTime,
    /// The identities of the directories that were entered. It is searched only when one seems to have moved.
    visited_identities: Vec<u64>,
    vanished: Vec<VanishedDirectory>,
    /// For each directory that was picked up and whose old name is unknown, the directory that contains it.
    picked_up_in: Vec<PathBuf>,
}

/// A directory that the walk expected and did not find.
struct VanishedDirectory {
    path: PathBuf,
    /// Its identity, if a parent snapshot has it.
    identity: Option<u64>,
    /// Whether the walk has listed it. Otherwise it may have been deleted at any time since the parent snapshot.
    was_listed: bool,
}

/// The state of one open directory.
pub struct MoveWatch {
    device: u64,
    /// Whether its entries changed between the start of the walk and its listing.
    changed_before_listing: bool,
    /// Whether a directory may have been moved into it since its last listing.
    is_listing_stale: bool,
    relistings: u32,
}

impl DirectoryMoves {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let began = file_time(clock.now());
        Self {
            clock,
            walk_started_at: began,
            visited_identities: Vec::new(),
            vanished: Vec::new(),
            picked_up_in: Vec::new(),
        }
    }

    fn add_vanished(&mut self, vanished: VanishedDirectory) {
        if self.vanished.len() < VANISHED_MAX {
            self.vanished.push(vanished);
        }
    }

    /// Whether a directory without an identity was probably renamed: its parent has gained as many as it has lost.
    fn seems_renamed(&self, vanished: &VanishedDirectory) -> bool {
        let parent = vanished.path.parent();
        let gained_count = self.picked_up_in.iter().filter(|path| Some(path.as_path()) == parent).count();
        let lost_siblings =
            self.vanished.iter().filter(|other| other.identity.is_none() && other.path.parent() == parent);
        gained_count > 0 && gained_count >= lost_siblings.count()
    }

    /// Starts to watch the directory just entered for subdirectories that are moved during the walk. If it has changed
    /// since the walk began, a directory may have been moved out of it, so the open ones are listed again later.
    pub fn watch_current_directory(&mut self, metadata: &Metadata, stack: &mut DirectoryStack) {
        if self.visited_identities.len() < VISITED_MAX {
            self.visited_identities.extend(directory_identity(metadata.device, metadata.inode));
        }
        // A time in the future comes from a wrong clock.
        let is_modified =
            metadata.mtime >= self.walk_started_at && metadata.mtime <= file_time(self.clock.now().plus_secs(1));
        if is_modified {
            mark_listings_stale(stack);
        }
        if let Some(frame) = stack.current_mut() {
            frame.move_watch = Some(MoveWatch {
                device: metadata.device,
                changed_before_listing: is_modified,
                is_listing_stale: false,
                relistings: 0,
            });
        }
    }

    /// Handles a name that the current directory has listed, and that is gone. If it was a directory, this looks for
    /// its new name.
    pub fn note_vanished(
        &mut self,
        name: &Blob,
        parent_entries: &[Entry],
        stack: &mut DirectoryStack,
        rules: &WalkRules,
        prefetch: &mut PrefetchControl,
        report: &mut WalkReport,
    ) {
        mark_listings_stale(stack);
        let Some(frame) = stack.current() else { return };
        let Some(watch) = &frame.move_watch else { return };
        let stored_directory = parent_entries.iter().find(|entry| is_directory(entry));
        let was_directory = stored_directory.is_some()
            || frame.pending_names.all_names().contains_directory(OsStr::from_bytes(&name.0));
        if !was_directory {
            return;
        }
        let identity = stored_directory.and_then(|entry| directory_identity(watch.device, entry.attributes.inode));
        self.add_vanished(VanishedDirectory { path: stack.path_of(name), identity, was_listed: true });
        // It may have moved into a directory that the prefetcher has already listed.
        prefetch.stop();
        if watch.relistings < RELISTINGS_MAX {
            self.list_again(stack, rules, report);
        }
    }

    /// If the current directory changed during the walk but before its listing, records the subdirectories that only
    /// the parent snapshots have, up to the next listed name. Returns a node if that must be supplied first.
    pub fn note_removed_directories(
        &mut self,
        stack: &mut DirectoryStack,
        prefetch: &mut PrefetchControl,
    ) -> Option<Branch> {
        let (frame, current_path) = stack.current_with_path_mut()?;
        let device = frame.move_watch.as_ref().filter(|watch| watch.changed_before_listing)?.device;
        let next_listed_name = frame.pending_names.peek();
        loop {
            let name = match frame.parent_cursor.next_name_after(&frame.last_parent_name) {
                NextParentName::Name(name) if next_listed_name.as_ref().is_none_or(|listed| name < *listed) => name,
                NextParentName::Name(_) | NextParentName::End => return None,
                NextParentName::NeedsNode(branch) => return Some(branch),
            };
            let parent_entries = match frame.parent_cursor.lookup(&name) {
                ParentLookup::Found(entries) => entries,
                ParentLookup::NeedsNode(branch) => return Some(branch),
            };
            // After a new lease, the parent cursor starts over and repeats names that were already visited.
            let is_listed = frame.pending_names.all_names().contains(OsStr::from_bytes(&name.0));
            if !is_listed && let Some(removed) = parent_entries.iter().find(|entry| is_nonempty_directory(entry)) {
                let identity = directory_identity(device, removed.attributes.inode);
                self.add_vanished(VanishedDirectory {
                    path: paths::join(current_path, &name),
                    identity,
                    was_listed: false,
                });
                // It may have moved into a directory that the prefetcher has already listed.
                prefetch.stop();
            }
            frame.last_parent_name = name;
        }
    }

    /// Lists the current directory again before it is left, if a directory may have been moved into it. Returns whether
    /// that has added names to visit.
    pub fn pick_up_last_moves(
        &mut self,
        stack: &mut DirectoryStack,
        rules: &WalkRules,
        report: &mut WalkReport,
    ) -> bool {
        let is_listing_stale =
            stack.current().and_then(|frame| frame.move_watch.as_ref()).is_some_and(|watch| watch.is_listing_stale);
        if !is_listing_stale {
            return false;
        }
        self.list_again(stack, rules, report);
        stack.current().is_some_and(|frame| frame.pending_names.peek().is_some())
    }

    /// Warns of the vanished directories that the finished walk has not met under another name.
    pub fn warn_of_vanished_directories(&mut self, report: &WalkReport) {
        if self.vanished.is_empty() {
            return;
        }

        self.visited_identities.sort_unstable();
        // Those that an earlier backup has seen are less likely to be temporary, so they are named first.
        self.vanished.sort_by_key(|vanished| vanished.identity.is_none());
        let missing = self.vanished.iter().filter(|vanished| match vanished.identity {
            Some(identity) => self.visited_identities.binary_search(&identity).is_err(),
            None => !self.seems_renamed(vanished),
        });
        let (listed, unlisted): (Vec<&VanishedDirectory>, Vec<&VanishedDirectory>) =
            missing.partition(|vanished| vanished.was_listed);

        if let Some(names) = join_first_paths(&listed) {
            report.warn(format!(
                "These directories were gone when the backup came to them: {names}. If one was moved during the \
                 backup, the snapshot may lack its files; run the backup again."
            ));
        }
        if let Some(names) = join_first_paths(&unlisted) {
            report.warn(format!(
                "These directories were deleted or moved at some time since the previous backup: {names}. This needs \
                 no action, unless one was moved while this backup ran; its files may then be missing until the next."
            ));
        }
    }

    /// Lists the current directory again, and picks up the directories that were moved into it. Those that come too
    /// late are reported when nothing is left to visit, so that each is reported once.
    fn list_again(&mut self, stack: &mut DirectoryStack, rules: &WalkRules, report: &mut WalkReport) {
        let moved_in = self.find_moved_in(stack, rules);
        let Some((frame, current_path)) = stack.current_with_path_mut() else { return };
        let Some(watch) = &mut frame.move_watch else { return };
        let may_pick_up = watch.relistings < RELISTINGS_MAX;
        watch.relistings += 1;

        // A tree is sorted, so only a name that is still ahead of the walk can be added to it.
        let can_visit =
            |moved: &MovedDirectory| may_pick_up && !frame.pending_names.is_past(OsStr::from_bytes(&moved.name.0));
        let (picked_up, too_late): (Vec<_>, Vec<_>) = moved_in.into_iter().partition(can_visit);
        for moved in &picked_up {
            if !moved.matches_vanished && self.picked_up_in.len() < VANISHED_MAX {
                self.picked_up_in.push(current_path.into());
            }
        }
        if !picked_up.is_empty() {
            let names: Names = picked_up.iter().map(|moved| OsStr::from_bytes(&moved.name.0)).collect();
            frame.pending_names.add_directories(&names);
        }

        // While names are left to visit, another listing will follow.
        watch.is_listing_stale = frame.pending_names.peek().is_some();
        if watch.is_listing_stale {
            return;
        }

        for moved in &too_late {
            // A name that is visited and not stored counts as omitted, so `restore --delete` spares it.
            frame.omitted_names.begin_visit(&moved.name);
        }
        for moved in too_late {
            let path = paths::join(current_path, &moved.name);
            // A young directory is probably a temporary one that got its final name. Without a birth time, a fresh copy
            // by `tar` or `rsync` looks old too. Both cases cause only a warning.
            let is_old = moved.created_at.secs.saturating_add(TEMPORARY_SECS) < self.walk_started_at.secs;
            let is_certainly_moved = moved.has_birth_time || moved.matches_vanished;
            if is_old && is_certainly_moved {
                report.add_problem(&path, MOVED_TOO_LATE);
            } else {
                report.warn(format!("{} is not in the snapshot: {MOVED_TOO_LATE}.", path.display()));
            }
        }
    }

    /// The unvisited directories that are older than the walk, and that the current directory did not list before.
    fn find_moved_in(&self, stack: &DirectoryStack, rules: &WalkRules) -> Vec<MovedDirectory> {
        let Some(frame) = stack.current() else { return Vec::new() };
        let Some(current_dir) = frame.directory.as_deref() else { return Vec::new() };
        let Some(watch) = &frame.move_watch else { return Vec::new() };
        // The vanished directories are named even if this listing fails.
        let mut listing = current_dir.names().unwrap_or_default();
        listing.sort();
        let new_names = listing.iter().filter(|name| !frame.pending_names.all_names().contains(name));
        let included_names = new_names
            .filter(|name| rules.exclusion_by_pattern(current_dir, &stack.current_path().join(name)).is_none());
        included_names.filter_map(|name| self.recognize_moved(current_dir, watch.device, name)).collect()
    }

    /// Describes a new name if it seems to be a moved directory: one that is older than the walk, and not visited yet.
    fn recognize_moved(&self, parent_dir: &dyn Directory, device: u64, name: &OsStr) -> Option<MovedDirectory> {
        let metadata = parent_dir.stat_cached(Name::new(name).ok()?).ok()?;
        // A rename changes neither time, and cannot cross file systems.
        let created_at = metadata.birth.unwrap_or(metadata.mtime);
        let identity = directory_identity(device, metadata.inode);
        let is_moved = metadata.kind == Kind::Directory
            && metadata.device == device
            && created_at < self.walk_started_at
            && identity.is_none_or(|identity| !self.visited_identities.contains(&identity));
        is_moved.then(|| MovedDirectory {
            name: paths::to_blob(name),
            created_at,
            has_birth_time: metadata.birth.is_some(),
            matches_vanished: identity.is_some() && self.vanished.iter().any(|vanished| vanished.identity == identity),
        })
    }
}

/// Marks every watched open directory for another listing, because a directory may have been moved into any of them.
fn mark_listings_stale(stack: &mut DirectoryStack) {
    for watch in stack.frames_mut().iter_mut().filter_map(|frame| frame.move_watch.as_mut()) {
        watch.is_listing_stale = true;
    }
}

/// A directory that was moved into the current one.
struct MovedDirectory {
    name: Blob,
    created_at: FileTime,
    /// Without one, its creation time is the modification time, which is old in a new copy by `tar` or `rsync` too.
    has_birth_time: bool,
    /// Whether it is known to be one of the vanished directories.
    matches_vanished: bool,
}

/// The first paths of `directories`, or `None` if there are none.
fn join_first_paths(directories: &[&VanishedDirectory]) -> Option<String> {
    let first_paths: Vec<String> =
        directories.iter().take(NAMED_MAX).map(|vanished| vanished.path.display().to_string()).collect();
    let others = if directories.len() > NAMED_MAX { " and others" } else { "" };
    (!first_paths.is_empty()).then(|| format!("{}{others}", first_paths.join(", ")))
}

/// A number that identifies a directory across a rename. Some file systems have no inode numbers.
fn directory_identity(device: u64, inode: u64) -> Option<u64> {
    /// Spreads device numbers, which are small, over all bits.
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    (!matches!(inode, 0 | u64::MAX)).then(|| inode ^ device.wrapping_mul(MULTIPLIER))
}

fn file_time(time: UnixMillis) -> FileTime {
    FileTime { secs: (time.0 / 1000).cast_signed(), nanos: (time.0 % 1000) as u32 * 1_000_000 }
}
