//! The simple form for the folders, exclusions, schedule and retention of a machine's jobs. It has the preview of the
//! full editor.

use askama::Template;
use axum::{
    Form,
    extract::{Path, Query, State},
    response::{IntoResponse as _, Response},
};
use control::policy::{self, FieldChange, Policies, PolicyLayers, ResolvedSettings, SettingOrigin};
use node_admin::policy::amendment::{PendingAmendment, PolicyDifference};
use node_session::options::value_parsers;
use protocol::{
    failure::Failure,
    job::JobName,
    record::{Layer, Selector},
};

use super::{
    form::{SubmittedForm, change_message},
    preview::{PolicyPreviewPage, consent_of, redirect_after_save},
    simple_settings::{MenuChoice, SimpleSettings, exclusions, settings_in_words},
};
use crate::{
    error::PageError,
    fleet::{FleetState, SharedFleet, machine::chosen::ChosenMachine, with_page_timeout},
    page::{PageContext, render},
};

#[derive(Template)]
#[template(path = "fleet/settings.html")]
struct JobSettingsPage {
    page: PageContext,
    machine: ChosenMachine,
    /// The name of the job, which the user types if the job is new.
    job: String,
    is_new: bool,
    /// Whether only the machine's own policy defines the job.
    is_removable: bool,
    typed: SimpleSettings,
    /// The settings from which the edit started.
    was: SimpleSettings,
    plans: Vec<MenuChoice>,
    built_in_exclusions: Vec<String>,
    keeps_default_sources: bool,
    /// The name of each job of the machine, and whether the form shows it.
    tabs: Vec<(JobName, bool)>,
    error: Option<PageError>,
}

fn resolve_job(policies: &Policies, machine: &ChosenMachine, job: &JobName) -> ResolvedSettings {
    PolicyLayers::as_read_by(policies, &machine.client).of_job(job).resolve()
}

/// The machine's jobs. `main` is among them also while it has no folder.
fn job_names(policies: &Policies, machine: &ChosenMachine) -> Vec<JobName> {
    let named = PolicyLayers::as_read_by(policies, &machine.client).named_jobs();
    [JobName::main()].into_iter().chain(named.into_iter().map(|job| job.name)).collect()
}

/// Whether the form of `main` is about that job alone. Otherwise it is about the machine.
fn has_named_jobs(policies: &Policies, machine: &ChosenMachine) -> bool {
    job_names(policies, machine).len() > 1
}

/// The policies after a change of a job in the machine's own policy. `None` removes the job from it.
fn with_job_changed(
    before: &Policies,
    machine: &ChosenMachine,
    job: &JobName,
    changes: Option<&[FieldChange]>,
) -> Policies {
    let mut after = before.clone();
    let layer = after.entry(Selector::Client(machine.id)).or_default();
    let mut section = policy::job_section(layer, job);
    match changes {
        Some(changes) => FieldChange::apply_all(changes, &mut section, None, None),
        None => section = Layer::default(),
    }
    if job.is_main() && has_named_jobs(before, machine) {
        policy::keep_new_exclusions_to_main(layer, &mut section);
    }
    policy::set_job_section(layer, job, section);
    after
}

/// A name that no policy has settings for, which therefore shows what a new job inherits.
fn unused_job_name() -> Result<JobName, PageError> {
    "0--new".parse().map_err(PageError::invalid)
}

