//! The walk's stack frame for one directory.

use std::{
    cmp::Ordering,
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use env::files::{Directory, Names};
use protocol::{
    codec::blob::Blob,
    format::tree::Entry,
    path::{OsStr, OsStrExt as _},
};

use super::omissions::OmittedNames;
use crate::{
    backup::{
        parents::cursor::ParentCursor,
        scan::{
            file::open_file::OpenSourceFile,
            revisit::{earlier::EarlierVersion, tree::DirectoryId, visit::DirectoryVisit},
            sqlite::{journal_files::is_journal_name, kept_databases::DirectoryDatabases},
        },
        sources::plan::SourceTree,
    },
    data_dirs::DataDir,
    paths,
};

/// A directory being walked, and what of it is still to be visited.
pub struct ScanFrame {
    /// `None` for an ancestor of a source, because sources are opened by their full path.
    pub directory: Option<Arc<dyn Directory>>,
    /// Whether an ignore file excludes it or an ancestor, so that it is walked only to reach a source.
    pub is_ignored: bool,
    /// Whether its mode keeps some local accounts out.
    pub is_private: bool,
    pub pending_names: PendingNames,
    pub parent_cursor: ParentCursor,
    /// The parents' entries that are still there, and that were not read again.
    pub retained_entries: u64,
    /// Whether the oldest parent snapshot has it.
    pub is_in_oldest_parent: bool,
    /// Whether no parent snapshot has it, so that all its files will be read.
    pub is_new: bool,
    /// Its device, if its entries may be prefetched.
    pub prefetch_device: Option<u64>,
    /// Names that were listed but then not found.
    pub unfound_names: Vec<Blob>,
    pub omitted_names: OmittedNames,
    /// The number of its entries that are not backed up because they are cloud-only.
    pub cloud_only_count: u64,
    /// The reason, if it or a directory above it cannot be listed, so that its entries come from the parents.
    pub keep_reason: Option<KeptDirectoryReason>,
    pub databases: DirectoryDatabases,
    /// Present if it has the keys of one of Nuthatch's roles.
    pub data_dir: Option<DataDir>,
    /// The last name that was taken from the parents rather than from a listing.
    pub last_parent_name: Blob,
    /// Its place among the directories that later rounds can return to.
    pub id: DirectoryId,
    pub visit: DirectoryVisit,
    /// Present if a previous round has stored it.
    pub earlier: Option<Box<EarlierVersion>>,
    /// The journals that were pinned with their databases and have not had their turn. `None` if one did not exist.
    pub pinned_journals: BTreeMap<Blob, Option<OpenSourceFile>>,
}

/// The reason why a directory has its previous contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeptDirectoryReason {
    /// Its contents would have to be downloaded.
    CloudOnly,
    /// Listing it has failed.
    Unreadable,
}

impl ScanFrame {
    pub fn new(
        directory: Option<Arc<dyn Directory>>,
        pending_names: PendingNames,
        parent_cursor: ParentCursor,
    ) -> Self {
        Self {
            directory,
            is_ignored: false,
            is_private: false,
            pending_names,
            parent_cursor,
            retained_entries: 0,
            is_in_oldest_parent: true,
            is_new: false,
            prefetch_device: None,
            unfound_names: Vec::new(),
            omitted_names: OmittedNames::default(),
            cloud_only_count: 0,
            keep_reason: None,
            databases: DirectoryDatabases::default(),
            data_dir: None,
            last_parent_name: Blob::default(),
            id: DirectoryId::ROOT,
            visit: DirectoryVisit::default(),
            earlier: None,
            pinned_journals: BTreeMap::new(),
        }
    }

    /// The number of the oldest parent's entries that are gone or were read again, as far as its nodes have been read.
    /// A later round counts only those that it has displaced itself.
    pub fn displaced_entries(&self) -> u64 {
        if let Some(earlier) = &self.earlier {
            return earlier.displaced_count;
        }
        self.parent_cursor.oldest_entries_read().saturating_sub(self.retained_entries)
    }

    /// The oldest parent snapshot's entry among those that the last lookup has found.
    pub fn entry_of_oldest_parent<'a>(&self, parent_entries: &'a [Entry]) -> Option<&'a Entry> {
        if self.is_in_oldest_parent { self.parent_cursor.entry_of_oldest(parent_entries) } else { None }
    }
}

/// Names to be visited, in order.
pub struct PendingNames {
    names: Arc<Names>,
    /// The index of the next name.
    next_index: usize,
    named_sources: BTreeMap<Blob, NamedSource>,
    /// The names that may be journals, sorted without regard to case. It is built when it is first needed.
    journal_names: OnceLock<Vec<Blob>>,
}

