//! `policy apply` and `policy export`, which keep all policies in a directory, for example under version control.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use control::policy::{self, Policies};
use node_host::human;
use node_session::{
    error::{CliError, CommandExit},
    lookup::{choose, choose::PreviewJson, selectors::SelectorNames},
    options::args::HomeArgs,
    render::policy_text,
    session::OperatorSession,
    terminal::{input, json_help, output::CommandOutput},
};
use protocol::failure::Failure;
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    amendment::{AmendArgs, AmendReport, PendingAmendment},
    consequences::print_warnings,
    plan::{UnappliedFiles, plan_policies},
};

/// Replace all policies with the files in a directory.
///
/// The directory holds cluster.toml, domain/NAME.toml, tag/NAME.toml and client/NAME.toml, as written by `policy
/// export`. All files are applied as one revision. A policy that has no file is removed, which requires --yes.
///
/// A file for a machine that has not enrolled is checked and skipped, with a warning. While there is such a file, no
/// machine's policy is removed. If a new machine has taken the name of a revoked one, it gets the file, and the revoked
/// machine keeps its policy.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PolicyApplyReport>("\
Examples:
  nuthatch policy apply policies --dry-run
  nuthatch policy apply policies --dry-run --exit-code"))]
pub struct PolicyApplyArgs {
    /// The directory to read.
    dir: PathBuf,
    /// With --dry-run, exit with 1 if the policies differ from the files.
    #[arg(long, requires = "dry_run")]
    exit_code: bool,
    #[command(flatten)]
    amend: AmendArgs,
}

/// The keys of `policy apply`, for its help.
#[derive(Serialize, JsonSchema)]
struct PolicyApplyReport {
    #[serde(flatten)]
    amended: AmendReport,
    #[serde(flatten)]
    unapplied: UnappliedFiles,
}

/// Write all policies to a directory, one TOML file each.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<PolicyExportReport>>("\
Example:
  nuthatch policy export policies"))]
pub struct PolicyExportArgs {
    /// The directory to write.
    dir: PathBuf,
    /// Replace or remove existing policy files that differ from the cluster's policies.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct PolicyExportReport {
    acted: bool,
    number: u64,
    files: Vec<String>,
}

const SELECTOR_KINDS: [&str; 3] = ["domain", "tag", "client"];
/// The escape character, and the characters that a file name on Windows cannot have.
const RESERVED_CHARACTERS: &str = r#"%/\:*?"<>|"#;

/// The relative path of the file for the policy `who`.
pub(super) fn policy_file_path(who: &str) -> PathBuf {
    let reserved = if cfg!(windows) { RESERVED_CHARACTERS } else { "%/" };
    let escaped = |name: &str| {
        reserved.chars().fold(name.to_owned(), |name, character| name.replace(character, &percent_escape(character)))
    };
    who.split_once(':')
        .map_or_else(|| "cluster.toml".into(), |(kind, name)| Path::new(kind).join(escaped(name) + ".toml"))
}

fn percent_escape(character: char) -> String {
    format!("%{:02X}", u32::from(character))
}

/// Reverses the escaping of `policy_file_path`. The percent sign comes last, so that nothing is unescaped twice.
fn unescaped(name: &str) -> String {
    RESERVED_CHARACTERS
        .chars()
        .rev()
        .fold(name.to_owned(), |name, character| name.replace(&percent_escape(character), &character.to_string()))
}

/// Lists the policy files in a directory, each with its selector. A TOML file at any other path is an error.
///
/// A file that looks like a policy but is skipped because of its name is added to `skipped`.
fn list_policy_files(dir: &Path, skipped: &mut Vec<String>) -> Result<Vec<(PathBuf, String)>, CliError> {
    let list = |dir: &Path| {
        let paths: io::Result<Vec<PathBuf>> =
            fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        paths.map_err(|error| CliError::file("read", dir, &error))
    };
    let mut policy_files = Vec::new();
    let mut entries = list(dir)?;
    let is_hidden = |path: &Path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    for subdirectory in entries.clone().iter().filter(|path| path.is_dir() && !is_hidden(path)) {
        entries.extend(list(subdirectory)?);
    }
    entries.sort();
    for path in entries {
        let relative =
            path.strip_prefix(dir).unwrap_or(&path).to_string_lossy().replace(std::path::MAIN_SEPARATOR, "/");
        let toml_name = relative.rsplit_once('.').filter(|(_, ending)| ending.eq_ignore_ascii_case("toml"));
        let Some((name, _)) = toml_name else {
            let is_among_policies = relative.split_once('/').is_some_and(|(kind, _)| SELECTOR_KINDS.contains(&kind));
            let looks_like_policy = is_among_policies || relative.to_lowercase().contains(".toml");
            if looks_like_policy && !is_hidden(&path) {
                skipped.push(format!("{} was skipped, because its name does not end in .toml.", path.display()));
            }
            continue;
        };
        if relative.starts_with('.') {
            continue;
        }
        let who = match name.split_once('/') {
            None if name == "cluster" => name.to_owned(),
            Some((kind, name)) if SELECTOR_KINDS.contains(&kind) => {
                format!("{kind}:{}", unescaped(name))
            }
            _ => {
                return Err(CliError::invalid(format!("{} is not a valid path for a policy file", path.display()))
                    .hint("Use cluster.toml, domain/NAME.toml, tag/NAME.toml or client/NAME.toml."));
            }
        };
        policy_files.push((path, who));
    }
    Ok(policy_files)
}

