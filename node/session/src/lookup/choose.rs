//! Lookup of items by name or id prefix, and the preview that a command shows unless it is given `--yes`.

use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    command,
    error::CliError,
    terminal::{
        input,
        output::{CommandOutput, print_stderr},
    },
};

/// The shortest prefix that selects an id.
const ID_DIGITS_MIN: usize = 4;
/// The most ids that a message lists.
const LISTED_IDS_MAX: usize = 5;
/// The digits of an id that a message shows.
const ID_DIGITS_SHOWN: usize = 12;

/// Returns the one item with this name, id or id prefix. `kind` is the item's noun in messages, and `list_command` is
/// the command that lists all items.
pub fn choose<'a, T>(
    items: &'a [T],
    wanted: &str,
    kind: &str,
    list_command: &str,
    name: impl Fn(&T) -> &str,
    id: impl Fn(&T) -> String,
) -> Result<&'a T, CliError> {
    // A client chooses its own name, which could be another client's id.
    if let Some(one) = items.iter().find(|item| id(item) == wanted) {
        return Ok(one);
    }
    let is_meant = |item: &&T| name(item) == wanted || wanted.len() >= ID_DIGITS_MIN && id(item).starts_with(wanted);
    let matching: Vec<&T> = items.iter().filter(is_meant).collect();
    match matching.as_slice() {
        [one] => Ok(one),
        [] => Err(CliError::not_found(format!("there is no {kind} {wanted:?}")).hint(format!(
            "Run `{list_command}` to see them all. Give a name, or at least {ID_DIGITS_MIN} digits of an id."
        ))),
        several => {
            let ids: Vec<String> =
                several.iter().take(LISTED_IDS_MAX).map(|item| id(item)[..ID_DIGITS_SHOWN].to_owned()).collect();
            Err(CliError::invalid(format!("{wanted:?} matches {} {kind}s", several.len()))
                .hint(format!("Use one of these ids: {}.", ids.join(", "))))
        }
    }
}

/// The JSON of a preview. Its `acted` replaces a field of that name in `T`.
#[derive(Serialize, JsonSchema)]
pub struct PreviewJson<T> {
    #[serde(flatten)]
    object: T,
    acted: bool,
    would: Vec<String>,
}

/// Returns true if `yes` is set. Otherwise prints a preview of the steps in `steps`.
pub fn proceed_or_preview(output: CommandOutput, yes: bool, steps: &[String], object: impl Serialize) -> bool {
    if yes {
        return true;
    }
    let preview = PreviewJson { object, acted: false, would: steps.to_vec() };
    output.result(preview, || format!("{}\nNothing was changed. Add --yes to do it.", list_steps(steps)));
    false
}

/// Like [`proceed_or_preview`], but asks at a terminal. This suits commands whose input is tedious to type again.
pub fn confirm_or_preview(output: CommandOutput, yes: bool, steps: &[String], object: impl Serialize) -> bool {
    if yes || !input::can_ask(output) {
        return proceed_or_preview(output, yes, steps, object);
    }
    print_stderr(&list_steps(steps));
    let agrees = input::ask_yes_no("Continue?");
    if !agrees {
        print_stderr("Nothing was changed.");
    }
    agrees
}

fn list_steps(steps: &[String]) -> String {
    let lines: Vec<String> = steps.iter().map(|line| format!("  - {line}")).collect();
    format!("This would:\n{}", lines.join("\n"))
}

/// Returns the value of the option `--NOUN`, or else the only name in `names`. The command `create_command` creates an
/// item.
pub async fn named_or_only(
    named: Option<&str>,
    names: impl Future<Output = Result<Vec<String>, CliError>>,
    noun: &str,
    create_command: &str,
) -> Result<String, CliError> {
    if let Some(name) = named {
        return Ok(name.into());
    }
    match &names.await?[..] {
        [only] => Ok(only.clone()),
        [] => Err(CliError::not_found(format!("there is no {noun} yet"))
            .hint(format!("Run {} first.", command!("nuthatch").words(create_command)))),
        several => Err(CliError::usage(format!("there are several {noun}s; choose one with --{noun}: {several:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorCode;

    fn find(wanted: &str) -> Result<&'static str, CliError> {
        const ALL: [(&str, &str); 5] = [
            ("aaaa00000000", "eeee00000000"),
            ("ada", "aaaa00000000"),
            ("bob", "abcd00000000"),
            ("bob", "abce00000000"),
            ("abce", "ffff00000000"),
        ];
        choose(&ALL, wanted, "client", "nuthatch client list", |one| one.0, |one| one.1.into()).map(|one| one.1)
    }

    #[test]
    fn a_preview_never_claims_to_have_acted() {
        let preview = PreviewJson {
            object: std::collections::BTreeMap::from([("acted", true)]),
            acted: false,
            would: vec!["x".into()],
        };
        assert_eq!(serde_json::to_value(preview).unwrap().to_string(), r#"{"acted":false,"would":["x"]}"#);
    }

    #[test]
    fn only_shared_names_are_warned_of() {
        let all = [("ada", "aaaa00000000ff"), ("bob", "abcd00000000ff"), ("bob", "abce00000000ff")];
        let warnings = control::cluster_health::duplicate_name_warnings(
            "domain",
            all.into_iter().map(|(name, id)| (name, id.into())),
            "Use an id.",
        );
        assert_eq!(warnings, ["2 domains are called \"bob\" (abcd00000000, abce00000000). Use an id."]);
    }

    #[test]
    fn no_name_hides_an_id_and_ambiguity_is_refused() {
        assert_eq!(find("ada").unwrap(), "aaaa00000000");
        assert_eq!(find("abcd").unwrap(), "abcd00000000");
        assert_eq!(find("abce").unwrap_err().code, ErrorCode::Invalid);
        assert_eq!(find("aaaa00000000").unwrap(), "aaaa00000000");
        assert_eq!(find("bob").unwrap_err().code, ErrorCode::Invalid);
        assert_eq!(find("abc").unwrap_err().code, ErrorCode::NotFound, "too short to mean an id");
        assert_eq!(find("eve").unwrap_err().code, ErrorCode::NotFound);
    }
}
