//! The handler of `TestLocks`. Only orchestrators have the credential with which locks are renewed.

use env::{
    ObjectStore as _,
    locks::{LockError, LockTask},
    store::StoreError,
};
use protocol::{failure::Failure, limits::LOCK_DAYS_MIN, record::Storage, wire};

use crate::context::Context;

/// Tests whether the Object Lock periods of a location can be renewed, and reports its objects and bytes.
pub async fn test(context: &Context, call: wire::TestLocks) -> Result<wire::LockTrial, Failure> {
    let store = context.secrets.location_store(&call.repository, Some(call.slot))?;
    let location =
        context.records.set().read().storage(&call.repository).and_then(|storage| storage.location(call.slot));
    let location = location.ok_or_else(|| Failure::not_found("that copy was removed"))?;
    let report = store.locks(LockTask::Test).await.map_err(|error| refusal_with_remedy(&location.storage, &error))?;
    let mut trial = wire::LockTrial {
        is_compliance: report.is_compliance,
        period_days: report.period_days,
        objects: report.objects,
        bytes: report.bytes,
    };
    // The test has counted only a part of a long listing, so estimate the totals from the last measured usage.
    if report.is_partial {
        let now = context.now();
        let history = context.log.ledger().read().usage_history(&call.repository, now);
        trial.bytes = history.last().map_or(0, |sample| sample.stored).max(report.bytes);
        let average_size = report.bytes.checked_div(report.objects).unwrap_or(0);
        trial.objects = trial.bytes.checked_div(average_size).unwrap_or(report.objects);
    }
    Ok(trial)
}

/// The error with its remedy.
fn refusal_with_remedy(location: &Storage, error: &LockError) -> Failure {
    let Storage { name, bucket, prefix, .. } = location;
    let remedy = match error {
        LockError::NoObjectLock => format!(
            "Create a bucket with Object Lock and a default retention of at least {LOCK_DAYS_MIN} days, and add it with \
             `nuthatch storage copy add`"
        ),
        LockError::NoDefaultRetention | LockError::ShortPeriod(_) => {
            format!("As the bucket's owner, set a default retention of at least {LOCK_DAYS_MIN} days")
        }
        LockError::Denied { period_days, .. } => {
            let days = period_days.map_or_else(|| "DAYS".to_owned(), |days| days.to_string());
            let prefix = if prefix.is_empty() { String::new() } else { format!(" --prefix {prefix}") };
            format!(
                "Give it the policy that `nuthatch storage policy --bucket {bucket}{prefix} --lock-days {days}` prints"
            )
        }
        LockError::Store(StoreError::Unclear { .. }) => return Failure::retry(error.to_string()),
        LockError::Store(_) => return Failure::invalid(format!("the locks of {name:?} cannot be renewed: {error}")),
    };
    Failure::invalid(format!("the locks of {name:?} cannot be renewed, because {error}. {remedy}"))
}
