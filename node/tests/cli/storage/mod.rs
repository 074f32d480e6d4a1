//! Tests of the manual's chapter "Choose a storage": the built-in storage, buckets and their outages.

pub mod administration;
pub mod object_lock;
pub mod outages;
pub mod providers;
pub mod removal;
pub mod roles;
pub mod trash;
pub mod undelete;

use std::time::Duration;

use crate::support::agent::polls_every;

/// Polls for the result of a job that the leader runs only every few seconds. It pauses before the first attempt too.
fn slow_polls() -> impl Iterator<Item = ()> {
    polls_every(Duration::from_secs(2), Duration::from_secs(120)).skip(1)
}

/// Waits until backups trust the times of the files written so far. They read younger files again in the next run.
fn let_files_age() {
    std::thread::sleep(Duration::from_millis(2100));
}
