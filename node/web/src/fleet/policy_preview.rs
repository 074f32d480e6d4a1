//! The preview of a policy change: the differences, the affected machines, and the snapshots that would expire.

use askama::Template;
use control::snapshots::RetentionState;
use node_admin::policy::{amendment::Outcome, expiring};
use node_host::human;
use protocol::{replicated::Severity, wire::SnapshotReview};

use super::{
    Fleet,
    policies::Diff,
    policy_form::Submitted,
    widgets::{Issue, shown},
};
use crate::{command::CommandLine, page::Page};

/// The most machines that are named, and the most snapshots that are listed for each. The rest are counted.
const MACHINES_MAX: usize = 60;
const SNAPSHOTS_MAX: usize = 100;

#[derive(Template)]
#[template(path = "fleet/preview.html")]
pub(super) struct Preview {
    page: Page,
    title: String,
    /// The editor's inputs, which the buttons submit again.
    inputs: Vec<(String, String)>,
    diff: Diff,
    warnings: Vec<Issue>,
    reach: String,
    machines: Vec<String>,
    retention: Retention,
    command: CommandLine,
    is_admin: bool,
}

#[derive(Default)]
struct Retention {
    summary: String,
    expiring: u64,
    /// The number of machines with new rules that were not evaluated.
    unchecked: u64,
    machines: Vec<Expiring>,
}

/// The snapshots that one machine would lose.
struct Expiring {
    name: String,
    summary: String,
    /// The id and the time of each.
    snapshots: Vec<(String, String)>,
}

impl Retention {
    async fn evaluate(fleet: &Fleet, outcome: &Outcome<'_>) -> Self {
        let Some(affected) = &outcome.affected else {
            let summary = "The machines could not be listed, so the effect on their snapshots is unknown.".into();
            return Self { summary, ..Self::default() };
        };
        let mut retention = Self::default();
        let policies = (&outcome.before, &outcome.after);
        let totals = expiring::Expiring::evaluate(&fleet.session, policies, affected, |client, review| {
            retention.add(&client.name, review);
        })
        .await;
        let checked = human::counted(totals.checked, "machine");
        let summary = match totals.at_most() {
            _ if totals.checked + totals.unchecked == 0 => "This change does not alter any machine's retention.".into(),
            0 => format!("Checked {checked} with new rules. No snapshot would be forgotten now."),
            _ => format!("Checked {checked} with new rules. {} would be forgotten.", totals.counted()),
        };
        Self { summary, expiring: totals.at_most(), unchecked: totals.unchecked, ..retention }
    }

    fn add(&mut self, name: &str, review: &SnapshotReview) {
        let all = || review.snapshots.items.iter();
        let expiring: Vec<_> = all().filter(|it| RetentionState::of(it) == RetentionState::Expire).collect();
        if (expiring.is_empty() && review.hold.is_none()) || self.machines.len() == MACHINES_MAX {
            return;
        }
        let kept = all().filter(|it| RetentionState::of(it) == RetentionState::Keep).count() as u64;
        let summary = match &review.hold {
            Some(hold) => shown(&format!("nothing expires at present: {hold}")),
            None => format!("forgets {}, keeps {}", human::count(expiring.len() as u64), human::count(kept)),
        };
        let listed = expiring.iter().rev().take(SNAPSHOTS_MAX);
        let mut snapshots: Vec<_> =
            listed.map(|it| (it.record.id.short(), human::time(it.record.taken_at()))).collect();
        if expiring.len() > SNAPSHOTS_MAX {
            snapshots.push((String::new(), format!("and {} older ones", expiring.len() - SNAPSHOTS_MAX)));
        }
        self.machines.push(Expiring { name: shown(name), summary, snapshots });
    }
}

impl Preview {
    pub(super) async fn new(
        fleet: &Fleet,
        page: Page,
        who: &str,
        form: &Submitted,
        outcome: Outcome<'_>,
        command: CommandLine,
        is_admin: bool,
    ) -> Self {
        let retention = Retention::evaluate(fleet, &outcome).await;
        let mut machines: Vec<String> = outcome.affected.iter().flatten().map(|it| shown(&it.name)).collect();
        machines.sort();
        let reach = match &outcome.affected {
            Some(affected) => format!("Affects {}", human::counted(affected.len() as u64, "machine")),
            None => "The affected machines are unknown".into(),
        };
        if machines.len() > MACHINES_MAX {
            let more = machines.split_off(MACHINES_MAX - 1).len() as u64;
            machines.push(format!("and {} more", human::count(more)));
        }
        let inputs = form.clone().into_iter().filter(|(name, _)| name != "action" && name != "message").collect();
        let warnings = outcome.warnings.iter().map(|text| Issue::new(Severity::Warning, text, "")).collect();
        let title = shown(who);
        let diff = Diff::new(outcome.changes);
        Self { page, title, inputs, diff, warnings, reach, machines, retention, command, is_admin }
    }
}
