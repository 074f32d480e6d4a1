//! Generates `docs/reference/commands.md` from the clap definitions, and checks that the manual's tables are complete.

use clap::{Arg, ArgAction, Command, CommandFactory as _};
use node::cli::Cli;

use super::{read, root};
use crate::support::fleet::put;

const REGENERATE: &str = "NUTHATCH_UPDATE_DOCS=1 cargo test --workspace --test cli -- reference::";

/// Escapes help text for Markdown and joins its lines. Code spans stay as they are.
fn prose(text: &str) -> String {
    let mut escaped = String::new();
    let mut in_code = false;
    for letter in text.split_whitespace().collect::<Vec<_>>().join(" ").chars() {
        in_code ^= letter == '`';
        if !in_code && "\\*<[".contains(letter) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

/// Restores the full stop that clap removes from a one-sentence description.
pub(super) fn sentence(text: &str) -> String {
    let text = prose(text);
    if text.is_empty() || text.ends_with('.') { text } else { text + "." }
}

fn row(left: &str, right: &str) -> String {
    format!("| {} | {} |\n", left.replace('|', "\\|"), right.replace('|', "\\|"))
}

fn argument_row(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    let mut parts = vec![sentence(&help)];
    if arg.get_action().takes_values() {
        let values: Vec<String> = (arg.get_possible_values().iter().filter(|value| !value.is_hide_set()))
            .map(|value| match value.get_help() {
                Some(help) => format!("`{}` ({})", value.get_name(), prose(&help.to_string()).trim_end_matches('.')),
                None => format!("`{}`", value.get_name()),
            })
            .collect();
        if !values.is_empty() {
            parts.push(format!("Values: {}.", values.join(", ")));
        }
        if !arg.is_hide_default_value_set() {
            for value in arg.get_default_values() {
                parts.push(format!("Default: `{}`.", value.to_string_lossy()));
            }
        }
    }
    let short = arg.get_short().filter(|_| arg.get_long().is_some());
    let short = short.map(|short| format!("`-{short}`, ")).unwrap_or_default();
    row(&format!("{short}`{arg}`"), &parts.join(" "))
}

/// The section of a command, followed by those of its subcommands.
fn section(command: &Command, path: &str) -> String {
    let depth = path.split(' ').count();
    let mut text = format!("\n{} {path}\n", "#".repeat(depth.max(2)));
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
    text.extend(about.split("\n\n").map(|paragraph| format!("\n{}\n", sentence(paragraph))));
    let aliases: Vec<String> = command.get_visible_aliases().map(|alias| format!("`{alias}`")).collect();
    if !aliases.is_empty() {
        text += &format!("\nAliases: {}.\n", aliases.join(", "));
    }

    let subcommands = || command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    if !command.is_subcommand_required_set() {
        let usage = command.clone().render_usage().to_string().replace("\n       nuthatch", "\nnuthatch");
        text += &format!("\n```text\n{}\n```\n", usage.trim_start_matches("Usage: "));
    }
    if command.has_subcommands() {
        text += "\n| Command | Description |\n|---|---|\n";
    }
    for subcommand in subcommands() {
        let name = subcommand.get_name();
        let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
        text += &row(&format!("[`{name}`](#{}-{name})", path.replace(' ', "-")), &sentence(&about));
    }

    // Global options are listed once, with the top-level command.
    let is_listed = |arg: &&Arg| {
        let is_global = arg.is_global_set() || matches!(arg.get_action(), ArgAction::Help);
        !arg.is_hide_set() && (depth == 1 || !is_global)
    };
    let rows: String = command.get_arguments().filter(is_listed).map(argument_row).collect();
    if !rows.is_empty() {
        text += &format!("\n| Argument | Description |\n|---|---|\n{rows}");
    }
    if let Some(examples) = command.get_after_long_help() {
        text += &format!("\n```text\n{examples}\n```\n");
    }
    text.extend(subcommands().map(|subcommand| section(subcommand, &format!("{path} {}", subcommand.get_name()))));
    text
}

fn reference() -> String {
    let mut command = Cli::command();
    command.build();
    format!(
        "# Command reference\n\n\
         <!-- Generated from the clap definitions; do not edit. CONTRIBUTING.md says how to regenerate it. -->\n\n\
         This page has the same content as `nuthatch COMMAND --help`. See also [Exit codes and JSON output](exit-codes.md)\n\
         and the [glossary](../start/concepts.md#glossary).\n{}",
        section(&command, "nuthatch")
    )
}

/// Compares a generated page with the text that it should have. `NUTHATCH_UPDATE_DOCS=1` writes the page first.
pub(super) fn assert_current(page: &str, expected: &str) {
    let path = root().join(page);
    if std::env::var_os("NUTHATCH_UPDATE_DOCS").is_some_and(|value| value == "1") {
        put(&path, expected);
    }
    let actual = read(&path);
    let difference = actual.lines().zip(expected.lines()).find(|(actual, expected)| actual != expected);
    assert!(actual == expected, "{page} is out of date. Run `{REGENERATE}`.\n{difference:#?}");
}

#[test]
fn the_command_reference_is_current() {
    assert_current("docs/reference/commands.md", &reference());
}

#[test]
fn the_manual_lists_every_health_issue() {
    let page = read(&root().join("docs/reference/health-issues.md"));
    for name in protocol::replicated::IssueKind::NAMES {
        assert!(page.contains(&format!("`{name}`")), "docs/reference/health-issues.md does not describe `{name}`");
    }
}
