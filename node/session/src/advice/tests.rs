use clap::{Arg, Command};

use super::{Invocation, Scope};

fn invoked(args: &[&str], has_sudo: bool) -> Invocation {
    let command = |name: &'static str, options: &[&'static str]| {
        Command::new(name).args(options.iter().map(|option| Arg::new(*option).long(*option)))
    };
    let mut program = Command::new("nuthatch").no_binary_name(true).subcommands([
        command("status", &["home"]),
        command("web", &["home", "data-dir"]),
        command("restore", &["data-dir", "from-copy", "from-storage", "kit-file", "tag"]),
        command("recover", &["data-dir", "kit-file"]),
        command("free", &["config"]),
        command("node", &[]).subcommands([command("run", &["config"]), command("vouch", &["config"])]),
    ]);
    let matches = program.try_get_matches_from_mut(args).unwrap();
    Invocation::new(program, &matches, has_sudo)
}

#[track_caller]
fn assert_renders(invocation: &Invocation, text: &str, expected: &str) {
    assert_eq!(invocation.render(Scope::ThisMachine, text), expected);
    assert_eq!(invocation.render(Scope::ThisMachine, expected), expected, "it is rendered twice");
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
    assert_eq!(invocation.render(Scope::Fleet, text), "`sudo nuthatch status --home h` `nuthatch recover`");
}

#[test]
fn a_word_from_an_orchestrator_is_quoted_again_for_this_system() {
    assert_renders(&invoked(&["status"], false), "`nuthatch free 'a\tb'`", r"`nuthatch free $'a\tb'`");
}
