//! Tests of lock renewal and undelete, against a versioned bucket in memory.

mod bucket;
mod locks;
mod undelete;
