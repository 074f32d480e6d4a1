//! A reader for storage credentials from the files and environment variables of the AWS tools.
//!
//! Invariant: only keys that are written down are used. No metadata service is asked, and no `credential_process` is run.

use std::path::{Path, PathBuf};

use protocol::record::StorageCredential;

use crate::{error::CliError, terminal::input};

/// Looks up an environment variable. An empty one counts as not set.
pub type VariableLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Finds the credential in the order of the AWS tools: flags, key variables, profile variables.
///
/// The shared credentials file is read only if a flag or a variable asks for it: its default profile is often a person's
/// own key, which must not reach the orchestrators by accident.
pub fn find(
    file: Option<&Path>,
    profile: Option<&str>,
    variable: VariableLookup<'_>,
) -> Result<Option<StorageCredential>, CliError> {
    if file.is_none()
        && profile.is_none()
        && let Some(credential) = from_variables(variable)?
    {
        return Ok(Some(credential));
    }
    let exported_profile = variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"));
    let path = if let Some(file) = file {
        file.to_owned()
    } else if let Some(path) = variable("AWS_SHARED_CREDENTIALS_FILE") {
        PathBuf::from(path)
    } else if profile.is_some() || exported_profile.is_some() {
        default_file(variable)?
    } else {
        return Ok(None);
    };

    let text = input::read_file(&path)?;
    input::warn_if_not_private(&path);
    let profiles = parse_profiles(&text);
    // A file with one credential, named on the command line, is meant whatever profile the shell has exported.
    let names_single_credential = file.is_some() && profiles.iter().filter_map(AwsProfile::credential).count() == 1;
    let is_in_file = |name: &str| profiles.iter().any(|profile| profile.name == name);
    let exported_profile = exported_profile.filter(|name| !names_single_credential || is_in_file(name));
    let chosen = choose_profile(&profiles, profile.or(exported_profile.as_deref()));
    chosen.map(Some).map_err(|why| CliError::invalid(format!("{} {why}", path.display())))
}

fn default_file(variable: VariableLookup<'_>) -> Result<PathBuf, CliError> {
    let Some(home) = variable(if cfg!(windows) { "USERPROFILE" } else { "HOME" }) else {
        return Err(
            CliError::usage("cannot find ~/.aws/credentials: HOME is not set").hint("Add --credentials-file FILE.")
        );
    };
    Ok(Path::new(&home).join(".aws/credentials"))
}

/// Reads the credential from the key variables. Returns `None` if neither key is set, and fails if only one is.
fn from_variables(variable: VariableLookup<'_>) -> Result<Option<StorageCredential>, CliError> {
    let value = |name| variable(name).map(|value| unquoted(&value).to_owned());
    match (value("AWS_ACCESS_KEY_ID"), value("AWS_SECRET_ACCESS_KEY")) {
        (Some(access_key), Some(secret_key)) => {
            Ok(Some(StorageCredential { access_key, secret_key, session_token: value("AWS_SESSION_TOKEN") }))
        }
        (None, None) => Ok(None),
        _ => Err(CliError::usage("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set: set both")),
    }
}

/// Returns the credential of the `wanted` profile. Without one, it takes `default`, or else the first profile that has
/// keys. The error is a phrase that follows the file's name.
fn choose_profile(profiles: &[AwsProfile<'_>], wanted: Option<&str>) -> Result<StorageCredential, String> {
    const EXPECTED: &str = "expected lines aws_access_key_id = ... and aws_secret_access_key = ... (single sign-on, roles \
                            and credential_process are not supported)";
    let named = |name| profiles.iter().filter(move |profile| profile.name == name);
    let complete: Vec<_> = profiles.iter().filter_map(|profile| Some((profile.name, profile.credential()?))).collect();
    if let Some(credential) = named(wanted.unwrap_or("default")).find_map(AwsProfile::credential) {
        return Ok(credential);
    }
    match (wanted, complete.first()) {
        (Some(name), _) if named(name).next().is_some() => {
            Err(format!("does not hold a credential in the profile {name:?}: {EXPECTED}"))
        }
        (_, None) => Err(format!("does not hold a credential: {EXPECTED}")),
        (Some(name), Some(_)) => {
            let names: Vec<&str> = complete.iter().map(|(name, _)| *name).collect();
            Err(format!("has no profile {name:?}: choose one of {names:?} with --profile"))
        }
        (None, Some((name, credential))) => {
            if complete.len() > 1 {
                tracing::warn!("there is no default profile with keys, so {name:?} is used; choose with --profile");
            }
            Ok(credential.clone())
        }
    }
}

/// One section of a credentials file.
struct AwsProfile<'a> {
    name: &'a str,
    values: Vec<(&'a str, &'a str)>,
}

impl AwsProfile<'_> {
    fn credential(&self) -> Option<StorageCredential> {
        let value = |key: &str| {
            let pair = self.values.iter().find(|(name, value)| name.eq_ignore_ascii_case(key) && !value.is_empty());
            pair.map(|(_, value)| (*value).to_owned())
        };
        Some(StorageCredential {
            access_key: value("aws_access_key_id")?,
            secret_key: value("aws_secret_access_key")?,
            session_token: value("aws_session_token"),
        })
    }
}

