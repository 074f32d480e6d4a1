//! The options of the running command that an advised command needs too.
//!
//! Invariant: a command gets only options that its definition accepts, and keeps those that it has.

use std::sync::LazyLock;

use clap::{Arg, ArgMatches, Command, parser::ValueSource};
use node_host::text::{self, path_word};

use super::sentences;

/// The options with which a reading command chooses its source.
const SOURCE_OPTIONS: [&str; 6] = ["kit-file", "token-file", "share-file", "orchestrator", "from-copy", "from-storage"];
/// The options that complete `--from-storage`. They name the files of secrets, never the secrets.
const BUCKET_OPTIONS: [&str; 12] = [
    "bucket",
    "prefix",
    "region",
    "allow-http",
    "virtual-host",
    "ca-file",
    "access-key-file",
    "secret-key-file",
    "session-token-file",
    "credentials-file",
    "profile",
    "role-config",
];

/// The subject of a piece of advice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AdviceScope {
    ThisMachine,
    Fleet,
}

/// The command line of this process.
pub(super) struct ThisInvocation {
    program: LazyLock<Command>,
    /// The names of its subcommands.
    subcommands: Vec<String>,
    reads_snapshots: bool,
    /// The long name of each given option, and the option as it is typed.
    given_options: Vec<(String, String)>,
    has_sudo: bool,
}

/// An advised command with its definition.
struct ParsedAdvice<'a> {
    definition: &'a Command,
    subcommands: Vec<&'a str>,
    words: &'a [&'a str],
}

impl ThisInvocation {
    pub(super) fn new(
        parsed: &Command,
        mut matches: &ArgMatches,
        all_commands: fn() -> Command,
        has_sudo: bool,
    ) -> Self {
        let mut definition = parsed;
        let mut path = Vec::new();
        while let Some((name, below)) = matches.subcommand()
            && let Some(subcommand) = definition.find_subcommand(name)
        {
            path.push(name.to_owned());
            definition = subcommand;
            matches = below;
        }

        // The next command inherits the environment, unless sudo clears it.
        let is_given = |arg: &&Arg| match matches.value_source(arg.get_id().as_str()) {
            Some(ValueSource::CommandLine) => true,
            Some(ValueSource::EnvVariable) => has_sudo,
            _ => false,
        };
        let given = definition.get_arguments().filter(is_given);
        let options = given.filter_map(|arg| option_as_typed(arg, matches)).collect();
        let reads_snapshots = reads_snapshots(definition);
        Self {
            program: LazyLock::new(all_commands),
            subcommands: path,
            reads_snapshots,
            given_options: options,
            has_sudo,
        }
    }

    /// Replaces each `nuthatch` command in a text with its completed form.
    pub(super) fn render(&self, scope: AdviceScope, mut text: &str) -> String {
        let mut rendered = String::new();
        while let Some(command) = sentences::find_command(text) {
            rendered += &text[..command.range.start];
            rendered += self.complete(scope, &command.words).as_deref().unwrap_or(&text[command.range.clone()]);
            text = &text[command.range.end..];
        }
        rendered + text
    }

    /// The whole command line for this reader. None if the command stays as it is.
    pub(super) fn complete(&self, scope: AdviceScope, words: &[&str]) -> Option<String> {
        let advised = ParsedAdvice::of(&self.program, words)?;
        // In advice about the fleet, a command without the option `--home` is taken to be for a client.
        let is_for_another_machine = scope == AdviceScope::Fleet && find_option(advised.definition, "home").is_none();
        if is_for_another_machine || advised.has_option("help") {
            return None;
        }

        let needed = self.given_options.iter().filter(|(name, _)| self.passes_on(name, &advised, scope));
        let (head, tail) = words.split_at(words.len() - usize::from(advised.lacks_last_value()));

        let needs_sudo = self.has_sudo || super::reader_needs_sudo();
        let mut line = vec![if needs_sudo { "sudo nuthatch" } else { "nuthatch" }.to_owned()];
        line.extend(head.iter().map(|word| requote(word)));
        line.extend(needed.map(|(_, typed)| typed.clone()));
        line.extend(tail.iter().map(|word| requote(word)));
        Some(line.join(" "))
    }

    /// Whether an option of this run is missing in the advised command, and means the same there.
    fn passes_on(&self, name: &str, advised: &ParsedAdvice<'_>, scope: AdviceScope) -> bool {
        if find_option(advised.definition, name).is_none() || advised.has_option(name) {
            return false;
        }
        let are_both_in = |group: &str| {
            self.subcommands.first().is_some_and(|own_group| own_group == group)
                && advised.subcommands.first() == Some(&group)
        };
        match name {
            "home" => true,
            _ if scope == AdviceScope::Fleet => false,
            // These commands are for an admin, and for the recipient of a share.
            "data-dir" => !advised.has_option("client") && !advised.has_option("share-file"),
            // Elsewhere, it may be the configuration of another storage.
            "config" => are_both_in("node") || self.subcommands == advised.subcommands,
            "dir" => are_both_in("web"),
            _ if SOURCE_OPTIONS.contains(&name) || BUCKET_OPTIONS.contains(&name) => {
                let has_own_source = SOURCE_OPTIONS.iter().any(|source| advised.has_option(source));
                self.reads_snapshots && reads_snapshots(advised.definition) && !has_own_source
            }
            _ => false,
        }
    }
}

impl<'a> ParsedAdvice<'a> {
    /// None if the words name no command, as in "nuthatch is too old".
    fn of(program: &'a Command, words: &'a [&'a str]) -> Option<Self> {
        let mut definition = program;
        let mut path = Vec::new();
        while let Some(subcommand) = words.get(path.len()).and_then(|word| definition.find_subcommand(word)) {
            path.push(subcommand.get_name());
            definition = subcommand;
        }
        (!path.is_empty()).then_some(Self { definition, subcommands: path, words })
    }

    fn has_option(&self, name: &str) -> bool {
        self.words
            .iter()
            .any(|word| word.strip_prefix("--").and_then(|option_text| option_text.split('=').next()) == Some(name))
    }

    /// Whether it ends with an option whose value the reader appends.
    fn lacks_last_value(&self) -> bool {
        let last = self.words.last().and_then(|word| find_option(self.definition, word.strip_prefix("--")?));
        last.is_some_and(|arg| arg.get_action().takes_values())
    }
}

/// Replaces the POSIX quotes that an orchestrator writes with those of this system.
fn requote(word: &str) -> String {
    match sentences::unquote(word) {
        Some(value) => text::shell_word(&value).into_owned(),
        None => word.to_owned(),
    }
}

fn find_option<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| arg.get_long() == Some(name))
}

/// Whether a command reads snapshots, which its option `--from-copy` shows. `--from-storage` would not, because an
/// import has it too.
fn reads_snapshots(command: &Command) -> bool {
    find_option(command, "from-copy").is_some()
}

/// The long name of an option, and the option with each of its values.
fn option_as_typed(arg: &Arg, matches: &ArgMatches) -> Option<(String, String)> {
    let name = arg.get_long()?;
    if !arg.get_action().takes_values() {
        return Some((name.to_owned(), format!("--{name}")));
    }
    let with_value = |value: &std::ffi::OsStr| {
        let looks_like_option = value.len() > 1 && value.as_encoded_bytes().starts_with(b"-");
        format!("--{name}{}{}", if looks_like_option { '=' } else { ' ' }, path_word(value))
    };
    let occurrences: Vec<String> = matches.get_raw(arg.get_id().as_str())?.map(with_value).collect();
    Some((name.to_owned(), occurrences.join(" ")))
}
