use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};

use clap::{Arg, Command};

use super::{AdviceScope, ShellWord, ThisInvocation};
use crate::command;

fn program() -> Command {
    let command = |name: &'static str, options: &[&'static str]| {
        Command::new(name).args(options.iter().map(|option| Arg::new(*option).long(*option)))
    };
    Command::new("nuthatch").no_binary_name(true).subcommands([
        command("status", &["home"]),
        command("web", &["home", "data-dir"]),
        command("restore", &["data-dir", "from-copy", "from-storage", "kit-file", "tag"]),
        command("recover", &["data-dir", "kit-file"]),
        command("free", &["config"]),
        command("node", &[]).subcommands([command("run", &["config"]), command("vouch", &["config"])]),
    ])
}

fn invoked(args: &[&str], has_sudo: bool) -> ThisInvocation {
    let mut parsed = program();
    let matches = parsed.try_get_matches_from_mut(args).unwrap();
    ThisInvocation::new(&parsed, &matches, program, has_sudo)
}

#[track_caller]
fn assert_renders(invocation: &ThisInvocation, text: &str, expected: &str) {
    assert_eq!(invocation.render(AdviceScope::ThisMachine, text), expected);
    assert_eq!(invocation.render(AdviceScope::ThisMachine, expected), expected, "it is rendered twice");
}

#[test]
fn options_go_where_the_shell_passes_them_to_the_command() {
    let invocation = invoked(&["web", "--data-dir", "it's `here`"], false);
    for marked in [
        "Run `nuthatch restore@`, then `nuthatch status` and `nuthatch recover@`.",
        "Next: nuthatch restore 'a` b'@\nDone.",
        r"Next: nuthatch restore id:$'a\'\n b'@ && nuthatch recover@ | less",
        "`nuthatch restore@ -- -name`",
        "`nuthatch restore@ --from-storage`",
        "`nuthatch restore --data-dir=other` `nuthatch restore --help` `nuthatch restore 'open",
        "It failed: nuthatch is too old",
        "/srv/nuthatch restore",
        "Next: nuthatch restore, if you like",
        "Next: nuthatch restore \\\n  --data-dir other",
    ] {
        assert_renders(&invocation, &marked.replace('@', ""), &marked.replace('@', r" --data-dir 'it'\''s `here`'"));
    }
}

#[test]
fn an_option_is_passed_on_only_where_it_means_the_same() {
    let reader = invoked(&["restore", "--kit-file=-kit", "--from-storage", "usb", "--tag", "x"], false);
    assert_renders(&reader, "`nuthatch restore id`", "`nuthatch restore id --from-storage usb --kit-file=-kit`");
    let others = "`nuthatch recover` `nuthatch restore --from-copy far`";
    assert_renders(&reader, others, others);

    let node = invoked(&["node", "run", "--config", "a.toml"], false);
    assert_renders(
        &node,
        "`nuthatch node vouch` `nuthatch free`",
        "`nuthatch node vouch --config a.toml` `nuthatch free`",
    );
}

#[test]
fn commands_for_other_machines_get_neither_sudo_nor_the_data_directory() {
    let invocation = invoked(&["web", "--home", "h", "--data-dir", "d"], true);
    let text = "`nuthatch status` `nuthatch recover`";
    assert_renders(&invocation, text, "`sudo nuthatch status --home h` `sudo nuthatch recover --data-dir d`");
    assert_eq!(invocation.render(AdviceScope::Fleet, text), "`sudo nuthatch status --home h` `nuthatch recover`");
}

#[test]
fn a_word_from_an_orchestrator_is_quoted_again_for_this_system() {
    assert_renders(&invoked(&["status"], false), "`nuthatch free 'a\tb'`", r"`nuthatch free $'a\tb'`");
}

#[test]
fn each_value_of_a_command_is_quoted_as_one_word() {
    let command = command!("nuthatch restore {} --tag={} client:{} {}", "a b", "it's", 7, "{}");
    assert_eq!(command.to_string(), r"`nuthatch restore 'a b' --tag='it'\''s' client:7 '{}'`");

    let path = ShellWord::path(OsStr::from_bytes(b"caf\xe9"));
    let command = command!("nuthatch restore {}", path).words("--tag 'a  b'").arg("").args(["x", "$y"]);
    assert_eq!(command.line(), r"nuthatch restore $'caf\xe9' --tag 'a  b' '' x '$y'");
}

#[test]
fn a_template_needs_one_placeholder_for_each_value() {
    assert!(super::AdvisedCommand::is_template("nuthatch restore {} --tag={}", 2));
    assert!(!super::AdvisedCommand::is_template("nuthatch restore {}", 2));
    assert!(!super::AdvisedCommand::is_template("nuthatch restore {id}", 0));
}

#[test]
fn a_command_is_completed_like_the_same_command_in_a_sentence() {
    for has_sudo in [false, true] {
        let invocation = invoked(&["web", "--home", "h", "--data-dir", "my data"], has_sudo);
        for command in [
            command!("nuthatch status"),
            command!("nuthatch restore {} -- {}", "a` b", "-name"),
            command!("nuthatch restore {} | less", "|"),
            command!("nuthatch restore --from-storage"),
            command!("nuthatch restore --data-dir={}", "other data"),
            command!("nuthatch restore --help"),
        ] {
            let sentence = format!("`{}`", command.clone().as_written().line_for(Some(&invocation)));
            assert_eq!(sentence, command.to_string());
            assert_renders(&invocation, &sentence, &format!("`{}`", command.line_for(Some(&invocation))));

            let for_fleet = command.for_fleet().line_for(Some(&invocation));
            assert_eq!(format!("`{for_fleet}`"), invocation.render(AdviceScope::Fleet, &sentence));
        }
    }
}
