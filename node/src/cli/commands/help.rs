//! `nuthatch help`, and the top-level help page, which groups the commands by their users.

use clap::CommandFactory as _;
use node_session::{
    error::{CliError, Exit},
    terminal::{output, output::Output},
};
use protocol::system::System;

use crate::cli::{Cli, linux_only};

/// The headings of the top-level help, and the commands under each.
const GROUPS: &[(&str, &[&str])] = &[
    ("Get started", &["demo", "setup", "enroll", "web"]),
    (
        "Back up and restore, on an enrolled machine",
        &[
            "backup",
            "snapshots",
            "ls",
            "find",
            "versions",
            "restore",
            "dump",
            "mount",
            "verify",
            "snapshot",
            "import",
            "schedule",
            "share",
        ],
    ),
    ("Protect and recover a machine's keys", &["key", "recover", "reconnect", "separate"]),
    (
        "Manage the fleet, as an administrator",
        &["status", "report", "client", "token", "policy", "order", "alert", "storage", "forget", "prune", "domain"],
    ),
    ("Run the cluster", &["cluster", "orchestrator", "node", "admin", "person", "audit", "release", "escrow"]),
    ("Other commands", &["self-test", "help", "version", "completions", "man"]),
];

/// Show the help of a command.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  nuthatch help
  nuthatch help snapshot create")]
pub struct Args {
    /// The command, and its subcommand if it has any.
    command: Vec<String>,
}

/// Prints the long help of the named command.
pub async fn run(args: Args, _: Output) -> Result<Exit, CliError> {
    if let Some(refusal) = linux_only::refusal(System::CURRENT, &args.command) {
        return Err(refusal);
    }
    let mut root = grouped();
    root.build();
    let mut command = &mut root;
    for name in &args.command {
        let parent = command.get_bin_name().unwrap_or("nuthatch").to_owned();
        command = command.find_subcommand_mut(name).ok_or_else(|| {
            CliError::usage(format!("`{parent}` has no command {name:?}"))
                .hint(format!("`{parent} --help` lists its commands."))
        })?;
    }
    output::record_write(command.print_long_help());
    Ok(Exit::Success)
}

/// Returns the whole command line, with the commands of its top-level help in groups.
pub fn grouped() -> clap::Command {
    let root = Cli::command();
    let header = *root.get_styles().get_header();
    let literal = *root.get_styles().get_literal();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            template += &format!("  {literal}{:<13}{literal:#} {about}\n", command.get_name());
        }
    }
    root.help_template(format!("{template}\n{header}Options:{header:#}\n{{options}}{{after-help}}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let mut listed: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        let root = Cli::command();
        let mut all: Vec<&str> = root.get_subcommands().map(clap::Command::get_name).collect();
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
    }

    #[test]
    fn the_top_level_help_fits_in_80_columns() {
        let help = grouped().term_width(80).render_help().to_string();
        assert_eq!(help.lines().find(|line| line.chars().count() > 80), None);
    }
}