pub async fn apply(args: PolicyApplyArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    OperatorSession::with(&args.amend.home, async |session| apply_files(session, &args, output).await).await
}

/// Applies the directory as one revision. Without `--yes` or `--dry-run`, it fails if that would remove a policy.
async fn apply_files(
    session: &OperatorSession,
    args: &PolicyApplyArgs,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let mut skipped = Vec::new();
    let files = list_policy_files(&args.dir, &mut skipped)?;
    let mut amendment = PendingAmendment::begin(session, &args.amend, output).await?;
    print_warnings(&skipped, output);
    // If the current policies cannot be read, they are lost, and applying the files repairs that.
    let before = session.operator.policies().await.unwrap_or_default().1;
    let (policies, unapplied) = plan_policies(files, &amendment.names, &before).await?;
    unapplied.print_warnings(&args.dir, output);
    amendment.leaves_drift = unapplied.leaves_drift();

    if args.amend.yes || args.amend.dry_run {
        policy::check_job_names(&before, &policies).map_err(CliError::invalid)?;
        let differs = amendment.replace_all(policies, output).await?;
        return Ok(if differs && args.exit_code { CommandExit::Failed } else { CommandExit::Success });
    }
    let refuse_removals =
        |current: &Policies| match current.keys().filter(|selector| !policies.contains_key(selector)).count() {
            0 => Ok(policies.clone()),
            count => Err(Failure::invalid(format!(
                "{} has no file for {count} of the current policies, which would be removed: preview the change with \
             --dry-run, then add --yes",
                args.dir.display()
            ))),
        };
    amendment.amend_all(refuse_removals, output).await?;
    Ok(CommandExit::Success)
}

pub async fn export(args: PolicyExportArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| export_files(session, &args, output).await).await
}

/// Writes one file for each policy. Replacing or removing an existing file needs `--yes`.
async fn export_files(
    session: &OperatorSession,
    args: &PolicyExportArgs,
    output: CommandOutput,
) -> Result<(), CliError> {
    let (number, policies) = session.operator.policies().await?;
    let names = SelectorNames::new(session);
    let mut planned_files = Vec::new();
    for (selector, layer) in &policies {
        planned_files.push((args.dir.join(policy_file_path(&names.format(selector).await)), layer));
    }
    if protocol::system::System::CURRENT.ignores_case() {
        refuse_case_collisions(&planned_files)?;
    }

    let existing = if args.dir.exists() { list_policy_files(&args.dir, &mut Vec::new())? } else { Vec::new() };
    let mut unchanged = Vec::new();
    let mut obsolete = Vec::new();
    let mut would = Vec::new();
    for (path, _) in existing {
        // A file with the same settings is left alone, so that it keeps its comments.
        let layer = input::read_pattern_file(&path).ok().and_then(|text| policy_text::read(&text).ok());
        if layer.is_some_and(|layer| planned_files.contains(&(path.clone(), &layer))) {
            unchanged.push(path);
        } else if planned_files.iter().any(|(file, _)| *file == path) {
            would.push(format!("replace {}", path.display()));
        } else {
            would.push(format!("remove {}", path.display()));
            obsolete.push(path);
        }
    }
    let files = planned_files.iter().map(|(path, _)| path.to_string_lossy().into_owned()).collect();
    let report = PolicyExportReport { acted: true, number, files };
    // An export that only creates files needs no confirmation.
    if !choose::proceed_or_preview(output, args.yes || would.is_empty(), &would, &report) {
        return Ok(());
    }

    // Removal comes first, because a new name may differ from an old one only in letter case.
    for path in &obsolete {
        fs::remove_file(path).map_err(|error| CliError::file("remove", path, &error))?;
    }
    for (path, layer) in planned_files.iter().filter(|(path, _)| !unchanged.contains(path)) {
        replace_file(path, &policy_text::write(layer)).map_err(|error| CliError::file("write", path, &error))?;
    }
    let files = human::counted(planned_files.len() as u64, "file");
    output.result(report, || format!("Exported policy revision {number} to {} ({files}).", args.dir.display()));
    Ok(())
}

/// Fails if two of the files would be the same one on a system that ignores letter case.
fn refuse_case_collisions(files: &[(PathBuf, &protocol::record::Layer)]) -> Result<(), CliError> {
    let mut seen = std::collections::BTreeSet::new();
    for (path, _) in files {
        if !seen.insert(path.to_string_lossy().to_lowercase()) {
            return Err(CliError::invalid(format!("two policies would share the file {}", path.display()))
                .hint("Their names differ only in letter case. Export them on Linux."));
        }
    }
    Ok(())
}

/// Replaces a file atomically, creating its directory if needed.
fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir)?;
    let mut temporary = tempfile::NamedTempFile::new_in(dir)?;
    io::Write::write_all(&mut temporary, text.as_bytes())?;
    Ok(temporary.persist(path).map(drop)?)
}
