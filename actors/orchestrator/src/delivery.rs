//! Sends a message to an alert target, and remembers the targets of which some recipients are rejected.
//!
//! Invariant: a message that some recipients have counts as delivered, so that a retry cannot duplicate it.

use std::time::Duration;

use control::health::issues;
use env::notifier::{Notice, SendError};
use protocol::{record::Target, replicated::HealthIssue};

use crate::context::Context;

/// The number of targets that a status names for their rejected recipients.
const REPORTED_TARGETS_MAX: usize = 4;
/// The limit on a reason, most of which is a mail server's text.
const REASON_BYTES_MAX: usize = 1000;

/// Makes one delivery attempt. A message that reached only some recipients is an error.
pub async fn send(context: &Context, target: &Target, notice: &Notice, timeout: Duration) -> Result<(), SendError> {
    let now = context.now();
    let page = context.records.set().read().served_page(now);
    let notice = Notice { page, ..notice.clone() };
    let sent = tokio::time::timeout(timeout, context.env.notifier.send(target, &notice)).await;
    let sent = sent.map_err(|_| "the request timed out")?;
    context.rejected_recipients.0.write(|rejections| match &sent {
        Ok(()) => drop(rejections.remove(&target.name)),
        Err(SendError::Partial(why)) => {
            let why = why[..why.floor_char_boundary(REASON_BYTES_MAX)].to_owned();
            rejections.insert(target.name.clone(), (target.clone(), why));
        }
        Err(SendError::Refused(_) | SendError::Failed(_)) => {}
    });
    sent
}

/// Like `send`, for a caller that repeats a failed message. It succeeds if any recipient has the message.
pub async fn send_to_any(
    context: &Context,
    target: &Target,
    notice: &Notice,
    timeout: Duration,
) -> Result<(), SendError> {
    match send(context, target, notice, timeout).await {
        Err(SendError::Partial(why)) => {
            tracing::warn!(to = target.name, why, "a message has not reached all of its recipients");
            Ok(())
        }
        sent => sent,
    }
}

/// A health issue for each target with rejected recipients, unless an admin has changed or removed the target since.
pub fn rejection_issues(context: &Context) -> Vec<HealthIssue> {
    let rejections = context.rejected_recipients.0.read().clone();
    let records = context.records.set().read();
    let is_current = |target: &Target| records.alert_targets().any(|(current, _)| current == target);
    let current = rejections.values().filter(|(target, _)| is_current(target));
    current.take(REPORTED_TARGETS_MAX).map(|(target, why)| issues::rejected_recipients(&target.name, why)).collect()
}
