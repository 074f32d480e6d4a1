//! Repairs or explains what the shells of Windows do to paths in arguments.

use std::ffi::OsString;

use control::policy::unexpanded_variable;
use node_host::text::escape_controls;

use crate::error::CliError;

/// Undoes the escape in `"C:\My Files\"`, which reaches a program as `C:\My Files"`. PowerShell completes folders so.
///
/// If more followed on the line, it has become a part of the same argument with its quoting inverted. That is refused.
pub fn repair_quotes(args: &mut [OsString]) -> Result<(), CliError> {
    for arg in args.iter_mut().take_while(|arg| *arg != "--") {
        let Some((path, rest)) = arg.to_str().and_then(split_at_escaped_quote) else { continue };
        if !rest.is_empty() {
            return Err(CliError::usage(format!("the quoted path {}\\ ends with a backslash", escape_controls(path)))
                .hint("Remove that backslash. Windows takes it for an escape of the closing quotation mark."));
        }
        *arg = format!("{path}\\").into();
    }
    Ok(())
}

/// Splits an argument at a quotation mark that should have ended a path.
fn split_at_escaped_quote(arg: &str) -> Option<(&str, &str)> {
    let (path, rest) = arg.split_once('"')?;
    let is_path = path.split(' ').next().is_some_and(|start| start.contains('\\'));
    let ends_word = rest.is_empty() || rest.starts_with(' ');
    (is_path && ends_word).then_some((path, rest))
}

/// Removes the quotation marks that Explorer's "Copy as path" adds. No Windows name can contain one.
pub fn unquoted(path: &str) -> &str {
    path.trim_end().strip_prefix('"').and_then(|inner| inner.strip_suffix('"')).unwrap_or(path)
}

/// Replaces a leading `~`, which these shells leave as it is, also in `SNAPSHOT:~\PATH`.
pub fn with_home(arg: &str, home: &str) -> Option<String> {
    let (before, rest) = match arg.split_once(":~") {
        Some((snapshot, rest)) if !snapshot.contains([':', '\\', '/']) => (format!("{snapshot}:"), rest),
        _ => (String::new(), arg.strip_prefix('~')?),
    };
    (rest.is_empty() || rest.starts_with(['\\', '/'])).then(|| format!("{before}{home}{rest}"))
}

/// The warning for a path with a `%VARIABLE%`, which only `cmd` expands.
pub fn variable_warning(path: &str) -> Option<String> {
    let name = unexpanded_variable(path)?;
    Some(format!(
        "Warning: %{name}% was not expanded, so it is taken as a name. Write the path in full, or use $env:{name} in \
         PowerShell."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backslash_before_the_last_quote_is_restored_and_an_earlier_one_is_explained() {
        let mut args = ["ls", r#".\My Files""#, r#"say "hi""#, "--", r#"C:\a""#].map(OsString::from);
        repair_quotes(&mut args).unwrap();
        assert_eq!(args, ["ls", r".\My Files\", r#"say "hi""#, "--", r#"C:\a""#]);
        let refusal = repair_quotes(&mut [r#"latest:C:\My Files" C:\Restored"#.into()]).unwrap_err();
        assert!(refusal.message.contains("ends with a backslash"), "{refusal}");
    }

    #[test]
    fn only_enclosing_quotes_are_removed() {
        assert_eq!([r#""C:\a b" "#, r#"C:\a""#, "\""].map(unquoted), [r"C:\a b", r#"C:\a""#, "\""]);
    }

    #[test]
    fn a_tilde_means_the_profile_only_as_the_first_name() {
        let expand = |arg| with_home(arg, r"C:\Users\ada");
        assert_eq!(expand(r"latest~1:~\Desktop").unwrap(), r"latest~1:C:\Users\ada\Desktop");
        assert_eq!(expand("~").unwrap(), r"C:\Users\ada");
        assert_eq!(["latest~1", "~$draft.docx", r"latest:C:\a:~\b"].map(expand), [None, None, None]);
    }

    #[test]
    fn variables_are_told_from_other_percent_signs() {
        assert!(variable_warning(r"latest:%USERPROFILE%\Desktop").unwrap().contains("$env:USERPROFILE"));
        assert_eq!([r"C:\a%20b%20c", "%Y%m%d", r"C:\100%\50%"].map(variable_warning), [None, None, None]);
    }
}
