//! The policy editor. It shows each field with its effective value, then a preview, and then saves the change.

use std::collections::BTreeSet;

use askama::Template;
use axum::{
    Form,
    extract::{Query, State},
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use control::policy::{
    self, FIELDS, FieldScope, JobKey, Policies, PolicyField, PolicyLayers, ResolvedSettings, SettingOrigin,
};
use node_admin::policy::{
    amendment::PendingAmendment,
    explain::{ClientPolicies, normalize_client_path},
};
use node_host::human;
use node_session::{
    error::CliError,
    lookup::{domain::domains, selectors::SelectorNames},
};
use protocol::{
    failure::{Code, Failure},
    job::JobName,
    record::{Layer, Selector},
};

use super::{
    controls::{RadioChoice, radio_choices, suggestions},
    form::{Inputs, PolicyFormEdit, SubmittedForm, change_message, merge_with_stored, own_setting},
    preview::{PolicyPreviewPage, consent_of, redirect_after_save},
};
use crate::{
    command::CommandLine,
    error::PageError,
    fleet::{
        FleetState, SharedFleet,
        widgets::{safe_text, to_label, with_query},
        with_page_timeout,
    },
    page::{MessageHtml, PageContext, render},
};

/// The anchor and the title of each group of fields, and the field in `FIELDS` with which it starts.
const FIELD_GROUPS: [(&str, &str, &str); 10] = [
    ("files", "Files", "sources"),
    ("schedule", "Schedule", "schedule"),
    ("runs", "Resources", "bandwidth"),
    ("errors", "Errors and consistency", "file_errors"),
    ("hooks", "Hooks", "before"),
    ("checks", "Checks and age limit", "verify"),
    ("retention", "Retention", "keep_last"),
    ("limits", "Quotas and alerts", "quota"),
    ("users", "Local users", "local_users"),
    ("versions", "Versions and tags", "least_version"),
];
const CONFLICT_MESSAGE: &str = "someone else changed this policy at the same moment; nothing was saved, so try again";

/// The policy that is being edited.
struct EditedPolicy {
    selector: Selector,
    /// The selector as commands write it.
    who: String,
    job: JobName,
    path: Option<String>,
    stored: Layer,
    /// The part of `stored` that belongs to the job.
    job_section: Layer,
    /// The layers that give the effective values.
    applying_policies: ClientPolicies,
}

#[derive(Template)]
#[template(path = "fleet/editor.html")]
struct PolicyEditorPage {
    page: PageContext,
    who: String,
    title: String,
    /// The name of the job, unless it is `main`.
    job: String,
    /// Whether the policy has settings for that job.
    has_job: bool,
    path: String,
    href: String,
    is_admin: bool,
    is_machine: bool,
    error: Option<PageError>,
    groups: Vec<FieldGroup>,
    /// The address and the name of each path with its own settings.
    paths: Vec<(String, String)>,
    /// The address and the name of each job of this policy, or of one that applies together with it.
    jobs: Vec<(String, JobName)>,
    whole_href: String,
    command: CommandLine,
}

struct FieldGroup {
    anchor: &'static str,
    title: &'static str,
    rows: Vec<FieldRow>,
}

impl FieldGroup {
    fn is_edited(&self) -> bool {
        self.rows.iter().any(|row| row.is_edited)
    }

    /// The fields that the policy sets, for the heading of the folded group.
    fn summary(&self) -> String {
        let own = self.rows.iter().filter(|row| row.inputs != Inputs::default()).map(|row| {
            if row.is_list { row.label.clone() } else { format!("{}: {}", row.label, safe_text(&row.inputs.value)) }
        });
        own.collect::<Vec<_>>().join(" · ")
    }
}

struct FieldRow {
    name: &'static str,
    label: String,
    about: MessageHtml,
    is_list: bool,
    inputs: Inputs,
    /// The digest of the stored setting.
    was: String,
    is_edited: bool,
    choices: Vec<RadioChoice>,
    suggestions: &'static [&'static str],
    effective: Vec<EffectiveValues>,
    /// The layer that has fixed the field, if this policy's setting is ignored.
    fixed_by: Option<String>,
}

