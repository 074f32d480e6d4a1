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

use env::files::{Directory, FileTime, Kind, Metadata, Name, Names};
use protocol::{
    codec::blob::Blob,
    format::tree::{Branch, Entry, What},
    path::{OsStr, OsStrExt as _, PathBuf},
    time::UnixMillis,
};

use super::Scanner;
use crate::{
    backup::parent::{Before, Next},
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
const MOVED: &str = "it got this name during the backup, too late to be included; run the backup again";

/// The state of the whole walk.
pub struct Moves {
    began: FileTime,
    /// The identities of the directories that were entered. It is searched only when one seems to have moved.
    visited: Vec<u64>,
    vanished: Vec<Vanished>,
    /// For each directory that was picked up and whose old name is unknown, the directory that holds it.
    picked_up_in: Vec<PathBuf>,
}

/// A directory that the walk expected and did not find.
struct Vanished {
    path: PathBuf,
    /// Its identity, if a parent snapshot has it.
    identity: Option<u64>,
    /// Whether the walk has listed it. Otherwise it may have been deleted at any time since the parent snapshot.
    was_listed: bool,
}

/// The state of one open directory.
pub struct Watch {
    device: u64,
    /// Whether its entries changed between the start of the walk and its listing.
    is_modified: bool,
    /// Whether a directory may have been moved into it since its last listing.
    is_stale: bool,
    relistings: u32,
}

impl Moves {
    pub fn new(began: UnixMillis) -> Self {
        Self { began: file_time(began), visited: Vec::new(), vanished: Vec::new(), picked_up_in: Vec::new() }
    }

    fn add_vanished(&mut self, vanished: Vanished) {
        if self.vanished.len() < VANISHED_MAX {
            self.vanished.push(vanished);
        }
    }

    /// Whether a directory without an identity was probably renamed: its parent has gained as many as it has lost.
    fn seems_renamed(&self, gone: &Vanished) -> bool {
        let parent = gone.path.parent();
        let gained = self.picked_up_in.iter().filter(|path| Some(path.as_path()) == parent).count();
        let lost = self.vanished.iter().filter(|other| other.identity.is_none() && other.path.parent() == parent);
        gained > 0 && gained >= lost.count()
    }
}

impl Scanner {
    /// Starts to watch the directory that the walk has just listed and entered.
    pub(super) fn watch_for_moves(&mut self, metadata: &Metadata) {
        if self.moves.visited.len() < VISITED_MAX {
            self.moves.visited.extend(identity(metadata.device, metadata.inode));
        }
        // A time in the future comes from a wrong clock.
        let is_modified =
            metadata.mtime >= self.moves.began && metadata.mtime <= file_time(self.clock.now().plus_secs(1));
        if is_modified {
            self.mark_listings_stale();
        }
        if let Some(frame) = self.stack.last_mut() {
            frame.watch = Some(Watch { device: metadata.device, is_modified, is_stale: false, relistings: 0 });
        }
    }

    /// Handles a name that the current directory has listed, and that is gone. `before` is from the parents.
    pub(super) fn note_vanished(&mut self, name: &Blob, before: &[Entry]) {
        self.mark_listings_stale();
        let Some(frame) = self.stack.last() else { return };
        let Some(watch) = &frame.watch else { return };
        let was = before.iter().find(|was| matches!(was.what, What::Directory { .. }));
        if was.is_none() && !frame.waiting.names().has_directory(OsStr::from_bytes(&name.0)) {
            return;
        }
        let identity = was.and_then(|was| identity(watch.device, was.attributes.inode));
        self.moves.add_vanished(Vanished { path: paths::join(&self.path, name), identity, was_listed: true });
        // It may have moved into a directory that was listed ahead.
        self.prefetcher = None;
        if watch.relistings < RELISTINGS_MAX {
            self.list_again();
        }
    }

    /// If the current directory changed during the walk but before its listing, records the subdirectories that only
    /// the parents have, up to the next listed name. Returns a node if that must be supplied first.
    pub(super) fn note_removed_directories(&mut self) -> Option<Branch> {
        let frame = self.stack.last_mut()?;
        let device = frame.watch.as_ref().filter(|watch| watch.is_modified)?.device;
        let upcoming = frame.waiting.peek();
        loop {
            let name = match frame.parents.next_after(&frame.passed) {
                Next::Name(name) if upcoming.as_ref().is_none_or(|upcoming| name < *upcoming) => name,
                Next::Name(_) | Next::End => return None,
                Next::Needs(branch) => return Some(branch),
            };
            let before = match frame.parents.lookup(&name) {
                Before::Found(before) => before,
                Before::Needs(branch) => return Some(branch),
            };
            // A new lease starts the parents anew, so they repeat the names that were visited.
            let is_listed = frame.waiting.names().has(OsStr::from_bytes(&name.0));
            let has_contents = |was: &&Entry| matches!(&was.what, What::Directory { content } if !content.is_empty());
            if !is_listed && let Some(was) = before.iter().find(has_contents) {
                let identity = identity(device, was.attributes.inode);
                self.moves.add_vanished(Vanished { path: paths::join(&self.path, &name), identity, was_listed: false });
                self.prefetcher = None;
            }
            frame.passed = name;
        }
    }

    /// Looks for moved directories before the current one is left. Returns whether it has names to visit again.
    pub(super) fn pick_up_last_moves(&mut self) -> bool {
        if !self.stack.last().and_then(|frame| frame.watch.as_ref()).is_some_and(|watch| watch.is_stale) {
            return false;
        }
        self.list_again();
        self.stack.last().is_some_and(|frame| frame.waiting.peek().is_some())
    }

    /// Warns of the vanished directories that the finished walk has not met under another name.
    pub(super) fn report_vanished_directories(&mut self) {
        if self.moves.vanished.is_empty() {
            return;
        }

        self.moves.visited.sort_unstable();
        // Those that an earlier backup has seen are less likely to be temporary.
        self.moves.vanished.sort_by_key(|gone| gone.identity.is_none());
        let moves = &self.moves;
        let missing = moves.vanished.iter().filter(|gone| match gone.identity {
            Some(identity) => moves.visited.binary_search(&identity).is_err(),
            None => !moves.seems_renamed(gone),
        });
        let (listed, unlisted): (Vec<&Vanished>, Vec<&Vanished>) = missing.partition(|gone| gone.was_listed);

        if let Some(names) = name_some(&listed) {
            self.progress.warn(format!(
                "These directories were gone when the backup came to them: {names}. If one was moved during the \
                 backup, the snapshot may lack its files; run the backup again."
            ));
        }
        if let Some(names) = name_some(&unlisted) {
            self.progress.warn(format!(
                "These directories were deleted or moved at some time since the previous backup: {names}. This needs \
                 no action, unless one was moved while this backup ran; its files may then be missing until the next."
            ));
        }
    }

    /// Marks every watched open directory for another listing, because a directory may have been moved into any of
    /// them.
    fn mark_listings_stale(&mut self) {
        for watch in self.stack.iter_mut().filter_map(|frame| frame.watch.as_mut()) {
            watch.is_stale = true;
        }
    }

    /// Lists the current directory again, and picks up the directories that were moved into it. Those that come too
    /// late are reported when nothing is left to visit, so that each is reported once.
    fn list_again(&mut self) {
        let moved = self.moved_here();
        let Some(frame) = self.stack.last_mut() else { return };
        let Some(watch) = &mut frame.watch else { return };
        let may_pick_up = watch.relistings < RELISTINGS_MAX;
        watch.relistings += 1;

        let (ahead, late): (Vec<_>, Vec<_>) = moved
            .into_iter()
            .partition(|moved| may_pick_up && !frame.waiting.is_past(OsStr::from_bytes(&moved.name.0)));
        for _ in ahead.iter().filter(|moved| !moved.has_vanished) {
            if self.moves.picked_up_in.len() < VANISHED_MAX {
                self.moves.picked_up_in.push(self.path.clone());
            }
        }
        if !ahead.is_empty() {
            let names: Names = ahead.iter().map(|moved| OsStr::from_bytes(&moved.name.0)).collect();
            frame.waiting.add_directories(&names);
        }

        watch.is_stale = frame.waiting.peek().is_some();
        if watch.is_stale {
            return;
        }

        for moved in late.iter() {
            frame.omitted.visit(&moved.name);
        }
        for moved in late {
            let path = paths::join(&self.path, &moved.name);
            let is_old = moved.created.secs.saturating_add(TEMPORARY_SECS) < self.moves.began.secs;
            if is_old && (moved.has_birth_time || moved.has_vanished) {
                self.problem(&path, MOVED);
            } else {
                self.progress.warn(format!("{} is not in the snapshot: {MOVED}.", path.display()));
            }
        }
    }

    /// The unvisited directories that are older than the walk, and that the current directory did not list before.
    fn moved_here(&self) -> Vec<Moved> {
        let Some(frame) = self.stack.last() else { return Vec::new() };
        let Some(here) = &frame.directory else { return Vec::new() };
        let Some(watch) = &frame.watch else { return Vec::new() };
        // The vanished directories are named even if this listing fails.
        let mut names = here.names().unwrap_or_default();
        names.sort();
        let new_names = names.iter().filter(|name| !frame.waiting.names().has(name));
        new_names.filter_map(|name| self.examine_new_name(&**here, watch.device, name)).collect()
    }

    /// Describes a new name in `here` if it seems to be a moved directory: one that is older than the walk, not
    /// excluded and not visited yet.
    fn examine_new_name(&self, here: &dyn Directory, device: u64, name: &OsStr) -> Option<Moved> {
        let path = self.path.join(name);
        if self.exclusion_by_pattern(here, &path, &self.sources).is_some() {
            return None;
        }
        let found = here.stat_cached(Name::new(name).ok()?).ok()?;
        // A rename changes neither time, and cannot cross file systems.
        let created = found.birth.unwrap_or(found.mtime);
        let identity = identity(device, found.inode);
        let is_moved = found.kind == Kind::Directory
            && found.device == device
            && created < self.moves.began
            && identity.is_none_or(|identity| !self.moves.visited.contains(&identity));
        is_moved.then(|| Moved {
            name: paths::blob(name),
            created,
            has_birth_time: found.birth.is_some(),
            has_vanished: identity.is_some() && self.moves.vanished.iter().any(|gone| gone.identity == identity),
        })
    }
}

/// A directory that was moved into the current one.
struct Moved {
    name: Blob,
    created: FileTime,
    /// Without one, `created` is the modification time, which is old in a new copy by `tar` or `rsync` too.
    has_birth_time: bool,
    /// Whether it is known to be one of the vanished directories.
    has_vanished: bool,
}

/// The first paths of `directories`, or `None` if there are none.
fn name_some(directories: &[&Vanished]) -> Option<String> {
    let named: Vec<String> = directories.iter().take(NAMED_MAX).map(|gone| gone.path.display().to_string()).collect();
    let others = if directories.len() > NAMED_MAX { " and others" } else { "" };
    (!named.is_empty()).then(|| format!("{}{others}", named.join(", ")))
}

/// A number that identifies a directory across a rename. Some file systems have no inode numbers.
fn identity(device: u64, inode: u64) -> Option<u64> {
    /// Spreads device numbers, which are small, over all bits.
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    (!matches!(inode, 0 | u64::MAX)).then(|| inode ^ device.wrapping_mul(MULTIPLIER))
}

fn file_time(time: UnixMillis) -> FileTime {
    FileTime { secs: (time.0 / 1000).cast_signed(), nanos: (time.0 % 1000) as u32 * 1_000_000 }
}
