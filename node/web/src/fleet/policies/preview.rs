//! The preview of a policy change: the differences, the effects on machines, and the snapshots that would expire.

use askama::Template;
use axum::response::Response;
use control::snapshots::RetentionState;
use node_admin::policy::{
    amendment::{Difference, Outcome},
    consequences::Consequences,
    effects::{self, Paragraph},
    expiring,
};
use node_host::human;
use protocol::{
    ids::ClientId,
    replicated::{Enrollment, Severity},
    wire::SnapshotReview,
};

use super::{Diff, form::Submitted};
use crate::{
    command::CommandLine,
    fleet::widgets::{Issue, shown, tone},
    page::{Notice, Page, Prose},
};

/// The most machines that are named, and the most snapshots that are listed for each. The rest are counted.
const MACHINES_MAX: usize = 60;
const SNAPSHOTS_MAX: usize = 100;

#[derive(Template)]
#[template(path = "fleet/preview.html")]
pub(crate) struct Preview {
    page: Page,
    title: String,
    /// The machine whose tags change, unless the change comes from the editor.
    tagged: Option<ClientId>,
    /// The path of the form that is previewed, after the prefix.
    form_path: String,
    /// The form's inputs, which the buttons submit again.
    inputs: Vec<(String, String)>,
    diff: Diff,
    effects: Effects,
    reach: String,
    machines: Vec<String>,
    retention: Retention,
    command: CommandLine,
    is_admin: bool,
}

/// The effects and warnings of a change, which are shown both before and after it is saved.
#[derive(Template)]
#[template(path = "fleet/effects.html")]
pub(crate) struct Effects {
    /// Each effect with its class in the stylesheet and its advice.
    effects: Vec<(Paragraph, &'static str, Option<Prose>)>,
    warnings: Vec<Issue>,
}

impl Effects {
    fn new(consequences: &Consequences) -> Self {
        let effects = effects::paragraphs(&consequences.effects()).into_iter().map(|paragraph| {
            let advice = paragraph.advice.as_deref().map(Prose::new);
            let tone = tone(paragraph.severity);
            (paragraph, tone, advice)
        });
        let warnings = consequences.preview.warnings.iter().map(|text| Issue::new(Severity::Warning, text, ""));
        Self { effects: effects.collect(), warnings: warnings.collect() }
    }
}

/// Ends a change that was saved: redirects to `path`, and shows its consequences there.
pub(crate) fn saved(page: &Page, path: &str, text: String, outcome: &Outcome, command: CommandLine) -> Response {
    let mut effects = Effects::new(&outcome.consequences);
    if let Some(expiring) = &outcome.consequences.expiring
        && (expiring.at_most() > 0 || expiring.unchecked > 0)
    {
        effects.warnings.push(Issue::new(Severity::Warning, &expiring.text(false), ""));
    }
    page.redirect(path, Notice { effects: Some(effects), ..Notice::new(text, command) })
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
pub(crate) struct Expiring {
    name: String,
    pub(crate) summary: String,
    /// The id and the time of each.
    pub(crate) snapshots: Vec<(String, String)>,
}

impl Retention {
    fn new(totals: Option<&expiring::Expiring>) -> Self {
        let Some(totals) = totals else {
            let summary = "The machines could not be listed, so the effect on their snapshots is unknown.".into();
            return Self { summary, ..Self::default() };
        };
        let machines = totals.reviews.iter().map(|(name, review)| Expiring::new(name, review)).collect();
        let checked = human::counted(totals.checked, "machine");
        let summary = match totals.at_most() {
            _ if totals.checked + totals.unchecked == 0 => "This change does not alter any machine's retention.".into(),
            0 => format!("Checked {checked} with new rules. No snapshot would be forgotten now."),
            _ => format!("Checked {checked} with new rules. {} would be forgotten.", totals.counted()),
        };
        Self { summary, expiring: totals.at_most(), unchecked: totals.unchecked, machines }
    }
}

impl Expiring {
    pub(crate) fn new(name: &str, review: &SnapshotReview) -> Self {
        let reviewed = || review.snapshots.items.iter();
        let expiring: Vec<_> =
            reviewed().filter(|snapshot| RetentionState::of(snapshot) == RetentionState::Expire).collect();
        let kept = reviewed().filter(|snapshot| RetentionState::of(snapshot) == RetentionState::Keep).count() as u64;
        let summary = match &review.hold {
            Some(hold) => shown(&format!("nothing expires at present: {hold}")),
            None => format!("forgets {}, keeps {}", human::count(expiring.len() as u64), human::count(kept)),
        };
        let listed = expiring.iter().rev().take(SNAPSHOTS_MAX);
        let mut snapshots: Vec<_> =
            listed.map(|snapshot| (snapshot.record.id.short(), human::time(snapshot.record.taken_at()))).collect();
        if expiring.len() > SNAPSHOTS_MAX {
            snapshots.push((String::new(), format!("and {} older ones", expiring.len() - SNAPSHOTS_MAX)));
        }
        Self { name: shown(name), summary, snapshots }
    }
}

impl Preview {
    pub(crate) fn new(
        page: Page,
        who: &str,
        form: &Submitted,
        outcome: Outcome,
        command: CommandLine,
        is_admin: bool,
    ) -> Self {
        let retention = Retention::new(outcome.consequences.expiring.as_ref());
        let affected = &outcome.consequences.preview.affected;
        let mut machines: Vec<String> = affected.iter().flatten().map(|machine| shown(&machine.name)).collect();
        let reach = match affected {
            Some(affected) => format!("Affects {}", human::counted(affected.len() as u64, "machine")),
            None => "The affected machines are unknown".into(),
        };
        if machines.len() > MACHINES_MAX {
            let more = machines.split_off(MACHINES_MAX - 1).len() as u64;
            machines.push(format!("and {} more", human::count(more)));
        }
        let inputs = form.clone().into_iter().filter(|(name, _)| name != "action" && name != "message").collect();
        let effects = Effects::new(&outcome.consequences);
        let title = shown(who);
        let diff = Diff::new(outcome.changes);
        let form_path = "/policies/edit".into();
        Self {
            page,
            title,
            tagged: None,
            form_path,
            inputs,
            diff,
            effects,
            reach,
            machines,
            retention,
            command,
            is_admin,
        }
    }

    /// Shows `change` instead of the policy's own syntax, and makes the buttons submit to `form_path`, which lacks the
    /// site's prefix.
    pub(crate) fn of_simple_form(self, form_path: String, change: Difference) -> Self {
        Self { form_path, diff: Diff::new(vec![change]), ..self }
    }

    /// The preview of a change to a machine's tags. Its button submits `inputs` to the machine's page.
    pub(crate) fn of_tag(
        page: Page,
        machine: &Enrollment,
        inputs: Vec<(String, String)>,
        outcome: Outcome,
        command: CommandLine,
    ) -> Self {
        let preview = Self::new(page, &machine.name, &Submitted::default(), outcome, command, true);
        Self { tagged: Some(machine.client), inputs, ..preview }
    }
}
