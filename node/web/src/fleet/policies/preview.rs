//! The preview of a policy change: the differences, the effects on machines, and the snapshots that would expire.

use askama::Template;
use axum::response::Response;
use control::snapshots::RetentionState;
use node_admin::policy::{
    amendment::{AmendOutcome, PolicyDifference},
    consequences::PolicyConsequences,
    effects::{self, EffectParagraph},
    expiring,
};
use node_host::human;
use protocol::{
    ids::ClientId,
    replicated::{Enrollment, Severity},
    wire::SnapshotReview,
};

use super::{PolicyDiffView, form::SubmittedForm};
use crate::{
    command::CommandLine,
    fleet::widgets::{IssueView, safe_text, severity_tone},
    page::{ActionNotice, MessageHtml, PageContext},
};

/// The most machines that are named, and the most snapshots that are listed for each. The rest are counted.
const MACHINES_MAX: usize = 60;
const SNAPSHOTS_MAX: usize = 100;
/// The input with which a preview says how many snapshots it has shown to expire.
const AT_STAKE: &str = "at_stake";

/// The expiries that the preview of a submitted form has shown.
pub(super) fn consent_of(form: &SubmittedForm) -> expiring::ExpiryConsent {
    expiring::ExpiryConsent::Previewed(form.get(AT_STAKE).and_then(|count| count.parse().ok()).unwrap_or(0))
}

#[derive(Template)]
#[template(path = "fleet/preview.html")]
pub(crate) struct PolicyPreviewPage {
    page: PageContext,
    title: String,
    /// The machine whose tags change, unless the change comes from the editor.
    tagged: Option<ClientId>,
    /// The path of the form that is previewed, after the prefix.
    form_path: String,
    /// The form's inputs, which the buttons submit again.
    inputs: Vec<(String, String)>,
    diff: PolicyDiffView,
    effects: PolicyEffectsView,
    reach: String,
    machines: Vec<String>,
    retention: RetentionPreview,
    command: CommandLine,
    is_admin: bool,
}

