//! `nuthatch import restic`, which reads a repository through `restic snapshots` and `restic dump`.

use std::{ffi::OsString, process::Command};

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
    history::run(&args, &args.history, output).await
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

impl Args {
    fn restic(&self, words: &[&str]) -> Command {
        let mut command = self.program.command("restic");
        if let Some(repo) = &self.repo {
            command.env("RESTIC_REPOSITORY", repo).env_remove("RESTIC_REPOSITORY_FILE");
        }
        command.arg("--no-lock").args(words);
        command
    }
}

#[async_trait(?Send)]
impl History for Args {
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
        let listed: Option<Vec<Listed>> = program::list(env, self.restic(&["snapshots", "--json"])).await?;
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
        listed.into_iter().flatten().map(convert).collect()
    }

    async fn open(&self, env: &Env, snapshot: &mut OldSnapshot) -> Result<Box<dyn EntrySource>, CliError> {
        let dump = self.restic(&["dump", "--archive", "tar", "--", &snapshot.id, "/"]);
        Ok(Box::new(Archive::export(program::export(env, dump).await?)))
    }
}
