//! The options that select the files or the stream to back up, and their conversion for the backup.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::Metadata,
    io::{self, IsTerminal as _},
    path::{MAIN_SEPARATOR, Path, PathBuf, is_separator},
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc::{RecvTimeoutError, sync_channel},
    },
    time::Duration,
};

use actors_client::policy::is_device_name;
use clap::builder::{NonEmptyStringValueParser, OsStringValueParser, TypedValueParser as _};
use env::Clock;
use node_host::{os, text::safe_path};
use node_session::{
    advice::ShellWord,
    command,
    error::CliError,
    options::{paths, patterns},
    terminal::{
        input::read_pattern_file,
        output::{CommandOutput, print_stderr},
    },
};
use protocol::{
    format::guest,
    path::{StoredPath, StoredPathBuf, from_host},
};
use repo::{BackupRules, BackupStream};

use super::{
    files_from::{FilesFromArgs, explain_missing},
    stream,
};

/// A source whose lookup takes longer than this is named on stderr.
const STALL_AFTER: Duration = Duration::from_secs(10);
/// The most missing paths of lists that are explained. An editor may have left the same mistake in every line.
const EXPLAINED_PATHS_MAX: usize = 5;

/// The options that select what is backed up.
#[derive(Debug, clap::Args)]
pub struct BackupSourceArgs {
    /// The files, directories and guests (vm:NAME or vm:*) to back up, or the command for --stdin-from-command.
    /// Default: the policy's sources, with its hooks.
    // The usual parser for paths refuses an empty word, which is a valid argument of a command.
    #[arg(value_name = "PATH", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    lists: FilesFromArgs,
    /// Read each PATH that is a block device, or a link to one, and store its content as a regular file. An argument
    /// that is a block device, or a link to one in /dev, is read without this option.
    #[arg(long, conflicts_with_all = ["stdin", "stdin_from_command"])]
    read_special: bool,
    /// Make a snapshot even if the stream is empty, or if every PATH is a pipe, a device or a symbolic link.
    #[arg(long)]
    allow_empty: bool,
    #[command(flatten)]
    rules: ExclusionArgs,
    #[command(flatten)]
    stream: StreamArgs,
}

/// The options that exclude files.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Exclusions")]
struct ExclusionArgs {
    /// Exclude files that match this gitignore pattern. Can be repeated; the last matching pattern decides.
    #[arg(long = "exclude", short = 'e', value_name = "PATTERN", value_parser = NonEmptyStringValueParser::new())]
    exclude: Vec<String>,
    /// Like --exclude, but ignores letter case. These patterns are applied after those of --exclude.
    #[arg(long, value_name = "PATTERN", value_parser = NonEmptyStringValueParser::new())]
    iexclude: Vec<String>,
    /// Read exclude patterns from a file, one per line. They are applied before those of --exclude.
    #[arg(long, value_name = "FILE")]
    exclude_file: Vec<PathBuf>,
    /// Exclude the contents of directories that have a CACHEDIR.TAG file.
    #[arg(long)]
    exclude_caches: bool,
    /// Exclude the contents of directories that have a file with this name, except for that file.
    #[arg(long, value_name = "NAME")]
    exclude_if_present: Vec<OsString>,
    /// Stay on the file system of each PATH. Mount points below it are stored as empty directories.
    #[arg(long, short = 'x')]
    one_file_system: bool,
    /// Do not apply the patterns in .nuthatchignore files, or in those of the policy's ignore_file_names.
    #[arg(long)]
    no_ignore_files: bool,
}

/// The options that back up a stream instead of files.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Streams")]
struct StreamArgs {
    /// Back up standard input as one file.
    #[arg(long, conflicts_with_all = ["paths", "stdin_from_command"])]
    stdin: bool,
    /// Run the command that is given instead of PATH, and back up its output. If the command fails, so does the backup.
    #[arg(long, requires = "paths")]
    stdin_from_command: bool,
    /// The name of the stream's file in the root directory of the snapshot. Default: stdin.
    #[arg(long, value_name = "NAME")]
    stdin_filename: Option<OsString>,
}

/// The input of a backup.
pub struct BackupInput {
    /// Absolute paths.
    pub paths: Vec<StoredPathBuf>,
    /// The exclusions.
    pub rules: BackupRules,
    /// The stream that is backed up instead of files.
    pub stream: Option<BackupStream>,
}

/// Checks and converts the options. The command of --stdin-from-command does not start yet.
pub fn backup_input(args: BackupSourceArgs, clock: &dyn Clock, output: CommandOutput) -> Result<BackupInput, CliError> {
    if args.stream.stdin || args.stream.stdin_from_command {
        return stream_source(args, clock);
    }
    if args.stream.stdin_filename.is_some() {
        return Err(CliError::usage("--stdin-filename names a stream, but no stream was given")
            .hint("Add --stdin to back up standard input, or --stdin-from-command to run a command."));
    }
    file_sources(args, output)
}

