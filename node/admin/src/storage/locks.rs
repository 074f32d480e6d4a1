//! The words of the `storage` commands about renewed Object Lock.

use control::locks::{PASSES_PER_PERIOD, locked_until, period_secs};
use node_host::human;
use node_session::{error::CliError, session::OperatorSession};
use protocol::{
    ids::RepositoryId,
    record::Slot,
    time::UnixMillis,
    wire::{LocationStatus, LockStatus, LockTrial},
};
use schemars::JsonSchema;
use serde::Serialize;

/// The terms of renewal in JSON output.
#[derive(Serialize, JsonSchema)]
pub struct LockTrialJson {
    /// `compliance` or `governance`.
    mode: &'static str,
    period_days: u32,
    objects: u64,
    bytes: u64,
    requests_per_month: u64,
}

impl LockTrialJson {
    pub fn new(trial: &LockTrial) -> Self {
        let requests_in_30_periods = trial.objects.saturating_mul(30 * PASSES_PER_PERIOD);
        Self {
            mode: if trial.is_compliance { "compliance" } else { "governance" },
            period_days: trial.period_days,
            objects: trial.objects,
            bytes: trial.bytes,
            requests_per_month: requests_in_30_periods.div_ceil(u64::from(trial.period_days.max(1))),
        }
    }
}

/// The effects and the cost of turning renewal on, as the lines of a preview.
pub fn describe_renewal(name: &str, trial: &LockTrial) -> Vec<String> {
    let LockTrialJson { mode, period_days, requests_per_month, .. } = LockTrialJson::new(trial);
    let objects = human::counted(trial.objects, "object");
    let size = human::bytes(trial.bytes);
    let interval = u64::from(period_days) / PASSES_PER_PERIOD;
    let requests = human::counted(requests_per_month, "request");
    let finality = if trial.is_compliance {
        "nobody can shorten them, not even the bucket's owner"
    } else {
        "whoever may bypass governance can lift them"
    };
    vec![
        format!("lock {objects} ({size}) in {name:?} for {period_days} days"),
        format!("set {mode} locks: {finality}"),
        format!("renew them every {interval} days, with about {requests} a month"),
        format!("keep pruned data stored and billed for up to {period_days} days"),
    ]
}

/// The state of a location's locks in a list, if it renews them.
pub fn status_text(location: &LocationStatus, now: UnixMillis) -> Option<String> {
    location.settings.renews_locks_since?;
    let Some(status) = location.state.locks else { return Some("not checked yet".into()) };
    Some(match locked_until(&status, now) {
        Some(until) => format!("until {}", human::time(until)),
        None => "only in part, until the leader has renewed the locks".into(),
    })
}

/// The state of a location's locks, or `None` if it renews none. Without a `slot`, the location is the primary.
pub async fn fetch_status(
    session: &OperatorSession,
    repository: RepositoryId,
    slot: Option<Slot>,
) -> Result<Option<LockStatus>, CliError> {
    let storages = session.operator.copies().await?;
    let Some(storage) = storages.into_iter().find(|storage| storage.repository == repository) else { return Ok(None) };
    let slot = slot.unwrap_or(storage.primary.slot);
    let mut locations = storage.copies.into_iter().chain([storage.primary]);
    Ok(locations.find(|location| location.slot == slot).and_then(|location| location.state.locks))
}

/// The latest end of the lock of an object that is deleted at this time.
pub fn unlocked_by(status: &LockStatus, deleted_at: UnixMillis) -> UnixMillis {
    deleted_at.plus_secs(period_secs(status))
}
