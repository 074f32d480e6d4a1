//! Damage as the operations that write see it: the objects to avoid, and the last check of their own uploads.

pub(crate) mod recheck;

pub use crate::damaged_objects::DamagedObjects;
