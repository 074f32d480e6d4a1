//! The journal interface: it records uploaded packs that no commit names yet, so that an interrupted backup can resume.
//!
//! Invariant: the journal only saves uploads, so losing it harms no snapshot. Each row is verified against the storage.

use protocol::format::index::PackRow;

/// A pack that is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredPack {
    /// Its name and lengths.
    pub pack: PackRow,
    /// Whether it holds parts of trees, not contents of files.
    pub is_tree_pack: bool,
}

/// Remembers what a backup has stored.
pub trait PackJournal: Send + Sync {
    /// Records an uploaded pack. It must return at once, and may persist the row later.
    fn record_pack(&self, pack: StoredPack);
}

/// A journal that records nothing, for callers that do not resume interrupted backups.
pub struct NoPackJournal;

impl PackJournal for NoPackJournal {
    fn record_pack(&self, _: StoredPack) {}
}
