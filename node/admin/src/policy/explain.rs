//! `policy explain`, which shows a client's effective settings and the policy that each comes from.

use std::collections::BTreeMap;

use control::policy::{OTHER_LOCAL_DATA, SourceDiscovery};
use control::{
    policy::{FIELDS, JobKey, PolicyLayers, ResolvedItem, ResolvedSettings, SettingOrigin, shown_value},
    retention::KeepRules,
};
use node_host::{human, text};
use node_session::{
    command,
    error::CliError,
    lookup::{clients, selectors::SelectorNames},
    options::{args::HomeArgs, value_parsers::job_name},
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    job::JobName,
    limits::JOBS_MAX,
    path::{Component, PathBuf, from_typed},
    record::Value,
    system::System,
};
use schemars::JsonSchema;
use serde::Serialize;

/// Show a client's effective settings and where each comes from.
///
/// Without --job, this shows the plain settings, which are the job main, and lists the client's jobs.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PolicyExplainReport>("\
Examples:
  nuthatch policy explain ada
  nuthatch policy explain nas --job db
  nuthatch policy explain ada:/home/ada/Videos
  nuthatch policy explain 'bob:C:\\Users\\bob\\Videos'

In JSON, `fields` maps each field to a list of {value, from, fixed}."))]
pub struct PolicyExplainArgs {
    /// The client's name or the first digits of its id, optionally followed by an absolute path on that client.
    #[arg(value_name = "CLIENT[:PATH]")]
    client: String,
    /// Show the settings of this job.
    #[arg(long, value_name = "NAME", value_parser = job_name)]
    job: Option<JobName>,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct PolicyExplainReport {
    name: String,
    number: u64,
    /// The system whose defaults and sources are shown. It is Linux until the client has reported another.
    system: String,
    /// The job whose settings are shown.
    job: String,
    /// All jobs of the client.
    jobs: Vec<String>,
    layers: Vec<String>,
    paths: Vec<String>,
    fields: BTreeMap<&'static str, Vec<FieldValueJson>>,
    unheeded: Vec<IgnoredSettingJson>,
    foreign_sources: Vec<FieldValueJson>,
    /// Whether the machine's other local folders and disks are sources too.
    finds_sources: bool,
}

#[derive(Serialize, JsonSchema)]
struct FieldValueJson {
    value: String,
    from: String,
    fixed: bool,
}

#[derive(Serialize, JsonSchema)]
struct IgnoredSettingJson {
    field: String,
    from: String,
    fixed_by: Option<String>,
}

/// The policies that apply to one client.
pub struct ClientPolicies {
    name: String,
    revision: u64,
    /// The policies that apply to the client.
    pub layers: PolicyLayers,
    /// The selector of each layer, such as `tag:web`.
    layer_names: Vec<String>,
    /// Whether the client's release searches for default sources.
    searches_for_sources: bool,
}

impl ClientPolicies {
    /// Fetches the policies of the client with this name or id.
    pub async fn load(home: &HomeArgs, name_or_id: &str) -> Result<Self, CliError> {
        OperatorSession::with(home, async |session| Self::find(session, name_or_id).await).await
    }

    async fn find(session: &OperatorSession, name_or_id: &str) -> Result<Self, CliError> {
        let names = SelectorNames::new(session);
        let (number, policies) = session.operator.policies().await?;
        let client = clients::find_among(names.clients().await?, name_or_id)?;
        let layers = PolicyLayers::as_read_by(&policies, client);
        let named = Self::new(&names, client.enrollment.name.clone(), number, layers).await;
        Ok(Self { searches_for_sources: control::policy::searches_for_sources(client), ..named })
    }

    /// Looks up the names of the layers.
    #[env::boxed]
    pub async fn new(names: &SelectorNames<'_>, name: String, number: u64, layers: PolicyLayers) -> Self {
        let mut who = Vec::new();
        for (selector, _) in &layers.layers {
            who.push(names.format(selector).await);
        }
        Self { name, revision: number, layers, layer_names: who, searches_for_sources: true }
    }

