//! The `dump` command.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Write as _},
    path::{Path, PathBuf},
};

use control::snapshots::{SnapshotAddress, SnapshotCaution};
use node_formats::archive::{ArchiveFormat, SnapshotExport};
use node_host::{
    human,
    text::{escape_controls, safe_path},
};
use node_session::{
    error::{CliError, CommandExit},
    options::paths,
    reader::{ReadArgs, ReaderSession},
    render::{run_result, run_result::FileError},
    restore::layers,
    selection::{self, NextStep},
    terminal::{json_help, output, output::CommandOutput, signals::StopSignals},
};
use protocol::{
    format::tree::{Entry, EntryContent},
    path::{StoredPath, StoredPathBuf},
};
use repo::RepoError;
use schemars::JsonSchema;
use serde::Serialize;

/// The longest file that is shown on a terminal. It is read whole, to check that it is text.
const TERMINAL_BYTES_MAX: u64 = 4 << 20;
/// The most warnings about attributes that the backup has lost. Older snapshots have one problem for each such file.
const ATTRIBUTE_WARNINGS_MAX: usize = 3;
const REDIRECT_HINT: &str = "Redirect the output to a file or a program, or use --target FILE.";

/// Write a file, or a directory as tar or zip, to standard output.
///
/// `latest` and --at mean all jobs together. Names in an archive start with the last component of PATH. If anything
/// cannot be read, the command stops with exit code 1, and tar and unzip reject the output.
///
/// The exit code is 3 if a file changed while it was backed up, if no backup could read one, if entries were left out
/// because the format cannot hold them or they belong to other accounts, or if `latest` had to pass over a snapshot.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<DumpReport>("\
Examples:
  nuthatch dump latest:/etc/hosts
  nuthatch dump latest:/db.sql | psql
  nuthatch dump 3fa9:/srv/www | ssh web2 tar -x -C /srv
  nuthatch dump latest:/home/ada/photos --target photos.zip

--json needs --target, because standard output carries the data otherwise."))]
pub struct DumpArgs {
    /// The snapshot, and the path in it, which may be relative or start with `~`. Without a path, the whole snapshot is written.
    #[arg(value_name = "SNAPSHOT[:PATH]", value_parser = selection::address_parser())]
    address: SnapshotAddress,
    /// The path, if it does not follow a colon.
    #[arg(value_parser = paths::parser())]
    path: Option<StoredPathBuf>,
    /// Write an archive. Default for a directory: tar, or zip if the target's name ends in `.zip`.
    #[arg(long, short, value_name = "FORMAT")]
    archive: Option<ArchiveFormat>,
    /// Write to this new file instead of standard output. It appears only when it is complete.
    #[arg(long, short, value_name = "FILE")]
    target: Option<PathBuf>,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Serialize, JsonSchema)]
struct DumpReport {
    snapshot: String,
    path: String,
    target: String,
    archive: Option<&'static str>,
    entries: u64,
    bytes: u64,
    skipped: u64,
    problems: Vec<FileError>,
    never_saved: u64,
}

/// Runs `dump`.
pub async fn run(mut args: DumpArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    args.address.path = selection::either_path(&args.address, args.path.take())?;
    match &args.target {
        None if output.is_json() => {
            return Err(CliError::usage("--json and the data cannot share standard output").hint("Add --target FILE."));
        }
        Some(target) if target.symlink_metadata().is_ok() => {
            return Err(CliError::invalid(format!("{} already exists: choose another name", safe_path(target))));
        }
        _ => {}
    }
    let mut session = Box::pin(args.read.open(output)).await?;
    session.cautions.next_step = if args.target.is_some() { NextStep::RepeatElsewhere } else { NextStep::Repeat };
    let done = Box::pin(dump(&args, &session, output)).await;
    session.close(done).await
}

