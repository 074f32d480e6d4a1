//! The effect of a policy change on existing snapshots.

use std::time::Duration;

use control::{
    policy::preview::{ChangePreview, RetentionChange},
    retention::KeepReason,
    snapshots::RetentionState,
};
use node_host::human;
use node_session::{command, session::OperatorSession};
use protocol::wire::SnapshotReview;

/// Evaluating a client reads from the storage. The clients that are not reached in this time are counted.
const EVALUATION_TIMEOUT: Duration = Duration::from_secs(15);
/// The most reviews that are kept for display, because each one lists all snapshots of a client.
const REVIEWS_MAX: usize = 60;

/// The totals over the clients whose retention a change alters.
#[derive(Default)]
pub struct ExpiryForecast {
    expiring: u64,
    /// The further snapshots that expire once they are measured, unless they are then held.
    unmeasured: u64,
    /// The clients that were evaluated.
    pub clients_checked: u64,
    /// The clients that were not.
    pub clients_unchecked: u64,
    /// The name and the review of the first clients that lose snapshots, or whose retention is on hold.
    pub reviews: Vec<(String, SnapshotReview)>,
}

impl ExpiryForecast {
    /// Evaluates a change that has not been saved yet. Returns `None` if the machines are unknown.
    pub(super) async fn evaluate(session: &OperatorSession, preview: &ChangePreview) -> Option<Self> {
        preview.affected.as_ref()?;
        let clock = &session.env().clock;
        let mut totals = Self::default();
        let deadline = clock.monotonic() + EVALUATION_TIMEOUT;
        for RetentionChange { machine, rules } in &preview.retention {
            let time_left = deadline.saturating_sub(clock.monotonic());
            let review =
                tokio::time::timeout(time_left, session.operator.review_snapshots(machine.client, Some(rules.clone())));
            let review = if time_left.is_zero() { None } else { review.await.ok().and_then(Result::ok) };
            let Some(review) = review else {
                totals.clients_unchecked += 1;
                continue;
            };

            totals.clients_checked += 1;
            let counted_before = totals.expiring;
            for snapshot in &review.snapshots.items {
                totals.expiring += u64::from(RetentionState::of(snapshot) == RetentionState::Expire);
                totals.unmeasured += u64::from(KeepReason::Unmeasured.keeps(snapshot));
            }
            let is_notable = totals.expiring > counted_before || review.hold.is_some();
            if is_notable && totals.reviews.len() < REVIEWS_MAX {
                totals.reviews.push((machine.name.clone(), review));
            }
        }
        Some(totals)
    }

    /// The most snapshots of the evaluated clients that can expire.
    pub fn expiring_at_most(&self) -> u64 {
        self.expiring + self.unmeasured
    }

    /// The number of snapshots, as the start of a sentence.
    pub fn count_text(&self) -> String {
        format!(
            "{}{}",
            if self.unmeasured > 0 { "Up to " } else { "" },
            human::counted(self.expiring_at_most(), "snapshot")
        )
    }

    /// The lines that a command adds to its summary.
    pub fn text(&self, is_dry: bool) -> String {
        let mut text = match (self.expiring_at_most(), is_dry) {
            (0, _) if self.clients_checked == 0 || self.clients_unchecked > 0 => String::new(),
            (0, _) => "\nThe new rules make no snapshot expire now.".into(),
            (_, true) => format!("\n{} would expire.", self.count_text()),
            (_, false) => format!(
                "\n{} will expire now; see {}. To undo that, change the policy back within seven days.",
                self.count_text(),
                command!("nuthatch snapshot retention CLIENT").for_fleet()
            ),
        };
        if self.clients_unchecked > 0 {
            let clients = human::counted(self.clients_unchecked, "client");
            text += &format!("\nSnapshots of {clients} may expire, but could not be counted.");
        }
        text
    }
}
