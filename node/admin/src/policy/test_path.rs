//! `policy test`, which reports whether a client's policy includes a path.

use actors_client::policy::path_rules;
use control::policy::{OTHER_LOCAL_DATA, PolicyLayers, ResolvedItem, SettingOrigin, shown_value};
use node_host::text;
use node_session::{
    error::CliError,
    options::{args::HomeArgs, value_parsers::job_name},
    settings::units::parse_size,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{job::JobName, path::Path, system::System};
use repo::{BackupRules, SourceWildcard, starts_with_ignoring_case};
use schemars::JsonSchema;
use serde::Serialize;

use super::explain::{ClientPolicies, normalize_client_path};

/// Check whether a client backs up a path, and show the rule that decides it.
///
/// Only the policy is evaluated. Files on the client, such as .nuthatchignore, are not read. On a client with
/// jobs, the path is backed up if any job includes it.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PolicyTestReport>("\
Examples:
  nuthatch policy test ada /home/ada/big.iso --size 5GB
  nuthatch policy test ada /home/ada/.cache/"))]
pub struct PolicyTestArgs {
    /// The client's name, or the first digits of its id.
    client: String,
    /// An absolute path on the client. End it with a slash to test a directory.
    path: String,
    /// Test only this job.
    #[arg(long, value_name = "NAME", value_parser = job_name)]
    job: Option<JobName>,
    /// The size of the file, to test it against the size limit.
    #[arg(long, value_parser = parse_size)]
    size: Option<u64>,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct PolicyTestReport {
    included: bool,
    rule: String,
    from: Option<String>,
    /// The job that `rule` belongs to, unless no job has the path among its sources.
    job: Option<String>,
    /// The jobs that back up the path.
    jobs: Vec<String>,
}

/// One job's decision about a path that is in its sources.
struct JobPathVerdict {
    job: JobName,
    rule: DecidingRule,
}

/// The setting that decides whether a path is backed up.
struct DecidingRule {
    includes: bool,
    /// The setting, as `FIELD=VALUE`.
    text: String,
    origin: SettingOrigin,
}

impl DecidingRule {
    fn including(field: &str, item: &ResolvedItem) -> Self {
        Self { includes: true, text: format!("{field}={}", shown_value(&item.text)), origin: item.origin.clone() }
    }

    fn excluding(field: &str, item: &ResolvedItem) -> Self {
        Self { includes: false, ..Self::including(field, item) }
    }
}

impl PolicyTestReport {
    /// `sources` are those of all tested jobs.
    fn new(client: &ClientPolicies, verdicts: &[JobPathVerdict], sources: &[String]) -> Self {
        let including: Vec<&JobPathVerdict> = verdicts.iter().filter(|verdict| verdict.rule.includes).collect();
        let deciding = including.first().copied().or(verdicts.first());
        Self {
            included: !including.is_empty(),
            rule: match deciding {
                Some(verdict) => verdict.rule.text.clone(),
                None => format!("it is in none of the sources ({})", sources.join(" ")),
            },
            from: deciding.map(|verdict| client.origin_name(&verdict.rule.origin)),
            job: deciding.map(|verdict| verdict.job.to_string()),
            jobs: including.iter().map(|verdict| verdict.job.to_string()).collect(),
        }
    }
}

pub async fn run(args: PolicyTestArgs, output: CommandOutput) -> Result<(), CliError> {
    let client = ClientPolicies::load(&args.home, &args.client).await?;
    let path = normalize_client_path(&args.path)?;
    let is_dir = args.path.ends_with('/') || (client.layers.system == System::Windows && args.path.ends_with('\\'));
    let jobs = match args.job {
        Some(job) => vec![job],
        None => client.job_names(),
    };

    let mut verdicts = Vec::new();
    let mut sources = Vec::new();
    for job in jobs {
        let layers = client.layers_of(&job)?;
        sources.extend(layers.resolve().texts("sources").iter().map(|source| shown_value(source)));
        let is_found = client.discovery(&job).is_some_and(|discovery| discovery.covers(&path.to_string_lossy()));
        if let Some(rule) = deciding_rule(&layers, &path, is_dir, args.size, is_found)? {
            verdicts.push(JobPathVerdict { job, rule });
        }
    }

    let report = PolicyTestReport::new(&client, &verdicts, &sources);
    output.result(&report, || {
        let path = text::safe_path(&path);
        if verdicts.is_empty() {
            return text::escape_controls(&format!("{path} is excluded: {}.", report.rule)).into_owned();
        }
        let lines: Vec<String> = verdicts.iter().map(|verdict| verdict_line(&client, &path, verdict)).collect();
        lines.join("\n")
    });
    if report.included {
        output.note(
            "The machine may still exclude it: by a .nuthatchignore, a marker file, a mount point, or as part of the \
             client's data directory.",
        );
    }
    Ok(())
}

/// The sentence about one job.
fn verdict_line(client: &ClientPolicies, path: &str, JobPathVerdict { job, rule }: &JobPathVerdict) -> String {
    let outcome = if rule.includes { "backed up" } else { "excluded" };
    let has_jobs = client.job_names() != [JobName::main()];
    let by_job = if has_jobs { format!(" by the job {job}") } else { String::new() };
    let line = format!("{path} is {outcome}{by_job}: {}, from {}.", rule.text, client.origin_name(&rule.origin));
    text::escape_controls(&line).into_owned()
}

/// The setting that decides about a path: an excluding pattern, then the size limit, then a pattern that includes it
/// again, and otherwise its source. `None` if the path is in no source, unless the default sources find it.
fn deciding_rule(
    layers: &PolicyLayers,
    path: &Path,
    is_dir: bool,
    size: Option<u64>,
    is_found: bool,
) -> Result<Option<DecidingRule>, CliError> {
    let resolved = layers.resolve_at(path);
    let sources = resolved.items("sources").iter().filter(|source| source_covers(source, path, layers.system));
    let found = ResolvedItem { text: OTHER_LOCAL_DATA.into(), origin: SettingOrigin::Default, fixed: false };
    let (source, base) = match sources.max_by_key(|source| source.text.len()) {
        Some(source) => (source, source_base(source, path, layers.system)),
        None if is_found => (&found, Path::new("/")),
        None => return Ok(None),
    };

    let pattern = matching_pattern(layers, base, path, is_dir)?;
    if pattern.as_ref().is_some_and(|pattern| !pattern.includes) {
        return Ok(pattern);
    }
    let exceeds_limit = size.zip(resolved.values().largest_file).is_some_and(|(size, limit)| size > limit);
    if exceeds_limit
        && path != base
        && let Some(limit) = resolved.items("largest_file").first()
    {
        return Ok(Some(DecidingRule::excluding("largest_file", limit)));
    }
    Ok(Some(pattern.unwrap_or_else(|| DecidingRule::including("sources", source))))
}

/// Whether a path is in a source.
fn source_covers(source: &ResolvedItem, path: &Path, system: System) -> bool {
    let source_path = Path::new(&source.text);
    path.starts_with(source_path)
        || (system.ignores_case() && starts_with_ignoring_case(path, source_path))
        || covering_wildcard(source, path, system).is_some()
}

/// The source as a wildcard, if it is one and matches the path.
fn covering_wildcard(source: &ResolvedItem, path: &Path, system: System) -> Option<SourceWildcard> {
    SourceWildcard::parse_on(&source.text, system).filter(|wildcard| wildcard.covers(path))
}

/// The ancestor of `path` at which the backup of its source begins.
fn source_base<'a>(source: &ResolvedItem, path: &'a Path, system: System) -> &'a Path {
    // The source may differ from the path in letter case, so only their depths are compared.
    let depth = |path: &Path| path.components().count();
    let base_depth = match covering_wildcard(source, path, system) {
        Some(wildcard) => depth(wildcard.base()),
        None => depth(Path::new(&source.text)),
    };
    path.ancestors().find(|ancestor| depth(ancestor) == base_depth).unwrap_or(path)
}

/// The pattern in `exclude` that excludes the path, or includes it again.
fn matching_pattern(
    layers: &PolicyLayers,
    base: &Path,
    path: &Path,
    is_dir: bool,
) -> Result<Option<DecidingRule>, CliError> {
    let ignores_case = layers.system.ignores_case();
    let rules =
        BackupRules { path_rules: path_rules(layers, |resolved| resolved), ignores_case, ..BackupRules::default() };
    let Some((excludes, pattern)) = rules.deciding_pattern(base, path, is_dir)? else { return Ok(None) };

    // The pattern may come from the settings of any directory above the path.
    for ancestor in path.ancestors() {
        let resolved = layers.resolve_at(ancestor);
        let index = resolved.values().exclude.iter().rposition(|listed| *listed == pattern);
        if let Some(item) = index.and_then(|index| resolved.items("exclude").get(index)) {
            return Ok(Some(if excludes {
                DecidingRule::excluding("exclude", item)
            } else {
                DecidingRule::including("exclude", item)
            }));
        }
    }
    Ok(None)
}
