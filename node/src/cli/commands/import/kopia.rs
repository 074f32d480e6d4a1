//! `nuthatch import kopia`, which reads a repository through `kopia snapshot list` and `kopia restore --mode=tar`.
//!
//! Kopia's tar output differs from other archives in three ways. Its names are relative to the source, and the source
//! itself has no entry, or one with an empty name if it is a file. Its modes are Go's `FileMode`, which has the setuid,
//! setgid and sticky bits in other places.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    process::{Command, Stdio},
};

use async_trait::async_trait;
use env::Env;
use jiff::Timestamp;
use node_formats::tar_reader::{TarReader, problem_entry};
use node_host::text::escape_controls;
use node_session::{
    error::{CliError, CommandExit},
    terminal::{json_help, output::CommandOutput},
};
use protocol::time::FileTime;
use repo::{EntrySource, ImportEntry, ImportKind, ImportMetadata};
use serde::Deserialize;
use tempfile::TempDir;

use super::{
    history,
    history::{HistoryArgs, HistoryImportReport, ImportableHistory, OldSnapshot},
    program,
    program::ProgramArgs,
};

/// Import the snapshots of a Kopia repository.
///
/// Runs Kopia, which must be installed and connected to its repository or server, and stores each complete snapshot with
/// its original time, host, path, tags and description, oldest first. The repository is only read. Run the command
/// again to continue an interrupted import or to add new snapshots.
///
/// Kopia uses the password that it saved when it connected, or KOPIA_PASSWORD.
///
/// Kopia's export rounds times to seconds. A pinned snapshot is pinned again when an admin accepts the import.
///
/// Files that Kopia could not back up become file errors. They, or a snapshot that Kopia cannot read, make the exit
/// code 3.
///
/// A repository server shows each user only their own snapshots, so run the command with each user's configuration.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<HistoryImportReport>("\
Examples:
  nuthatch import kopia --dry-run
  nuthatch import kopia --host web1
  nuthatch import kopia -- --config-file /root/kopia/repository.config"))]
pub struct ImportKopiaArgs {
    #[command(flatten)]
    program: ProgramArgs,
    #[command(flatten)]
    history: HistoryArgs,
}

/// Runs `import kopia`.
pub async fn run(args: ImportKopiaArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let scratch = program::scratch_directory()?;
    let kopia = KopiaHistory {
        args: &args,
        scratch,
        roots: RefCell::default(),
        lost: RefCell::default(),
        users: RefCell::default(),
    };
    let exit = history::run(&kopia, &args.history, output).await;
    if let [user] = &Vec::from_iter(kopia.users.take())[..] {
        output.note(&format!(
            "Kopia lists only the snapshots of {}. A repository server hides those of other users: import them with \
             `-- --config-file FILE` and their configuration.",
            escape_controls(user)
        ));
    }
    history::warn_of_lost(exit, &kopia.lost.take(), output)
}

/// An element of `kopia manifest list --json`.
#[derive(Deserialize)]
struct KopiaManifest {
    id: String,
}

/// An element of `kopia snapshot list --json`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KopiaSnapshot {
    id: String,
    source: KopiaSource,
    start_time: String,
    #[serde(default)]
    description: String,
    /// The reason why the snapshot is only a checkpoint.
    incomplete: Option<String>,
    root_entry: Option<KopiaRootEntry>,
    stats: Option<KopiaStats>,
    tags: Option<BTreeMap<String, String>>,
    pins: Option<Vec<String>>,
}

impl KopiaSnapshot {
    fn is_complete(&self) -> bool {
        self.incomplete.as_deref().is_none_or(str::is_empty)
    }
}

#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct KopiaSource {
    host: String,
    #[serde(default, rename = "userName")]
    user: String,
    path: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KopiaStats {
    total_size: Option<u64>,
}

/// The source's own attributes. Kopia omits those that are zero.
#[derive(Default, Deserialize)]
#[serde(default)]
struct KopiaRootEntry {
    #[serde(rename = "type")]
    kind: String,
    /// An octal number.
    mode: String,
    mtime: String,
    uid: u32,
    gid: u32,
    summ: KopiaTreeTotals,
}

/// The totals of a snapshot's tree.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct KopiaTreeTotals {
    files: u64,
    symlinks: u64,
    /// The source counts too.
    dirs: u64,
    num_failed: u64,
    num_ignored_errors: u64,
    /// The first ten of the entries that could not be backed up.
    errors: Vec<KopiaFileError>,
}

