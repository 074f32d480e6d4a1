//! The life of a snapshot, from its lease to its purge.
//!
//! A chain holds one client's leases and snapshots in one repository (`lease`), and a `commit` adds a snapshot to it.
//! Later commands measure that snapshot (`extents`), link it to a rewritten version (`replacements`), and pin, forget
//! or purge it (`dispositions`). `protection` finds the newest one that can be restored.

mod commit;
pub(super) mod dispositions;
mod extents;
pub(super) mod lease;
pub(super) mod marked;
pub(super) mod protection;
pub(super) mod replacements;
