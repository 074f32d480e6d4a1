//! Directory traversal: visits each entry, and leaves each directory after its last one.

use std::{io, ops::ControlFlow, sync::Arc};

use env::files::{Directory, Kind, Metadata, Name, Xattr};
use patterns::ANY_NAME;
use protocol::{
    codec::blob::Blob,
    format::{
        manifest::Omissions,
        tree::{self, Entry, What},
    },
    path::{Path, PathBuf},
    system::System,
};

use super::{
    Need, Scanner, Step, describe,
    frame::{Frame, NamedSource, Waiting},
    prefetch::{Detail, Prefetched},
    unchanged_files::Reuse,
    xattrs_len,
};
use crate::{
    backup::{batch::Item, parent::Before, plan::Plan},
    paths,
};

/// The limit, for each directory, on names that are rechecked because they were listed but not found.
pub(super) const UNFOUND_MAX: usize = 1000;
/// The problem reported for such a name.
pub(super) const UNFOUND: &str = "its directory lists it, and nothing is found by that name: is the disk damaged, or \
    mounted with another character set than it was written with?";
/// The problem reported for an entry that exists but is not found when opened, such as a failed automount.
pub(super) const UNREACHABLE: &str = "it cannot be opened; check that its disk or file server is online";

impl Scanner {
    /// Opens the root directory.
    pub(super) fn start(&mut self, plan: Plan, parents: Vec<tree::Directory>) {
        let mut has_all_names = true;
        let mut fully_listed = None;
        let (directory, waiting) = if plan.is_source {
            let path = self.path.clone();
            let listed = self.files.directory(&path).and_then(|directory| {
                let metadata = directory.metadata()?;
                self.enter_source(&path, metadata.device, false);
                Ok((self.list(&path, &*directory, &metadata, None)?, directory, metadata))
            });
            match listed {
                Ok(((names, has_all), directory, metadata)) => {
                    has_all_names = has_all;
                    let xattrs = self.xattrs(&path, directory.xattrs());
                    let attributes = self.attributes(&metadata);
                    let flags = directory.flags();
                    let root = Entry { attributes, xattrs, ..Entry::default() }.with_flags(self.system, flags);
                    self.item(Item::Root(root), 0);
                    fully_listed = has_all.then_some(metadata);
                    (Some(directory), Waiting::listed(names, plan.names))
                }
                Err(error) => {
                    self.problem(&path, describe(&error));
                    has_all_names = false;
                    (None, Waiting::named(plan.names))
                }
            }
        } else {
            (None, Waiting::named(plan.names))
        };

        self.push_frame(directory, waiting, parents);
        self.note_listing(has_all_names);
        if let Some(metadata) = fully_listed {
            self.watch_for_moves(&metadata);
            self.allow_prefetch(metadata.device, false);
        }
    }

    /// Records whether the walk visits all names of the directory that it has just entered.
    pub(super) fn note_listing(&mut self, has_all_names: bool) {
        if let Some(frame) = self.stack.last_mut().filter(|_| !has_all_names) {
            frame.omitted.set_unknown();
        }
    }

    /// The directory being walked.
    pub(super) fn here(&self) -> io::Result<Arc<dyn Directory>> {
        match self.stack.last().and_then(|frame| frame.directory.clone()) {
            Some(directory) => Ok(directory),
            None => self.files.directory(&self.path),
        }
    }