/// The values that come from one layer.
struct EffectiveValues {
    values: Vec<String>,
    origin: String,
    is_own: bool,
}

impl EditedPolicy {
    /// Loads the policy that the inputs `who`, `job` and `path` select. The default is the cluster's policy.
    async fn load(fleet: &FleetState, form: &SubmittedForm) -> Result<Self, CliError> {
        let names = SelectorNames::new(&fleet.session);
        let selector = names.parse(form.get("who").map_or("cluster", |who| who.trim())).await?;
        let path = form.get("path").filter(|path| !path.is_empty()).map(|path| policy::normalize_path(path));
        if let Some(path) = &path {
            // This only refuses a path that is relative or has `..`.
            normalize_client_path(path)?;
        }
        let job = form.get("job").map(|job| job.trim()).filter(|job| !job.is_empty());
        let job: JobName = job
            .map(node_session::options::value_parsers::job_name)
            .transpose()
            .map_err(CliError::usage)?
            .unwrap_or_default();
        if path.is_some() && !job.is_main() {
            return Err(CliError::usage("the settings of a path apply to all jobs, and cannot be set for one"));
        }

        let (number, policies) = fleet.session.operator.policies().await?;
        let layers = Self::applying_layers(fleet, &names, &selector, &policies).await?;
        let who = names.format(&selector).await;
        let layers = ClientPolicies::new(&names, who.clone(), number, layers).await;
        let stored = policies.get(&selector).cloned().unwrap_or_default();
        Ok(Self {
            job_section: policy::job_section(&stored, &job),
            stored,
            selector,
            who,
            job,
            path,
            applying_policies: layers,
        })
    }

    /// All layers of a machine. For other selectors, the layers that all their machines share.
    async fn applying_layers(
        fleet: &FleetState,
        names: &SelectorNames<'_>,
        selector: &Selector,
        policies: &Policies,
    ) -> Result<PolicyLayers, CliError> {
        let mut selectors = vec![Selector::Cluster];
        match selector {
            Selector::Cluster => {}
            Selector::Domain(_) => selectors.push(selector.clone()),
            Selector::Tag(_) => {
                if let [only] = &domains(&fleet.session).await?[..] {
                    selectors.push(Selector::Domain(only.id));
                }
                selectors.push(selector.clone());
            }
            Selector::Client(id) => {
                let client = names.clients().await?.iter().find(|client| client.enrollment.client == *id);
                return Ok(client.map(|client| PolicyLayers::as_read_by(policies, client)).unwrap_or_default());
            }
        }
        let layers = selectors
            .into_iter()
            .filter_map(|applying| policies.get(&applying).cloned().map(|layer| (applying, layer)));
        Ok(PolicyLayers { layers: layers.collect(), ..PolicyLayers::default() })
    }

    /// Whether the field can be set for the selector, job and path that are being edited.
    fn allows_field(&self, field: &PolicyField) -> bool {
        match field.scope {
            FieldScope::Path => true,
            FieldScope::Job => self.path.is_none(),
            FieldScope::Machine | FieldScope::Client if !self.job.is_main() => false,
            FieldScope::Machine => self.path.is_none(),
            FieldScope::Client => self.path.is_none() && matches!(self.selector, Selector::Client(_)),
        }
    }