fn file_sources(args: BackupSourceArgs, output: CommandOutput) -> Result<BackupInput, CliError> {
    let sources = find_sources(&args)?;
    for explanation in sources.iter().filter_map(|source| source.missing_reason.as_deref()).take(EXPLAINED_PATHS_MAX) {
        output.note_verbatim(explanation);
    }
    check_content(&sources, args.allow_empty, output)?;

    let paths: Vec<StoredPathBuf> = sources.iter().map(|source| source.path.clone()).collect();
    let mut roots: Vec<&StoredPath> = paths.iter().map(StoredPathBuf::as_path).collect();
    // The sources of a backup by policy are not known yet.
    if roots.is_empty() {
        roots.push(StoredPath::new("/"));
    }
    let rules = BackupRules {
        device_sources: sources.iter().filter(|source| source.is_device).map(|source| source.path.clone()).collect(),
        aliases: sources.into_iter().filter_map(|source| Some((source.path, source.link?))).collect(),
        reports_excluded_sources: !paths.is_empty(),
        ..exclusion_rules(args.rules, &roots)?
    };
    Ok(BackupInput { paths, rules, stream: None })
}

/// Looks up the paths of the command line and of the lists.
fn find_sources(args: &BackupSourceArgs) -> Result<Vec<GivenSource>, CliError> {
    if cfg!(not(target_os = "linux")) && args.read_special {
        return Err(CliError::linux_only("--read-special"));
    }
    let listed = args.lists.paths()?;
    let given: Vec<PathBuf> = args.paths.iter().chain(listed.iter().map(|listed| &listed.path)).cloned().collect();
    if given.is_empty() && args.read_special {
        return Err(CliError::usage("--read-special needs a PATH").hint("Name the block device to back up."));
    }

    let arguments: BTreeSet<&Path> = args.paths.iter().map(PathBuf::as_path).collect();
    let lines: BTreeSet<&Path> =
        listed.iter().filter(|listed| listed.is_line).map(|listed| listed.path.as_path()).collect();
    look_up_reporting_stalls(&given, |path| {
        // A list from `find` may have every disk of the machine, and --allow-empty asks for the device's node.
        let may_name_device = arguments.contains(path) && !args.allow_empty;
        let reads_device = args.read_special || (may_name_device && names_block_device(path));
        let missing_reason = if lines.contains(path) { explain_missing(path) } else { None };
        Ok(GivenSource { missing_reason, ..GivenSource::find(path, reads_device)? })
    })
}

/// Whether a path is a block device. A symbolic link to one counts only in the root-controlled part of `/dev`.
fn names_block_device(path: &Path) -> bool {
    let may_follow = is_device_name(&from_host(path)) || !path.is_symlink();
    may_follow && path.metadata().is_ok_and(|metadata| is_block_device(&metadata))
}

fn stream_source(args: BackupSourceArgs, clock: &dyn Clock) -> Result<BackupInput, CliError> {
    let StreamArgs { stdin_from_command, stdin_filename, .. } = args.stream;
    let rules = exclusion_rules(args.rules, &[])?;
    let stdin_filename = stdin_filename.unwrap_or_else(|| "stdin".into());
    // The name is checked before anything is run.
    let stdin_filename = stored_name(&stdin_filename);
    let path = StoredPath::new("/").join(&stdin_filename);
    if StoredPath::new(&stdin_filename).components().count() != 1 || path.file_name() != Some(&*stdin_filename) {
        return Err(CliError::usage(format!("{} is not a file name", path.display()))
            .hint("--stdin-filename takes one name, without a slash."));
    }
    let source = match &args.paths[..] {
        [command, more @ ..] if stdin_from_command => {
            let more: Vec<&OsStr> = more.iter().map(|arg| arg.as_os_str()).collect();
            stream::output_of(command.as_os_str(), &more, clock, args.allow_empty)
        }
        _ if io::stdin().is_terminal() => {
            return Err(CliError::usage("standard input is a terminal").hint(format!(
                "Pipe the data into nuthatch. Or let nuthatch run the command, so that it detects a failure: {}",
                command!("nuthatch snapshot create --stdin-from-command -- pg_dump db").line()
            )));
        }
        _ => stream::stdin(clock, args.allow_empty),
    };
    Ok(BackupInput { paths: vec![path], rules, stream: Some(BackupStream::new(stdin_filename, source)?) })
}

/// A path on the command line.
struct GivenSource {
    /// The absolute path under which it is stored.
    path: StoredPathBuf,
    /// The symbolic link through which it was named.
    link: Option<StoredPathBuf>,
    /// A message that says why no content is stored for it, if that is so.
    no_content_reason: Option<String>,
    /// A message that says why it probably does not exist, if it is a mistaken line of a list.
    missing_reason: Option<String>,
    /// Whether it is a block device whose content is read.
    is_device: bool,
}

