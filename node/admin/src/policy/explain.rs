//! `policy explain`, which shows a client's effective settings and the policy that each comes from.

use std::collections::BTreeMap;

use control::{
    policy::{FIELDS, Item, JobKey, Layers, Origin, Resolved, shown_value},
    retention::Keep,
};
use node_host::{human, text};
use node_session::{
    command,
    error::CliError,
    lookup::{clients, selectors::Names},
    options::{args::HomeArgs, value_parsers::job_name},
    session::OperatorSession,
    terminal::{json_help, output::Output},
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
#[command(after_long_help = json_help::with_keys::<Report>("\
Examples:
  nuthatch policy explain ada
  nuthatch policy explain nas --job db
  nuthatch policy explain ada:/home/ada/Videos
  nuthatch policy explain 'bob:C:\\Users\\bob\\Videos'

In JSON, `fields` maps each field to a list of {value, from, fixed}."))]
pub struct Args {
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
struct Report {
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
    fields: BTreeMap<&'static str, Vec<ValueReport>>,
    unheeded: Vec<IgnoredSetting>,
    foreign_sources: Vec<ValueReport>,
}

#[derive(Serialize, JsonSchema)]
struct ValueReport {
    value: String,
    from: String,
    fixed: bool,
}

#[derive(Serialize, JsonSchema)]
struct IgnoredSetting {
    field: String,
    from: String,
    fixed_by: Option<String>,
}

/// The policies that apply to one client.
pub struct ClientPolicies {
    name: String,
    number: u64,
    /// The policies that apply to the client.
    pub layers: Layers,
    /// The selector of each layer, such as `tag:web`.
    who: Vec<String>,
}

impl ClientPolicies {
    /// Fetches the policies of the client with this name or id.
    pub async fn load(home: &HomeArgs, name_or_id: &str) -> Result<Self, CliError> {
        OperatorSession::with(home, async |session| Self::find(session, name_or_id).await).await
    }

    async fn find(session: &OperatorSession, name_or_id: &str) -> Result<Self, CliError> {
        let names = Names::new(session);
        let (number, policies) = session.operator.policies().await?;
        let client = clients::among(names.clients().await?, name_or_id)?;
        Ok(Self::new(&names, client.enrollment.name.clone(), number, Layers::as_read_by(&policies, client)).await)
    }

    /// Looks up the names of the layers.
    #[env::boxed]
    pub async fn new(names: &Names<'_>, name: String, number: u64, layers: Layers) -> Self {
        let mut who = Vec::new();
        for (selector, _) in &layers.layers {
            who.push(names.show(selector).await);
        }
        Self { name, number, layers, who }
    }

    /// Names the source of a setting.
    pub fn origin(&self, origin: &Origin) -> String {
        let Origin::Policy(selector, path) = origin else {
            return if *origin == Origin::Token { "token" } else { "default" }.into();
        };
        let mut named_layers = self.layers.layers.iter().zip(&self.who);
        let who = named_layers.find(|((layer_selector, _), _)| layer_selector == selector).map_or("", |(_, who)| who);
        path.as_ref().map_or_else(|| who.into(), |path| format!("{who} at {}", shown_value(path)))
    }

    /// Names the policy that gave `item` to a field of a job. Without an item, it names the policy that emptied the
    /// field's list.
    pub fn origin_in(&self, job: &JobName, field: &str, origin: &Origin, item: Option<&str>) -> String {
        if self.is_set_for(job, field, origin, item) && !job.is_main() {
            format!("{}, job {job}", self.origin(origin))
        } else if field == "sources" && !job.is_main() {
            // A named job does not inherit the plain sources.
            self.origin(&Origin::Default)
        } else {
            self.origin(origin)
        }
    }

    /// Whether the layer `origin` has set this for the job. Otherwise the job inherits it from the plain settings.
    pub fn is_set_for(&self, job: &JobName, field: &str, origin: &Origin, item: Option<&str>) -> bool {
        let Origin::Policy(selector, None) = origin else { return false };
        let layer = self.layers.layers.iter().find(|(layer_selector, _)| layer_selector == selector);
        let setting = layer.and_then(|(_, layer)| layer.settings.get(&JobKey::of(field, job)));
        setting.is_some_and(|setting| match &setting.value {
            Value::One(text) => item == Some(text.as_str()),
            Value::List { add, .. } => item.is_none_or(|item| add.iter().any(|added| added == item)),
        })
    }

    /// The names of the client's jobs.
    pub(super) fn jobs(&self) -> Vec<JobName> {
        self.layers.jobs().into_iter().map(|job| job.name).collect()
    }

    /// The layers of one job. Those of `main` exist even if that job is off, because other jobs inherit from them.
    pub(super) fn layers_of(&self, job: &JobName) -> Result<Layers, CliError> {
        let jobs = self.jobs();
        if job.is_main() || jobs.contains(job) {
            return Ok(self.layers.of_job(job));
        }
        let names = Vec::from_iter(jobs.iter().map(JobName::as_str)).join(", ");
        let error = CliError::not_found(format!("{} has no job {job}", text::safe(&self.name)));
        Err(error.hint(format!("Its jobs are: {names}.")))
    }
}

/// Normalizes a path on a client, which must be absolute.
pub fn absolute(path: &str) -> Result<PathBuf, CliError> {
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

pub(super) async fn run(args: Args, output: Output) -> Result<(), CliError> {
    let (name_or_id, path) = split_path(&args.client);
    let client = ClientPolicies::load(&args.home, name_or_id).await?;
    let job = args.job.clone().unwrap_or_default();
    let resolved = client.layers_of(&job)?.resolve_at(&absolute(path.unwrap_or("/"))?);

    let report = Report::new(&client, &job, &resolved);
    output.result(&report, || {
        let jobs = if args.job.is_none() { jobs_table(&client) } else { String::new() };
        table(&client, &job, &resolved).trim_end().to_owned() + &jobs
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

impl Report {
    fn new(client: &ClientPolicies, job: &JobName, resolved: &Resolved) -> Self {
        let values = |field: &str, items: &[Item]| -> Vec<ValueReport> {
            items.iter().map(|item| ValueReport::new(client, job, field, item)).collect()
        };
        let ignored = resolved.unheeded.iter().map(|setting| IgnoredSetting {
            field: setting.field.clone(),
            from: client.origin(&setting.origin),
            fixed_by: setting.fixed_by.as_ref().map(|by| client.origin(by)),
        });
        Self {
            name: client.name.clone(),
            number: client.number,
            system: client.layers.system.name().to_lowercase(),
            job: job.to_string(),
            jobs: client.jobs().iter().map(JobName::to_string).collect(),
            layers: client.who.clone(),
            paths: client.layers.paths().iter().map(|path| text::safe(&path.to_string_lossy()).into_owned()).collect(),
            fields: FIELDS.iter().map(|field| (field.name, values(field.name, resolved.items(field.name)))).collect(),
            unheeded: ignored.collect(),
            foreign_sources: values("sources", &resolved.foreign_sources),
        }
    }
}

impl ValueReport {
    fn new(client: &ClientPolicies, job: &JobName, field: &str, item: &Item) -> Self {
        let from = client.origin_in(job, field, &item.origin, Some(&item.text));
        Self { value: item.text.clone(), from, fixed: item.fixed }
    }
}

fn note_ignored_settings(report: &Report, output: Output) {
    for IgnoredSetting { field, from, fixed_by } in &report.unheeded {
        let why = match fixed_by {
            Some(by) => format!("{by} has fixed that field"),
            None => "this version of nuthatch does not understand it".into(),
        };
        output.note(&text::safe(&format!("Note: the {field} setting from {from} is ignored, because {why}.")));
    }
    for sources in report.foreign_sources.chunk_by(|one, other| one.from == other.from) {
        let paths = Vec::from_iter(sources.iter().map(|source| shown_value(&source.value))).join(", ");
        let from = &sources[0].from;
        output.note(&text::safe(&format!(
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
        let keep = Keep::of(&job.values).texts();
        let keep = if keep.is_empty() { "all".into() } else { keep.join(" ") };
        let sources = Vec::from_iter(job.layers.resolve().texts("sources").iter().map(|path| shown_value(path)));
        let sources = if sources.is_empty() { "-".into() } else { sources.join(" ") };
        let cells = [job.name.as_str(), job.values.schedule.text(), &keep, &sources];
        rows.push(cells.map(|cell| text::safe(cell).into_owned()).to_vec());
    }
    let is_main_off = jobs.iter().all(|job| !job.name.is_main());
    let main = if is_main_off { "\nThe job main is off, because it has no sources." } else { "" };
    format!("\n\n{}{main}", human::columns(&rows, &[]).trim_end())
}

fn table(client: &ClientPolicies, job: &JobName, resolved: &Resolved) -> String {
    let mut rows = vec![["FIELD", "VALUE", "FROM"].map(String::from).to_vec()];
    for field in FIELDS {
        let items = resolved.items(field.name);
        if items.is_empty() {
            let from = client.origin_in(job, field.name, resolved.emptied_by(field.name), None);
            rows.push(vec![field.name.into(), "-".into(), from]);
        }
        for (index, item) in items.iter().enumerate() {
            let name = if index == 0 { field.name } else { "" };
            let from = client.origin_in(job, field.name, &item.origin, Some(&item.text));
            let from = from + if item.fixed { ", fixed" } else { "" };
            rows.push(vec![name.into(), text::safe(&shown_value(&item.text)).into(), text::safe(&from).into()]);
        }
    }
    let layers = ["default"].into_iter().chain(client.who.iter().map(String::as_str)).collect::<Vec<_>>().join(", ");
    let system = match client.layers.system {
        System::Linux => String::new(),
        other => format!(" ({})", other.name()),
    };
    let of_job = if job.is_main() { String::new() } else { format!("the job {job} of ") };
    let heading =
        format!("Settings of {of_job}{}{system} at policy revision {}, from: {layers}", client.name, client.number);
    format!("{}\n\n{}", text::safe(&heading), human::columns(&rows, &[]))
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
