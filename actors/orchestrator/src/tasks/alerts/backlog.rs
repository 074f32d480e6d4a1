//! The leader's memory of its attempts to deliver to one target.

use std::time::Duration;

use control::refusals::RefusedAlerts;
use env::notifier::SendError;
use protocol::{
    backoff::Backoff,
    record::{Channel, Target},
    replicated::Alert,
};

/// The initial and maximum backoff for a failing target.
const BACKOFF_FIRST: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// The state of delivery to a target. It starts afresh when an admin changes the target.
pub(super) struct TargetDelivery {
    pub(super) target: Target,
    pub(super) refusals: RefusedAlerts,
    /// The end of the backoff, and the length of the next one.
    due_at: Duration,
    next_delay: Duration,
    /// Whether the backoff follows a refusal, which says nothing about other messages.
    was_refused: bool,
}

impl TargetDelivery {
    pub(super) fn new(target: Target) -> Self {
        Self {
            target,
            refusals: RefusedAlerts::default(),
            due_at: Duration::ZERO,
            next_delay: BACKOFF_FIRST,
            was_refused: false,
        }
    }

    pub(super) fn is_heartbeat(&self) -> bool {
        matches!(self.target.channel, Some(Channel::Heartbeat { .. }))
    }

    /// Whether this message may be sent now. After a refusal, a message that begins with another alert skips the
    /// backoff.
    pub(super) fn is_due(&self, message: &[Alert], now: Duration) -> bool {
        let is_new = message.first().is_some_and(|alert| !self.refusals.was_refused(alert));
        self.due_at <= now || (self.was_refused && is_new)
    }

    /// Whether the last attempt has failed, or a refused alert is still owed.
    pub(super) fn is_failing(&self) -> bool {
        self.next_delay > BACKOFF_FIRST || !self.refusals.is_empty()
    }

    /// Whether alerts have not got through for minutes.
    pub(super) fn is_stuck(&self) -> bool {
        self.next_delay == BACKOFF_MAX && !self.is_heartbeat()
    }

    /// Records the success of an attempt that began at `began`.
    pub(super) fn record_success(&mut self, began: Duration) {
        self.due_at = match self.target.channel {
            Some(Channel::Heartbeat { every_secs, .. }) => began + Duration::from_secs(every_secs.into()),
            _ => began,
        };
        self.next_delay = BACKOFF_FIRST;
        self.was_refused = false;
    }

    /// Records the failure of a message.
    pub(super) fn record_failure(&mut self, message: &[Alert], error: &SendError, now: Duration) {
        self.was_refused = matches!(error, SendError::Refused(_));
        if self.was_refused {
            self.refusals.record_refusal(message);
        }
        self.due_at = now + self.next_delay;
        self.next_delay = Backoff::new(BACKOFF_FIRST, BACKOFF_MAX).after(self.next_delay);
    }
}
