//! The `versions` command.

use std::collections::BTreeSet;

use actors_client::{
    snapshots,
    snapshots::{ListedSnapshot, SearchResults},
};
use node_host::{human, text::safe_path};
use node_session::{
    command,
    error::{CliError, CommandExit, ErrorCode},
    options::paths,
    reader::{ReadArgs, ReaderSession},
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    format::tree::EntryContent,
    path::{Path, PathBuf, is_windows},
};
use repo::{CancellationToken, PathVersion};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    find::report::{self, SearchExtent, VersionInfo},
    snapshot::describe::{escaped_path, kind_name_and_letter},
};

/// List the distinct versions of a file, newest first.
///
/// Snapshots in which the file has the same content share one line, even if its owner, mode or times differ. A
/// directory has a new version whenever anything below it changes. The exit code is 3 if some snapshots could not be
/// searched.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<VersionsReport>("\
Examples:
  nuthatch versions /etc/nginx/nginx.conf
  nuthatch versions thesis.tex --since 2w
  nuthatch versions /home/ada/secret.txt --ids

In JSON, `snapshot` is the one to restore from, and `snapshots` lists all
that have this version."))]
#[command(mut_arg("with_sources", |arg| arg.visible_alias("path")))]
pub struct VersionsArgs {
    /// The file or directory, which need not exist any more. A relative path starts at the current directory.
    #[arg(value_parser = paths::parser())]
    path: PathBuf,
    /// Print only the ids of all snapshots that have the path, one per line, as `snapshot forget` takes them.
    #[arg(long)]
    ids: bool,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Serialize, JsonSchema)]
struct VersionsReport {
    path: String,
    versions: Vec<VersionInfo>,
    #[serde(flatten)]
    searched: SearchExtent,
}

/// Runs `versions`.
pub async fn run(args: VersionsArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let path = paths::in_snapshot(&args.path)?;
    let session = args.read.open(output).await?;
    let done = Box::pin(list_versions(&session, &args, &path, output)).await;
    session.close(done).await
}

async fn list_versions(
    session: &ReaderSession,
    args: &VersionsArgs,
    path: &Path,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    session.list(Some(path)).await?;
    let results = snapshots::versions(&session.catalog, path, &CancellationToken::new()).await?;
    report::require_snapshots(&results, session.catalog.filter())?;
    let versions = &Vec::from_iter(results.paths.iter().flat_map(|matched| matched.versions.iter().cloned()));
    let Some((_, example)) = report::example_version(&results, session) else {
        report::note_unreadable(&results, output);
        return Err(not_found_error(&results, path));
    };
    let result = VersionsReport {
        path: path.to_string_lossy().into_owned(),
        versions: versions.iter().map(|version| VersionInfo::new(&results, version)).collect(),
        searched: SearchExtent::new(&results),
    };
    if args.ids {
        output.result(result, || snapshot_ids_text(&results, versions));
    } else {
        output.result(result, || table(&results, versions));
        output.status(&format!(
            "To get a version back, give its snapshot:\n{}",
            report::restore_commands(&results, path, example, &args.read)
        ));
    }
    Ok(report::note_unreadable(&results, output))
}

/// The error for a path that no snapshot has. It reports damage if parts of the snapshots could not be searched.
fn not_found_error(results: &SearchResults, path: &Path) -> CliError {
    let snapshots = human::counted(results.listing.len() as u64, "snapshot");
    let code = if results.unreadable.is_empty() { ErrorCode::NotFound } else { ErrorCode::Corrupt };
    let name = path.file_name().map(|name| name.to_string_lossy()).unwrap_or_default();
    let hint: String = if path.to_string_lossy().matches(":/").count() > usize::from(is_windows(path)) {
        "This command searches all snapshots. Give the path without `SNAPSHOT:`.".into()
    } else {
        format!("To search other directories for its name, run: {}", command!("nuthatch find -- {}", name).line())
    };
    CliError::new(code, format!("{} was not found in {snapshots}", safe_path(path))).hint(hint)
}

/// The id of each snapshot that has any of the versions, oldest first.
fn snapshot_ids_text(results: &SearchResults, versions: &[PathVersion]) -> String {
    let positions: BTreeSet<usize> = versions.iter().flat_map(|version| version.snapshots.iter()).collect();
    let snapshots = positions.into_iter().filter_map(|position| results.listing.get(position));
    snapshots.map(|snapshot| snapshot.record.id.to_string()).collect::<Vec<_>>().join("\n")
}

fn table(results: &SearchResults, versions: &[PathVersion]) -> String {
    let time = |snapshot: Option<&ListedSnapshot>| snapshot.map(|listed| human::time(listed.record.taken_at()));
    let mut rows = vec![
        ["SNAPSHOT", "MODIFIED", "SIZE", "SNAPSHOTS", "FIRST BACKUP", "LAST BACKUP", ""].map(String::from).to_vec(),
    ];
    for version in versions {
        let kind = match &version.entry.what {
            EntryContent::File { .. } => String::new(),
            EntryContent::Symlink { target } => format!("-> {}", escaped_path(target)),
            other => kind_name_and_letter(other).0.replace('_', " "),
        };
        rows.push(vec![
            results.snapshot_to_restore(version).map(|listed| listed.record.id.short()).unwrap_or_default(),
            human::file_time(version.entry.attributes.mtime),
            report::size_text(version),
            human::count(version.snapshots.count() as u64),
            time(results.snapshots_of(version).next()).unwrap_or_default(),
            time(results.snapshots_of(version).next_back()).unwrap_or_default(),
            format!("{kind}{}", report::source_labels(results, version)).trim_start().to_owned(),
        ]);
    }
    human::columns(&rows, &[2, 3])
}
