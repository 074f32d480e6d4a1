//! `nuthatch import restic`, which reads a repository through `restic snapshots`, `restic ls` and `restic dump`.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    io::{self, BufRead},
    process::Command,
};

use async_trait::async_trait;
use env::Env;
use node_formats::tar_reader::TarReader;
use node_session::{
    error::{CliError, CommandExit},
    terminal::{json_help, output::CommandOutput},
};
use repo::EntrySource;
use serde::Deserialize;
use tempfile::TempDir;

use super::{
    history,
    history::{EarlierImport, HistoryArgs, HistoryImportReport, ImportableHistory, OldSnapshot},
    program,
    program::ProgramArgs,
};

/// Import the snapshots of a restic repository.
///
/// Runs restic, which must be installed, and stores each snapshot with its original time, host, paths and tags, oldest
/// first. The repository is only read. Run the command again to continue an interrupted import or to add new snapshots.
///
/// restic finds its repository and password as usual. Set RESTIC_PASSWORD_FILE or RESTIC_PASSWORD_COMMAND, or it asks
/// for the password twice for each snapshot.
///
/// restic's export leaves out devices and named pipes, stores hard links as separate files and holes as zeros, and
/// rounds times to seconds.
///
/// Each export is compared with `restic ls`. A snapshot with an unreadable directory fails, and an earlier import that
/// lacks files is repeated.
///
/// If a snapshot is so damaged that restic cannot list it, the others are imported and the exit code is 3.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<HistoryImportReport>("\
Examples:
  nuthatch import restic --repo /srv/restic --dry-run
  nuthatch import restic --repo /srv/restic --host web1
  nuthatch import restic --repo /srv/restic -- --password-file /root/pass"))]
pub struct ImportResticArgs {
    /// The restic repository. The default is RESTIC_REPOSITORY.
    #[arg(long, short, value_name = "REPOSITORY")]
    repo: Option<OsString>,
    #[command(flatten)]
    program: ProgramArgs,
    #[command(flatten)]
    history: HistoryArgs,
}

/// Runs `import restic`.
pub async fn run(args: ImportResticArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let scratch = program::scratch_directory()?;
    let restic = ResticHistory { args: &args, scratch, lost: RefCell::default(), file_counts: RefCell::default() };
    let exit = history::run(&restic, &args.history, output).await;
    history::warn_of_lost(exit, &restic.lost.take(), output)
}

/// An element of `restic snapshots --json`.
#[derive(Deserialize)]
struct ResticSnapshot {
    id: String,
    time: String,
    #[serde(default)]
    hostname: String,
    paths: Option<Vec<String>>,
    tags: Option<Vec<String>>,
    summary: Option<ResticSummary>,
}

#[derive(Deserialize)]
struct ResticSummary {
    total_bytes_processed: Option<u64>,
    total_files_processed: Option<u64>,
}

/// A line of `restic ls --json`. The first describes the snapshot, and has no type.
#[derive(Deserialize)]
struct ResticNode {
    #[serde(default, rename = "type")]
    kind: String,
}

/// The numbers of a snapshot's entries, for the types that restic exports.
#[derive(Default)]
struct ResticEntryCounts {
    files: u64,
    directories: u64,
    symlinks: u64,
}

fn count_listing(listing: impl BufRead) -> io::Result<ResticEntryCounts> {
    let mut counts = ResticEntryCounts::default();
    for line in listing.split(b'\n') {
        match serde_json::from_slice::<ResticNode>(&line?)?.kind.as_str() {
            "file" => counts.files += 1,
            "dir" => counts.directories += 1,
            "symlink" => counts.symlinks += 1,
            _ => {}
        }
    }
    Ok(counts)
}

struct ResticHistory<'a> {
    args: &'a ImportResticArgs,
    scratch: TempDir,
    /// One message for each snapshot that the list has left out.
    lost: RefCell<Vec<String>>,
    /// The number of files by snapshot id, which restic records since 0.17.
    file_counts: RefCell<BTreeMap<String, u64>>,
}

/// Describes the snapshots that have a file in the repository and are not in the list. `restic snapshots` skips those
/// that it cannot read, and still exits with 0.
fn describe_unlisted(files: &[String], listed: &[ResticSnapshot]) -> Vec<String> {
    let listed: BTreeSet<&str> = listed.iter().map(|snapshot| snapshot.id.as_str()).collect();
    let ids = files.iter().filter(|line| line.len() == 64 && line.bytes().all(|byte| byte.is_ascii_hexdigit()));
    ids.filter(|id| !listed.contains(id.as_str())).map(|id| format!("restic cannot read {}", &id[..8])).collect()
}