    /// Visits the next name of the current directory. Returns `Some` if the step ends here.
    pub(super) fn walk(&mut self) -> Option<Step> {
        self.previous = None;
        if let ControlFlow::Break(step) = self.keep_next() {
            return step;
        }
        if let ControlFlow::Break(step) = self.keep_next_journal() {
            return step;
        }
        if let Some(branch) = self.note_removed_directories() {
            return self.request_names(branch);
        }

        self.adjust_prefetcher();
        let frame = self.stack.last_mut()?;
        let Some(name) = frame.waiting.peek() else {
            if !self.pick_up_last_moves() {
                self.leave();
            }
            return None;
        };

        // Do not advance past the name until its parent nodes have been supplied.
        let before = match frame.parents.lookup(&name) {
            Before::Found(entries) => entries,
            Before::Needs(branch) => return self.request_names(branch),
        };
        frame.retained += u64::from(!before.is_empty());
        let named_source = frame.waiting.pass(&name);
        frame.omitted.visit(&name);
        if frame.kept.is_some() {
            frame.passed = name.clone();
        }
        let path = paths::join(&self.path, &name);
        self.progress.access(Some(&path));
        let Prefetched { metadata: prefetched, detail } = self.take_prefetched(&path);

        let here = self.here();
        let is_named =
            named_source.as_ref().is_some_and(|named_source| named_source.plan.is_source || !named_source.is_listed);
        let listed = here.as_ref().ok().filter(|_| !is_named);
        let exclusion = listed.and_then(|here| self.exclusion_of_listed(&**here, &path, !before.is_empty()));
        if named_source.is_none()
            && let Ok(here) = &here
        {
            if let Some(reason) = &exclusion {
                self.skipped.excluded += 1;
                self.note_excluded(&path, &before, reason);
                self.report_excluded(&**here, &path, reason);
                return None;
            }
            if prefetched.is_none()
                && let Some(metadata) = self.excluded_mount(&**here, &path)
            {
                self.mount_point(path, name, &metadata, &before);
                return None;
            }
        }

        let stat_result =
            here.and_then(|here| self.stat_entry(&*here, &name, prefetched).map(|metadata| (here, metadata)));
        match (stat_result, named_source) {
            (Ok((here, metadata)), Some(NamedSource { plan, .. })) if is_named => {
                self.visit_named(&*here, path, name, plan, metadata, before);
            }
            (Ok((here, metadata)), named_source) => {
                let exclusion = exclusion.or_else(|| self.exclusion_by_metadata(&*here, &path, &metadata));
                self.skipped.excluded += u64::from(exclusion.is_some());
                match (named_source.map(|named_source| named_source.plan), exclusion) {
                    // It leads to a source, which is walked all the same.
                    (Some(plan), Some(reason)) => {
                        self.report_emptied(&path, None, &reason);
                        self.visit_named(&*here, path, name, plan, metadata, before);
                    }
                    (None, Some(reason)) => {
                        self.note_excluded(&path, &before, &reason);
                        self.report_excluded(&*here, &path, &reason);
                    }
                    (plan, None) => self.visit(&*here, path, name, plan.unwrap_or_default(), metadata, before, detail),
                }
            }
            (Err(error), Some(NamedSource { plan, .. })) => self.unstatted_source(path, plan, &before, &error),
            (Err(error), None) => self.unstatted(&path, name, &before, &error),
        }
        None
    }

    /// Supplies a node to the parents of the current directory if it was read ahead, and otherwise asks for it.
    pub(super) fn request_names(&mut self, branch: tree::Branch) -> Option<Step> {
        let Some(names) = self.ahead.take(&branch) else { return Some(Step::Need(Need::Names(branch))) };
        self.stack.last_mut()?.parents.supply(Some(names));
        None
    }

    /// Reports names that are still listed but cannot be looked up, and counts the rest as vanished.
    fn report_unfound(&mut self) {
        let unfound = self.stack.last_mut().map(|frame| std::mem::take(&mut frame.unfound)).unwrap_or_default();
        if unfound.is_empty() {
            return;
        }

        let count = unfound.len();
        let still_listed = self.still_listed(unfound);
        self.skipped.vanished += (count - still_listed.len()) as u64;
        for name in still_listed {
            self.problem(&paths::join(&self.path, &name), UNFOUND);
        }
    }

    /// Those of the names that the current directory goes on listing, although they cannot be looked up.
    pub(super) fn still_listed(&self, mut unfound: Vec<Blob>) -> Vec<Blob> {
        // A file that is often recreated may hit this race once, but is unlikely to do so twice.
        for _ in 0..2 {
            if unfound.is_empty() {
                break;
            }
            let listed = self.here().and_then(|here| here.names().map(|names| (here, names)));
            let Ok((here, mut names)) = listed else { break };
            names.sort();
            unfound
                .retain(|name| paths::name(name).is_ok_and(|name| names.has(name.as_os()) && here.stat(name).is_err()));
        }
        unfound
    }

