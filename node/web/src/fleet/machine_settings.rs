//! The simple form for a machine's folders, schedule and retention. It has the preview of the full editor.

use askama::Template;
use axum::{
    Form,
    extract::{Path, State},
    response::{IntoResponse as _, Response},
};
use control::policy::{Change, Layers, Origin, Policies, Resolved};
use node_admin::policy::amendment::Amendment;
use protocol::{failure::Failure, job::JobName, record::Selector};

use super::{
    Fleet, Shared,
    chosen::Chosen,
    policy_form::{Submitted, message},
    policy_preview::{Preview, saved},
    read,
    simple_settings::Settings,
};
use crate::{
    error::PageError,
    page::{Page, render},
};

#[derive(Template)]
#[template(path = "fleet/settings.html")]
struct SettingsPage {
    page: Page,
    machine: Chosen,
    typed: Settings,
    /// The settings from which the edit started.
    was: Settings,
    /// The machine's named jobs. The form has only the settings of `main`.
    jobs: Vec<JobName>,
    error: Option<PageError>,
}

fn resolve(policies: &Policies, machine: &Chosen) -> Resolved {
    Layers::as_read_by(policies, &machine.client).resolve()
}

fn named_jobs(policies: &Policies, machine: &Chosen) -> Vec<JobName> {
    Layers::as_read_by(policies, &machine.client).named_jobs().into_iter().map(|job| job.name).collect()
}

pub(super) async fn show(State(fleet): Shared, page: Page, Path(wanted): Path<String>) -> Result<Response, PageError> {
    let machine = Chosen::find(&fleet, &wanted).await?;
    let (_, policies) = read(fleet.session.operator.policies()).await?;
    let was = Settings::of(&resolve(&policies, &machine));
    let jobs = named_jobs(&policies, &machine);
    render(&SettingsPage { page, machine, typed: was.clone(), was, jobs, error: None })
}

/// Handles the buttons `preview`, `save` and `edit`. After an error, the form keeps what was typed.
pub(super) async fn submit(
    State(fleet): Shared,
    page: Page,
    Path(wanted): Path<String>,
    Form(form): Form<Submitted>,
) -> Result<Response, PageError> {
    let action = form.get("action").map_or("", String::as_str);
    if action == "save" {
        fleet.require_admin("change policies", "policy set").await?;
    }
    let machine = Chosen::find(&fleet, &wanted).await?;
    let inputs = Settings::submitted(&form, "").zip(Settings::submitted(&form, "was."));
    let (typed, was) = inputs.ok_or_else(|| PageError::invalid("the form is incomplete"))?;
    let (_, policies) = read(fleet.session.operator.policies()).await?;
    let jobs = named_jobs(&policies, &machine);
    let edited = SettingsPage { page, machine, typed, was, jobs, error: None };
    if action == "edit" {
        return render(&edited);
    }
    match Box::pin(change(&fleet, &edited, &policies, &form, action == "save")).await {
        Ok(response) => Ok(response),
        Err(error) => Ok((error.status, render(&SettingsPage { error: Some(error), ..edited })?).into_response()),
    }
}

async fn change(
    fleet: &Fleet,
    edited: &SettingsPage,
    policies: &Policies,
    form: &Submitted,
    saves: bool,
) -> Result<Response, PageError> {
    let SettingsPage { page, machine, typed, was, .. } = edited;
    let present = resolve(policies, machine);
    let arguments = typed.arguments(was, &present).map_err(PageError::invalid)?;
    if arguments.is_empty() {
        return Err(PageError::invalid("the form has the present settings, so there is nothing to save"));
    }
    let changes: Result<Vec<Change>, String> = arguments.iter().map(|argument| Change::parse(argument)).collect();
    let changes = changes.map_err(PageError::invalid)?;
    let selector = Selector::Client(machine.id);
    let apply = |before: &Policies| -> Result<Policies, Failure> {
        let mut after = before.clone();
        Change::apply_all(&changes, after.entry(selector.clone()).or_default(), None, None);
        Ok(after)
    };
    refuse_fixed(&present, &resolve(&apply(policies)?, machine), &selector, &arguments)?;

    let message = message(form)?;
    let who = format!("client:{}", machine.word);
    let mut command = arguments.iter().fold(page.operator_command("policy set").arg(&who), |line, it| line.arg(it));
    if !message.is_empty() {
        command = command.option("--message", &message);
    }
    let amendment = read(Amendment::new(&fleet.session, &message, !saves)).await?;
    let outcome = amendment.apply(&apply).await?;
    if saves {
        let text = format!("Saved the settings of {}, as policy revision {}.", machine.name, outcome.number);
        return Ok(saved(page, &machine.path(""), text, &outcome, command));
    }
    let preview = Preview::new(page.clone(), &who, form, outcome, command, page.is_admin());
    render(&preview.submitting_to(machine.path("/settings")))
}

/// Refuses an edit that the machine would ignore, because the form does not show which settings are fixed.
fn refuse_fixed(
    before: &Resolved,
    after: &Resolved,
    selector: &Selector,
    arguments: &[String],
) -> Result<(), PageError> {
    let own = Origin::Policy(selector.clone(), None);
    let ignores = |resolved: &Resolved, field: &str| {
        resolved.unheeded.iter().any(|it| it.field == field && it.origin == own && it.fixed_by.is_some())
    };
    for field in arguments.iter().filter_map(|argument| argument.split(['+', '-', '=']).next()) {
        let has_no_effect = after.texts(field) == before.texts(field);
        if ignores(after, field) && (has_no_effect || !ignores(before, field)) {
            return Err(PageError::invalid(format!(
                "another policy has fixed `{field}`, so this change would be ignored"
            ))
            .hint("The full editor names that policy."));
        }
    }
    Ok(())
}
