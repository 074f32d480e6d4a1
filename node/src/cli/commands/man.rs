//! `nuthatch man`: generates manual pages from the command definitions.

use std::{
    fs::{self, OpenOptions},
    io::{self, BufWriter},
    path::{Path, PathBuf},
};

use clap::CommandFactory as _;
use node_host::human;
use node_session::{
    error::{CliError, CommandExit},
    session::absolute_path,
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::cli::Cli;

/// Write a manual page for each command.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ManReport<'_>>("\
Example:
  nuthatch man /usr/local/share/man/man1"))]
pub struct ManArgs {
    /// The directory for the pages. It is created if it does not exist.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

#[derive(Serialize, JsonSchema)]
struct ManReport<'a> {
    directory: &'a Path,
    pages: u64,
}

/// Runs `man`.
pub async fn run(args: ManArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let directory = absolute_path(&args.directory)?;
    fs::create_dir_all(&directory).map_err(|error| CliError::file("create", &directory, &error))?;
    let mut command = Cli::command();
    // Building gives each subcommand its full name.
    command.build();
    let mut pages = 0;
    write_pages(&command, "nuthatch", &directory, &mut pages)?;
    output.result(ManReport { directory: &directory, pages }, || {
        format!("Wrote {} to {}.", human::counted(pages, "page"), directory.display())
    });
    Ok(CommandExit::Success)
}

/// Writes the pages of a command and of its subcommands.
fn write_pages(command: &clap::Command, name: &str, directory: &Path, pages: &mut u64) -> Result<(), CliError> {
    let path = directory.join(format!("{name}.1"));
    OpenOptions::new()
        .create(true)
        .truncate(true)
        .write(true)
        .open(&path)
        .map(BufWriter::new)
        .and_then(|mut file| {
            clap_mangen::Man::new(command.clone()).render(&mut file)?;
            io::Write::flush(&mut file)
        })
        .map_err(|error| CliError::file("write", &path, &error))?;
    *pages += 1;
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        write_pages(below, &format!("{name}-{}", below.get_name()), directory, pages)?;
    }
    Ok(())
}