    /// Closes the directory being walked.
    pub(super) fn leave(&mut self) {
        self.report_unfound();
        if let Some(count @ 1..) = self.stack.last().map(Frame::displaced) {
            self.item(Item::Displaced(count), 0);
        }
        if let Some(count @ 1..) = self.stack.last().map(|frame| frame.cloud_only) {
            self.item(Item::CloudOnly(count), 0);
        }
        if let Some(omissions) = self.stack.pop().and_then(|frame| frame.omitted.finish()) {
            let len = if let Omissions::Names(digests) = &omissions { size_of_val(&digests[..]) } else { 0 };
            self.item(Item::Omitted(omissions), len);
        }

        self.drop_closed_rules();
        if self.stack.is_empty() {
            self.report_unmatched();
            self.report_vanished_directories();
            self.report_missing_mounts();
            self.report_excluded_sources();
            self.report_newly_excluded();
            self.prefetcher = None;
            self.ended = true;
            return;
        }

        self.path.pop();
        self.item(Item::Leave, 0);
        self.progress.directories.add(1);
    }

    /// Visits a source, or a directory that leads to one.
    fn visit_named(
        &mut self,
        here: &dyn Directory,
        path: PathBuf,
        name: Blob,
        plan: Plan,
        metadata: Metadata,
        before: Vec<Entry>,
    ) {
        let is_parent_left_out = self.stack.last().is_some_and(|parent| parent.is_left_out);
        let is_left_out = is_parent_left_out || self.is_ignored(&path, metadata.kind == Kind::Directory);
        if plan.is_source {
            if self.refuse_protected(&path) {
                return;
            }
            self.check_named(here, &path, &metadata, true);
            if self.is_device(&path) {
                return self.start_reading(path, name, before);
            }
            // `/name/*` leaves out all of it as well.
            let is_apart = is_left_out || self.is_ignored(&path.join(ANY_NAME), true);
            if metadata.kind == Kind::Directory && plan.names.is_empty() {
                self.report_emptied_source(&path);
            }
            self.enter_source(&path, metadata.device, is_apart);
            self.visit(here, path, name, plan, metadata, before, Detail::None);
            // If no directory was entered, the source ends here.
            self.drop_closed_rules();
            return;
        }

        if !matches!(metadata.kind, Kind::Directory | Kind::Symlink) {
            return self.report_missing_sources(plan.sources(path), "it does not exist");
        }
        if !self.fits(&path) {
            return;
        }
        if metadata.kind == Kind::Directory {
            self.record_mount(here, &path, &metadata);
        }
        self.check_named(here, &path, &metadata, false);

        let mut attributes = self.attributes_at(&path, &metadata);
        let mut xattrs = Vec::new();
        if metadata.kind == Kind::Symlink {
            // Symbolic links above a source are stored as directories.
            attributes.mode = 0o755;
        } else {
            xattrs = self.xattrs_of(here, &name, &path);
        }

        let entry = Entry { name, attributes, xattrs, ..Entry::default() };
        let kept = self.stack.last().and_then(|parent| parent.kept);
        self.enter(path, None, entry, Waiting::named(plan.names), before);
        if let Some(frame) = self.stack.last_mut() {
            frame.kept = kept;
            frame.is_left_out = is_left_out;
        }
        // Outside the sources nothing is expected to be complete.
        self.note_listing(self.within.is_empty());
    }

