//! Fits the help of `-h` to one screen. `--help` stays complete.

use std::ffi::OsString;

use clap::{Arg, Command};
use control::advice::sentences::first_sentence;

use super::commands::help;

/// The height of a classic terminal.
const LINES_MAX: usize = 24;

/// The command that these arguments name, with a short help that fits.
pub fn of(args: &[OsString]) -> Command {
    let mut root = help::with_grouped_help();
    root.build();
    let mut command = &root;
    for word in args {
        command = command.find_subcommand(word).unwrap_or(command);
    }
    if std::ptr::eq(command, &root) { help::with_overview_help() } else { shortened(command.clone()) }
}

fn fits_one_screen(command: &mut Command) -> bool {
    command.render_help().to_string().lines().count() <= LINES_MAX
}

/// Keeps the first sentence of each argument, and then hides as many options as it must.
fn shortened(mut command: Command) -> Command {
    if fits_one_screen(&mut command) {
        return command;
    }
    let name = command.get_bin_name().unwrap_or("nuthatch").to_owned();
    let mut optional = options_by_importance(&command);
    if !command.has_subcommands() {
        command = command.after_help(format!("`{name} --help` describes all options, and has examples."));
    }
    command = command.mut_args(|arg| {
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let sentence = first_sentence(&help).0.trim_end_matches('.').to_owned();
        arg.help(sentence).help_heading(None::<&'static str>)
    });
    while !fits_one_screen(&mut command)
        && let Some(least) = optional.pop()
    {
        command = command.mut_args(|arg| if *arg.get_id() == least { arg.hide_short_help(true) } else { arg });
    }
    command
}

/// The options that a command can do without. Those of its examples come first, and then those with a letter.
fn options_by_importance(command: &Command) -> Vec<clap::Id> {
    let examples = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
    let mut options: Vec<&Arg> =
        command.get_arguments().filter(|arg| !arg.is_positional() && !arg.is_required_set()).collect();
    options.sort_by_key(|option| {
        let position = first_use(option, &examples).unwrap_or(usize::MAX);
        let is_only_long = short_spelling(option).is_none();
        (position, is_only_long)
    });
    options.into_iter().map(|option| option.get_id().clone()).collect()
}

/// The position of the first word of the examples that is this option.
fn first_use(option: &Arg, examples: &str) -> Option<usize> {
    let long = option.get_long().map(|name| format!("--{name}"));
    let short = short_spelling(option);
    examples.split_whitespace().position(|word| Some(word) == long.as_deref() || Some(word) == short.as_deref())
}

/// The option's one-letter form, such as `-n`. `-h` does not count, because every command has it.
fn short_spelling(option: &Arg) -> Option<String> {
    if option.get_id() == "help" {
        return None;
    }
    option.get_short().map(|letter| format!("-{letter}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_help_of_every_command_fits_one_screen() {
        fn check(command: &Command) {
            for below in command.get_subcommands() {
                let mut short = shortened(below.clone().term_width(100));
                assert!(fits_one_screen(&mut short), "{}", short.render_help());
                check(below);
            }
        }
        let mut root = help::with_grouped_help();
        root.build();
        check(&root);
        assert!(fits_one_screen(&mut of(&["-h".into()]).term_width(80)));

        let restore = of(&["restore".into(), "-h".into()]).term_width(100).render_help().to_string();
        assert!(restore.contains("--overwrite") && restore.contains("`nuthatch restore --help`"), "{restore}");
    }
}
