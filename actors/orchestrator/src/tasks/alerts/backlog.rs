//! The leader's memory of its attempts to deliver to one target.

use std::time::Duration;

use control::refusals::Refusals;
use env::notifier::SendError;
use protocol::{
    backoff::Backoff,
    record::{Channel, Target},
    replicated::Alert,
};

/// The initial and maximum backoff for a failing target.
const PAUSE_FIRST: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// The state of delivery to a target. It starts afresh when an admin changes the target.
pub(super) struct Backlog {
    pub(super) target: Target,
    pub(super) refusals: Refusals,
    /// The end of the backoff, and the length of the next one.
    due: Duration,
    pause: Duration,
    /// Whether the backoff follows a refusal, which says nothing about other messages.
    was_refused: bool,
}

impl Backlog {
    pub(super) fn new(target: Target) -> Self {
        Self { target, refusals: Refusals::default(), due: Duration::ZERO, pause: PAUSE_FIRST, was_refused: false }
    }

    pub(super) fn is_heartbeat(&self) -> bool {
        matches!(self.target.channel, Some(Channel::Heartbeat { .. }))
    }

    /// Whether this message may be sent now. After a refusal, a message that begins with another alert skips the
    /// backoff.
    pub(super) fn is_due(&self, message: &[Alert], now: Duration) -> bool {
        let is_new = message.first().is_some_and(|alert| !self.refusals.has(alert));
        self.due <= now || (self.was_refused && is_new)
    }

    /// Whether the last attempt has failed, or a refused alert is still owed.
    pub(super) fn is_failing(&self) -> bool {
        self.pause > PAUSE_FIRST || !self.refusals.is_empty()
    }

    /// Whether alerts have not got through for minutes.
    pub(super) fn is_stuck(&self) -> bool {
        self.pause == PAUSE_MAX && !self.is_heartbeat()
    }

    /// Records the success of an attempt that began at `began`.
    pub(super) fn succeeded(&mut self, began: Duration) {
        self.due = match self.target.channel {
            Some(Channel::Heartbeat { every_secs, .. }) => began + Duration::from_secs(every_secs.into()),
            _ => began,
        };
        self.pause = PAUSE_FIRST;
        self.was_refused = false;
    }

    /// Records the failure of a message.
    pub(super) fn failed(&mut self, message: &[Alert], error: &SendError, now: Duration) {
        self.was_refused = matches!(error, SendError::Refused(_));
        if self.was_refused {
            self.refusals.note(message);
        }
        self.due = now + self.pause;
        self.pause = Backoff::new(PAUSE_FIRST, PAUSE_MAX).after(self.pause);
    }
}