    /// Backs up an entry of `here` that is not excluded, according to its type. `before` has its entries in the parent
    /// snapshots, and `detail` has any prefetched results.
    fn visit(
        &mut self,
        here: &dyn Directory,
        path: PathBuf,
        name: Blob,
        plan: Plan,
        metadata: Metadata,
        before: Vec<Entry>,
        detail: Detail,
    ) {
        if metadata.kind != Kind::Directory && !plan.names.is_empty() {
            let below = Plan { is_source: false, ..plan.clone() }.sources(path.clone());
            let reason = format!(
                "{} is not a directory, so this path was not backed up; if it is a symbolic link, back up its \
                 target instead",
                path.display()
            );
            for source in below.iter() {
                self.problem(source, &*reason);
            }
        }

        let unsettled = metadata.kind == Kind::Symlink && self.report_new_link(&path, &metadata, &before);
        if metadata.kind == Kind::Symlink
            && let Detail::Link { target, xattrs } = detail
        {
            return self.store_special(here, name, &metadata, What::Symlink { target }, xattrs, unsettled);
        }

        let what = match metadata.kind {
            Kind::File => return self.file(path, name, metadata, before, detail),
            Kind::Directory => return self.directory(here, path, name, plan, before, detail),
            Kind::Symlink => match paths::name(&name).and_then(|name| here.read_link(name)) {
                Ok(target) => What::Symlink { target: paths::blob(&target) },
                Err(error) if self.system == System::Windows && error.kind() == io::ErrorKind::Unsupported => {
                    return self.leave_out(&path, "it is a kind of link that only its own program can create");
                }
                Err(error) => {
                    self.previous = self.previous(&before).filter(|was| matches!(was.what, What::Symlink { .. }));
                    return self.unvisited(&path, &error);
                }
            },
            Kind::Fifo => What::Fifo,
            Kind::Socket => What::Socket,
            Kind::CharDevice => What::CharDevice { rdev: metadata.rdev },
            Kind::BlockDevice => What::BlockDevice { rdev: metadata.rdev },
        };
        let xattrs = self.xattrs_of(here, &name, &path);
        self.store_special(here, name, &metadata, what, xattrs, unsettled);
    }

    /// Stores an entry that is neither a regular file nor a directory.
    fn store_special(
        &mut self,
        here: &dyn Directory,
        name: Blob,
        metadata: &Metadata,
        what: What,
        xattrs: Vec<Xattr>,
        unsettled: bool,
    ) {
        let len = xattrs_len(&xattrs);
        let link = paths::name(&name).ok().and_then(|name| here.link_kind(name));
        let entry = Entry { unsettled, xattrs, ..Entry::new(name, self.attributes(metadata), what) }
            .with_windows(|metadata| metadata.link = link);
        self.item(Item::Whole { entry, linked: false }, len);
    }

    fn xattrs_of(&mut self, here: &dyn Directory, name: &Blob, path: &Path) -> Vec<Xattr> {
        let read = paths::name(name).and_then(|name| here.open_handle(name)).and_then(|held| held.xattrs());
        self.xattrs(path, read)
    }

    /// Whether an entry of the current directory still exists.
    pub(super) fn is_there(&self, path: &Path) -> bool {
        self.here().and_then(|here| here.stat(Name::last_of(path)?)).is_ok()
    }

    /// Backs up a regular file in the cheapest way that applies: as cloud-only, as a hard link to a file of this
    /// backup, by reusing a parent's unchanged entry, or by reading it.
    fn file(&mut self, path: PathBuf, name: Blob, metadata: Metadata, mut before: Vec<Entry>, detail: Detail) {
        if metadata.is_cloud_only {
            return self.cloud_only_file(&path, &metadata, before);
        }
        self.check_journals_in_snapshot(&path, &name, &metadata);

        let attributes = self.attributes(&metadata);
        let was_read = attributes.links > 1 && self.links.was_read(&attributes);
        if attributes.links > 1
            && self.links.take(&attributes, metadata.len)
            && (was_read || !self.matcher.is_always_read(&path))
            && !self.must_store_as_pinned(&name)
            && self.pin_if_database(&path, &name, &metadata)
        {
            let what = What::File { len: metadata.len, content: Vec::new() };
            self.item(Item::Link(Entry::new(name, attributes, what)), 0);
            self.progress.files.add(1);
            return;
        }

        if let Some(at) = before.iter().position(|entry| self.is_unchanged(entry, &metadata))
            && !self.must_store_as_pinned(&name)
            && !self.may_hide_writes(&name, &metadata)
            && !self.matcher.is_always_read(&path)
            && self.pin_if_database(&path, &name, &metadata)
        {
            self.note_unchanged_database(&name, &metadata, &before);
            let mut entry = before.swap_remove(at);
            entry.set_kept_from(None);
            // Only hard links need the current number. With the previous one, the directory need not be stored again.
            let inode = if attributes.links > 1 { attributes.inode } else { entry.attributes.inode };
            entry.attributes = tree::Attributes { inode, ..attributes };
            return self.start_taking(entry, Reuse::Unchanged);
        }

        match detail {
            Detail::File(file) if before.is_empty() => self.read_prefetched(path, name, *file),
            _ => self.start_reading(path, name, before),
        }
    }
}
