//! Samples of the messages about space and progress.

use protocol::{
    codec,
    ids::{ClientId, RepositoryId},
    replicated::Cause,
    time::UnixMillis,
    wire::{self, Reply, Request},
};

fn running() -> wire::RunningBackup {
    let waits = Some((Cause::STORAGE_FULL, UnixMillis(6)));
    wire::RunningBackup { started: UnixMillis(1), files: 2, bytes: 3, bytes_expected: Some(4), uploaded: 5, waits }
}

pub fn calls() -> Vec<(Request, Reply)> {
    let backups = vec![(ClientId([0x31; 16]), running())];
    vec![(wire::ReportProgress { backups }.into(), Reply::ProgressReported(()))]
}

/// Types that travel inside others.
pub fn others() -> Vec<(&'static str, Vec<u8>)> {
    let storage = wire::StorageHealth {
        repository: RepositoryId([0x32; 16]),
        name: "a".into(),
        stored: 1,
        space: Some(wire::StorageSpace { capacity: 3, free: 2, is_stated: true, growth_per_day: Some(4) }),
        is_full: false,
        copies: vec![("b".into(), Some(UnixMillis(5)))],
        issues: Vec::new(),
        is_built_in: None,
        standby_copies: None,
        shortfalls: Default::default(),
        locks: Default::default(),
        answering_copies: None,
        more: Default::default(),
    };
    let health =
        wire::Health { running: Some(running()), newest_copied: Some(Some(UnixMillis(7))), ..Default::default() };
    vec![
        ("storage health", codec::encode(&storage)),
        ("progress and copy in health", codec::encode(&health.extensions())),
    ]
}
