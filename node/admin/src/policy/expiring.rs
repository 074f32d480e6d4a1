//! The effect of a policy change on existing snapshots.

use std::{collections::BTreeSet, time::Duration};

use control::{
    policy::preview::{ChangePreview, RetentionChange},
    retention::KeepReason,
    snapshots::RetentionState,
};
use node_host::human;
use node_session::{
    command,
    session::OperatorSession,
    terminal::{input, output::CommandOutput},
};
use protocol::{
    failure::Failure,
    wire::{ReviewedSnapshot, SnapshotReview},
};

/// Evaluating a client reads from the storage. The clients that are not reached in this time are counted.
const EVALUATION_TIMEOUT: Duration = Duration::from_secs(15);
/// The most reviews that are kept for display, because each one lists all snapshots of a client.
const REVIEWS_MAX: usize = 60;

/// The totals over the clients whose retention a change alters.
#[derive(Default)]
pub struct ExpiryForecast {
    expiring: u64,
    /// The further snapshots that expire after a measurement, a pause or an alarm, unless they are then held.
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
            let review_with = async |rules: Vec<(String, String)>| {
                let time_left = deadline.checked_sub(clock.monotonic())?;
                let review = session.operator.review_snapshots(machine.client, Some(rules));
                tokio::time::timeout(time_left, review).await.ok()?.ok()
            };
            let Some(review) = review_with(rules.clone()).await else {
                totals.clients_unchecked += 1;
                continue;
            };

            let has_expiry = review.snapshots.items.iter().any(may_expire);
            let present = if has_expiry { review_with(Vec::new()).await } else { None };
            let ids_where = |test: fn(&ReviewedSnapshot) -> bool| -> BTreeSet<_> {
                let snapshots = present.iter().flat_map(|present| &present.snapshots.items);
                snapshots.filter(|snapshot| test(snapshot)).map(|snapshot| snapshot.record.id).collect()
            };
            let due_now = ids_where(|snapshot| expires(snapshot) || KeepReason::Unmeasured.keeps(snapshot));
            let due_later = ids_where(may_expire);

            totals.clients_checked += 1;
            let counted_before = totals.expiring;
            for snapshot in &review.snapshots.items {
                // A change that ends a hold makes its snapshots expire sooner, so they count.
                totals.expiring += u64::from(expires(snapshot) && !due_now.contains(&snapshot.record.id));
                totals.unmeasured += u64::from(is_only_postponed(snapshot) && !due_later.contains(&snapshot.record.id));
            }
            let is_notable = totals.expiring > counted_before || review.hold.is_some();
            if is_notable && totals.reviews.len() < REVIEWS_MAX {
                totals.reviews.push((machine.name.clone(), review));
            }
        }
        Some(totals)
    }

    /// The forecast for a change that concerns retention, if the machines are unknown.
    pub(super) fn unknown() -> Self {
        Self { clients_unchecked: 1, ..Self::default() }
    }

    /// The most snapshots of the evaluated clients that can expire.
    pub fn expiring_at_most(&self) -> u64 {
        self.expiring + self.unmeasured
    }

    /// The number that a page's preview hands back when it saves. A client that could not be evaluated counts as one.
    pub fn at_stake(&self) -> u64 {
        self.expiring_at_most() + self.clients_unchecked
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

fn expires(snapshot: &ReviewedSnapshot) -> bool {
    RetentionState::of(snapshot) == RetentionState::Expire
}

fn may_expire(snapshot: &ReviewedSnapshot) -> bool {
    expires(snapshot) || is_only_postponed(snapshot)
}

/// Whether no rule keeps a snapshot, so that it expires after a measurement, a pause or an alarm.
fn is_only_postponed(snapshot: &ReviewedSnapshot) -> bool {
    use KeepReason::{AfterAlarm, Alarm, AtRisk, BeforeExclusion, Lockout, Paused, Unmeasured};
    let postponing = [Unmeasured, Paused, Alarm, Lockout, AfterAlarm, AtRisk, BeforeExclusion];
    let count = postponing.into_iter().filter(|reason| reason.keeps(snapshot)).count();
    count > 0 && snapshot.keep.as_ref().is_some_and(|reasons| reasons.len() == count)
}

/// The expiries that an admin accepts from a change.
#[derive(Clone, Copy)]
pub enum ExpiryConsent {
    /// All, as with `--yes`.
    Any,
    /// Those that they confirm at a terminal.
    Ask(CommandOutput),
    /// As many as a preview has shown, by [`ExpiryForecast::at_stake`].
    Previewed(u64),
}

impl ExpiryConsent {
    /// Fails unless the admin accepts what would expire.
    pub(super) fn require(self, forecast: &ExpiryForecast) -> Result<(), Failure> {
        let effect = forecast.text(true).trim().replace('\n', " ");
        let step = match self {
            _ if forecast.at_stake() == 0 => return Ok(()),
            Self::Any => return Ok(()),
            Self::Previewed(shown) if forecast.at_stake() <= shown => return Ok(()),
            Self::Previewed(_) => "Preview the change again, and save it from there",
            Self::Ask(output) if input::can_ask(output) && input::ask_yes_no(&format!("{effect} Continue?")) => {
                return Ok(());
            }
            Self::Ask(_) => "To save the change all the same, add --yes",
        };
        Err(Failure::invalid(format!("the policies were not changed. {effect} {step}")))
    }
}
