//! The effect of a policy change on existing snapshots.

use std::time::Duration;

use control::{
    policy::{FIELDS, Layers, Policies},
    retention::{self, Reason},
    snapshots::RetentionState,
};
use node_host::human;
use node_session::session::OperatorSession;
use protocol::{replicated::Enrollment, wire::SnapshotReview};

/// Evaluating a client reads from the storage. The clients that are not reached in this time are counted.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The totals over the clients whose retention a change alters.
#[derive(Default)]
pub struct Expiring {
    /// The snapshots that expire.
    snapshots: u64,
    /// The further snapshots that expire once they are measured, unless they are then held.
    unmeasured: u64,
    /// The clients that were evaluated.
    pub checked: u64,
    /// The clients that were not.
    pub unchecked: u64,
}

impl Expiring {
    /// Evaluates a change that has not been saved yet, and passes each client's review to `visit`.
    pub async fn evaluate(
        session: &OperatorSession,
        (before, after): (&Policies, &Policies),
        clients: &[&Enrollment],
        mut visit: impl FnMut(&Enrollment, &SnapshotReview),
    ) -> Self {
        let clock = &session.env().clock;
        let mut totals = Self::default();
        let deadline = clock.monotonic() + TIMEOUT;
        for client in clients {
            let changed = changed_rules(before, after, client);
            if changed.is_empty() {
                continue;
            }
            let left = deadline.saturating_sub(clock.monotonic());
            let review = tokio::time::timeout(left, session.operator.review_snapshots(client.client, Some(changed)));
            let review = if left.is_zero() { None } else { review.await.ok().and_then(Result::ok) };
            let Some(review) = review else {
                totals.unchecked += 1;
                continue;
            };
            totals.checked += 1;
            for snapshot in &review.snapshots.items {
                totals.snapshots += u64::from(RetentionState::of(snapshot) == RetentionState::Expire);
                totals.unmeasured += u64::from(Reason::Unmeasured.keeps(snapshot));
            }
            visit(client, &review);
        }
        totals
    }

    /// The most snapshots of the evaluated clients that can expire.
    pub fn at_most(&self) -> u64 {
        self.snapshots + self.unmeasured
    }

    /// The number of snapshots, as the start of a sentence.
    pub fn counted(&self) -> String {
        format!("{}{}", if self.unmeasured > 0 { "Up to " } else { "" }, human::counted(self.at_most(), "snapshot"))
    }

    /// The lines that a command adds to its summary.
    pub fn text(&self, is_dry: bool) -> String {
        let mut text = match (self.at_most(), is_dry) {
            (0, _) if self.checked == 0 || self.unchecked > 0 => String::new(),
            (0, _) => "\nThe new rules make no snapshot expire now.".into(),
            (_, true) => format!("\n{} would expire.", self.counted()),
            (_, false) => format!(
                "\n{} will expire now; see `nuthatch snapshot retention CLIENT`. To undo that, change the policy back \
                 within seven days.",
                self.counted()
            ),
        };
        if self.unchecked > 0 {
            let clients = human::counted(self.unchecked, "client");
            text += &format!("\nSnapshots of {clients} may expire, but could not be counted.");
        }
        text
    }
}

/// The new values of the retention settings that change for a client.
fn changed_rules(before: &Policies, after: &Policies, client: &Enrollment) -> Vec<(String, String)> {
    let [old, new] = [before, after].map(|policies| Layers::of(policies, client).resolve());
    let names = FIELDS.iter().map(|field| field.name).filter(|name| retention::depends_on(name));
    names
        .filter(|name| old.texts(name) != new.texts(name))
        .map(|name| (name.into(), new.texts(name).concat()))
        .collect()
}
