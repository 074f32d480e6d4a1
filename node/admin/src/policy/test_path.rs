//! `policy test`, which reports whether a client's policy includes a path.

use actors_client::policy::path_rules;
use control::policy::{Item, Layers, Origin, shown_value};
use node_host::text;
use node_session::{
    error::CliError,
    options::args::HomeArgs,
    settings::units::size,
    terminal::{json_help, output::Output},
};
use protocol::{job::JobName, path::Path, system::System};
use repo::{Rules, Wildcard, starts_with_ignoring_case};
use schemars::JsonSchema;
use serde::Serialize;

use super::explain::{ClientPolicies, absolute};

/// Check whether a client backs up a path, and show the rule that decides it.
///
/// Only the policy is evaluated. Files on the client, such as .nuthatchignore, are not read. On a client with
/// jobs, the path is backed up if any job includes it.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report>("\
Examples:
  nuthatch policy test ada /home/ada/big.iso --size 5GB
  nuthatch policy test ada /home/ada/.cache/"))]
pub struct Args {
    /// The client's name, or the first digits of its id.
    client: String,
    /// An absolute path on the client. End it with a slash to test a directory.
    path: String,
    /// Test only this job.
    #[arg(long, value_name = "NAME")]
    job: Option<JobName>,
    /// The size of the file, to test it against the size limit.
    #[arg(long, value_parser = size)]
    size: Option<u64>,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct Report {
    included: bool,
    rule: String,
    from: Option<String>,
    /// The job that `rule` belongs to, unless no job has the path among its sources.
    job: Option<String>,
    /// The jobs that back up the path.
    jobs: Vec<String>,
}

/// One job's decision about a path that is in its sources.
struct Verdict {
    job: JobName,
    included: bool,
    rule: String,
    origin: Origin,
}

pub async fn run(args: Args, output: Output) -> Result<(), CliError> {
    let client = ClientPolicies::load(&args.home, &args.client).await?;
    let path = absolute(&args.path)?;
    let is_dir = args.path.ends_with('/') || (client.layers.system == System::Windows && args.path.ends_with('\\'));
    let all = client.jobs();
    let has_jobs = all != [JobName::main()];

    let mut verdicts = Vec::new();
    let mut sources = Vec::new();
    for job in args.job.clone().map_or(all, |job| vec![job]) {
        let layers = client.layers_of(&job)?;
        sources.extend(layers.resolve().texts("sources").iter().map(|source| shown_value(source)));
        if let Some((included, rule, origin)) = evaluate(&layers, &path, is_dir, args.size)? {
            verdicts.push(Verdict { job, included, rule, origin });
        }
    }
    let jobs: Vec<String> = verdicts.iter().filter(|it| it.included).map(|it| it.job.to_string()).collect();
    let included = !jobs.is_empty();
    let deciding = verdicts.iter().find(|verdict| verdict.included == included);
    let in_no_source = || format!("it is in none of the sources ({})", sources.join(" "));
    let report = Report {
        included,
        rule: deciding.map_or_else(in_no_source, |verdict| verdict.rule.clone()),
        from: deciding.map(|verdict| client.origin(&verdict.origin)),
        job: deciding.map(|verdict| verdict.job.to_string()),
        jobs,
    };

    output.result(&report, || {
        let path = text::safe_path(&path);
        let line = |Verdict { job, included, rule, origin }: &Verdict| {
            let verdict = if *included { "backed up" } else { "excluded" };
            let by = if has_jobs { format!(" by the job {job}") } else { String::new() };
            format!("{path} is {verdict}{by}: {rule}, from {}.", client.origin(origin))
        };
        let mut lines: Vec<String> = verdicts.iter().map(line).collect();
        if lines.is_empty() {
            lines.push(format!("{path} is excluded: {}.", report.rule));
        }
        Vec::from_iter(lines.iter().map(|line| text::safe(line))).join("\n")
    });
    if included {
        output.note(
            "The machine may still exclude it: by a .nuthatchignore, a marker file, a mount point, or as part of the \
             client's data directory.",
        );
    }
    Ok(())
}

/// Returns whether a path is backed up, the deciding rule, and the origin of that rule. None if it is in no source.
fn evaluate(
    layers: &Layers,
    path: &Path,
    is_dir: bool,
    size: Option<u64>,
) -> Result<Option<(bool, String, Origin)>, CliError> {
    let resolved = layers.resolve_at(path);
    let wildcard =
        |source: &Item| Wildcard::parse_on(&source.text, layers.system).filter(|wildcard| wildcard.covers(path));
    let ignores_case = layers.system.ignores_case();
    let is_below =
        |source: &Path| path.starts_with(source) || (ignores_case && starts_with_ignoring_case(path, source));
    let covers = |source: &&Item| is_below(Path::new(&source.text)) || wildcard(source).is_some();
    let sources = resolved.items("sources").iter().filter(covers);
    let Some(source) = sources.max_by_key(|source| source.text.len()) else { return Ok(None) };
    let by_rule = |field: &str, item: &Item, included| {
        (included, format!("{field}={}", shown_value(&item.text)), item.origin.clone())
    };
    let rules = Rules { path_rules: path_rules(layers, |resolved| resolved), ignores_case, ..Rules::default() };
    // The source may differ from the path in letter case, so only their depths are compared.
    let depth = |path: &Path| path.components().count();
    let source_depth = depth(Path::new(&source.text));
    let base_depth = wildcard(source).map_or(source_depth, |wildcard| depth(wildcard.base()));
    let base = path.ancestors().find(|above| depth(above) == base_depth).unwrap_or(path);
    let by_pattern = rules.pattern_on(base, path, is_dir)?.and_then(|(is_out, pattern)| {
        path.ancestors().map(|above| layers.resolve_at(above)).find_map(|there| {
            let index = there.values().exclude.iter().rposition(|known| *known == pattern)?;
            Some(by_rule("exclude", there.items("exclude").get(index)?, !is_out))
        })
    });
    let is_too_large = size.zip(resolved.values().largest_file).is_some_and(|(size, most)| size > most) && path != base;
    Ok(Some(match (by_pattern, resolved.items("largest_file").first()) {
        (Some(out @ (false, ..)), _) => out,
        (_, Some(limit)) if is_too_large => by_rule("largest_file", limit, false),
        (included_again, _) => included_again.unwrap_or_else(|| by_rule("sources", source, true)),
    }))
}
