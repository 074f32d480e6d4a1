//! Names our counterpart of a command or an option of restic, Borg or Kopia that the parser has refused.
//!
//! A word that means the same here, such as `check` or `diff`, is an alias instead.

use std::ffi::OsString;

use clap::error::ErrorKind;
use control::policy;
use node_session::command;

const SETUP: &str = "`nuthatch setup` creates the server and its storage.";
const ENROLL: &str = "`nuthatch enroll` connects a machine, with a token from the server.";
const RESTORE: &str = "`nuthatch restore latest DEST` restores files.";
const VERIFY: &str = "`nuthatch verify` checks the backups.";
const PRUNE: &str = "`nuthatch storage prune` frees unneeded space.";
const USAGE: &str = "`nuthatch storage usage` shows the size of the backups.";
const COPY: &str = "`nuthatch storage copy add` keeps a second copy.";

/// The first words of each command, and its counterpart. The first match counts.
const COMMANDS: &[(&str, &str)] = &[
    ("init", SETUP),
    ("repo-create", SETUP),
    ("repository create", SETUP),
    ("repository connect", ENROLL),
    ("repository sync-to", COPY),
    (
        "repository",
        "`nuthatch status` shows the cluster, and `nuthatch storage --help` lists what changes its storage.",
    ),
    ("create", "`nuthatch backup PATH` makes a snapshot."),
    ("list", "`nuthatch snapshots` lists the snapshots, and `nuthatch ls latest` lists the files in one."),
    ("info", "`nuthatch snapshot show latest` describes a snapshot."),
    ("extract", RESTORE),
    ("snapshot restore", RESTORE),
    ("export-tar", "`nuthatch dump` writes a file or an archive."),
    ("show", "`nuthatch dump latest:PATH` prints a file."),
    ("cat", "`nuthatch dump latest:PATH` prints a file."),
    ("snapshot verify", VERIFY),
    ("snapshot estimate", "`nuthatch backup --dry-run` lists what a backup would read."),
    ("snapshot expire", "`nuthatch snapshot retention` shows what the policy keeps. Snapshots expire by themselves."),
    ("delete", "`nuthatch forget` removes snapshots."),
    ("compact", PRUNE),
    ("maintenance", PRUNE),
    ("stats", USAGE),
    ("copy", COPY),
    ("unlock", "There are no locks to remove. `nuthatch backup --take-over` replaces a backup that hangs."),
    ("break-lock", "There are no locks to remove. `nuthatch backup --take-over` replaces a backup that hangs."),
];

/// The options that name a repository or its password, without their dashes.
const REPOSITORY_OPTIONS: [&str; 5] = ["r", "repo", "repository-file", "password-file", "password-command"];

/// The advice for arguments with an unknown command or option, if they are another program's.
pub fn hint(kind: ErrorKind, args: &[OsString]) -> Option<String> {
    let words: Vec<&str> = args.iter().filter_map(|arg| arg.to_str()).filter(|arg| *arg != "--json").collect();
    let words = words.split(|word| *word == "--").next()?;
    match kind {
        ErrorKind::InvalidSubcommand => command_hint(words).map(String::from),
        ErrorKind::UnknownArgument => retention_hint(words).or_else(|| repository_hint(words)),
        _ => None,
    }
}

fn command_hint(words: &[&str]) -> Option<&'static str> {
    let is_typed = |command: &str| words.starts_with(&Vec::from_iter(command.split(' ')));
    COMMANDS.iter().find(|(command, _)| is_typed(command)).map(|(_, hint)| *hint)
}

/// The name of an option, and its value if that follows an equals sign.
fn split_option(word: &str) -> Option<(&str, Option<&str>)> {
    let option = word.strip_prefix('-')?.trim_start_matches('-');
    Some(option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value))))
}

/// Turns the options that say what to keep into the fields of a policy.
fn retention_hint(words: &[&str]) -> Option<String> {
    let mut settings = Vec::new();
    for (index, typed) in words.iter().enumerate() {
        let Some((name, value)) = split_option(typed) else { continue };
        let field = match name {
            "keep-latest" => "keep_last".to_owned(),
            "keep-annual" => "keep_yearly".to_owned(),
            name => name.replace('-', "_"),
        };
        if field.starts_with("keep_") && policy::field(&field).is_ok() {
            let value = value.or(words.get(index + 1).copied()).unwrap_or("N");
            settings.push(format!("{field}={value}"));
        }
    }
    if settings.is_empty() {
        return None;
    }
    let set = command!("nuthatch policy set cluster").args(settings);
    Some(format!("Retention is a policy, which applies by itself. For all machines, run {set}. Its other rules stay."))
}

fn repository_hint(words: &[&str]) -> Option<String> {
    let mut names = words.iter().filter_map(|word| Some(split_option(word)?.0));
    names
        .any(|name| REPOSITORY_OPTIONS.contains(&name))
        .then(|| format!("An enrolled machine knows its storage and has its keys, so it needs neither. {ENROLL}"))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::Cli;

    /// The hint for a command line, or an empty one if it parses.
    fn outcome(line: &str) -> Option<String> {
        let args: Vec<OsString> = line.split(' ').map(Into::into).collect();
        match Cli::try_parse_from([OsString::from("nuthatch")].iter().chain(&args)) {
            Ok(_) => Some(String::new()),
            Err(error) => hint(error.kind(), &args),
        }
    }

    #[test]
    fn the_words_of_other_programs_work_or_name_ours() {
        for (command, hint) in COMMANDS {
            assert_eq!(outcome(command).as_deref(), Some(*hint), "{command}");
        }
        for line in ["check --read-data", "diff latest~1 latest", "snapshot delete 3fa9"] {
            assert_eq!(outcome(line).as_deref(), Some(""), "{line}");
        }
        let keep = outcome("forget --keep-daily 7 --keep-annual=3 --prune").unwrap();
        assert!(keep.contains("`nuthatch policy set cluster keep_daily=7 keep_yearly=3`"), "{keep}");
        assert!(outcome("-r /srv/restic snapshots").unwrap().contains("nuthatch enroll"));
        assert_eq!(outcome("snapshoot"), None);
    }
}
