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
use node_formats::tar_reader::Archive;
use node_session::{
    error::{CliError, Exit},
    terminal::{json_help, output::Output},
};
use repo::EntrySource;
use serde::Deserialize;
use tempfile::TempDir;

use super::{
    history,
    history::{EarlierImport, History, HistoryArgs, OldSnapshot, Report},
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
#[command(after_long_help = json_help::with_keys::<Report>("\
Examples:
  nuthatch import restic --repo /srv/restic --dry-run
  nuthatch import restic --repo /srv/restic --host web1
  nuthatch import restic --repo /srv/restic -- --password-file /root/pass"))]
pub struct Args {
    /// The restic repository. The default is RESTIC_REPOSITORY.
    #[arg(long, short, value_name = "REPOSITORY")]
    repo: Option<OsString>,
    #[command(flatten)]
    program: ProgramArgs,
    #[command(flatten)]
    history: HistoryArgs,
}

/// Runs `import restic`.
pub async fn run(args: Args, output: Output) -> Result<Exit, CliError> {
    let scratch = program::scratch_directory()?;
    let restic = Restic { args: &args, scratch, lost: RefCell::default(), files: RefCell::default() };
    let exit = history::run(&restic, &args.history, output).await;
    history::warn_of_lost(exit, &restic.lost.take(), output)
}

/// An element of `restic snapshots --json`.
#[derive(Deserialize)]
struct Listed {
    id: String,
    time: String,
    #[serde(default)]
    hostname: String,
    paths: Option<Vec<String>>,
    tags: Option<Vec<String>>,
    summary: Option<Summary>,
}

#[derive(Deserialize)]
struct Summary {
    total_bytes_processed: Option<u64>,
    total_files_processed: Option<u64>,
}

/// A line of `restic ls --json`. The first describes the snapshot, and has no type.
#[derive(Deserialize)]
struct Node {
    #[serde(default, rename = "type")]
    kind: String,
}

/// The numbers of a snapshot's entries, for the types that restic exports.
#[derive(Default)]
struct Counts {
    files: u64,
    directories: u64,
    symlinks: u64,
}

fn count(listing: impl BufRead) -> io::Result<Counts> {
    let mut counts = Counts::default();
    for line in listing.split(b'\n') {
        match serde_json::from_slice::<Node>(&line?)?.kind.as_str() {
            "file" => counts.files += 1,
            "dir" => counts.directories += 1,
            "symlink" => counts.symlinks += 1,
            _ => {}
        }
    }
    Ok(counts)
}

struct Restic<'a> {
    args: &'a Args,
    scratch: TempDir,
    /// One message for each snapshot that the list has left out.
    lost: RefCell<Vec<String>>,
    /// The number of files by snapshot id, which restic records since 0.17.
    files: RefCell<BTreeMap<String, u64>>,
}

/// Describes the snapshots that have a file in the repository and are not in the list. `restic snapshots` skips those
/// that it cannot read, and still exits with 0.
fn unlisted(files: &[String], listed: &[Listed]) -> Vec<String> {
    let listed: BTreeSet<&str> = listed.iter().map(|snapshot| snapshot.id.as_str()).collect();
    let ids = files.iter().filter(|line| line.len() == 64 && line.bytes().all(|byte| byte.is_ascii_hexdigit()));
    ids.filter(|id| !listed.contains(id.as_str())).map(|id| format!("restic cannot read {}", &id[..8])).collect()
}

impl Restic<'_> {
    fn restic(&self, words: &[&str]) -> Command {
        let mut command = self.args.program.command("restic");
        if let Some(repo) = &self.args.repo {
            command.env("RESTIC_REPOSITORY", repo).env_remove("RESTIC_REPOSITORY_FILE");
        }
        command.env("RESTIC_CACHE_DIR", self.scratch.path().join("cache"));
        // This variable would silently hide the snapshots of other hosts from `--host` and `--all-hosts`.
        command.env_remove("RESTIC_HOST").arg("--no-lock").args(words);
        command
    }

    async fn count(&self, env: &Env, snapshot: &OldSnapshot) -> Result<Counts, CliError> {
        program::read(env, self.restic(&["ls", "--json", "--", &snapshot.id]), count).await.map_err(|error| {
            CliError::invalid(format!(
                "cannot list the snapshot's files: {error}. Run `restic check`, and import again"
            ))
        })
    }
}

#[async_trait(?Send)]
impl History for Restic<'_> {
    fn program(&self) -> &'static str {
        "restic"
    }

    fn losses(&self) -> Option<&'static str> {
        Some(
            "restic's export leaves out devices and named pipes, stores hard links as separate files and holes as \
             zeros, and rounds times to seconds.",
        )
    }

    async fn list(&self, env: &Env) -> Result<Vec<OldSnapshot>, CliError> {
        // The files are listed first, so that a backup that ends in between does not appear to be lost.
        let files = program::lines(env, self.restic(&["list", "snapshots"])).await?;
        let listed: Option<Vec<Listed>> = program::list(env, self.restic(&["snapshots", "--json"])).await?;
        let listed = listed.unwrap_or_default();
        *self.lost.borrow_mut() = unlisted(&files, &listed);
        let file_count =
            |snapshot: &Listed| Some((snapshot.id.clone(), snapshot.summary.as_ref()?.total_files_processed?));
        *self.files.borrow_mut() = listed.iter().filter_map(file_count).collect();
        let convert = |snapshot: Listed| -> Result<OldSnapshot, CliError> {
            Ok(OldSnapshot {
                name: snapshot.id.chars().take(8).collect(),
                id: snapshot.id,
                taken_at: program::time(&snapshot.time)?,
                host: snapshot.hostname,
                sources: snapshot.paths.iter().flatten().map(|path| program::source(path)).collect(),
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
    async fn is_whole(&self, env: &Env, snapshot: &OldSnapshot, earlier: &EarlierImport) -> Result<bool, CliError> {
        let stats = earlier.stats;
        let recorded = self.files.borrow().get(&snapshot.id).copied();
        // A listing takes seconds, so it is made only if the counts differ. The recorded number can be too high after
        // a rewrite.
        if recorded.map_or(earlier.was_compared, |files| stats.files == files) {
            return Ok(true);
        }
        let Counts { files, directories, symlinks } = self.count(env, snapshot).await?;
        Ok(stats.files >= files && stats.directories >= directories && stats.others >= symlinks)
    }

    async fn open(&self, env: &Env, snapshot: &mut OldSnapshot) -> Result<Box<dyn EntrySource>, CliError> {
        let Counts { files, directories, symlinks } = self.count(env, snapshot).await?;
        let dump = self.restic(&["dump", "--archive", "tar", "--", &snapshot.id, "/"]);
        Ok(Box::new(Archive::export(program::export(env, dump).await?, files + directories + symlinks)))
    }
}
