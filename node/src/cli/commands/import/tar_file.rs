//! `nuthatch import tar`, which stores a tar archive as a snapshot.

use std::{
    fs::File,
    io::{self, IsTerminal as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::UNIX_EPOCH,
};

use actors_client::{Client, SnapshotReader as _};
use node_formats::tar_reader::{TarReader, decompressor};
use node_host::{host_name, human, text::safe_path};
use node_session::{
    command,
    error::{CliError, CommandExit, ErrorCode},
    options::{args::DataArgs, since::SinceTime, value_parsers::label},
    render::run_result::{FileError, report_file_errors},
    session::absolute_path,
    terminal::{json_help, output::CommandOutput},
};
use protocol::time::UnixMillis;
use repo::{CancellationToken, ImportOrigin, RepoErrorKind, Snapshot};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    program::RunningProgram,
    store::{OpenedImport, store_import, until_stopped},
};

/// The start of the origin that a snapshot records. The archive's path follows.
const ORIGIN_PREFIX: &str = "tar archive ";

/// Store a tar archive as a snapshot.
///
/// The snapshot has the archive's files with their owners, modes, times, links, extended attributes, ACLs and holes. It
/// shares their data with ordinary backups of the same files. Nothing is extracted to disk.
///
/// A compressed FILE is read through gzip, bzip2, xz, zstd, lz4 or lzip, which must be installed. Piped input must not
/// be compressed. A truncated or damaged archive, or a name that contains `..`, is an error and makes no snapshot. The
/// exit code is 3 if an attribute of some file could not be imported.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ImportTarReport>("\
Examples:
  nuthatch import tar etc.tar.gz
  nuthatch import tar www.tar --source /srv/www --time 2024-03-01 --tag old
  ssh nas cat home.tar | nuthatch import tar - --time '2023-12-31 23:00'"))]
