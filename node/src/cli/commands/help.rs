//! `nuthatch help`, and the top-level help page, which groups the commands by their users.

use clap::CommandFactory as _;
use node_session::{
    error::{CliError, CommandExit},
    terminal::{output, output::CommandOutput},
};
use protocol::system::System;

use crate::cli::{Cli, linux_only};

/// The headings of the top-level help, and the commands of an ordinary day under each.
const GROUPS: &[(&str, &[&str])] = &[
    ("Get started", &["demo", "setup", "enroll", "web"]),
    (
        "Back up and restore, on an enrolled machine",
        &["backup", "snapshots", "ls", "find", "restore", "mount", "verify", "schedule", "key", "recover"],
    ),
    (
        "Manage the fleet, as an administrator",
        &["status", "report", "client", "token", "policy", "order", "alert", "storage", "sheet", "cluster"],
    ),
];

/// The width of the paragraph that names the other commands.
const COLUMNS: usize = 78;

/// Show the help of a command.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  nuthatch help
  nuthatch help snapshot create")]
pub struct HelpArgs {
    /// The command, and its subcommand if it has any.
    command: Vec<String>,
}

/// Prints the long help of the named command.
pub async fn run(args: HelpArgs, _: CommandOutput) -> Result<CommandExit, CliError> {
    if let Some(refusal) = linux_only::refusal(System::CURRENT, &args.command) {
        return Err(refusal);
    }
    let mut root = with_grouped_help();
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
    Ok(CommandExit::Success)
}

/// Returns the whole command line, with the commands of its top-level help in groups.
pub fn with_grouped_help() -> clap::Command {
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
    template += &format!("\n{header}Less common commands, each with its own --help:{header:#}\n");
    template += &wrap_names(&less_common_commands(&root));
    root.help_template(format!("{template}\n{header}Options:{header:#}\n{{options}}{{after-help}}"))
}

/// Returns the top-level command with a help of one screen, which only names the commands.
pub fn with_overview_help() -> clap::Command {
    let root = Cli::command();
    let header = *root.get_styles().get_header();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        let present: Vec<&str> = names.iter().copied().filter(|name| root.find_subcommand(name).is_some()).collect();
        template += &format!("\n{header}{heading}:{header:#}\n{}", wrap_names(&present));
    }
    template += &format!("\n{header}Less common commands:{header:#}\n{}", wrap_names(&less_common_commands(&root)));
    root.help_template(template + "\n`nuthatch --help` describes them, and each has its own -h and --help.\n")
}

/// Returns the names of the commands that are in no group, in alphabetical order.
fn less_common_commands(root: &clap::Command) -> Vec<&str> {
    let is_grouped = |name: &str| GROUPS.iter().any(|(_, names)| names.contains(&name));
    let mut names: Vec<&str> = root.get_subcommands().map(clap::Command::get_name).collect();
    names.retain(|name| !is_grouped(name));
    names.sort_unstable();
    names
}

/// Fills indented lines with the names.
fn wrap_names(names: &[&str]) -> String {
    let mut text = String::new();
    let mut line = String::from(" ");
    for word in names.join(", ").split(' ') {
        if line.len() + 1 + word.len() > COLUMNS {
            text += &format!("{line}\n");
            line = String::from(" ");
        }
        line += &format!(" {word}");
    }
    format!("{text}{line}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_grouped_command_exists() {
        let root = Cli::command();
        for name in GROUPS.iter().flat_map(|(_, names)| names.iter()) {
            assert!(root.find_subcommand(name).is_some(), "{name}");
        }
    }

    #[test]
    fn rare_commands_are_named_after_the_groups_without_a_description() {
        let help = with_grouped_help().render_help().to_string();
        let (groups, rest) = help.split_once("Less common commands").unwrap();
        let (paragraph, _) = rest.split_once("Options:").unwrap();
        assert!(groups.contains("\n  restore ") && !groups.contains("\n  separate "), "{help}");
        assert!(paragraph.contains(" separate,") && !paragraph.contains(" restore,"), "{help}");
    }

    #[test]
    fn the_top_level_help_fits_in_80_columns() {
        let help = with_grouped_help().term_width(80).render_help().to_string();
        assert_eq!(help.lines().find(|line| line.chars().count() > 80), None);
    }
}