impl JobSettingsPage {
    /// The form for the job that the inputs `job` and `new` name, with its present settings.
    fn new(
        page: PageContext,
        machine: ChosenMachine,
        policies: &Policies,
        form: &SubmittedForm,
    ) -> Result<Self, PageError> {
        let is_new = form.contains_key("new");
        let typed_name = form.get("job").map_or("", |name| name.trim());
        let names = job_names(policies, &machine);
        let job = match typed_name {
            _ if is_new => unused_job_name()?,
            "" => JobName::main(),
            name => names.iter().find(|job| job.as_str() == name).cloned().ok_or_else(|| {
                PageError::not_found("this machine has no such job").hint("Its page lists the jobs that it has.")
            })?,
        };

        let present = resolve_job(policies, &machine, &job);
        let was = SimpleSettings::of(&present);
        let mut typed = was.clone();
        if is_new {
            // The machine's own patterns were typed for its other folders.
            let is_own = |origin: &SettingOrigin| matches!(origin, SettingOrigin::Policy(Selector::Client(_), _));
            let shared = present
                .items("exclude")
                .iter()
                .filter(|item| item.origin != SettingOrigin::Default && !is_own(&item.origin));
            typed.exclude = shared.map(|item| policy::shown_value(&item.text)).collect::<Vec<_>>().join("\n");
        }
        let is_named = !is_new && !job.is_main();
        // A job that outlasts its removal from the machine's own policy is defined by another policy too.
        let is_removable =
            is_named && !job_names(&with_job_changed(policies, &machine, &job, None), &machine).contains(&job);
        Ok(Self {
            job: if is_new { typed_name.to_owned() } else { job.to_string() },
            is_new,
            is_removable,
            typed,
            plans: was.retention_plans(&present),
            was,
            built_in_exclusions: exclusions(&present, true),
            keeps_default_sources: present.keeps_default_sources(),
            tabs: names.iter().map(|name| (name.clone(), *name == job)).collect(),
            error: None,
            page,
            machine,
        })
    }

    /// The job that the form changes or creates.
    fn job_name(&self) -> Result<JobName, PageError> {
        let job: JobName = value_parsers::job_name(&self.job).map_err(PageError::invalid)?;
        if self.is_new && self.tabs.iter().any(|(name, _)| *name == job) {
            return Err(
                PageError::invalid(format!("this machine already has the job {job}")).hint("Choose another name.")
            );
        }
        if self.is_new && !self.typed.has_folders() {
            return Err(PageError::invalid("name at least one folder"));
        }
        Ok(job)
    }
}

pub(crate) async fn show(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Query(mut query): Query<SubmittedForm>,
) -> Result<Response, PageError> {
    // A link must not fill in a name that the user did not type.
    if query.contains_key("new") {
        query.remove("job");
    }
    let machine = ChosenMachine::find(&fleet, &name_or_id).await?;
    let (_, policies) = with_page_timeout(fleet.session.operator.policies()).await?;
    render(&JobSettingsPage::new(page, machine, &policies, &query)?)
}

/// Handles the buttons `preview`, `save` and `edit`. After an error, the form keeps what was typed. With the input
/// `clear`, the change removes the job.
pub(crate) async fn submit(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Form(form): Form<SubmittedForm>,
) -> Result<Response, PageError> {
    let action = form.get("action").map_or("", String::as_str);
    if action == "save" {
        fleet.require_admin("change policies", "policy set").await?;
    }
    let machine = ChosenMachine::find(&fleet, &name_or_id).await?;
    let inputs = SimpleSettings::submitted(&form, "").zip(SimpleSettings::submitted(&form, "was."));
    let (typed, was) = inputs.ok_or_else(|| PageError::invalid("the form is incomplete"))?;
    let (_, policies) = with_page_timeout(fleet.session.operator.policies()).await?;
    let edited = JobSettingsPage { typed, was, ..JobSettingsPage::new(page, machine, &policies, &form)? };
    if action == "edit" {
        return render(&edited);
    }
    match Box::pin(preview_or_save(&fleet, &edited, &policies, &form, action == "save")).await {
        Ok(response) => Ok(response),
        Err(error) => Ok((error.status, render(&JobSettingsPage { error: Some(error), ..edited })?).into_response()),
    }
}

/// The edits in the form, both as arguments of `policy set` and as parsed changes. Fails if there are none, or if
/// another policy has fixed an edited field.
fn collect_edits(
    edited: &JobSettingsPage,
    job: &JobName,
    policies: &Policies,
) -> Result<(Vec<String>, Vec<FieldChange>), PageError> {
    let JobSettingsPage { machine, typed, was, .. } = edited;
    let present = resolve_job(policies, machine, job);
    let arguments = typed.set_arguments(was, &present, job).map_err(PageError::invalid)?;
    if arguments.is_empty() {
        return Err(PageError::invalid("the form has the present settings, so there is nothing to save"));
    }
    let changes: Result<Vec<FieldChange>, String> =
        arguments.iter().map(|argument| FieldChange::parse(argument)).collect();
    let changes = changes.map_err(PageError::invalid)?;
    let after = resolve_job(&with_job_changed(policies, machine, job, Some(&changes)), machine, job);
    refuse_fixed(&present, &after, &Selector::Client(machine.id), &arguments)?;
    Ok((arguments, changes))
}

