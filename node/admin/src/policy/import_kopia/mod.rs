//! `policy import-kopia`, which converts the output of `kopia policy export` to policy files.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fs, path::PathBuf};

use control::policy;
use node_formats::kopia_policy::{ConvertedPolicy, KopiaPolicyExport, ReviewNote, SourceGrouping, convert};
use node_host::{human, text};
use node_session::{
    command,
    error::CliError,
    lookup::selectors::SelectorNames,
    options::args::HomeArgs,
    render::policy_text,
    session::OperatorSession,
    terminal::{
        input, json_help,
        output::{CommandOutput, write_secret_file},
    },
};
use protocol::record::{Layer, Selector};
use schemars::JsonSchema;
use serde::Serialize;

use super::directory::policy_file_path;

/// Convert Kopia's policies to policy files.
///
/// FILE is the output of `kopia policy export`. The global policy becomes cluster.toml, and the policies of each host
/// become client/HOST.toml. Settings that have no equivalent or that work differently are listed, and are repeated as
/// comments in the files. The files also have the cluster's present policies, apart from the values that Kopia's replace.
/// The cluster is not changed until you run `policy apply`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ImportKopiaPolicyReport>("\
Example:
  kopia policy export --to-file kopia.json
  kopia snapshot list --all --json > snapshots.json
  nuthatch policy import-kopia kopia.json --snapshots snapshots.json \\
      --output policies
  nuthatch policy apply policies --dry-run"))]
pub struct ImportKopiaPolicyArgs {
    /// Kopia's policies, in JSON.
    file: PathBuf,
    /// The output of `kopia snapshot list --all --json`. Without it, only the sources that have a policy are known.
    #[arg(long, value_name = "FILE")]
    snapshots: Option<PathBuf>,
    /// The directory to write. Existing files are never replaced.
    #[arg(long, value_name = "DIR", default_value = "kopia-policies")]
    output: PathBuf,
    /// Write each host's policy as tag/HOST.toml, which can be applied before the machine has enrolled.
    #[arg(long)]
    as_tags: bool,
    /// Make a job of the paths that share a schedule and retention. Otherwise all paths of a host are backed up together,
    /// on all their schedules and with the highest of their retention counts.
    #[arg(long)]
    jobs: bool,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct ImportKopiaPolicyReport {
    /// The number of Kopia's policies.
    policies: usize,
    files: Vec<String>,
    findings: Vec<ReviewNote>,
}

pub async fn run(args: &ImportKopiaPolicyArgs, output: CommandOutput) -> Result<(), CliError> {
    let mut export = KopiaPolicyExport::parse(&input::read_long_file(&args.file)?).map_err(|why| {
        CliError::invalid(format!("{} is not an export of Kopia's policies: {why}", args.file.display()))
            .hint("Create the file with `kopia policy export --to-file FILE`.")
    })?;
    let policies = export.0.len();
    if let Some(list) = &args.snapshots {
        export.add_snapshots(&input::read_long_file(list)?).map_err(|why| {
            CliError::invalid(format!("{} is not a list of Kopia's snapshots: {why}", list.display()))
                .hint("Create the file with `kopia snapshot list --all --json`.")
        })?;
    }
    let mut present = present_policies(&args.home).await.unwrap_or_else(|error| {
        output.note(&format!(
            "Warning: the files lack the cluster's present settings, and applying them would remove those: {}. To keep \
             them, convert again where {} works.",
            error.message,
            command!("nuthatch policy get cluster")
        ));
        BTreeMap::new()
    });

    let mut files = Vec::new();
    let mut findings = Vec::new();
    let mode = if args.jobs { SourceGrouping::AsJobs } else { SourceGrouping::Combined };
    let cluster = present.get("cluster").cloned().unwrap_or_default();
    for mut converted in convert(&export, mode, &cluster) {
        let kind = if args.as_tags { "tag" } else { "client" };
        let who = converted.host.as_ref().map_or_else(|| "cluster".into(), |host| format!("{kind}:{host}"));
        let toml = render_policy_file(&mut converted, present.remove(&who).unwrap_or_default())
            .map_err(|why| CliError::invalid(format!("cannot convert {who}: {why}")))?;
        files.push((args.output.join(policy_file_path(&who)), toml));
        findings.extend(converted.review_notes.0);
    }
    files.extend(
        present.iter().map(|(who, layer)| (args.output.join(policy_file_path(who)), policy_text::write(layer))),
    );
    if let Some((path, _)) = files.iter().find(|(path, _)| path.symlink_metadata().is_ok()) {
        return Err(CliError::invalid(format!("{} already exists", path.display()))
            .hint("Choose another directory with --output."));
    }

    for (path, toml) in &files {
        let directory = path.parent().unwrap_or(&args.output);
        fs::create_dir_all(directory).map_err(|error| CliError::file("create", directory, &error))?;
        write_secret_file(path, toml)?;
    }
    let files = files.iter().map(|(path, _)| path.to_string_lossy().into_owned()).collect();
    let report = ImportKopiaPolicyReport { policies, files, findings };
    output.result_with_advice(&report, || summary_text(&report, args));
    Ok(())
}

/// The policies that the cluster has now, by the names of their selectors.
async fn present_policies(home: &HomeArgs) -> Result<BTreeMap<String, Layer>, CliError> {
    OperatorSession::with(home, async |session| {
        let names = SelectorNames::new(session);
        let mut present = BTreeMap::new();
        for (selector, layer) in session.operator.policies().await?.1 {
            present.insert(names.format(&selector).await, layer);
        }
        Ok(present)
    })
    .await
}

/// The text of a policy file with the `present` settings. The converted ones get the checks that `policy apply` makes.
fn render_policy_file(converted: &mut ConvertedPolicy, present: Layer) -> Result<String, String> {
    converted.layer = policy::normalize(converted.layer.clone())?;
    policy::check_layer(&Selector::Cluster, &converted.layer, None)?;
    converted.keep_present(present);
    let comments = converted.review_notes.0.iter().map(|finding| {
        format!(
            "# {}\n",
            text::escape_controls(&format!("{}, {}: {}", finding.target, finding.setting, finding.message))
        )
    });
    Ok(format!(
        "# Converted from Kopia's policies.\n{}\n{}",
        comments.collect::<String>(),
        policy_text::write(&converted.layer)
    ))
}

fn summary_text(report: &ImportKopiaPolicyReport, args: &ImportKopiaPolicyArgs) -> String {
    let directory = &args.output;
    let files = human::counted(report.files.len() as u64, "policy file");
    let mut lines = vec![format!("Wrote {files} to {}. Review these differences:", text::safe_path(directory))];
    for findings in report.findings.chunk_by(|one, next| one.target == next.target) {
        lines.push(format!("\n{}", text::escape_controls(&findings[0].target)));
        lines.extend(findings.iter().map(|finding| {
            format!("  {}: {}", text::escape_controls(&finding.setting), text::escape_controls(&finding.message))
        }));
    }
    lines.push(format!("\nNext: {}", command!("nuthatch policy apply {} --dry-run", directory.display()).line()));
    if !args.as_tags && report.files.len() > 1 {
        lines.push("That needs the machines enrolled under these names. If they are not yet, use --as-tags.".into());
    }
    lines.join("\n")
}
