//! Continues a backup under a new lease without reading or uploading its data again.
//!
//! A `checkpoint` carries the walk to the next lease within one process. The `journal` records uploaded packs for a
//! later process, and `adopt_packs` indexes those that no commit names.

pub(super) mod adopt_packs;
pub(super) mod checkpoint;
pub(super) mod journal;