    /// Builds a field's row: its inputs as submitted, or else as stored, and its effective values grouped by the layer
    /// that sets them.
    fn field_row(&self, field: &'static PolicyField, resolved: &ResolvedSettings, form: &SubmittedForm) -> FieldRow {
        let own_origin = SettingOrigin::Policy(self.selector.clone(), self.path.clone());
        let effective_from = |origin: &SettingOrigin, item: Option<&str>, fixed: bool| {
            let is_of_section =
                self.job.is_main() || self.applying_policies.is_set_for(&self.job, field.name, origin, item);
            let name = self.applying_policies.origin_name_in_job(&self.job, field.name, origin, item);
            EffectiveValues {
                values: Vec::from_iter(item.map(|text| safe_text(&policy::shown_value(text)))),
                origin: safe_text(&name) + if fixed { ", fixed" } else { "" },
                is_own: *origin == own_origin && is_of_section,
            }
        };
        let mut effective: Vec<EffectiveValues> = Vec::new();
        for item in resolved.items(field.name) {
            let next = effective_from(&item.origin, Some(&item.text), item.fixed);
            match effective.last_mut() {
                Some(last) if last.origin == next.origin => last.values.extend(next.values),
                _ => effective.push(next),
            }
        }
        if effective.is_empty() {
            effective.push(effective_from(resolved.last_set_by(field.name), None, false));
        }

        let setting = own_setting(&self.job_section, self.path.as_deref(), field);
        let ignored = setting.and(
            resolved.unapplied.iter().find(|unheeded| unheeded.field == field.name && unheeded.origin == own_origin),
        );
        let stored = || Inputs::of(setting);
        let inputs = Inputs::submitted(form, field).unwrap_or_else(stored);
        FieldRow {
            name: field.name,
            label: to_label(field.name),
            about: MessageHtml::new(field.about()),
            is_list: field.is_list,
            was: stored().digest(),
            is_edited: inputs != stored(),
            choices: radio_choices(field, &inputs.value),
            suggestions: suggestions(field),
            inputs,
            effective,
            fixed_by: ignored
                .and_then(|unheeded| unheeded.fixed_by.as_ref())
                .map(|by| safe_text(&self.applying_policies.origin_name(by))),
        }
    }

    /// Builds the editor page with each field that can be set here. Inputs in `form` take the place of stored values.
    fn editor_page(
        &self,
        page: PageContext,
        is_admin: bool,
        form: &SubmittedForm,
        error: Option<PageError>,
    ) -> PolicyEditorPage {
        let path = self.path.clone().unwrap_or_default();
        let resolved = self.applying_policies.layers.of_job(&self.job).resolve_at(protocol::path::Path::new(&path));
        let mut groups: Vec<FieldGroup> = Vec::new();
        for field in FIELDS {
            if let Some((anchor, title, _)) =
                FIELD_GROUPS.into_iter().find(|(.., first_field)| *first_field == field.name)
            {
                groups.push(FieldGroup { anchor, title, rows: Vec::new() });
            }
            if let Some(group) = groups.last_mut()
                && self.allows_field(field)
            {
                group.rows.push(self.field_row(field, &resolved, form));
            }
        }
        groups.retain(|group| !group.rows.is_empty());

        let href = |job: &str, path: &str| {
            with_query(&format!("{}/policies/edit", page.base), &[("who", &self.who), ("job", job), ("path", path)])
        };
        let job = if self.job.is_main() { String::new() } else { self.job.to_string() };
        let layers = &self.applying_policies.layers.layers;
        let jobs: BTreeSet<JobName> = layers.iter().flat_map(|(_, layer)| JobKey::jobs_in(layer)).collect();
        PolicyEditorPage {
            who: self.who.clone(),
            title: safe_text(&self.who),
            href: href(&job, &path),
            is_admin,
            is_machine: matches!(self.selector, Selector::Client(_)),
            error,
            groups,
            paths: self
                .stored
                .paths
                .keys()
                .map(|path| (href("", path), safe_text(&policy::shown_value(path))))
                .collect(),
            jobs: jobs.into_iter().map(|job| (href(job.as_str(), ""), job)).collect(),
            whole_href: href("", ""),
            has_job: !job.is_empty() && !self.job_section.is_empty(),
            job,
            command: page.operator_command("policy edit").arg(&self.who),
            path: policy::shown_value(&path),
            page,
        }
    }
}

pub(crate) async fn show(
    State(fleet): SharedFleet,
    page: PageContext,
    Query(mut query): Query<SubmittedForm>,
) -> Result<Response, PageError> {
    // A link must not fill in values that the user did not type.
    query.retain(|name, _| ["who", "job", "path"].contains(&name.as_str()));
    let subject = with_page_timeout(EditedPolicy::load(&fleet, &query)).await?;
    let is_admin = fleet.is_admin().await?;
    render(&subject.editor_page(page, is_admin, &query, None))
}

