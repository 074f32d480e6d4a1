//! Samples of renewed Object Lock.

use protocol::{
    codec,
    ids::RepositoryId,
    record::LocationSettings,
    replicated::LocationState,
    time::UnixMillis,
    wire::{LockStatus, LockTrial, Reply, Request, TestLocks},
};

pub fn calls() -> Vec<(Request, Reply)> {
    let trial = LockTrial { is_compliance: true, period_days: 30, objects: 2, bytes: 3 };
    vec![(TestLocks { repository: RepositoryId([0x32; 16]), slot: 1 }.into(), Reply::LocksTested(trial))]
}

/// Extensions of other types.
pub fn others() -> Vec<(&'static str, Vec<u8>)> {
    let settings = LocationSettings { renews_locks_since: Some(UnixMillis(5)), ..LocationSettings::default() };
    let locks = Some(LockStatus { period_days: 30, until: Some(UnixMillis(7)) });
    let state = LocationState { locks, ..LocationState::default() };
    vec![
        ("renewal of locks", codec::encode(&settings.extensions())),
        ("locks of a location", codec::encode(&state.extensions())),
    ]
}