async fn dump(args: &DumpArgs, session: &ReaderSession, output: CommandOutput) -> Result<CommandExit, CliError> {
    let tree = session.tree_of(session.resolve_to_restore(&args.address, &[]).await?).await?;
    let (record, snapshot) = (tree.state.snapshot(), &tree.snapshot);
    let view = tree.view(&session.catalog).await?;
    let path = args.address.path.as_deref().unwrap_or(StoredPath::new("/"));
    session.cautions.show_failed_dumps(snapshot);
    let entry = view.require_entry(snapshot, path).await?;
    let format = choose_format(args, path, &entry)?;
    if let (Some(ArchiveFormat::Tar), Some(target)) = (format, &args.target) {
        refuse_compressed_name(target)?;
    }
    let is_shown = args.target.is_none() && io::stdout().is_terminal();
    if is_shown {
        check_for_terminal(path, &entry, format)?;
    }
    let flaws = view.flaws(snapshot, path, &|_, _| true).await?;
    let mut export = SnapshotExport::of_entry(view, snapshot, path, entry, format)?;
    for layer in &tree.state.layers[1..] {
        output.status(&layers::supplied_note(layer));
    }
    match &args.target {
        Some(target) => write_file(&mut export, target).await?,
        None if is_shown => show_on_terminal(&mut export, path).await?,
        None => {
            if !write_stdout(&mut export).await? {
                return Ok(CommandExit::Failed);
            }
        }
    }

    let summary = export.summary();
    if let Some(target) = &args.target {
        let report = DumpReport {
            snapshot: record.id.to_string(),
            path: path.to_string_lossy().into_owned(),
            target: target.to_string_lossy().into_owned(),
            archive: format.map(ArchiveFormat::extension),
            entries: summary.entries,
            bytes: summary.bytes,
            skipped: summary.skipped.count + summary.sockets,
            problems: FileError::list(&summary.skipped.listed),
            never_saved: flaws.count,
        };
        output.result(report, || {
            format!(
                "Wrote {} from snapshot {} to {}.",
                human::bytes(summary.bytes),
                record.id.short(),
                safe_path(target)
            )
        });
    }
    if summary.withheld.count > 0 {
        session.cautions.show(&SnapshotCaution::Withheld);
    }
    run_result::flaw_warnings(&flaws).for_each(|warning| output.note(&warning));
    let attribute_problems =
        snapshot.attribute_problems().filter(|problem| StoredPath::new(&problem.path).starts_with(path));
    for problem in attribute_problems.take(ATTRIBUTE_WARNINGS_MAX) {
        let reason = escape_controls(&problem.reason);
        output.note(&format!("Warning: {} is in the snapshot, but {reason}.", safe_path(&problem.path)));
    }
    if summary.sockets > 0 {
        output.note(&format!(
            "Note: {} left out; archives cannot hold sockets.",
            human::counted(summary.sockets, "socket")
        ));
    }
    let exit = run_result::report_file_errors(&summary.skipped, "left out", output);
    Ok(if flaws.count == 0 { exit } else { CommandExit::FileErrors })
}

/// Returns the archive format, or `None` for the content of a file.
fn choose_format(args: &DumpArgs, path: &StoredPath, entry: &Entry) -> Result<Option<ArchiveFormat>, CliError> {
    let extension = args.target.as_deref().and_then(Path::extension);
    let is_zip = extension.is_some_and(|extension| extension.eq_ignore_ascii_case("zip"));
    match (&entry.what, args.archive) {
        (_, Some(format)) => Ok(Some(format)),
        (EntryContent::File { .. }, None) => Ok(None),
        (EntryContent::Directory { .. }, None) => {
            Ok(Some(if is_zip { ArchiveFormat::Zip } else { ArchiveFormat::Tar }))
        }
        (EntryContent::Symlink { target }, None) => Err(CliError::invalid(format!(
            "{} is a symbolic link to {}",
            safe_path(path),
            safe_path(&*String::from_utf8_lossy(&target.0))
        ))
        .hint("Give the path that it points to, or add --archive tar for the link itself.")),
        (_, None) => Err(CliError::invalid(format!("{} is a special file, which has no content", safe_path(path)))
            .hint("Add --archive tar for the file itself.")),
    }
}