/// The effects and warnings of a change, which are shown both before and after it is saved.
#[derive(Template)]
#[template(path = "fleet/effects.html")]
struct PolicyEffectsView {
    /// Each effect with its class in the stylesheet and its advice.
    effects: Vec<(EffectParagraph, &'static str, Option<MessageHtml>)>,
    warnings: Vec<IssueView>,
}

impl PolicyEffectsView {
    fn new(consequences: &PolicyConsequences) -> Self {
        let effects = effects::paragraphs(&consequences.effects()).into_iter().map(|paragraph| {
            let advice = paragraph.advice.as_deref().map(MessageHtml::new);
            let tone = severity_tone(paragraph.severity);
            (paragraph, tone, advice)
        });
        let warnings = consequences.preview.warnings.iter().map(|text| IssueView::new(Severity::Warning, text, ""));
        Self { effects: effects.collect(), warnings: warnings.collect() }
    }
}

/// Ends a change that was saved: redirects to `path`, and shows its consequences there.
pub(crate) fn redirect_after_save(
    page: &PageContext,
    path: &str,
    text: String,
    outcome: &AmendOutcome,
    command: CommandLine,
) -> Response {
    let mut effects = PolicyEffectsView::new(&outcome.consequences);
    if let Some(expiring) = &outcome.consequences.expiring
        && (expiring.expiring_at_most() > 0 || expiring.clients_unchecked > 0)
    {
        effects.warnings.push(IssueView::new(Severity::Warning, &expiring.text(false), ""));
    }
    let notice = ActionNotice { effects: Some(effects.to_string()), ..ActionNotice::new(text, command) };
    page.redirect_with_notice(path, notice)
}

#[derive(Default)]
struct RetentionPreview {
    summary: String,
    expiring: u64,
    /// The value of the input [`AT_STAKE`].
    at_stake: u64,
    /// The number of machines with new rules that were not evaluated.
    unchecked: u64,
    machines: Vec<MachineExpiry>,
}

/// The snapshots that one machine would lose.
pub(crate) struct MachineExpiry {
    name: String,
    pub(crate) summary: String,
    /// The id and the time of each.
    pub(crate) snapshots: Vec<(String, String)>,
}

impl RetentionPreview {
    fn new(totals: Option<&expiring::ExpiryForecast>) -> Self {
        let Some(totals) = totals else {
            let summary = "The machines could not be listed, so the effect on their snapshots is unknown.".into();
            return Self { summary, ..Self::default() };
        };
        let machines = totals.reviews.iter().map(|(name, review)| MachineExpiry::new(name, review)).collect();
        let checked = human::counted(totals.clients_checked, "machine");
        let summary = match totals.expiring_at_most() {
            _ if totals.clients_checked + totals.clients_unchecked == 0 => {
                "This change does not alter any machine's retention.".into()
            }
            0 => format!("Checked {checked} with new rules. No snapshot would be forgotten now."),
            _ => format!("Checked {checked} with new rules. {} would be forgotten.", totals.count_text()),
        };
        Self {
            summary,
            at_stake: totals.at_stake(),
            expiring: totals.expiring_at_most(),
            unchecked: totals.clients_unchecked,
            machines,
        }
    }
}

impl MachineExpiry {
    pub(crate) fn new(name: &str, review: &SnapshotReview) -> Self {
        let reviewed = || review.snapshots.items.iter();
        let expiring: Vec<_> =
            reviewed().filter(|snapshot| RetentionState::of(snapshot) == RetentionState::Expire).collect();
        let kept = reviewed().filter(|snapshot| RetentionState::of(snapshot) == RetentionState::Keep).count() as u64;
        let summary = match &review.hold {
            Some(hold) => safe_text(&format!("nothing expires at present: {hold}")),
            None => format!("forgets {}, keeps {}", human::count(expiring.len() as u64), human::count(kept)),
        };
        let listed = expiring.iter().rev().take(SNAPSHOTS_MAX);
        let mut snapshots: Vec<_> =
            listed.map(|snapshot| (snapshot.record.id.short(), human::time(snapshot.record.taken_at()))).collect();
        if expiring.len() > SNAPSHOTS_MAX {
            snapshots.push((String::new(), format!("and {} older ones", expiring.len() - SNAPSHOTS_MAX)));
        }
        Self { name: safe_text(name), summary, snapshots }
    }
}

impl PolicyPreviewPage {
    pub(crate) fn new(
        page: PageContext,
        who: &str,
        form: &SubmittedForm,
        outcome: AmendOutcome,
        command: CommandLine,
        is_admin: bool,
    ) -> Self {
        let retention = RetentionPreview::new(outcome.consequences.expiring.as_ref());
        let affected = &outcome.consequences.preview.affected;
        let mut machines: Vec<String> = affected.iter().flatten().map(|machine| safe_text(&machine.name)).collect();
        let reach = match affected {
            Some(affected) => format!("Affects {}", human::counted(affected.len() as u64, "machine")),
            None => "The affected machines are unknown".into(),
        };
        if machines.len() > MACHINES_MAX {
            let more = machines.split_off(MACHINES_MAX - 1).len() as u64;
            machines.push(format!("and {} more", human::count(more)));
        }
        let inputs = form
            .clone()
            .into_iter()
            .filter(|(name, _)| !["action", "message", AT_STAKE].contains(&name.as_str()))
            .collect();
        let effects = PolicyEffectsView::new(&outcome.consequences);
        let title = safe_text(who);
        let diff = PolicyDiffView::new(outcome.changes);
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
    pub(crate) fn of_simple_form(self, form_path: String, change: PolicyDifference) -> Self {
        Self { form_path, diff: PolicyDiffView::new(vec![change]), ..self }
    }

    /// The preview of a change to a machine's tags. Its button submits `inputs` to the machine's page.
    pub(crate) fn of_tag(
        page: PageContext,
        machine: &Enrollment,
        inputs: Vec<(String, String)>,
        outcome: AmendOutcome,
        command: CommandLine,
    ) -> Self {
        let preview = Self::new(page, &machine.name, &SubmittedForm::default(), outcome, command, true);
        Self { tagged: Some(machine.client), inputs, ..preview }
    }
}
