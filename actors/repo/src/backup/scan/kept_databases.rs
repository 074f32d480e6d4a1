//! Keeps a SQLite database and its journals at one age when some of them cannot be read.
//!
//! Invariant: a kept database has exactly the journals that it had, and a journal is kept by itself only beside a
//! database that has not changed since. The files cannot be examined, so their names and lengths decide.

use std::{collections::BTreeSet, ops::ControlFlow};

use env::files::{Kind, Metadata};
use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, What},
    path::{OsStr, OsStrExt as _},
};

use super::{Scanner, Step, journals::has_suffix, kept::is_file, sqlite::PAGE_BYTES_MIN};
use crate::{
    backup::{parent::Before, plan::Plan},
    paths, sqlite_names,
};

const NEWER: &str = "it is left out, because it would not match the older version of its database";

/// The possible databases of one directory.
#[derive(Default)]
pub struct Databases {
    /// The names that the journals of kept databases would have, and that have not had their turn.
    kept_journals: BTreeSet<Blob>,
    /// Those with a journal that have not changed since the previous backup.
    unchanged: BTreeSet<Blob>,
}

impl Scanner {
    /// Records a file whose entry is reused. `before` has its entries in the parents.
    pub(super) fn note_unchanged_database(&mut self, name: &Blob, metadata: &Metadata, before: &[Entry]) {
        if metadata.len.is_multiple_of(PAGE_BYTES_MIN)
            && before.len() == 1
            && self.lists_journal(name)
            && let Some(frame) = self.stack.last_mut().filter(|frame| frame.previous(before).is_some())
        {
            frame.databases.unchanged.insert(name.clone());
        }
    }

    /// Whether a name may be the journal of a database that this backup does not have in its previous version.
    pub(super) fn is_journal_of_newer_database(&self, name: &Blob) -> bool {
        let Some(suffix) = sqlite_names::ALL.iter().find(|suffix| has_suffix(&name.0, suffix)) else { return false };
        let database = Blob(name.0[..name.0.len() - suffix.len()].to_vec());
        let found = self.here().and_then(|here| here.stat(paths::name(&database)?));
        found.is_ok_and(|found| found.kind == Kind::File && may_have_journal(found.len, suffix))
            && self.stack.last().is_some_and(|frame| !frame.databases.unchanged.contains(&database))
    }

    /// Notes the names that the journals of a kept database may have, so that the walk takes them from the same earlier
    /// backup.
    pub(super) fn keep_journals_of(&mut self, database: &Entry) {
        let What::File { len, .. } = database.what else { return };
        let suffixes = sqlite_names::ALL.into_iter().filter(|suffix| may_have_journal(len, suffix));
        let names: Vec<Blob> = suffixes.map(|suffix| self.journal_name(&database.name, suffix)).collect();
        let Some(frame) = self.stack.last_mut() else { return };
        let is_file_ahead = |name: &Blob| *name > database.name && !frame.waiting.names().has_directory(os(name));
        frame.databases.kept_journals.extend(names.into_iter().filter(is_file_ahead));
    }

    /// Visits the journal of a kept database, if that has its turn. It then breaks, with `Some` if the step ends here.
    pub(super) fn keep_next_journal(&mut self) -> ControlFlow<Option<Step>> {
        let Some(frame) = self.stack.last_mut() else { return ControlFlow::Continue(()) };
        let Some(name) = frame.databases.kept_journals.first().cloned() else { return ControlFlow::Continue(()) };
        let upcoming = frame.waiting.peek();
        if upcoming.as_ref().is_some_and(|upcoming| *upcoming < name) {
            return ControlFlow::Continue(());
        }
        let before = match frame.parents.lookup(&name) {
            Before::Found(before) => before,
            Before::Needs(branch) => return ControlFlow::Break(self.request_names(branch)),
        };

        frame.databases.kept_journals.remove(&name);
        let is_listed = upcoming.is_some_and(|upcoming| upcoming == name);
        let mut is_source = false;
        if is_listed {
            is_source = frame.waiting.pass(&name).is_some();
            frame.omitted.visit(&name);
        }
        if frame.kept.is_some() {
            frame.passed = name.clone();
        }

        let path = paths::join(&self.path, &name);
        match self.previous(&before).filter(is_file) {
            Some(entry) if is_source || !self.is_excluded_journal(&name) => {
                self.keep_entry(path, entry, Plan::default(), None);
            }
            None if is_listed && (is_source || !self.is_excluded_journal(&name)) => self.problem(&path, NEWER),
            _ => self.skipped.excluded += u64::from(is_listed),
        }
        ControlFlow::Break(None)
    }

    fn is_excluded_journal(&self, name: &Blob) -> bool {
        let path = paths::join(&self.path, name);
        self.here().is_ok_and(|here| self.exclusion_by_pattern(&*here, &path, &self.sources).is_some())
    }
}

/// Whether a name with this suffix may belong to a file of this length. `diary-journal` may well be a document.
fn may_have_journal(len: u64, suffix: &str) -> bool {
    suffix != sqlite_names::ROLLBACK_JOURNAL || len.is_multiple_of(PAGE_BYTES_MIN)
}

fn os(name: &Blob) -> &OsStr {
    OsStr::from_bytes(&name.0)
}