impl ResticHistory<'_> {
    fn command(&self, words: &[&str]) -> Command {
        let mut command = self.args.program.command("restic");
        if let Some(repo) = &self.args.repo {
            command.env("RESTIC_REPOSITORY", repo).env_remove("RESTIC_REPOSITORY_FILE");
        }
        command.env("RESTIC_CACHE_DIR", self.scratch.path().join("cache"));
        // This variable would silently hide the snapshots of other hosts from `--host` and `--all-hosts`.
        command.env_remove("RESTIC_HOST").arg("--no-lock").args(words);
        command
    }

    async fn count_entries(&self, env: &Env, snapshot: &OldSnapshot) -> Result<ResticEntryCounts, CliError> {
        program::read_output(env, self.command(&["ls", "--json", "--", &snapshot.id]), count_listing).await.map_err(
            |error| {
                CliError::invalid(format!(
                    "cannot list the snapshot's files: {error}. Run `restic check`, and import again"
                ))
            },
        )
    }
}

#[async_trait(?Send)]
impl ImportableHistory for ResticHistory<'_> {
    fn program(&self) -> &'static str {
        "restic"
    }

    fn export_limitations(&self) -> Option<&'static str> {
        Some(
            "restic's export leaves out devices and named pipes, stores hard links as separate files and holes as \
             zeros, and rounds times to seconds.",
        )
    }

    async fn list(&self, env: &Env) -> Result<Vec<OldSnapshot>, CliError> {
        // The files are listed first, so that a backup that ends in between does not appear to be lost.
        let files = program::read_lines(env, self.command(&["list", "snapshots"])).await?;
        let listed: Option<Vec<ResticSnapshot>> =
            program::read_json(env, self.command(&["snapshots", "--json"])).await?;
        let listed = listed.unwrap_or_default();
        *self.lost.borrow_mut() = describe_unlisted(&files, &listed);
        let file_count =
            |snapshot: &ResticSnapshot| Some((snapshot.id.clone(), snapshot.summary.as_ref()?.total_files_processed?));
        *self.file_counts.borrow_mut() = listed.iter().filter_map(file_count).collect();
        let convert = |snapshot: ResticSnapshot| -> Result<OldSnapshot, CliError> {
            Ok(OldSnapshot {
                name: snapshot.id.chars().take(8).collect(),
                id: snapshot.id,
                taken_at: program::parse_time(&snapshot.time)?,
                host: snapshot.hostname,
                sources: snapshot.paths.iter().flatten().map(|path| program::source_path(path)).collect(),
                stored_paths: None,
                series: String::new(),
                tags: snapshot.tags.unwrap_or_default(),
                pins: Vec::new(),
                description: String::new(),
                bytes: snapshot.summary.and_then(|summary| summary.total_bytes_processed),
            })
        };
        listed.into_iter().map(convert).collect()
    }

    /// Checks an earlier import against restic's recorded file count, and against a listing if they differ. Without a
    /// recorded count, it lists only if the import was not compared when it was made.
    async fn is_import_complete(
        &self,
        env: &Env,
        snapshot: &OldSnapshot,
        earlier: &EarlierImport,
    ) -> Result<bool, CliError> {
        let stats = earlier.stats;
        let recorded = self.file_counts.borrow().get(&snapshot.id).copied();
        // A listing takes seconds, so it is made only if the counts differ. The recorded number can be too high after
        // a rewrite.
        if recorded.map_or(earlier.was_compared, |files| stats.files == files) {
            return Ok(true);
        }
        let ResticEntryCounts { files, directories, symlinks } = self.count_entries(env, snapshot).await?;
        Ok(stats.files >= files && stats.directories >= directories && stats.others >= symlinks)
    }

    async fn open(&self, env: &Env, snapshot: &mut OldSnapshot) -> Result<Box<dyn EntrySource>, CliError> {
        let ResticEntryCounts { files, directories, symlinks } = self.count_entries(env, snapshot).await?;
        let dump = self.command(&["dump", "--archive", "tar", "--", &snapshot.id, "/"]);
        Ok(Box::new(TarReader::of_export(program::start_export(env, dump).await?, files + directories + symlinks)))
    }
}