pub struct ImportTarArgs {
    /// The archive, or - for standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The time of the backup: 2024-03-01, "2024-03-01 14:30", or a duration ago such as 3d.
    ///
    /// A time is local unless it ends with Z or an offset. The default is the time of the archive's newest entry.
    #[arg(long, value_name = "TIME", value_parser = SinceTime::parse)]
    time: Option<SinceTime>,
    /// The machine that the archive was made on. The default is this one.
    #[arg(long, value_name = "HOST", value_parser = label)]
    host: Option<String>,
    /// The path that the archive was made from. Can be repeated.
    ///
    /// Names in the archive that are relative to it, or to one of its parents, are stored under the full path. Retention
    /// treats imports with the same host and sources as one series.
    #[arg(long = "source", value_name = "PATH")]
    sources: Vec<PathBuf>,
    /// Add a tag to the snapshot. Can be repeated.
    #[arg(long = "tag", value_name = "TAG", value_parser = label)]
    tags: Vec<String>,
    /// A description to store with the snapshot.
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
struct ImportTarReport {
    snapshot: String,
    taken_ms: u64,
    files: u64,
    directories: u64,
    bytes_source: u64,
    bytes_stored: u64,
    problems: u64,
    problem_list: Vec<FileError>,
}

/// Runs `import tar`.
pub async fn run(args: ImportTarArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let sources = args.sources.iter().map(|path| absolute_path(path)).collect::<Result<Vec<_>, _>>()?;
    let (archive, modified) = open_archive(&args.file)?;
    let mut session = args.data.open().await?;
    let clock = session.env().clock.clone();
    let cancel = CancellationToken::new();
    let now = clock.now();
    let has_time = args.time.is_some();
    let taken_at = match args.time.map(|time| time.resolve(now)) {
        // Earlier times are cut off at 0.
        Some(Ok(UnixMillis(0))) => {
            return session.close(Err(CliError::usage("--time must be after the start of 1970"))).await;
        }
        Some(Ok(time)) => time,
        Some(Err(_)) => {
            return session.close(Err(CliError::usage(format!("--time is in the future; it is now {now}")))).await;
        }
        None => modified.unwrap_or(now).min(now),
    };
    let origin = ImportOrigin {
        taken_at,
        is_dated_by_contents: !has_time,
        name: format!("{ORIGIN_PREFIX}{}", safe_path(&args.file)),
        // Archives of unknown sources may have nothing in common, so retention must not keep one in place of another.
        series: if sources.is_empty() { format!("tar {}", now.0) } else { "tar".into() },
        is_pinned: false,
    };
    let host = args.host.unwrap_or_else(host_name);
    let tags = args.tags;
    let description = args.description;
    let import = OpenedImport {
        origin,
        entries: Box::new(archive),
        host,
        sources,
        series_paths: None,
        tags,
        description,
        bytes: None,
    };
    if let Err(error) = Box::pin(require_not_rewritten(&mut session.client, &import)).await {
        return session.close(Err(error)).await;
    }
    let done =
        until_stopped(output, &cancel, Box::pin(store_import(&mut session.client, clock, import, &cancel, output)))
            .await;
    let done = match done {
        Ok(outcome) => session.client.snapshots().await.map(|listed| (outcome, listed)).map_err(CliError::from),
        Err(error) => Err(error),
    };
    let name = if args.file == Path::new("-") { "standard input".into() } else { safe_path(&args.file) };
    let (outcome, listed) = session.close(done).await.map_err(|error| match error.code {
        ErrorCode::Invalid => CliError { message: format!("cannot import {name}: {}", error.message), ..error },
        _ => error,
    })?;
    let taken_at =
        listed.iter().find(|record| record.id == outcome.snapshot_id).map_or(taken_at, |record| record.taken_at());
    let stats = outcome.stats;
    let report = ImportTarReport {
        snapshot: outcome.snapshot_id.to_string(),
        taken_ms: taken_at.0,
        files: stats.files,
        directories: stats.directories,
        bytes_source: stats.bytes_source,
        bytes_stored: stats.bytes_stored,
        problems: outcome.problems.count,
        problem_list: FileError::list(&outcome.problems.listed),
    };
    output.result(report, || {
        format!(
            "Snapshot {} of {}\nImported {} ({}), stored {}",
            outcome.snapshot_id.short(),
            human::time(taken_at),
            human::counted(stats.files, "file"),
            human::bytes(stats.bytes_source),
            human::bytes(stats.bytes_stored),
        )
    });
    Ok(report_file_errors(&outcome.problems, "could not be imported completely", output))
}

/// Refuses an archive from whose earlier import a rewrite has removed files.
async fn require_not_rewritten(client: &mut Client, import: &OpenedImport) -> Result<(), CliError> {
    let mut records = client.snapshots().await?;
    let origin = &import.origin;
    let may_be_same = |time| time == origin.taken_at || origin.is_dated_by_contents && time < origin.taken_at;
    records.retain(|record| record.original_time().is_some_and(may_be_same));
    for shown in client.show_all(&records).await? {
        let snapshot = match shown {
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => continue,
            shown => shown?,
        };
        if snapshot.manifest.original.is_some() && is_same_archive(&snapshot, import) {
            return Err(CliError::invalid(format!(
                "snapshot {} is this archive without some erased files, which another import would bring back",
                snapshot.id.short()
            ))
            .hint("To import the archive anyway, give it a --time that the snapshot does not have."));
        }
    }
    Ok(())
}

/// Whether a snapshot came from this archive. An archive has no id, and may have moved to another
/// directory, so its file name and its sources decide.
fn is_same_archive(snapshot: &Snapshot, import: &OpenedImport) -> bool {
    let file_name = |origin: &str| Some(Path::new(origin.strip_prefix(ORIGIN_PREFIX)?).file_name()?.to_owned());
    let has_same_name =
        ImportOrigin::name_in_program(&snapshot.manifest.program).and_then(file_name) == file_name(&import.origin.name);
    let has_same_sources =
        import.sources.is_empty() || repo::sources(snapshot).any(|source| import.sources.contains(&source));
    has_same_name && has_same_sources && snapshot.manifest.host == import.host
}

/// Opens the archive, and returns its modification time if it is a regular file.
#[allow(clippy::disallowed_methods, reason = "the archive is a file or pipe of the real machine")]
fn open_archive(path: &Path) -> Result<(TarReader, Option<UnixMillis>), CliError> {
    if path == Path::new("-") {
        if io::stdin().is_terminal() {
            return Err(CliError::usage("standard input is a terminal").hint("Pipe an archive in, or name its file."));
        }
        return Ok((TarReader::new(io::stdin()), None));
    }
    let cannot_read = |error: io::Error| CliError::file("read", path, &error);
    let file = File::open(path).map_err(cannot_read)?;
    let metadata = file.metadata().map_err(cannot_read)?;
    if metadata.is_dir() {
        return Err(CliError::invalid(format!("{} is a directory, not an archive", safe_path(path)))
            .hint(format!("Back it up with {}.", command!("nuthatch backup"))));
    }
    let modified = if metadata.is_file() { metadata.modified().ok() } else { None };
    let millis = modified.and_then(|time| u64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok());
    let mut first = tar::Header::new_old();
    // This fails for a named pipe, which is then read like standard input.
    let program = file.read_at(first.as_mut_bytes(), 0).ok().and_then(|_| decompressor(&first));
    let archive = match program {
        Some(program) => {
            let hint = "The archive is compressed. Install that program, or decompress the archive first.";
            TarReader::new(RunningProgram::start(Command::new(program).arg("-dc").stdin(file), hint)?)
        }
        None => TarReader::new(file),
    };
    Ok((archive, millis.map(UnixMillis)))
}
