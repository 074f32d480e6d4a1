//! Expands the shell spellings `~/`, `$HOME`, `./` and `../` at the start of a command-line pattern.
//!
//! The shell does not expand them in a quoted argument or in an exclude file, and as literal text they would match
//! nothing.

use std::collections::BTreeSet;

use control::policy::{JobKey, PolicyField};
use node_host::os;
use protocol::{
    path::{Path, PathBuf, from_host, to_host},
    record::{Layer, Value},
    system::System,
};
use repo::{Misspelling, escape_pattern};

use crate::error::CliError;

/// Expands patterns. `roots` are the absolute paths that the command works on: its sources, or its target.
pub fn expand(patterns: &[String], roots: &[&Path]) -> Result<Vec<String>, CliError> {
    let home = os::home_dir().map(|home| from_host(&home));
    let shell =
        ShellContext { home, working_directory: std::env::current_dir().ok().map(|directory| from_host(&directory)) };
    let refuse = |pattern: &str, reason| CliError::usage(format!("the pattern {pattern:?} cannot be used: {reason}"));
    let expand = |pattern: &str| shell.expand(&with_slashes(pattern, System::CURRENT), roots);
    patterns.iter().map(|pattern| expand(pattern).map_err(|reason| refuse(pattern, reason))).collect()
}

/// Converts a pattern in Windows notation: any that is typed on Windows, and elsewhere one that starts with a drive.
/// Its backslashes separate names and escape nothing.
pub fn with_slashes(pattern: &str, system: System) -> String {
    let body = pattern.trim_start_matches('!');
    let has_drive = matches!(body.as_bytes(), [letter, b':', b'\\' | b'/', ..] if letter.is_ascii_alphabetic());
    if !has_drive && system != System::Windows {
        return pattern.into();
    }
    control::policy::windows_pattern(pattern).unwrap_or_else(|| pattern.replace('\\', "/"))
}

/// Refuses new patterns of a policy that use these spellings. A policy applies to many machines and users, so
/// it has no working directory or home directory.
pub fn check_policy(layer: &Layer, before: Option<&Layer>) -> Result<(), String> {
    let existing = before.map(policy_patterns).unwrap_or_default();
    let is_shell_path = |(_, text): &&(&str, &str)| Misspelling::of(text) == Some(Misspelling::ShellPath);
    match policy_patterns(layer).difference(&existing).find(is_shell_path) {
        None => Ok(()),
        Some((key, text)) => Err(format!(
            "{}{} cannot be {text:?}: a policy has no working directory or home directory. Write an absolute \
             path, such as /home/*/Downloads",
            JobKey::label(key),
            JobKey::field_of(key)
        )),
    }
}

/// The patterns that a layer adds, each after the key of its setting.
fn policy_patterns(layer: &Layer) -> BTreeSet<(&str, &str)> {
    let mut patterns = BTreeSet::new();
    for (field, setting) in [&layer.settings].into_iter().chain(layer.paths.values()).flatten() {
        if let Value::List { add, .. } = &setting.value
            && PolicyField::has_patterns(JobKey::field_of(field))
        {
            patterns.extend(add.iter().map(|text| (field.as_str(), text.as_str())));
        }
    }
    patterns
}

struct ShellContext {
    home: Option<PathBuf>,
    /// The working directory, with symbolic links resolved.
    working_directory: Option<PathBuf>,
}

