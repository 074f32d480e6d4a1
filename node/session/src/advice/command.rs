//! An advised command as a list of words. Its values are quoted for this system, so no caller can forget that.

use std::fmt;

use node_host::text::{self, PathBytes};

use super::{
    INVOCATION,
    invocation::{AdviceScope, ThisInvocation},
    sentences,
};

/// Makes a [`AdvisedCommand`](crate::advice::AdvisedCommand), as in `command!("nuthatch token revoke {} --yes", name)`.
///
/// Each `{}` takes the next value, which the caller does not quote. A value is a [`ShellWord`](crate::advice::ShellWord), or
/// anything that is `Display`.
#[macro_export]
macro_rules! command {
    ($template:literal $(, $value:expr)* $(,)?) => {{
        const _: () = assert!(
            $crate::advice::AdvisedCommand::is_template($template, <[&str]>::len(&[$(stringify!($value)),*])),
            "a command needs one empty pair of braces for each value"
        );
        $crate::advice::AdvisedCommand::from_template($template, &[$($crate::advice::ShellWord::from(&$value)),*])
    }};
}

/// A value in a command, quoted for the shells of this system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShellWord(String);

impl ShellWord {
    /// A path in the form that users type. Unlike `Path::display`, it keeps bytes that are not UTF-8.
    pub fn path(path: &(impl PathBytes + ?Sized)) -> Self {
        Self(text::path_word(path))
    }
}

impl<T: fmt::Display> From<T> for ShellWord {
    fn from(value: T) -> Self {
        Self(text::shell_word(&value.to_string()).into_owned())
    }
}

impl From<&ShellWord> for ShellWord {
    fn from(word: &ShellWord) -> Self {
        word.clone()
    }
}

/// A `nuthatch` command that a message advises. `Display` writes it in backticks.
///
/// It is completed for the reader: it gets `sudo` and those options of this run that it needs too.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct AdvisedCommand {
    /// The program's name and its arguments, with their quotes.
    words: Vec<String>,
    /// None if the command is not completed.
    scope: Option<AdviceScope>,
}

impl AdvisedCommand {
    /// Whether a template has exactly this many `{}`, and no other opening brace.
    #[doc(hidden)]
    pub const fn is_template(template: &str, value_count: usize) -> bool {
        let mut rest = template.as_bytes();
        let mut placeholder_count = 0;
        loop {
            match rest {
                [] => return placeholder_count == value_count,
                [b'{', b'}', after @ ..] => {
                    placeholder_count += 1;
                    rest = after;
                }
                [b'{', ..] => return false,
                [_, after @ ..] => rest = after,
            }
        }
    }

    /// The implementation of `command!`.
    #[doc(hidden)]
    pub fn from_template(template: &str, values: &[ShellWord]) -> Self {
        let mut values = values.iter();
        let mut words = Vec::new();
        for template_word in sentences::split_words(template) {
            let mut word = String::new();
            let mut rest = template_word;
            while let Some((before, after)) = rest.split_once("{}")
                && let Some(ShellWord(value)) = values.next()
            {
                word += before;
                word += value;
                rest = after;
            }
            words.push(word + rest);
        }
        Self { words, scope: Some(AdviceScope::ThisMachine) }
    }

    /// Appends a value.
    pub fn arg(mut self, value: impl Into<ShellWord>) -> Self {
        let ShellWord(word) = value.into();
        self.words.push(word);
        self
    }

    /// Appends several values.
    pub fn args(self, values: impl IntoIterator<Item = impl Into<ShellWord>>) -> Self {
        values.into_iter().fold(self, |command, value| command.arg(value))
    }

    /// Appends words as they are typed, such as `--yes --json`. It adds no quotes.
    pub fn words(mut self, words: &str) -> Self {
        self.words.extend(sentences::split_words(words).into_iter().map(String::from));
        self
    }

    /// Marks it as advice about the fleet. A command for a client is then for another machine, and is not completed.
    pub fn for_fleet(self) -> Self {
        Self { scope: Some(AdviceScope::Fleet), ..self }
    }

    /// Turns the completion off, for a text that is stored, or that is read by a script or on another machine.
    pub fn as_written(self) -> Self {
        Self { scope: None, ..self }
    }

    /// The command line without backticks.
    pub fn line(&self) -> String {
        self.line_for(INVOCATION.get())
    }

    pub(super) fn line_for(&self, invocation: Option<&ThisInvocation>) -> String {
        let completed = invocation.and_then(|invocation| self.complete(invocation));
        completed.unwrap_or_else(|| self.words.join(" "))
    }

    /// The command line with `sudo` and the options of this run, which go before any pipe or redirection. Returns
    /// `None` if the command stays as it is written.
    fn complete(&self, invocation: &ThisInvocation) -> Option<String> {
        let arguments: Vec<&str> = self.words.iter().skip(1).map(String::as_str).collect();
        let terminator = arguments.iter().position(|word| sentences::TERMINATORS.contains(word));
        let (own_arguments, rest) = arguments.split_at(terminator.unwrap_or(arguments.len()));

        let mut line = invocation.complete(self.scope?, own_arguments)?;
        for word in rest {
            line.push(' ');
            line.push_str(word);
        }
        Some(line)
    }
}

impl fmt::Display for AdvisedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.line())
    }
}