/// Splits a file into its profiles. Lines above the first heading, as in a file of shell variables, are the default.
fn parse_profiles(text: &str) -> Vec<AwsProfile<'_>> {
    let mut sections = vec![AwsProfile { name: "default", values: Vec::new() }];
    for line in text.lines().map(str::trim) {
        if let Some((heading, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            // In ~/.aws/config a heading is `[profile NAME]`.
            let name = unquoted(heading.trim().trim_start_matches("profile "));
            sections.push(AwsProfile { name, values: Vec::new() });
        } else if let Some(((key, value), profile)) = line.split_once('=').zip(sections.last_mut()) {
            profile.values.push((key.trim_start_matches("export ").trim(), unquoted(value)));
        }
    }
    sections
}

/// Removes the quotes around a value, and a comment after it.
fn unquoted(value: &str) -> &str {
    let value = value.trim();
    let quoted = ['"', '\''].into_iter().find_map(|quote| Some(value.strip_prefix(quote)?.split_once(quote)?.0));
    let comment = [" #", " ;", "\t#", "\t;"].into_iter().filter_map(|start| value.find(start)).min();
    quoted.unwrap_or_else(|| value[..comment.unwrap_or(value.len())].trim_end())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    const TWO: &str = "[work]\naws_access_key_id = W\naws_secret_access_key = S\n\n\
                       [default]\naws_access_key_id = A\naws_secret_access_key = S\n";

    /// Finds a credential with these variables. The file is named by flag, or is the shared one in the home directory.
    fn found(
        text: &str,
        is_named: bool,
        profile: Option<&str>,
        variables: &[(&str, &str)],
    ) -> Result<Option<StorageCredential>, String> {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join(".aws/credentials");
        std::fs::create_dir(path.parent().unwrap()).unwrap();
        std::fs::File::create(&path).unwrap().write_all(text.as_bytes()).unwrap();
        let variable = |name: &str| match name {
            "HOME" => home.path().to_str().map(str::to_owned),
            _ => variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()),
        };
        find(is_named.then_some(&path), profile, &variable).map_err(|trouble| trouble.message)
    }

    fn key(access_key: &str) -> Result<Option<StorageCredential>, String> {
        Ok(Some(StorageCredential::new(access_key, "S")))
    }

    #[test]
    fn files_are_read_in_their_usual_spellings() {
        for text in [
            TWO,
            "\u{feff}[default]\r\naws_access_key_id = \"A\"\r\naws_secret_access_key = 'S' # rotated\r\n",
            "export AWS_ACCESS_KEY_ID=A\nexport AWS_SECRET_ACCESS_KEY=S\n",
            "[profile only]\n# aws_access_key_id = old\naws_access_key_id = A ; new\naws_secret_access_key = S\n",
            // Neither a key nor a token of another profile is used.
            "[half]\naws_access_key_id = X\n[whole]\naws_access_key_id = A\naws_secret_access_key = S\n[more]\naws_session_token = T\n",
        ] {
            assert_eq!(found(text, true, None, &[]), key("A"), "{text}");
        }
        let text = "aws_access_key_id=A\naws_secret_access_key=S=#\naws_session_token=T";
        let temporary = found(text, true, None, &[]).unwrap().unwrap();
        assert_eq!((temporary.secret_key.as_str(), temporary.session_token.as_deref()), ("S=#", Some("T")));
    }

    #[test]
    fn flags_win_over_key_variables_and_those_over_profile_variables() {
        let all = [("AWS_PROFILE", "work"), ("AWS_ACCESS_KEY_ID", "E"), ("AWS_SECRET_ACCESS_KEY", "S")];
        assert_eq!(found(TWO, false, Some("default"), &all), key("A"));
        assert_eq!(found(TWO, true, None, &all), key("W"));
        assert_eq!(found(TWO, false, None, &all), key("E"));
        assert_eq!(found(TWO, false, None, &all[..1]), key("W"));
        assert_eq!(found(TWO, false, None, &[]), Ok(None), "the shared file is not read unasked");
        assert_eq!(found("aws_access_key_id=A\naws_secret_access_key=S", true, None, &all), key("A"));
    }

    #[test]
    fn a_missing_credential_is_refused_with_the_cause() {
        for nothing in ["", "[default]\naws_access_key_id = A\n", "aws_access_key_id =\naws_secret_access_key = S\n"] {
            assert!(found(nothing, true, None, &[]).unwrap_err().contains("does not hold a credential"));
        }
        assert!(found(TWO, true, Some("home"), &[]).unwrap_err().contains(r#"["work", "default"]"#));
        assert!(found(TWO, true, None, &[("AWS_PROFILE", "home")]).unwrap_err().contains("no profile \"home\""));
        assert!(found("[sso]\nsso_session = x", true, Some("sso"), &[]).unwrap_err().contains("single sign-on"));
        assert!(found(TWO, false, None, &[("AWS_ACCESS_KEY_ID", "E")]).unwrap_err().contains("set both"));
    }
}
