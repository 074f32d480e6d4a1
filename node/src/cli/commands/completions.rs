//! `nuthatch completions`: generates a shell completion script from the command definitions.

use std::io::{self, Write as _};

use clap::CommandFactory as _;
use clap_complete::Shell;
use node_session::{
    error::{CliError, CommandExit},
    terminal::output::CommandOutput,
};

use crate::cli::Cli;

/// Print a shell completion script.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  nuthatch completions bash > /etc/bash_completion.d/nuthatch
  nuthatch completions zsh > /usr/share/zsh/site-functions/_nuthatch
  nuthatch completions fish > ~/.config/fish/completions/nuthatch.fish")]
pub struct CompletionsArgs {
    /// The shell to generate the script for.
    shell: Shell,
}

/// Runs `completions`.
pub async fn run(args: CompletionsArgs, _output: CommandOutput) -> Result<CommandExit, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "nuthatch", &mut script);
    match io::stdout().lock().write_all(&script) {
        // A reader such as `head` may close the pipe early.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CliError::internal(format!("cannot print the script: {error}")))
        }
        _ => Ok(CommandExit::Success),
    }
}