/// An entry that is a source or leads to one.
pub struct NamedSource {
    pub source_tree: SourceTree,
    /// Whether the directory listing has it too, so that it would be visited anyway.
    pub is_listed: bool,
}

impl PendingNames {
    /// Merges a sorted directory listing with the names that are sources or lead to one.
    pub fn from_listing(mut names: Names, source_subtrees: BTreeMap<Blob, SourceTree>) -> Self {
        let os_name = |name: &Blob| OsStr::from_bytes(&name.0).to_owned();
        let named_sources = source_subtrees.into_iter().map(|(name, subtree)| {
            let is_listed = names.contains(&os_name(&name));
            (name, NamedSource { source_tree: subtree, is_listed })
        });
        let named_sources: BTreeMap<Blob, NamedSource> = named_sources.collect();
        let mut unlisted = named_sources
            .iter()
            .filter(|(_, named_source)| !named_source.is_listed)
            .map(|(name, _)| os_name(name))
            .peekable();
        // A named path is visited even if the listing lacks it. `push` fails only once the names take 4 GiB.
        if unlisted.peek().is_some() && unlisted.all(|name| names.push(&name)) {
            names.sort();
        }
        names.shrink();
        Self { names: Arc::new(names), next_index: 0, named_sources, journal_names: OnceLock::new() }
    }

    /// Visits only the names that are sources or lead to one.
    pub fn only_sources(source_subtrees: BTreeMap<Blob, SourceTree>) -> Self {
        Self::from_listing(Names::default(), source_subtrees)
    }

    /// The next name.
    pub fn peek(&self) -> Option<Blob> {
        self.names.get(self.next_index).map(paths::to_blob)
    }

    /// All names, including those that have been visited.
    pub fn all_names(&self) -> &Names {
        &self.names
    }

    /// All names, and the index of the next one.
    pub fn shared_names_and_index(&self) -> (Arc<Names>, usize) {
        (self.names.clone(), self.next_index)
    }

    /// The names that are still to be visited and that are sources or lead to one.
    pub fn source_names(&self) -> impl Iterator<Item = &Blob> {
        self.named_sources.keys()
    }

    /// Advances past `name`, which must be the next one, and returns its part of the source tree, if any.
    pub fn advance_past(&mut self, name: &Blob) -> Option<NamedSource> {
        self.next_index += 1;
        self.named_sources.remove(name)
    }

    /// Adds a name that the listing may lack. It must sort after the name that was passed last.
    pub fn insert_if_missing(&mut self, name: &Blob) {
        let name = OsStr::from_bytes(&name.0);
        if !self.names.contains(name) && Arc::make_mut(&mut self.names).push(name) {
            Arc::make_mut(&mut self.names).sort();
        }
    }

    /// Whether the listing has exactly this name.
    pub fn has_name(&self, name: &[u8]) -> bool {
        self.has_name_with_suffix(name, b"")
    }

    /// Whether the listing has the name that consists of `stem` and `suffix`. This allocates nothing.
    pub fn has_name_with_suffix(&self, stem: &[u8], suffix: &[u8]) -> bool {
        let mut range = 0..self.names.len();
        while !range.is_empty() {
            let middle = range.start.midpoint(range.end);
            let name = self.names.get(middle).map(OsStr::as_bytes).unwrap_or_default();
            match name.iter().cmp(stem.iter().chain(suffix)) {
                Ordering::Less => range.start = middle + 1,
                Ordering::Greater => range.end = middle,
                Ordering::Equal => return true,
            }
        }
        false
    }

    /// The listed journal whose name consists of `stem` and `suffix`, except for the case of ASCII letters.
    pub fn find_journal_ignoring_case(&self, stem: &[u8], suffix: &[u8]) -> Option<&Blob> {
        let journals = self.journal_names.get_or_init(|| {
            let listed = self.names.iter().filter(|name| is_journal_name(name.as_bytes()));
            let mut journals: Vec<Blob> = listed.map(paths::to_blob).collect();
            journals.sort_by_cached_key(|name| name.0.to_ascii_lowercase());
            journals
        });
        let lowercase_name = || stem.iter().chain(suffix).map(u8::to_ascii_lowercase);
        let index =
            journals.binary_search_by(|name| name.0.iter().map(u8::to_ascii_lowercase).cmp(lowercase_name())).ok()?;
        journals.get(index)
    }

    /// Whether a name that is still to be visited is a source.
    pub fn is_source(&self, name: &Blob) -> bool {
        self.named_sources.get(name).is_some_and(|named| named.source_tree.is_source)
    }
}
