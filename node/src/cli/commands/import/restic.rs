//! `nuthatch import restic`, which reads a repository through `restic snapshots` and `restic dump`.

use std::{cell::RefCell, collections::BTreeSet, ffi::OsString, process::Command};

use async_trait::async_trait;
use env::Env;
use repo::EntrySource;
use serde::Deserialize;

use super::{
    archive::Archive,
    history::{self, History, HistoryArgs, OldSnapshot, Report},
    program::{self, ProgramArgs},
};
use crate::{
    error::{CliError, Exit},
    terminal::{json_help, output::Output},
};

/// Import the snapshots of a restic repository.
///
/// Runs restic, which must be installed, and stores each snapshot with its original time, host, paths and tags, oldest
/// first. The repository is only read. Run the command again to continue an interrupted import or to add new snapshots.
///
/// restic finds its repository and password as usual. Set RESTIC_PASSWORD_FILE or RESTIC_PASSWORD_COMMAND, or it asks
/// for the password once for each snapshot.
///
/// restic's export leaves out devices and named pipes, stores hard links as separate files and holes as zeros, and
/// rounds times to seconds.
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
    let restic = Restic { args: &args, lost: RefCell::default() };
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
}

struct Restic<'a> {
    args: &'a Args,
    /// One message for each snapshot that the list has left out.
    lost: RefCell<Vec<String>>,
}

/// Describes the snapshots that have a file in the repository and are not in the list. `restic snapshots` skips those
/// that it cannot read, and still exits with 0.
fn unlisted(files: &[String], listed: &[Listed]) -> Vec<String> {
    let listed: BTreeSet<&str> = listed.iter().map(|it| it.id.as_str()).collect();
    let ids = files.iter().filter(|line| line.len() == 64 && line.bytes().all(|byte| byte.is_ascii_hexdigit()));
    ids.filter(|id| !listed.contains(id.as_str())).map(|id| format!("restic cannot read {}", &id[..8])).collect()
}

impl Restic<'_> {
    fn restic(&self, words: &[&str]) -> Command {
        let mut command = self.args.program.command("restic");
        if let Some(repo) = &self.args.repo {
            command.env("RESTIC_REPOSITORY", repo).env_remove("RESTIC_REPOSITORY_FILE");
        }
        // This variable would silently hide the snapshots of other hosts from `--host` and `--all-hosts`.
        command.env_remove("RESTIC_HOST").arg("--no-lock").args(words);
        command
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
        let convert = |it: Listed| -> Result<OldSnapshot, CliError> {
            Ok(OldSnapshot {
                name: it.id.chars().take(8).collect(),
                id: it.id,
                taken_at: program::time(&it.time)?,
                host: it.hostname,
                sources: it.paths.iter().flatten().map(|path| program::source(path)).collect(),
                series: String::new(),
                tags: it.tags.unwrap_or_default(),
                description: String::new(),
                bytes: it.summary.and_then(|summary| summary.total_bytes_processed),
            })
        };
        listed.into_iter().map(convert).collect()
    }

    async fn open(&self, env: &Env, snapshot: &mut OldSnapshot) -> Result<Box<dyn EntrySource>, CliError> {
        let dump = self.restic(&["dump", "--archive", "tar", "--", &snapshot.id, "/"]);
        Ok(Box::new(Archive::export(program::export(env, dump).await?)))
    }
}
