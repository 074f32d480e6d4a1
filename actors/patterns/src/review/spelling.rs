//! Recognises the spellings of shells and of other backup programs, which are valid patterns that match nothing.

/// The styles and the rule prefixes of Borg's pattern files.
const BORG_PREFIXES: [&str; 7] = ["fm:", "pf:", "pp:", "re:", "sh:", "+ ", "- "];

/// A spelling that means something else in other programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Misspelling {
    /// It starts with `./`, `../`, `~/` or `$HOME`. Commands expand these before they compile a pattern.
    ShellPath,
    /// It has a variable such as `%TEMP%` or `${DATA}`.
    Variable,
    /// It starts as a line of Borg does, such as `sh:` or `re:`.
    BorgPrefix,
    /// It starts with a blank, which restic and Borg drop.
    Indented,
    /// It separates directories with backslashes.
    Backslash,
    /// It lists several patterns.
    List,
}

impl Misspelling {
    /// The first misspelling that a pattern seems to have.
    pub fn of(pattern: &str) -> Option<Self> {
        let body = pattern.strip_prefix('!').unwrap_or(pattern);
        let first_name = body.split('/').next().unwrap_or_default();
        if matches!(first_name, "." | ".." | "$HOME" | "${HOME}") || body.starts_with("~/") {
            Some(Self::ShellPath)
        } else if unexpanded_variable(body).is_some() || has_shell_variable(body) {
            Some(Self::Variable)
        } else if BORG_PREFIXES.iter().any(|prefix| body.starts_with(prefix)) {
            Some(Self::BorgPrefix)
        } else if body.starts_with([' ', '\t']) && !body.trim_start().starts_with('#') {
            Some(Self::Indented)
        } else if has_backslash_separator(body) {
            Some(Self::Backslash)
        } else {
            (body.contains([',', ';']) && !body.contains('{')).then_some(Self::List)
        }
    }

    /// Whether no real name is likely to be spelled like this. Many names have a comma.
    pub(super) fn is_certain(self) -> bool {
        self != Self::List
    }

    /// The cause and the correction, as sentences that follow a colon.
    pub fn advice(self) -> &'static str {
        match self {
            Self::ShellPath => "only commands expand ./, ~/ and $HOME. Write /NAME for an entry of this directory.",
            Self::Variable => {
                "a pattern does not expand variables. Write the path in full, with * for the name of each user."
            }
            Self::BorgPrefix => "the prefixes of Borg have no meaning here. Rewrite it in gitignore syntax.",
            Self::Indented => "the blanks at its start are part of the name. Remove them.",
            Self::Backslash => "a backslash escapes the next character. Separate directories with /.",
            Self::List => "it is one item, because commas and semicolons separate nothing. Give each one separately.",
        }
    }
}

/// Returns the name of a `%VARIABLE%` that takes the place of a whole name in a path.
pub fn unexpanded_variable(path: &str) -> Option<&str> {
    let is_variable = |name: &&str| {
        name.starts_with(|first: char| first.is_ascii_alphabetic())
            && name.chars().all(|character| character.is_ascii_alphanumeric() || "_()".contains(character))
    };
    path.split(['\\', '/', ':', '=']).filter_map(|name| name.strip_prefix('%')?.strip_suffix('%')).find(is_variable)
}

/// Detects `${NAME}`, and `$NAME` in place of a directory. Windows has real names such as `$MFT` and `$RECYCLE.BIN`.
fn has_shell_variable(pattern: &str) -> bool {
    let is_variable = |name: &str| !name.is_empty() && name.chars().all(|it| it.is_ascii_uppercase() || it == '_');
    let braced = pattern.split("${").skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
    let directories = pattern.trim_end_matches('/').rsplit('/').skip(1).filter_map(|name| name.strip_prefix('$'));
    braced.chain(directories).any(is_variable)
}

fn has_backslash_separator(pattern: &str) -> bool {
    // The patterns that Nuthatch suggests are absolute paths, in which asterisks are escaped.
    let starts_name = |next: char| next.is_alphanumeric() || next == '_' || next == '*' && !pattern.starts_with('/');
    let mut letters = pattern.chars();
    while let Some(letter) = letters.next() {
        if letter == '\\' && letters.next().is_some_and(starts_name) {
            return true;
        }
    }
    false
}
