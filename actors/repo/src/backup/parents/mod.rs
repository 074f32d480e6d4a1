//! The parent snapshots, which are the earlier ones that a backup builds on.
//!
//! `baseline` loads them. `cursor` reads their directories in step with the walk, and `read_ahead` decodes those early.
//! `known_chunks` recognises their chunks, and `newly_excluded` measures what a new policy drops from them.

pub(super) mod baseline;
pub(super) mod cursor;
pub(super) mod known_chunks;
pub(super) mod newly_excluded;
pub(super) mod read_ahead;