    /// The search for further sources, if the job makes one.
    pub fn discovery(&self, job: &JobName) -> Option<SourceDiscovery> {
        self.layers.discovery().filter(|_| self.searches_for_sources && job.is_main())
    }

    /// Names the source of a setting.
    pub fn origin_name(&self, origin: &SettingOrigin) -> String {
        let SettingOrigin::Policy(selector, path) = origin else {
            return if *origin == SettingOrigin::Token { "token" } else { "default" }.into();
        };
        let mut named_layers = self.layers.layers.iter().zip(&self.layer_names);
        let who = named_layers.find(|((layer_selector, _), _)| layer_selector == selector).map_or("", |(_, who)| who);
        path.as_ref().map_or_else(|| who.into(), |path| format!("{who} at {}", shown_value(path)))
    }

    /// Names the policy that gave `item` to a field of a job. Without an item, it names the policy that emptied the
    /// field's list.
    pub fn origin_name_in_job(&self, job: &JobName, field: &str, origin: &SettingOrigin, item: Option<&str>) -> String {
        if self.is_set_for(job, field, origin, item) && !job.is_main() {
            format!("{}, job {job}", self.origin_name(origin))
        } else if field == "sources" && !job.is_main() {
            // A named job does not inherit the plain sources.
            self.origin_name(&SettingOrigin::Default)
        } else {
            self.origin_name(origin)
        }
    }

    /// Whether the layer `origin` has set this for the job. Otherwise the job inherits it from the plain settings.
    pub fn is_set_for(&self, job: &JobName, field: &str, origin: &SettingOrigin, item: Option<&str>) -> bool {
        let SettingOrigin::Policy(selector, None) = origin else { return false };
        let layer = self.layers.layers.iter().find(|(layer_selector, _)| layer_selector == selector);
        let setting = layer.and_then(|(_, layer)| layer.settings.get(&JobKey::of(field, job)));
        setting.is_some_and(|setting| match &setting.value {
            Value::One(text) => item == Some(text.as_str()),
            Value::List { add, .. } => item.is_none_or(|item| add.iter().any(|added| added == item)),
        })
    }

    pub(super) fn job_names(&self) -> Vec<JobName> {
        self.layers.jobs().into_iter().map(|job| job.name).collect()
    }