#[derive(Deserialize)]
struct KopiaFileError {
    path: PathBuf,
    error: String,
}

impl KopiaTreeTotals {
    /// A file error for each entry that Kopia names as missing, and one for all others.
    fn problems(&self) -> impl Iterator<Item = ImportEntry> {
        let mut problems = Vec::new();
        for failed in &self.errors {
            problems.push(problem_entry(failed.path.clone(), format!("Kopia could not back it up: {}", failed.error)));
        }
        let unnamed = (self.num_failed + self.num_ignored_errors).saturating_sub(self.errors.len() as u64);
        if unnamed > 0 {
            let reason = format!("Kopia could not back up {unnamed} of the entries below it, which it does not name");
            problems.push(problem_entry(PathBuf::new(), reason));
        }
        problems.into_iter()
    }
}

impl KopiaRootEntry {
    /// The entry that the export lacks, if the source is a directory.
    fn entry(&self) -> Option<ImportEntry> {
        let nanos = self.mtime.parse::<Timestamp>().map_or(0, Timestamp::as_nanosecond);
        let mtime =
            FileTime { secs: nanos.div_euclid(1_000_000_000) as i64, nanos: nanos.rem_euclid(1_000_000_000) as u32 };
        let mode = u32::from_str_radix(&self.mode, 8).unwrap_or(0);
        let metadata = ImportMetadata { mode, uid: self.uid, gid: self.gid, mtime, ..ImportMetadata::default() };
        (self.kind == "d").then(|| ImportEntry { path: PathBuf::new(), kind: ImportKind::Directory, metadata })
    }
}

struct KopiaHistory<'a> {
    args: &'a ImportKopiaArgs,
    scratch: TempDir,
    /// The roots from the list, by snapshot id.
    roots: RefCell<BTreeMap<String, KopiaRootEntry>>,
    /// One message for each snapshot that the list has left out.
    lost: RefCell<Vec<String>>,
    /// Each `USER@HOST` in the list.
    users: RefCell<BTreeSet<String>>,
}

impl KopiaHistory<'_> {
    fn command(&self, words: &[&str]) -> Command {
        let mut command = self.args.program.command("kopia");
        command.env("KOPIA_CACHE_DIRECTORY", self.scratch.path().join("cache"));
        command.env("KOPIA_LOG_DIR", self.scratch.path().join("logs"));
        // By default Kopia uploads its logs to the repository, and may start maintenance after a command. Older
        // versions know the first variable by the second name.
        command.env("KOPIA_DISABLE_REPOSITORY_LOG", "true").env("KOPIA_DISABLE_INTERNAL_LOG", "true");
        command.env("KOPIA_CHECK_FOR_UPDATES", "false").args(["--no-auto-maintenance", "--no-progress"]).args(words);
        // It would print a password prompt to standard output, where nobody sees it.
        command.stdin(Stdio::null());
        command
    }

    /// Describes the snapshots that the list lacks, and the wanted sources that have only checkpoints.
    fn unimportable(&self, manifests: &[KopiaManifest], listed: &[KopiaSnapshot]) -> Vec<String> {
        let ids: BTreeSet<&String> = listed.iter().map(|snapshot| &snapshot.id).collect();
        let unlisted = manifests.iter().filter(|snapshot| !ids.contains(&snapshot.id));
        let mut reasons: Vec<String> =
            unlisted.map(|snapshot| format!("Kopia cannot read {}", escape_controls(&snapshot.id))).collect();

        let mut seen_sources: BTreeSet<&KopiaSource> =
            listed.iter().filter(|snapshot| snapshot.is_complete()).map(|snapshot| &snapshot.source).collect();
        for KopiaSnapshot { source, .. } in listed {
            if self.args.history.wants_all_of(&source.host) && seen_sources.insert(source) {
                reasons.push(format!("Kopia has never completed a backup of {}", escape_controls(&source.path)));
            }
        }
        reasons
    }
}