impl GivenSource {
    /// Looks up a path of the command line. A symbolic link is backed up as a link, unless it is written with a
    /// trailing slash.
    fn find(given: &Path, reads_devices: bool) -> Result<Self, CliError> {
        if given.as_os_str().is_empty() {
            return Err(
                CliError::usage("a path to back up is empty").hint("Check whether a shell variable is not set.")
            );
        }
        // A file with such a name stays a file.
        let guest_path = given.to_str().and_then(guest::typed_path).filter(|_| given.symlink_metadata().is_err());
        if let Some(path) = guest_path {
            return Ok(Self { path, link: None, no_content_reason: None, missing_reason: None, is_device: false });
        }
        let mut path: PathBuf = paths::host_path(given)?.components().collect();
        let mut link = None;
        if given.to_string_lossy().ends_with(is_separator) && path.is_symlink() {
            let target = os::canonical(&path).map_err(|error| CliError::file("find", given, &error))?;
            link = Some(from_host(&std::mem::replace(&mut path, target)));
        }
        let shown = safe_path(&path);
        let is_device = reads_devices && path.metadata().is_ok_and(|metadata| is_block_device(&metadata));
        let no_content = match std::fs::symlink_metadata(&path) {
            _ if is_device => None,
            Ok(metadata) if is_block_device(&metadata) => Some(format!(
                "{shown} is a block device, and a backup does not read it. To back up its content, add --read-special"
            )),
            Ok(metadata) if metadata.is_symlink() => Some(format!(
                "{shown} is a symbolic link, and a backup does not follow it. To back up its target, add a \
                 slash: {shown}{MAIN_SEPARATOR}"
            )),
            Ok(metadata) if !metadata.is_file() && !metadata.is_dir() => Some(format!(
                "{shown} is a pipe, a socket or a device, and a backup does not read it. To back up its content: \
                 {}",
                command!("nuthatch snapshot create --stdin < {}", ShellWord::path(&path)).as_written().line()
            )),
            // The backup reports a path that cannot be read.
            _ => None,
        };
        Ok(Self { path: from_host(&path), link, no_content_reason: no_content, missing_reason: None, is_device })
    }
}

#[cfg(target_os = "linux")]
fn is_block_device(metadata: &Metadata) -> bool {
    std::os::unix::fs::FileTypeExt::is_block_device(&metadata.file_type())
}

#[cfg(not(target_os = "linux"))]
fn is_block_device(_: &Metadata) -> bool {
    false
}

fn stored_name(name: &OsStr) -> protocol::path::OsString {
    from_host(Path::new(name)).into_os_string()
}

/// Warns of sources without content, and fails if there are no others.
fn check_content(sources: &[GivenSource], allow_empty: bool, output: CommandOutput) -> Result<(), CliError> {
    let messages: Vec<&str> = sources.iter().filter_map(|source| source.no_content_reason.as_deref()).collect();
    let has_content = messages.len() < sources.len();
    if !has_content
        && !allow_empty
        && let Some(first) = messages.first()
    {
        return Err(CliError::invalid(format!("the snapshot would have no content: {first}"))
            .hint("To store only the name and its attributes, use --allow-empty."));
    }
    for message in messages {
        output.note(message);
    }
    Ok(())
}

/// Runs a blocking lookup of each path, and names a path on stderr if its file system does not respond.
fn look_up_reporting_stalls<T>(
    paths: &[PathBuf],
    lookup: impl Fn(&Path) -> Result<T, CliError>,
) -> Result<Vec<T>, CliError> {
    let (running, ended) = sync_channel::<()>(0);
    let current = &AtomicUsize::new(0);
    std::thread::scope(|scope| {
        // Without the thread only the message is lost.
        let _ = std::thread::Builder::new().spawn_scoped(scope, move || {
            let mut previous_index = 0;
            let mut reported_index = None;
            while ended.recv_timeout(STALL_AFTER) == Err(RecvTimeoutError::Timeout) {
                let current_index = current.load(Ordering::Relaxed);
                let is_new_stall = current_index == previous_index && reported_index != Some(current_index);
                if is_new_stall && let Some(path) = paths.get(current_index) {
                    print_stderr(&format!("{} does not respond, and the backup is waiting for it.", safe_path(path)));
                    reported_index = Some(current_index);
                }
                previous_index = current_index;
            }
        });
        // Dropping the sender at the end of this scope stops the thread.
        let _running = running;
        let numbered = paths.iter().enumerate().inspect(|(index, _)| current.store(*index, Ordering::Relaxed));
        numbered.map(|(_, path)| lookup(path)).collect()
    })
}

fn exclusion_rules(args: ExclusionArgs, roots: &[&StoredPath]) -> Result<BackupRules, CliError> {
    let mut patterns = Vec::new();
    for file in &args.exclude_file {
        let text = read_pattern_file(file)?;
        let lines = text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
        patterns.extend(lines.map(str::to_owned));
    }
    patterns.extend(args.exclude);
    let rules = BackupRules {
        patterns: patterns::expand(&patterns, roots)?,
        caseless_patterns: patterns::expand(&args.iexclude, roots)?,
        one_file_system: args.one_file_system,
        excludes_caches: args.exclude_caches,
        marker_files: args.exclude_if_present.iter().flat_map(|name| repo::all_forms(stored_name(name))).collect(),
        no_ignore_files: args.no_ignore_files,
        ..BackupRules::default()
    };
    rules.check_patterns().map_err(|error| CliError::usage(error.message))?;
    Ok(rules)
}