    /// The layers of one job. Those of `main` exist even if that job is off, because other jobs inherit from them.
    pub(super) fn layers_of(&self, job: &JobName) -> Result<PolicyLayers, CliError> {
        let jobs = self.job_names();
        if job.is_main() || jobs.contains(job) {
            return Ok(self.layers.of_job(job));
        }
        let names = Vec::from_iter(jobs.iter().map(JobName::as_str)).join(", ");
        let error = CliError::not_found(format!("{} has no job {job}", text::escape_controls(&self.name)));
        Err(error.hint(format!("Its jobs are: {names}.")))
    }
}

/// Normalizes a path on a client, which must be absolute.
pub fn normalize_client_path(path: &str) -> Result<PathBuf, CliError> {
    let stored = from_typed(path.as_ref());
    if stored.is_absolute() && stored.components().all(|part| part != Component::ParentDir) {
        Ok(stored.components().collect())
    } else {
        Err(CliError::usage(format!("{path:?} must be an absolute path that does not contain \"..\"")))
    }
}

/// Splits `[client:]CLIENT[:PATH]` at the first colon that an absolute path follows.
fn split_path(text: &str) -> (&str, Option<&str>) {
    let text = text.strip_prefix("client:").filter(|rest| !rest.starts_with('/')).unwrap_or(text);
    let mut splits = text.match_indices(':').map(|(at, _)| (&text[..at], &text[at + 1..]));
    let name_and_path = splits.find(|(_, path)| from_typed(path.as_ref()).is_absolute());
    name_and_path.map_or((text, None), |(name, path)| (name, Some(path)))
}

pub(super) async fn run(args: PolicyExplainArgs, output: CommandOutput) -> Result<(), CliError> {
    let (name_or_id, path) = split_path(&args.client);
    let client = ClientPolicies::load(&args.home, name_or_id).await?;
    let job = args.job.clone().unwrap_or_default();
    let resolved = client.layers_of(&job)?.resolve_at(&normalize_client_path(path.unwrap_or("/"))?);

    let report = PolicyExplainReport::new(&client, &job, &resolved);
    output.result(&report, || {
        let jobs = if args.job.is_none() { jobs_table(&client) } else { String::new() };
        settings_table(&client, &job, &resolved).trim_end().to_owned() + &jobs
    });

    note_ignored_settings(&report, output);
    if path.is_none() && !report.paths.is_empty() {
        let paths: Vec<String> = report.paths.iter().map(|path| shown_value(path)).collect();
        let explain = command!("nuthatch policy explain {}:PATH", name_or_id).line();
        output.note(&format!("These paths have their own settings: {}. To see them, run: {explain}", paths.join(", ")));
    }
    if args.job.is_none() && report.jobs != [job.as_str()] {
        let explain = command!("nuthatch policy explain {} --job NAME", name_or_id).line();
        output.note(&format!("To see the settings of a job, run: {explain}"));
    }
    let beyond_limit = client.layers.named_jobs().into_iter().skip(JOBS_MAX);
    for job in beyond_limit {
        output
            .note(&format!("Warning: the job {} does not run, because the limit is {JOBS_MAX} named jobs.", job.name));
    }
    Ok(())
}

impl PolicyExplainReport {
    fn new(client: &ClientPolicies, job: &JobName, resolved: &ResolvedSettings) -> Self {
        let values = |field: &str, items: &[ResolvedItem]| -> Vec<FieldValueJson> {
            items.iter().map(|item| FieldValueJson::new(client, job, field, item)).collect()
        };
        let ignored = resolved.unapplied.iter().map(|setting| IgnoredSettingJson {
            field: setting.field.clone(),
            from: client.origin_name(&setting.origin),
            fixed_by: setting.fixed_by.as_ref().map(|by| client.origin_name(by)),
        });
        Self {
            name: client.name.clone(),
            number: client.revision,
            system: client.layers.system.name().to_lowercase(),
            job: job.to_string(),
            jobs: client.job_names().iter().map(JobName::to_string).collect(),
            layers: client.layer_names.clone(),
            paths: client
                .layers
                .paths()
                .iter()
                .map(|path| text::escape_controls(&path.to_string_lossy()).into_owned())
                .collect(),
            fields: FIELDS.iter().map(|field| (field.name, values(field.name, resolved.items(field.name)))).collect(),
            unheeded: ignored.collect(),
            foreign_sources: values("sources", &resolved.foreign_sources),
            finds_sources: client.discovery(job).is_some(),
        }
    }
}

impl FieldValueJson {
    fn new(client: &ClientPolicies, job: &JobName, field: &str, item: &ResolvedItem) -> Self {
        let from = client.origin_name_in_job(job, field, &item.origin, Some(&item.text));
        Self { value: item.text.clone(), from, fixed: item.fixed }
    }
}

fn note_ignored_settings(report: &PolicyExplainReport, output: CommandOutput) {
    for IgnoredSettingJson { field, from, fixed_by } in &report.unheeded {
        let why = match fixed_by {
            Some(by) => format!("{by} has fixed that field"),
            None => "this version of nuthatch does not understand it".into(),
        };
        output
            .note(&text::escape_controls(&format!("Note: the {field} setting from {from} is ignored, because {why}.")));
    }
    for sources in report.foreign_sources.chunk_by(|one, other| one.from == other.from) {
        let paths = Vec::from_iter(sources.iter().map(|source| shown_value(&source.value))).join(", ");
        let from = &sources[0].from;
        output.note(&text::escape_controls(&format!(
            "Note: these sources from {from} are for another system, and are ignored: {paths}"
        )));
    }
}

/// Lists the jobs of a client that has named ones.
fn jobs_table(client: &ClientPolicies) -> String {
    let jobs = client.layers.jobs();
    if jobs.iter().all(|job| job.name.is_main()) {
        return String::new();
    }
    let mut rows = vec![["JOB", "SCHEDULE", "KEEPS", "SOURCES"].map(String::from).to_vec()];
    for job in &jobs {
        let keep = KeepRules::of(&job.values).texts();
        let keep = if keep.is_empty() { "all".into() } else { keep.join(" ") };
        let sources = Vec::from_iter(job.layers.resolve().texts("sources").iter().map(|path| shown_value(path)));
        let mut sources = if sources.is_empty() { "-".into() } else { sources.join(" ") };
        if client.discovery(&job.name).is_some() {
            sources += &format!(" and {OTHER_LOCAL_DATA}");
        }
        let cells = [job.name.as_str(), job.values.schedule.text(), &keep, &sources];
        rows.push(cells.map(|cell| text::escape_controls(cell).into_owned()).to_vec());
    }
    let is_main_off = jobs.iter().all(|job| !job.name.is_main());
    let main = if is_main_off { "\nThe job main is off, because it has no sources." } else { "" };
    format!("\n\n{}{main}", human::columns(&rows, &[]).trim_end())
}

fn settings_table(client: &ClientPolicies, job: &JobName, resolved: &ResolvedSettings) -> String {
    let mut rows = vec![["FIELD", "VALUE", "FROM"].map(String::from).to_vec()];
    for field in FIELDS {
        let items = resolved.items(field.name);
        if items.is_empty() {
            let from = client.origin_name_in_job(job, field.name, resolved.last_set_by(field.name), None);
            rows.push(vec![field.name.into(), "-".into(), from]);
        }
        for (index, item) in items.iter().enumerate() {
            let name = if index == 0 { field.name } else { "" };
            let from = client.origin_name_in_job(job, field.name, &item.origin, Some(&item.text));
            let from = from + if item.fixed { ", fixed" } else { "" };
            rows.push(vec![
                name.into(),
                text::escape_controls(&shown_value(&item.text)).into(),
                text::escape_controls(&from).into(),
            ]);
        }
        if let Some(discovery) = client.discovery(job).filter(|_| field.name == "sources") {
            let skipped = Vec::from_iter(discovery.skipped.iter().map(|path| shown_value(path))).join(", ");
            let except = if skipped.is_empty() { String::new() } else { format!(", except {skipped}") };
            let value = text::escape_controls(&format!("{OTHER_LOCAL_DATA}{except}")).into_owned();
            rows.push(vec![String::new(), value, "default".into()]);
        }
    }
    let layers =
        ["default"].into_iter().chain(client.layer_names.iter().map(String::as_str)).collect::<Vec<_>>().join(", ");
    let system = match client.layers.system {
        System::Linux => String::new(),
        other => format!(" ({})", other.name()),
    };
    let of_job = if job.is_main() { String::new() } else { format!("the job {job} of ") };
    let heading =
        format!("Settings of {of_job}{}{system} at policy revision {}, from: {layers}", client.name, client.revision);
    format!("{}\n\n{}", text::escape_controls(&heading), human::columns(&rows, &[]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drive_belongs_to_the_path_and_not_to_the_client() {
        assert_eq!(split_path(r"bob:C:\Users"), ("bob", Some(r"C:\Users")));
        assert_eq!(split_path("client:bob:C:/Users"), ("bob", Some("C:/Users")));
        assert_eq!(split_path("client:c:/home"), ("c", Some("/home")));
        assert_eq!(split_path("client:/home"), ("client", Some("/home")));
        assert_eq!(split_path("client:ada"), ("ada", None));
    }
}
