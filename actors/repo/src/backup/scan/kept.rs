//! Walks a directory that cannot be listed, by taking its entries from the parent snapshots.
//!
//! `cloud_only` and `unreadable` decide whether a directory is kept, and count what is in it. Today's exclusions apply
//! to the kept entries, and a source below such a directory is still read if it can be.

use std::ops::ControlFlow;

use protocol::{
    format::tree::{Entry, What},
    path::{Path, PathBuf},
};

use super::{Item, Scanner, Step, frame::Waiting, unchanged_files::Reuse, xattrs_len};
use crate::{
    backup::{
        parent::{Before, Next},
        plan::Plan,
    },
    paths,
};

/// The reason why a directory has its previous contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unread {
    /// Its contents would have to be downloaded.
    CloudOnly,
    /// Listing it has failed.
    Unreadable,
}

impl Scanner {
    /// Takes the next entry from the parents, if the current directory is kept. Continues if it is not, or if the next
    /// name leads to a source. Otherwise breaks, with `Some` if the step ends here.
    pub(super) fn keep_next(&mut self) -> ControlFlow<Option<Step>> {
        let Some(frame) = self.stack.last_mut() else { return ControlFlow::Continue(()) };
        let Some(unread) = frame.kept else { return ControlFlow::Continue(()) };
        let planned = frame.waiting.peek();
        let name = match frame.parents.next_after(&frame.passed) {
            Next::Name(name) if planned.as_ref().is_none_or(|planned| name < *planned) => name,
            Next::Needs(branch) => return ControlFlow::Break(self.request_names(branch)),
            Next::Name(_) | Next::End => return ControlFlow::Continue(()),
        };
        let before = match frame.parents.lookup(&name) {
            Before::Found(before) => before,
            Before::Needs(branch) => return ControlFlow::Break(self.request_names(branch)),
        };
        let path = paths::join(&self.path, &name);
        frame.passed = name;

        let entry = match unread {
            Unread::CloudOnly => before.first().cloned(),
            Unread::Unreadable => self.previous(&before),
        };
        match entry {
            Some(entry) if self.excludes_kept(&path, &entry) => self.skipped.excluded += 1,
            Some(entry) if is_directory(&entry) && !self.fits(&path) => {}
            Some(entry) if unread == Unread::Unreadable => self.keep_entry(path, entry, Plan::default(), None),
            Some(entry) if is_directory(&entry) => self.enter_cloud_only(path, before),
            Some(entry) if !entry.is_known() => self.leave_out_cloud_only(&path),
            Some(entry) => self.take_kept(entry, Reuse::CloudOnly),
            None => {}
        }
        ControlFlow::Break(None)
    }

    /// Stores a parent's entry that is not a directory.
    pub(super) fn take_kept(&mut self, entry: Entry, reuse: Reuse) {
        if matches!(entry.what, What::File { .. }) {
            return self.start_taking(entry, reuse);
        }
        let len = xattrs_len(&entry.xattrs);
        self.item(Item::Whole { entry, linked: false }, len);
    }

    /// Enters a directory that is known only from the parents. It gets the attributes of the first of `before`.
    pub(super) fn enter_kept(&mut self, path: PathBuf, before: Vec<Entry>, plan: Plan, unread: Unread) {
        let Some(was) = before.first() else { return };
        let entry = self.without_contents(was);
        self.enter(path, None, entry, Waiting::named(plan.names), before);
        if let Some(frame) = self.stack.last_mut() {
            frame.kept = Some(unread);
            frame.omitted.set_unknown();
        }
    }

    /// A new entry for a parent's directory, with its attributes and its date.
    pub(super) fn without_contents(&self, was: &Entry) -> Entry {
        let entry = Entry { name: was.name.clone(), attributes: was.attributes, ..Entry::default() };
        let mut entry =
            Entry { xattrs: was.xattrs.clone(), ..entry }.with_flags(self.system, was.flags_on(self.system));
        entry.set_kept_from(was.kept_from());
        entry
    }

    /// Whether today's rules exclude an entry that would be kept.
    fn excludes_kept(&self, path: &Path, entry: &Entry) -> bool {
        let by_pattern = match self.matcher.decide(path, &|| is_directory(entry), &self.sources, None) {
            Some(pattern) => !pattern.is_negated,
            None => self.is_ignored(path, is_directory(entry)),
        };
        by_pattern || matches!(entry.what, What::File { len, .. } if self.matcher.is_too_large(path, len))
    }
}

pub(super) fn is_directory(entry: &Entry) -> bool {
    matches!(entry.what, What::Directory { .. })
}

pub(super) fn is_file(entry: &Entry) -> bool {
    matches!(entry.what, What::File { .. })
}

/// Whether an entry is a directory that is not empty.
pub(super) fn has_contents(entry: &Entry) -> bool {
    matches!(&entry.what, What::Directory { content } if !content.is_empty())
}
