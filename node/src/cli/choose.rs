//! What a person means by a name, or by the first digits of an id; and what happens
//! before something is taken away.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::{
    error::CliError,
    terminal::{
        input,
        output::{Output, say},
    },
};

/// Digits that are enough to mean an id.
const DIGITS_MIN: usize = 4;
/// The most ids that a message lists, and the most shared names that are reported.
const LISTED_MAX: usize = 5;
/// The digits of an id that a message shows.
const DIGITS_SHOWN: usize = 12;

/// The one item with this name, this id, or an id that begins so. `kind` is what a
/// person calls it, `list` the command that shows all.
pub fn choose<'a, T>(
    items: &'a [T],
    wanted: &str,
    kind: &str,
    list: &str,
    name: impl Fn(&T) -> &str,
    id: impl Fn(&T) -> String,
) -> Result<&'a T, CliError> {
    // A client says itself what it is called: that may be another's id.
    if let Some(one) = items.iter().find(|item| id(item) == wanted) {
        return Ok(one);
    }
    let is_meant = |item: &&T| name(item) == wanted || wanted.len() >= DIGITS_MIN && id(item).starts_with(wanted);
    let found: Vec<&T> = items.iter().filter(is_meant).collect();
    match found.as_slice() {
        [one] => Ok(one),
        [] => Err(CliError::not_found(format!("there is no {kind} {wanted:?}")).hint(format!(
            "`{list}` shows those that there are. Give a name, or {DIGITS_MIN} or more digits of an id."
        ))),
        several => {
            let ids: Vec<String> =
                several.iter().take(LISTED_MAX).map(|item| id(item)[..DIGITS_SHOWN].to_owned()).collect();
            Err(CliError::invalid(format!("{wanted:?} means {} {kind}s", several.len()))
                .hint(format!("Say which by its id: {}.", ids.join(", "))))
        }
    }
}

/// Returns a warning for each name that several of these have. Each item is a name and an id.
pub fn shared_names<'a>(kind: &str, items: impl Iterator<Item = (&'a str, String)>, advice: &str) -> Vec<String> {
    let mut by_name: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    items.for_each(|(name, id)| by_name.entry(name).or_default().push(id));
    let warning = |(name, ids): (&str, Vec<String>)| {
        let shown: Vec<&str> = ids.iter().take(LISTED_MAX).map(|id| &id[..DIGITS_SHOWN]).collect();
        format!("{} {kind}s are called {name:?} ({}). {advice}", ids.len(), shown.join(", "))
    };
    by_name.into_iter().filter(|(_, ids)| ids.len() > 1).take(LISTED_MAX).map(warning).collect()
}

/// Shows what would be done instead of doing it. True if it is to be done.
pub fn decided(output: Output, yes: bool, would: &[String], mut object: Value) -> bool {
    if yes {
        return true;
    }
    object["acted"] = false.into();
    object["would"] = json!(would);
    output.result(object, || format!("{}\nNothing was changed. Add --yes to do it.", listed(would)));
    false
}

/// The same where beginning again would be much to type: a person at a terminal is asked.
pub fn confirmed(output: Output, yes: bool, would: &[String], object: Value) -> bool {
    if yes || !input::can_ask(output) {
        return decided(output, yes, would, object);
    }
    say(&listed(would));
    let agrees = input::agrees("Do it?");
    if !agrees {
        say("Nothing was changed.");
    }
    agrees
}

fn listed(would: &[String]) -> String {
    let lines: Vec<String> = would.iter().map(|line| format!("  - {line}")).collect();
    format!("This would:\n{}", lines.join("\n"))
}

/// What was named by the option `--what`, or else the only one of `all`. The command `make` makes one.
pub async fn named_or_only(
    named: Option<&str>,
    all: impl Future<Output = Result<Vec<String>, CliError>>,
    what: &str,
    make: &str,
) -> Result<String, CliError> {
    if let Some(name) = named {
        return Ok(name.into());
    }
    match &all.await?[..] {
        [only] => Ok(only.clone()),
        [] => Err(CliError::not_found(format!("there is no {what} yet")).hint(format!("First: nuthatch {make}"))),
        several => Err(CliError::usage(format!("say with --{what} which is meant: {several:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn only_shared_names_are_warned_of() {
        let all = [("ada", "aaaa00000000ff"), ("bob", "abcd00000000ff"), ("bob", "abce00000000ff")];
        let warnings = shared_names("domain", all.into_iter().map(|(name, id)| (name, id.into())), "Use an id.");
        assert_eq!(warnings, ["2 domains are called \"bob\" (abcd00000000, abce00000000). Use an id."]);
    }

    #[test]
    fn no_name_hides_an_id_and_doubt_is_refused() {
        assert_eq!(find("ada").unwrap(), "aaaa00000000");
        assert_eq!(find("abcd").unwrap(), "abcd00000000");
        assert_eq!(find("abce").unwrap_err().code, "invalid");
        assert_eq!(find("aaaa00000000").unwrap(), "aaaa00000000");
        assert_eq!(find("bob").unwrap_err().code, "invalid");
        assert_eq!(find("abc").unwrap_err().code, "not_found", "too short to mean an id");
        assert_eq!(find("eve").unwrap_err().code, "not_found");
    }
}
