//! The command line. `commands` has one module for each command, except those in `node_admin` and `node_web`.

pub mod commands;
mod counterparts;
mod linux_only;
mod program;
mod short_help;

use std::{ffi::OsString, process::ExitCode};

use clap::{Args as _, CommandFactory as _, FromArgMatches as _, Parser, error::ErrorKind};
use node_session::{
    advice,
    error::{CliError, CommandExit},
    options::windows_shells,
    terminal::{
        json_help, output,
        output::{CommandOutput, print_stderr},
    },
};
use protocol::system::System;

pub use self::program::run;

const FIRST_STEPS: &str = if cfg!(target_os = "linux") {
    "\
Try it, with nothing to configure:
  nuthatch demo
Set up a server, and then enroll each machine:
  nuthatch setup --dir /mnt/backup
  nuthatch enroll"
} else {
    "\
Check this machine, and then enroll it with a token from your Linux server:
  nuthatch self-test
  nuthatch enroll"
};

const WINDOWS_DEFAULTS: &str = r"

On Windows, the default directories are:
  %LOCALAPPDATA%\Nuthatch\operator  The operator's directory
  %ProgramData%\Nuthatch            An administrator's data directory
  %LOCALAPPDATA%\Nuthatch\client    Another user's data directory
  %ProgramData%\Nuthatch\actions    Hooks";

const CONVENTIONS: &str = "\
Exit codes: 0 success, 1 failure, 2 wrong usage, 3 finished with file errors.
With --json, a command prints one JSON object on one line: \"ok\": true and its
result, or \"ok\": false with \"code\", \"message\" and \"hint\". The usual codes are
retry, fenced, denied, invalid, corrupt, internal, not_found, cancelled, usage.

Environment:
  NUTHATCH_HOME      The operator's directory (default: ~/.config/nuthatch)
  NUTHATCH_DATA_DIR  A client's data directory (default: /var/lib/nuthatch for
                     root, ~/.local/share/nuthatch for other users)
  NUTHATCH_PASSPHRASE_FILE, NUTHATCH_PASSPHRASE_COMMAND
                     The source of the passphrase from `key change-passphrase`
  NUTHATCH_KEYS_FILE A read-only copy of a client's file `client`, for runs
                     that start with an empty data directory
  NUTHATCH_ACTIONS_DIR
                     The directory of hooks (default: /etc/nuthatch/actions)
  HTTPS_PROXY, NO_PROXY
                     The proxy for storages, webhooks and downloads
  NUTHATCH_LOG       The log level on stderr: error, warn (default) or info";

fn after_help() -> String {
    format!("{FIRST_STEPS}\n\n{CONVENTIONS}{}", if cfg!(windows) { WINDOWS_DEFAULTS } else { "" })
}

/// Back up a fleet of machines, encrypted, straight to object storage.
///
/// Each machine encrypts and uploads its own data. The orchestrators hold the policies and coordinate the machines,
/// and have no key that decrypts a backup.
#[derive(Debug, Parser)]
#[command(name = "nuthatch", version, after_long_help = after_help())]
#[command(max_term_width = 100, disable_help_subcommand = true)]
pub struct Cli {
    #[command(flatten)]
    global: GlobalOptions,
    /// The command to run.
    #[command(subcommand)]
    pub command: commands::Command,
}

#[derive(Debug, clap::Args)]
struct GlobalOptions {
    /// Print one JSON object instead of text and progress.
    #[arg(long, global = true, help_heading = "Output")]
    json: bool,
}

/// Parses the command line. If it is wrong or asks for help, prints the answer and returns the exit code.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Cli, ExitCode> {
    let mut args: Vec<OsString> = args.into_iter().collect();
    if cfg!(windows) {
        review_windows_args(&mut args)?;
    }
    let mut program = named_command(&args).unwrap_or_else(all_commands);
    let matches = program.try_get_matches_from_mut(&args);
    if let Ok(matches) = &matches {
        advice::remember_invocation(&program, matches, all_commands);
    }
    // To clap, a request for help is an error. Only then is the complete help needed.
    let matches = matches.or_else(|_| commands::help::with_grouped_help().try_get_matches_from(&args));
    let cli = matches.and_then(|matches| Cli::from_arg_matches(&matches));
    cli.map_err(|error| print_help_or_error(&error, &args).into())
}

/// The program with only the command that the arguments begin with. Defining all of them takes longer than parsing.
fn named_command(args: &[OsString]) -> Option<clap::Command> {
    let name = args.get(1)?.to_str()?;
    let program = GlobalOptions::augment_args(clap::Command::new("nuthatch").disable_help_subcommand(true));
    json_help::without_keys(|| commands::define_only(name, program))
}

fn all_commands() -> clap::Command {
    json_help::without_keys(Cli::command)
}

/// Answers a command line that asks for help or is wrong.
fn print_help_or_error(error: &clap::Error, args: &[OsString]) -> CommandExit {
    let is_wrong = error.use_stderr();
    let output = CommandOutput::new(args.iter().any(|arg| arg == "--json"));
    let words = args.get(1..).unwrap_or_default();
    if let Some(refusal) = linux_only::refusal(System::CURRENT, words) {
        output.error(&refusal);
    } else if let Some(hint) = counterparts::hint(error.kind(), words) {
        output.error(&usage_error(error).hint(hint));
    } else if is_wrong && output.is_json() {
        output.error(&usage_error(error));
    } else if is_wrong {
        print_stderr(&error.to_string());
    } else if error.kind() == ErrorKind::DisplayHelp && words.iter().any(|word| word == "-h") {
        output::record_write(short_help::of(words).print_help());
    } else {
        output::record_write(error.print());
    }
    output.finish(if is_wrong { CommandExit::Usage } else { CommandExit::Success })
}

/// Converts clap's error. It keeps only the first paragraph, because the rest is the general usage.
fn usage_error(error: &clap::Error) -> CliError {
    let text = error.to_string();
    let lines: Vec<&str> = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
    CliError::usage(lines.join(" ").trim_start_matches("error: "))
}

/// Deals with the quoting and the variables of the Windows shells, before clap can misread them.
fn review_windows_args(args: &mut [OsString]) -> Result<(), ExitCode> {
    let output = CommandOutput::new(args.iter().any(|arg| arg == "--json"));
    if let Err(error) = windows_shells::repair_quotes(args) {
        output.error(&error);
        return Err(output.finish(CommandExit::Usage).into());
    }
    let mut own = args.iter().take_while(|arg| *arg != "--");
    if let Some(warning) = own.find_map(|arg| windows_shells::variable_warning(arg.to_str()?)) {
        output.note(&warning);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_defines_only_the_named_command_and_defines_it_alike() {
        let mut whole = all_commands();
        whole.build();
        let help = |command: &clap::Command| command.clone().term_width(80).render_long_help().to_string();
        for command in whole.get_subcommands() {
            let mut program = named_command(&["nuthatch".into(), command.get_name().into()]).unwrap();
            program.build();
            assert_eq!(program.get_subcommands().map(help).collect::<Vec<_>>(), [help(command)]);
        }
    }

    #[test]
    fn every_command_has_help_with_an_example() {
        fn check(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            let mut leaves = 0;
            for below in command.get_subcommands() {
                check(below, &path);
                leaves += 1;
            }
            if leaves == 0 {
                let help = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
                assert!(help.contains("Example"), "{path} --help has no example");
                assert!(help.lines().all(|line| line.len() <= 78), "{path} --help is too wide for 80 columns");
            }
        }
        Cli::command().debug_assert();
        for command in Cli::command().get_subcommands() {
            check(command, "nuthatch");
        }
    }
}
