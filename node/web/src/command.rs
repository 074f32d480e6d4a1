//! The component that shows the command equivalent to an action, quoted for a shell.

use std::path::Path;

use askama::Template;
use node_host::text::{escape_controls, path_word, shell_word};
use protocol::path::{OsStr, OsStrExt as _};

/// A command line with a button to copy it. Templates insert it with `|safe`; it escapes its own text.
#[derive(Debug, Clone, Default, Template)]
#[template(path = "command.html")]
pub(super) struct CommandLine {
    command: String,
    arguments: Vec<String>,
    options: Vec<String>,
    location: Vec<String>,
    /// Whether an argument starts with a hyphen, and so must follow `--`.
    needs_separator: bool,
    /// The commands that run before this one, each followed by `&&`.
    earlier: String,
}

impl CommandLine {
    /// Starts a command line with its subcommands, such as `order backup`.
    pub(super) fn new(command: &str) -> Self {
        Self { command: format!("nuthatch {command}"), ..Self::default() }
    }

    pub(super) fn with_sudo(mut self, needs_sudo: bool) -> Self {
        if needs_sudo {
            self.command.insert_str(0, "sudo ");
        }
        self
    }

    /// Adds an option that says where the keys are. Such options come last.
    pub(super) fn location_option(mut self, flag: &str, path: Option<&Path>) -> Self {
        self.location.extend(path.map(|path| format!("{flag} {}", path_word(path))));
        self
    }

    /// Adds a positional argument.
    pub(super) fn arg(mut self, value: impl AsRef<OsStr>) -> Self {
        self.needs_separator |= value.as_ref().as_bytes().starts_with(b"-");
        // A value with a backslash is in its typed form already, or is a pattern whose escapes must stay.
        let typed = value.as_ref().to_str().filter(|text| text.contains('\\') && escape_controls(text) == *text);
        self.arguments.push(typed.map_or_else(|| path_word(value.as_ref()), |text| shell_word(text).into_owned()));
        self
    }

    /// Adds an option without a value, such as `--yes`.
    pub(super) fn flag(mut self, flag: &str) -> Self {
        self.options.push(flag.to_owned());
        self
    }

    /// Adds an option with a value.
    pub(super) fn option(mut self, flag: &str, value: impl AsRef<OsStr>) -> Self {
        let separator = if value.as_ref().as_bytes().starts_with(b"-") { '=' } else { ' ' };
        self.options.push(format!("{flag}{separator}{}", path_word(value.as_ref())));
        self
    }

    /// Appends a second command, which runs if this one succeeds.
    pub(super) fn then(self, next: Self) -> Self {
        // Windows PowerShell has no `&&`, so there the second command always runs.
        let separator = if cfg!(windows) { "" } else { " &&" };
        Self { earlier: format!("{}{separator}\n{}", self.text(), next.earlier), ..next }
    }

    /// The command line as plain text.
    pub(super) fn text(&self) -> String {
        let arguments = self.arguments.iter().map(String::as_str);
        let options = self.options.iter().chain(&self.location).map(String::as_str);
        let mut words = vec![self.command.as_str()];
        if self.needs_separator {
            words.extend(options.chain(["--"]).chain(arguments));
        } else {
            words.extend(arguments.chain(options));
        }
        format!("{}{}", self.earlier, words.join(" "))
    }

    /// The text between the spaces. The template keeps each option on one line, or it could wrap after its hyphens.
    fn words(&self) -> Vec<String> {
        self.text().split(' ').map(str::to_owned).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_back_every_value() {
        let values: [&[u8]; 6] =
            [b"plain", b"it's $HOME `id`", b"", b"a\nb'\\\"", b"caf\xe9f", "x\u{202e}y".as_bytes()];
        for value in values {
            let script = format!("printf %s {}", path_word(OsStr::from_bytes(value)));
            let printed = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(printed.stdout, value, "{script}");
        }
    }

    #[test]
    fn values_with_a_leading_hyphen_are_not_read_as_options() {
        let line =
            CommandLine::new("find").location_option("--data-dir", Some(Path::new("/a b"))).option("--tag", "-x");
        assert_eq!(line.clone().arg("*.txt").text(), "nuthatch find '*.txt' --tag=-x --data-dir '/a b'");
        assert_eq!(line.arg("-rf").text(), "nuthatch find --tag=-x --data-dir '/a b' -- -rf");
    }

    #[test]
    fn the_rendered_command_keeps_its_spaces() {
        let html = CommandLine::new("find").arg("a  b").flag("--long").render().unwrap();
        assert!(html.contains("<code>nuthatch find ") && html.contains("a  b"), "{html}");
        assert!(html.contains(r#" <span class="flag">--long</span></code>"#), "{html}");
    }

    #[test]
    fn markup_in_a_value_stays_text() {
        assert!(!CommandLine::new("find").arg("<script>").render().unwrap().contains("<script>"));
    }
}
