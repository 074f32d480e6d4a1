//! Checks that the program accepts the commands and flags that its messages, its pages and the manual advise.
//!
//! A text may name a command without its required arguments. Whatever it does give must be accepted.

pub mod commands;
mod texts;

use clap::{
    Command, CommandFactory as _,
    builder::ValueParser,
    error::{ContextKind, ErrorKind},
};
use node::cli::Cli;

use self::{
    commands::{commands, is_placeholder, named_flags},
    texts::Text,
};

/// The flags of other programs that messages name outside of backticks, and those that only the Windows program has.
const FOREIGN_FLAGS: [&str; 5] = ["--autodestroy", "--file", "--sparse", "--showformat", "--link-pipe"];

struct Checker {
    program: Command,
    /// Accepts any value, so that a placeholder does not hide the mistakes that follow it.
    lenient: Command,
}

impl Checker {
    fn new() -> Self {
        // Only the programs for Windows and macOS have this command.
        let service = Command::new("service").subcommands([Command::new("install"), Command::new("remove")]);
        let program = Cli::command().mut_subcommand("node", |node| node.subcommand(service));
        Self { lenient: accept_any_value(program.clone()), program }
    }

    /// Describes each command of a text that the program refuses.
    fn wrong_commands(&mut self, text: &str) -> Vec<String> {
        let found = commands(text, |word| self.program.find_subcommand(word).is_some());
        let describe = |words: Vec<String>| {
            let why = refusal(&mut self.lenient, &words).or_else(|| refusal(&mut self.program, &words))?;
            Some(format!("`nuthatch {}`: {why}", words.join(" ")))
        };
        found.into_iter().filter_map(describe).collect()
    }

    /// Describes each flag of a text that no command has.
    fn wrong_flags(&self, text: &str) -> Vec<String> {
        let is_known = |flag: &str| FOREIGN_FLAGS.contains(&flag) || has_flag(&self.program, &flag[2..]);
        let unknown = named_flags(text).into_iter().filter(|flag| !is_known(flag));
        unknown.map(|flag| format!("no command has the flag {flag}, which this text names: {text:?}")).collect()
    }
}

fn accept_any_value(command: Command) -> Command {
    let relax = |arg: clap::Arg| {
        if arg.get_action().takes_values() { arg.value_parser(ValueParser::string()) } else { arg }
    };
    command.mut_args(relax).mut_subcommands(accept_any_value)
}

fn has_flag(command: &Command, name: &str) -> bool {
    let is_named = |arg: &clap::Arg| {
        arg.get_long() == Some(name) || arg.get_all_aliases().is_some_and(|aliases| aliases.contains(&name))
    };
    ["help", "version"].contains(&name)
        || command.get_arguments().any(is_named)
        || command.get_subcommands().any(|subcommand| has_flag(subcommand, name))
}

/// Returns clap's reason for refusing these arguments, unless it is an omission or a placeholder.
fn refusal(program: &mut Command, words: &[String]) -> Option<String> {
    let arguments = std::iter::once("nuthatch").chain(words.iter().map(String::as_str));
    let error = program.try_get_matches_from_mut(arguments).err()?;
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let is_excused = match error.kind() {
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayVersion
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        | ErrorKind::MissingSubcommand
        | ErrorKind::MissingRequiredArgument => true,
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            let value = context(ContextKind::InvalidValue);
            value.is_empty() || is_placeholder(&value)
        }
        ErrorKind::InvalidSubcommand => is_placeholder(&context(ContextKind::InvalidSubcommand)),
        // The program may insert flags, and a usage line has `[OPTIONS]`.
        ErrorKind::UnknownArgument => context(ContextKind::InvalidArg).starts_with(['{', '[', '.', '…']),
        _ => false,
    };
    let message = error.to_string();
    (!is_excused).then(|| message.lines().next().unwrap().trim_start_matches("error: ").to_owned())
}

fn report(texts: &[Text], mut check: impl FnMut(&str) -> Vec<String>) -> String {
    let mut lines = String::new();
    for text in texts {
        lines.extend(check(&text.content).iter().map(|problem| format!("{}: {problem}\n", text.origin)));
    }
    lines
}

#[test]
fn every_advised_command_parses() {
    let mut checker = Checker::new();
    let mut texts = texts::messages();
    texts.extend(texts::manual());
    for source in ["actors/control/src/", "node/admin/src/", "node/web/templates/", "deploy/prometheus/", "docs/"] {
        let has_command =
            |text: &Text| text.origin.starts_with(source) && !commands(&text.content, |_| false).is_empty();
        assert!(texts.iter().any(has_command), "no command was found in {source}");
    }
    let wrong = report(&texts, |text| checker.wrong_commands(text));
    assert!(
        wrong.is_empty(),
        "The program refuses these commands. Correct them, or end them with a backtick if a sentence goes on.\n{wrong}"
    );
}

#[test]
fn every_flag_that_a_message_names_exists() {
    let checker = Checker::new();
    let mut texts = texts::messages();
    // This module writes a shell script of other programs' commands.
    texts.retain(|text| !text.origin.starts_with("node/host/src/disk_layout/"));
    // This one recognizes the options of Borg.
    texts.retain(|text| !(text.origin.contains("import/borg.rs") && text.content.starts_with('-')));
    let wrong = report(&texts, |text| checker.wrong_flags(text));
    assert!(
        wrong.is_empty(),
        "Correct these flags. Put another program's command in backticks, or add its flag to FOREIGN_FLAGS.\n{wrong}"
    );
}

#[test]
fn wrong_advice_is_found_and_placeholders_are_accepted() {
    let mut checker = Checker::new();
    for (text, expected) in [
        ("Run `nuthatch snapshots-list`.", "unrecognized subcommand 'snapshots-list'"),
        ("To see them: nuthatch client lists", "unrecognized subcommand 'lists'"),
        ("Run `nuthatch token create --uses {count} --forever`.", "'--forever'"),
        ("Run `nuthatch token create --uses many`.", "invalid value 'many'"),
        ("Run `nuthatch client list` again with --json and --adopt.", "'--adopt'"),
        ("you$ nuthatch client list \\\n  --adopt", "'--adopt'"),
    ] {
        let found = checker.wrong_commands(text);
        assert!(found.len() == 1 && found[0].contains(expected), "{text}: {found:?}");
    }
    for text in [
        "Upgrade nuthatch on this machine, and run `nuthatch storage add` with --adopt.",
        "Next: nuthatch client list, then nuthatch token create --uses N | less",
        "nuthatch client show {{ $labels.client }}  # as an admin",
    ] {
        assert_eq!(checker.wrong_commands(text), [""; 0], "{text}");
    }
    assert_eq!(checker.wrong_flags("Add --adopt or --no-such-flag, or run `tar --sparse`.").len(), 1);

    let source = "// \"comment\"\nf('\"', \"one \\\n    \\\"line\\\"\", r#\"a \"raw\" one\"#);\nmod tests { \"test\" }";
    let literals: Vec<String> = texts::string_literals(source).into_iter().map(|(_, content)| content).collect();
    assert_eq!(literals, ["one \"line\"", "a \"raw\" one"]);
}

#[test]
fn mistakes_in_the_command_macro_are_found() {
    let source = r#"command!("nuthatch tokens revoke {}", name).words("--no-such-flag")"#;
    let literals = texts::string_literals(source);
    let mut checker = Checker::new();
    assert_eq!(checker.wrong_commands(&literals[0].1).len(), 1);
    assert_eq!(checker.wrong_flags(&literals[1].1).len(), 1);
}