/// Refuses a name that promises a compressed tar archive, which programs that trust the name would reject.
fn refuse_compressed_name(target: &Path) -> Result<(), CliError> {
    let extension = target.extension().unwrap_or_default().to_ascii_lowercase();
    let program = match extension.to_str() {
        Some("gz" | "tgz") => "gzip",
        Some("zst" | "tzst") => "zstd",
        Some("xz" | "txz") => "xz",
        Some("bz2" | "tbz2") => "bzip2",
        _ => return Ok(()),
    };
    Err(CliError::usage(format!("cannot write {}: dump does not compress tar archives", safe_path(target)))
        .hint(format!("Choose a name that ends in .tar or .zip, or replace --target FILE with `| {program} > FILE`.")))
}

fn check_for_terminal(path: &StoredPath, entry: &Entry, format: Option<ArchiveFormat>) -> Result<(), CliError> {
    let reason = match (format, &entry.what) {
        (Some(format), _) => format!("a {} archive cannot be written to a terminal", format.extension()),
        (None, EntryContent::File { len, .. }) if *len > TERMINAL_BYTES_MAX => {
            format!("{} has {}, which is too much for a terminal", safe_path(path), human::bytes(*len))
        }
        _ => return Ok(()),
    };
    Err(CliError::usage(reason).hint(REDIRECT_HINT))
}

/// Prints a text file on the terminal, with its control characters escaped.
async fn show_on_terminal(export: &mut SnapshotExport, path: &StoredPath) -> Result<(), CliError> {
    let mut content = Vec::new();
    while let Some(bytes) = export.next().await? {
        content.extend_from_slice(&bytes);
    }
    if content.contains(&0) {
        return Err(CliError::usage(format!("{} is a binary file", safe_path(path))).hint(REDIRECT_HINT));
    }
    if !content.is_empty() {
        output::print_line(&String::from_utf8_lossy(&content).replace("\r\n", "\n"));
    }
    Ok(())
}

/// Returns false if the reader closed the pipe. As with `cat`, that is a failure without a message.
async fn write_stdout(export: &mut SnapshotExport) -> Result<bool, CliError> {
    let failed = |error| CliError::file("write to", Path::new("standard output"), &error);
    // `Stdout` would search the data for line ends.
    #[cfg(unix)]
    let duplicate = std::os::fd::AsFd::as_fd(&io::stdout()).try_clone_to_owned();
    #[cfg(windows)]
    let duplicate = std::os::windows::io::AsHandle::as_handle(&io::stdout()).try_clone_to_owned();
    let mut stdout = File::from(duplicate.map_err(failed)?);
    while let Some(bytes) = export.next().await.map_err(incomplete_output_error)? {
        // Blocking is harmless here: the runtime's workers keep reading ahead.
        match stdout.write_all(&bytes) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(false),
            written => written.map_err(failed)?,
        }
    }
    Ok(true)
}

/// Writes to a temporary file, which gets the target's name once it is complete and is removed otherwise.
async fn write_file(export: &mut SnapshotExport, target: &Path) -> Result<(), CliError> {
    let failed = |error| CliError::file("write", target, &error);
    let mut signals = StopSignals::listen()?;
    let directory = target.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = tempfile::Builder::new().prefix(".nuthatch-dump-").tempfile_in(directory).map_err(failed)?;
    let stopped = || CliError::cancelled("the dump was stopped, and no file was written");
    while let Some(bytes) = signals.run_until_signal(export.next()).await.ok_or_else(stopped)?? {
        file.as_file_mut().write_all(&bytes).map_err(failed)?;
    }
    file.as_file().sync_all().map_err(failed)?;
    file.persist_noclobber(target).map(drop).map_err(|error| failed(error.error))
}

fn incomplete_output_error(error: RepoError) -> CliError {
    let error = CliError::from(error);
    let hint = format!("The output is incomplete. {}", error.hint.as_deref().unwrap_or_default());
    error.hint(hint.trim_end())
}
