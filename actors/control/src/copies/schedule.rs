//! The schedule of rounds, sweeps and scrubs in one location.
//!
//! A round is one run that transfers objects between the primary and a copy. A sweep deletes pruned objects from the
//! copy, and a scrub reads objects to verify them.

use std::time::Duration;

use protocol::{
    limits,
    record::{Location, StorageFlag},
    replicated::LocationState,
    time::UnixMillis,
};

/// The number of hash prefixes into which a scrub divides the objects.
pub const SCRUB_PREFIXES: u16 = 256;
/// The shortest time between two scheduled runs, however small the settings are.
const DELAY_SECS_MIN: u64 = 5;
/// The time between two rounds is at least this multiple of a listing's duration.
const LISTING_FACTOR: u64 = 10;
/// The time between two urgent rounds, which a client can cause at will.
const URGENT_DELAY_SECS: u64 = 60;
const DAY_SECS: u64 = 86_400;

/// The inputs of the schedule besides a location's settings and state.
#[derive(Debug, Clone, Copy, Default)]
pub struct CopyScheduleInputs {
    /// The current time.
    pub now: UnixMillis,
    /// Whether the location is the primary, which is only scrubbed.
    pub is_primary: bool,
    /// Whether the primary has gained a commit since the last round began.
    pub has_new_commit: bool,
    /// Whether a machine's first backup has ended since then. The copy has nothing of that machine yet.
    pub has_first_backup: bool,
    /// Whether a repair waits for a round, or the primary has regained data that the last round had to omit.
    pub is_urgent: bool,
    /// The duration of the listing in this leader's last round. A leader without one begins with a round, because its
    /// predecessor may have died in the middle of a repair.
    pub listing_duration: Option<Duration>,
}

/// The work of one run, in the order in which it is done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DueCopyWork {
    /// Whether a round is due.
    pub round: bool,
    /// The number of hash prefixes to scrub.
    pub scrub_prefixes: u16,
    /// Whether a sweep is due.
    pub sweep: bool,
}

impl DueCopyWork {
    /// The work that is due in a location.
    pub fn of(location: &Location, state: &LocationState, inputs: CopyScheduleInputs) -> Self {
        let is_readable = !location.storage.has_flag(StorageFlag::Archive);
        let sweep = !inputs.is_primary && is_readable && is_sweep_due(location, state, inputs.now);
        let round = !inputs.is_primary && (sweep || is_round_due(location, state, inputs));
        Self {
            round,
            sweep,
            scrub_prefixes: if is_readable { scrub_prefixes_due(location, state, inputs.now) } else { 0 },
        }
    }
}

/// Whether the primary was promoted so recently that it is expected to lack objects.
pub fn is_just_promoted(primary: &Location, now: UnixMillis) -> bool {
    primary.since > UnixMillis(0) && now < primary.since.plus_secs(DAY_SECS)
}

/// Whether a round is due: at once for a new copy or leader, on request or after an error, and otherwise after a delay
/// that depends on the changes in the primary.
fn is_round_due(location: &Location, state: &LocationState, inputs: CopyScheduleInputs) -> bool {
    let (Some(round), Some(listing_duration)) = (state.round, inputs.listing_duration) else { return true };
    let delay_secs = match inputs {
        CopyScheduleInputs { is_urgent: true, .. } | CopyScheduleInputs { has_first_backup: true, .. } => {
            URGENT_DELAY_SECS
        }
        CopyScheduleInputs { has_new_commit: true, .. } => limits::COPY_ROUND_GAP_SECS,
        _ => limits::COPY_ROUND_INTERVAL_SECS,
    };
    // A working copy must not become late merely because no round was due.
    let delay_secs = delay_secs.min(location.settings.max_age_secs / 2);
    let delay_secs = delay_secs.max(listing_duration.as_secs() * LISTING_FACTOR).max(DELAY_SECS_MIN);
    let is_requested = state.requested > state.answered;
    is_requested || state.error.is_some() || round.began.plus_secs(delay_secs) <= inputs.now
}

/// Whether a sweep is requested or due by its interval. One that had a problem is repeated after a day, or with the
/// next requested run.
fn is_sweep_due(location: &Location, state: &LocationState, now: UnixMillis) -> bool {
    let is_scheduled = match &state.sweep {
        Some(last) if last.problem.is_some() => state.requested > state.answered || last.at.plus_secs(DAY_SECS) <= now,
        Some(last) => last.at.plus_secs(limits::COPY_SWEEP_INTERVAL_SECS) <= now,
        None => location.since.plus_secs(limits::COPY_SWEEP_INTERVAL_SECS) <= now,
    };
    is_scheduled || state.request.prune || state.request.read
}

/// The number of hash prefixes to scrub now, in proportion to the time since the last scrub. A location that was
/// offline catches up, so that a removable disk is read as often as any other.
fn scrub_prefixes_due(location: &Location, state: &LocationState, now: UnixMillis) -> u16 {
    match (location.settings.read_every_secs, state.scrub.at) {
        _ if state.request.read => SCRUB_PREFIXES,
        (None, _) => 0,
        (Some(_), None) => 1,
        (Some(_), Some(at)) if now < at.plus_secs(DELAY_SECS_MIN) => 0,
        (Some(every_secs), Some(at)) => {
            let step_ms = (every_secs.saturating_mul(1000) / u64::from(SCRUB_PREFIXES)).max(1);
            (now.millis_since(at) / step_ms).min(SCRUB_PREFIXES.into()) as u16
        }
    }
}
