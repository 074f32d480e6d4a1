//! Tests of the manual's chapter "Choose a storage": the built-in storage, buckets and their outages.

pub mod administration;
pub mod object_lock;
pub mod outages;
pub mod providers;
pub mod removal;
pub mod trash;
pub mod undelete;
