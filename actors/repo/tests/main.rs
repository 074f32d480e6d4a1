//! Tests of backup, restore and verification on an in-memory machine.
//!
//! `combined` and `allocations` are programs of their own, because they change the limits or the allocator of their process.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod as_they_are;
mod coverage;
mod data_dirs;
mod diff;
mod distance;
mod encrypted_files;
mod failures;
mod full_disk;
mod gitignore;
mod guards;
mod guest_disks;
mod identity;
mod incremental;
mod interrupted;
mod journals;
mod large_index;
mod last_state;
mod live_files;
mod long;
mod moves;
mod own_files;
mod prefetch;
mod remount;
mod restore;
mod revisits;
mod rewrite;
mod rules;
mod sharing;
mod sizes;
mod slow_link;
mod split_chunks;
mod sqlite;
mod support;
mod unindexed;
mod unreadable;
mod verify;
mod way;
mod windows;
