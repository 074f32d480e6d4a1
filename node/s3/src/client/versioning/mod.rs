//! The protection of objects by a bucket's old versions: whether a delete can be undone, and undoing it.
//!
//! `deletion` and `lifecycle` find out whether old versions are kept, and for how long. `versions` and `histories` list
//! them, and `undelete` and `overwritten` bring objects back.

pub mod deletion;
pub mod histories;
pub mod lifecycle;
pub mod overwritten;
pub mod undelete;
pub mod versions;
