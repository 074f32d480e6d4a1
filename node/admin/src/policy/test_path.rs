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
use protocol::{path::Path, system::System};
use repo::{Rules, Wildcard, starts_with_ignoring_case};
use schemars::JsonSchema;
use serde::Serialize;

use super::explain::{ClientPolicies, absolute};

/// Check whether a client backs up a path, and show the rule that decides it.
///
/// Only the policy is evaluated. Files on the client, such as .nuthatchignore, are not read.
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
}

pub async fn run(args: Args, output: Output) -> Result<(), CliError> {
    let client = ClientPolicies::load(&args.home, &args.client).await?;
    let path = absolute(&args.path)?;
    let is_dir = args.path.ends_with('/') || (client.layers.system == System::Windows && args.path.ends_with('\\'));
    let (included, rule, origin) = evaluate(&client.layers, &path, is_dir, args.size)?;
    let report = Report { included, rule, from: origin.map(|origin| client.origin(&origin)) };
    output.result(&report, || {
        let verdict = if included { "backed up" } else { "excluded" };
        let from = report.from.as_ref().map(|from| format!(", from {from}")).unwrap_or_default();
        text::safe(&format!("{} is {verdict}: {}{from}.", text::safe_path(&path), report.rule)).into()
    });
    if included {
        output.note(
            "The machine may still exclude it: by a .nuthatchignore, a marker file, a mount point, or as part of the \
             client's data directory.",
        );
    }
    Ok(())
}

/// Returns whether a path is backed up, the deciding rule, and the origin of that rule.
fn evaluate(
    layers: &Layers,
    path: &Path,
    is_dir: bool,
    size: Option<u64>,
) -> Result<(bool, String, Option<Origin>), CliError> {
    let resolved = layers.resolve_at(path);
    let wildcard =
        |source: &Item| Wildcard::parse_on(&source.text, layers.system).filter(|wildcard| wildcard.covers(path));
    let ignores_case = layers.system.ignores_case();
    let is_below =
        |source: &Path| path.starts_with(source) || (ignores_case && starts_with_ignoring_case(path, source));
    let covers = |source: &&Item| is_below(Path::new(&source.text)) || wildcard(source).is_some();
    let sources = resolved.items("sources").iter().filter(covers);
    let Some(source) = sources.max_by_key(|source| source.text.len()) else {
        let all: Vec<String> = resolved.items("sources").iter().map(|source| shown_value(&source.text)).collect();
        return Ok((false, format!("it is in none of the sources ({})", all.join(" ")), None));
    };
    let by_rule = |field: &str, item: &Item, included| {
        (included, format!("{field}={}", shown_value(&item.text)), Some(item.origin.clone()))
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
    Ok(match (by_pattern, resolved.items("largest_file").first()) {
        (Some(out @ (false, ..)), _) => out,
        (_, Some(limit)) if is_too_large => by_rule("largest_file", limit, false),
        (included_again, _) => included_again.unwrap_or_else(|| by_rule("sources", source, true)),
    })
}