/// Saves the form's change to the machine's policy if `saves`, and otherwise renders its preview.
async fn preview_or_save(
    fleet: &FleetState,
    edited: &JobSettingsPage,
    policies: &Policies,
    form: &SubmittedForm,
    saves: bool,
) -> Result<Response, PageError> {
    let JobSettingsPage { page, machine, .. } = edited;
    let job = edited.job_name()?;
    let clears = form.contains_key("clear");
    if clears && !edited.is_removable {
        return Err(PageError::invalid(format!("the job {job} cannot be removed here"))
            .hint("The full editor names the policy that defines it."));
    }
    let (arguments, changes) = if clears { Default::default() } else { collect_edits(edited, &job, policies)? };
    let apply = |before: &Policies| -> Result<Policies, Failure> {
        Ok(with_job_changed(before, machine, &job, (!clears).then_some(&changes[..])))
    };

    let message = change_message(form)?;
    let who = format!("client:{}", machine.command_arg);
    let mut command =
        arguments.iter().fold(page.operator_command("policy set").arg(&who), |line, argument| line.arg(argument));
    if !job.is_main() || has_named_jobs(policies, machine) {
        command = command.option("--job", job.as_str());
    }
    if clears {
        command = command.flag("--clear");
    }
    if !message.is_empty() {
        command = command.option("--message", &message);
    }
    let mut amendment = with_page_timeout(PendingAmendment::new(&fleet.session, &message, !saves)).await?;
    amendment.consent = consent_of(form);
    let outcome = amendment.apply(&apply).await?;
    if saves {
        let text = format!("Saved the settings of {}.", machine.name);
        return Ok(redirect_after_save(page, &machine.path(""), text, &outcome, command));
    }
    let before = if edited.is_new { Vec::new() } else { settings_in_words(&resolve_job(policies, machine, &job)) };
    let after = if clears { Vec::new() } else { settings_in_words(&resolve_job(&apply(policies)?, machine, &job)) };
    let only_in = |lines: &[String], other: &[String]| -> Vec<String> {
        lines.iter().filter(|line| !other.contains(line)).cloned().collect()
    };
    let change = PolicyDifference {
        who: format!("Job {job}"),
        removed: only_in(&before, &after),
        added: only_in(&after, &before),
    };
    let preview =
        PolicyPreviewPage::new(page.clone(), &machine.client.enrollment.name, form, outcome, command, page.is_admin());
    render(&preview.of_simple_form(machine.path("/settings"), change))
}

/// Refuses an edit that the machine would ignore, because the form does not show which settings are fixed.
fn refuse_fixed(
    before: &ResolvedSettings,
    after: &ResolvedSettings,
    selector: &Selector,
    arguments: &[String],
) -> Result<(), PageError> {
    let own_origin = SettingOrigin::Policy(selector.clone(), None);
    let ignores = |resolved: &ResolvedSettings, field: &str| {
        resolved
            .unapplied
            .iter()
            .any(|setting| setting.field == field && setting.origin == own_origin && setting.fixed_by.is_some())
    };
    for field in arguments.iter().filter_map(|argument| argument.split(['+', '-', '=']).next()) {
        let has_no_effect = after.texts(field) == before.texts(field);
        // A setting that was already ignored does not block an edit that still changes the effective value.
        if ignores(after, field) && (has_no_effect || !ignores(before, field)) {
            return Err(PageError::invalid(format!(
                "another policy has fixed `{field}`, so this change would be ignored"
            ))
            .hint("The full editor names that policy."));
        }
    }
    Ok(())
}