impl ShellContext {
    /// Makes a pattern absolute if it starts at the home directory, the working directory or `/`, and resolves its `.`
    /// and `..`. A leading `!` and a final slash are kept. Any other pattern is returned as it is.
    fn expand(&self, pattern: &str, roots: &[&Path]) -> Result<String, &'static str> {
        let (sign, body) = pattern.strip_prefix('!').map_or(("", pattern), |body| ("!", body));
        let (first, rest) = body.split_once('/').unwrap_or((body, ""));
        let has_slash = first.len() < body.len();
        let (base, rest) = match first {
            // `~` alone stays a file name.
            "~" | "$HOME" | "${HOME}" if has_slash || first != "~" => {
                let home = self.home.clone().filter(|home| home.is_absolute());
                (home.ok_or("HOME is not set to an absolute path; write the full path")?, rest)
            }
            "." | ".." if has_slash => self.resolve_relative(body, roots)?,
            "" if has_slash => ("/".into(), rest),
            _ => return Ok(pattern.into()),
        };
        let base: PathBuf = base.components().collect();
        let base = escape_pattern(base.to_str().ok_or("the directory that it starts at is not valid UTF-8")?);
        let mut names = Vec::new();
        for name in base.split('/').chain(rest.split('/')) {
            match name {
                // `$dir/name` gives a double slash if the variable ends with a slash.
                "" | "." => {}
                ".." => _ = names.pop(),
                _ => names.push(name),
            }
        }
        let end = if body.ends_with('/') && !names.is_empty() { "/" } else { "" };
        Ok(format!("{sign}/{}{end}", names.join("/")))
    }

    /// Splits `./rest` or `../rest` into a directory and the rest. The directory is relative to the working directory,
    /// except that `./rest` is relative to the roots if it would otherwise be outside all of them.
    fn resolve_relative<'a>(&self, body: &'a str, roots: &[&Path]) -> Result<(PathBuf, &'a str), &'static str> {
        let mut base = self.working_directory.clone().ok_or("the working directory is unknown; write the full path")?;
        let mut rest = body;
        let mut has_parent_step = false;
        while let Some((dots @ ("." | ".."), after)) = rest.split_once('/') {
            if dots == ".." {
                base.pop();
                has_parent_step = true;
            }
            rest = after;
        }
        let starts_with_wildcard = rest.split('/').next().is_some_and(|name| name.contains(['*', '?', '[', '{']));
        for root in roots {
            if base.join(rest).starts_with(root) || starts_with_wildcard && root.starts_with(&base) {
                return Ok((base, rest));
            }
            let real = os::canonical(&to_host(root)).ok().map(|real| from_host(&real));
            if let Some(below) = real.and_then(|real| base.strip_prefix(real).ok()) {
                return Ok((root.join(below), rest));
            }
        }
        Ok((if has_parent_step { base } else { "/".into() }, rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backslashes_separate_names_on_windows_and_after_a_drive() {
        for (typed, on_linux, on_windows) in [
            (r"!c:\Users\*\tmp\", "!/C:/Users/*/tmp/", "!/C:/Users/*/tmp/"),
            (r".\build\*.o", r".\build\*.o", "./build/*.o"),
            (r"\\nas\home\a", r"\\nas\home\a", "/UNC:/nas/home/a"),
        ] {
            assert_eq!(with_slashes(typed, System::Linux), on_linux);
            assert_eq!(with_slashes(typed, System::Windows), on_windows);
        }
    }

    #[test]
    fn shell_spellings_become_rooted_patterns() {
        let shell = ShellContext { home: Some("/home/ann [1]/".into()), working_directory: Some("/srv/here".into()) };
        for (pattern, root, expected) in [
            ("~/Downloads", "/home", "/home/ann\\ \\[1\\]/Downloads"),
            ("!$HOME/a/", "/home", "!/home/ann\\ \\[1\\]/a/"),
            ("${HOME}", "/home", "/home/ann\\ \\[1\\]"),
            ("./tmp", "/srv", "/srv/here/tmp"),
            ("./data/tmp", "/srv/here/data", "/srv/here/data/tmp"),
            ("./*/tmp", "/srv/here/data", "/srv/here/*/tmp"),
            ("./tmp", "/elsewhere", "/tmp"),
            ("../other/*.o", "/elsewhere", "/srv/other/*.o"),
            ("/d//./e/../private", "/d", "/d/private"),
            ("~", "/d", "~"),
            ("~$*", "/d", "~$*"),
            ("$RECYCLE.BIN/", "/d", "$RECYCLE.BIN/"),
        ] {
            assert_eq!(shell.expand(pattern, &[root.as_ref()]).as_deref(), Ok(expected), "{pattern}");
        }
        assert!(ShellContext { home: None, ..shell }.expand("~/a", &[]).unwrap_err().contains("HOME"));
    }
}