/// Handles the buttons `preview`, `save` and `edit`. After an error, the form keeps what was typed. With the input
/// `clear`, the change removes a job from the policy.
pub(crate) async fn submit(
    State(fleet): SharedFleet,
    page: PageContext,
    Form(mut form): Form<SubmittedForm>,
) -> Result<Response, PageError> {
    let subject = with_page_timeout(EditedPolicy::load(&fleet, &form)).await?;
    let is_admin = fleet.is_admin().await?;
    let conflicts = merge_with_stored(&mut form, &subject.job_section, subject.path.as_deref());
    if !conflicts.is_empty() {
        let error =
            PageError::invalid(format!("someone else changed a field that you edited: {}", conflicts.join(", ")))
                .hint("Nothing was saved, and the form still has your values. Preview them again to replace theirs.");
        let editor = subject.editor_page(page, is_admin, &form, Some(error));
        return Ok((StatusCode::CONFLICT, render(&editor)?).into_response());
    }
    let saves = match form.get("action").map(String::as_str) {
        Some("edit") => return render(&subject.editor_page(page, is_admin, &form, None)),
        action => action == Some("save"),
    };
    if saves {
        fleet.require_admin("change policies", "policy set").await?;
    }
    match Box::pin(preview_or_save(&fleet, &page, &subject, &form, saves, is_admin)).await {
        Ok(response) => Ok(response),
        Err(error) => {
            Ok((error.status, render(&subject.editor_page(page, is_admin, &form, Some(error)))?).into_response())
        }
    }
}

/// Saves the edited policy if `saves`, and otherwise renders its preview. Fails if nothing changes, or if someone else
/// has changed the policy since `subject` was loaded.
async fn preview_or_save(
    fleet: &FleetState,
    page: &PageContext,
    subject: &EditedPolicy,
    form: &SubmittedForm,
    saves: bool,
    is_admin: bool,
) -> Result<Response, PageError> {
    let edit = PolicyFormEdit::new(&subject.job_section, subject.path.as_deref(), form).map_err(PageError::invalid)?;
    let clears = form.contains_key("clear") && !subject.job.is_main();
    let mut layer = subject.stored.clone();
    policy::set_job_section(&mut layer, &subject.job, if clears { Layer::default() } else { edit.layer.clone() });
    if layer == subject.stored {
        return Err(PageError::invalid(
            "the form has the same settings as the stored policy, so there is nothing to save",
        ));
    }
    let message = change_message(form)?;
    let mut base_command = page.operator_command("policy set").arg(&subject.who);
    if !subject.job.is_main() {
        base_command = base_command.option("--job", subject.job.as_str());
    }
    if let Some(path) = &subject.path {
        base_command = base_command.option("--path", path);
    }
    if !message.is_empty() {
        base_command = base_command.option("--message", &message);
    }
    let command = if clears { base_command.flag("--clear") } else { edit.command(&base_command) };

    let mut amendment = with_page_timeout(PendingAmendment::new(&fleet.session, &message, !saves)).await?;
    amendment.consent = consent_of(form);
    let clients = amendment.names.clients().await.unwrap_or_default();
    let replace = |before: &Policies| -> Result<Policies, Failure> {
        let mut after = before.clone();
        match after.insert(subject.selector.clone(), layer.clone()).unwrap_or_default() {
            // `insert` returns the policy as it is stored now. Anything but the old or the new one is a conflict.
            current if current == subject.stored || current == layer => {
                policy::keep_inherited_rules(before, &mut after, (&subject.selector, &subject.job), clients);
                Ok(after)
            }
            _ => Err(Failure::new(Code::Invalid, CONFLICT_MESSAGE)),
        }
    };
    let outcome = amendment.apply(&replace).await?;
    if saves {
        let affected = outcome.consequences.preview.affected.as_ref();
        let count = affected.map(|affected| human::counted(affected.len() as u64, "machine"));
        let reach = count.map(|count| format!(", which affects {count}")).unwrap_or_default();
        let text = format!("Saved policy revision {}{reach}.", outcome.revision);
        return Ok(redirect_after_save(page, "/policies", text, &outcome, command));
    }
    render(&PolicyPreviewPage::new(page.clone(), &subject.who, form, outcome, command, is_admin))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_groups_cover_all_fields_in_order() {
        let starts = FIELD_GROUPS.map(|(_, _, first)| FIELDS.iter().position(|field| field.name == first).unwrap());
        assert!(starts[0] == 0 && starts.is_sorted());
    }
}