#[async_trait(?Send)]
impl ImportableHistory for KopiaHistory<'_> {
    fn program(&self) -> &'static str {
        "kopia"
    }

    fn export_limitations(&self) -> Option<&'static str> {
        Some("Kopia's export rounds times to seconds.")
    }

    async fn list(&self, env: &Env) -> Result<Vec<OldSnapshot>, CliError> {
        // `snapshot list` skips a snapshot that it cannot load, and still exits with 0.
        let manifests = self.command(&["manifest", "list", "--filter=type:snapshot", "--json"]);
        let manifests: Vec<KopiaManifest> = program::read_json(env, manifests).await?;
        let listed: Vec<KopiaSnapshot> =
            program::read_json(env, self.command(&["snapshot", "list", "--all", "--json"])).await?;
        *self.lost.borrow_mut() = self.unimportable(&manifests, &listed);
        *self.users.borrow_mut() =
            listed.iter().map(|snapshot| format!("{}@{}", snapshot.source.user, snapshot.source.host)).collect();
        let mut snapshots = Vec::new();
        for snapshot in listed.into_iter().filter(KopiaSnapshot::is_complete) {
            let tag = |(key, value): (String, String)| format!("{}:{value}", key.strip_prefix("tag:").unwrap_or(&key));
            self.roots.borrow_mut().extend(snapshot.root_entry.map(|root| (snapshot.id.clone(), root)));
            snapshots.push(OldSnapshot {
                stored_paths: None,
                // `kopia restore` accepts no prefix of an id.
                name: snapshot.id.clone(),
                id: snapshot.id,
                taken_at: program::parse_time(&snapshot.start_time)?,
                host: snapshot.source.host,
                sources: vec![program::source_path(&snapshot.source.path)],
                series: snapshot.source.user,
                tags: snapshot.tags.into_iter().flatten().map(tag).collect(),
                pins: snapshot.pins.unwrap_or_default(),
                description: snapshot.description,
                bytes: snapshot.stats.and_then(|stats| stats.total_size),
            });
        }
        Ok(snapshots)
    }

    async fn open(&self, env: &Env, snapshot: &mut OldSnapshot) -> Result<Box<dyn EntrySource>, CliError> {
        let restore = self.command(&["restore", "--mode=tar", &snapshot.id, "/dev/stdout"]);
        let root = self.roots.borrow_mut().remove(&snapshot.id).unwrap_or_default();
        let listed = root.summ.files + root.summ.symlinks + root.summ.dirs.saturating_sub(1);
        let archive = TarReader::of_export(program::start_export(env, restore).await?, listed)
            .with_loss_reasons(merged_names_reason);
        let archive = archive.starting_with(root.entry().into_iter().chain(root.summ.problems()).collect());
        let source = snapshot.sources.first().cloned().unwrap_or_default();
        Ok(Box::new(KopiaTarExport { archive, source, stub: None }))
    }
}

/// Kopia stores each byte of a name that is not UTF-8 as U+FFFD. It keeps one of the entries that then have the same
/// name, while its totals count all of them.
fn merged_names_reason(name: &[u8]) -> Option<&'static str> {
    let is_changed = String::from_utf8_lossy(name).contains(char::REPLACEMENT_CHARACTER);
    is_changed.then_some("Kopia has merged names that are not UTF-8")
}

/// Kopia's tar output, with absolute paths and Unix modes.
struct KopiaTarExport {
    archive: TarReader,
    source: PathBuf,
    /// The last entry, if `kopia snapshot fix` has put it in the place of a damaged one.
    stub: Option<PathBuf>,
}

impl EntrySource for KopiaTarExport {
    fn next_entry(&mut self) -> io::Result<Option<ImportEntry>> {
        if let Some(stub) = self.stub.take() {
            return Ok(Some(problem_entry(
                stub,
                "Kopia has lost the original, and exports this note in its place".into(),
            )));
        }
        Ok(self.archive.next_entry()?.map(|mut entry| {
            entry.path = self.source.join(&entry.path);
            entry.metadata.mode = unix_mode(entry.metadata.mode);
            let is_stub = entry.path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".INVALID."));
            self.stub = is_stub.then(|| entry.path.clone());
            entry
        }))
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.archive.read(buffer)
    }
}

/// Converts Go's `FileMode`.
fn unix_mode(mode: u32) -> u32 {
    let bit = |go: u32, unix: u32| if mode & (1 << go) == 0 { 0 } else { unix };
    (mode & 0o7777) | bit(23, 0o4000) | bit(22, 0o2000) | bit(20, 0o1000)
}
