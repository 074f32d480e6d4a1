//! What a person means by a name, or by the first digits of an id; and what happens
//! before something is taken away.

use serde_json::{Value, json};

use super::{
    input,
    output::{Output, say},
    trouble::Trouble,
};

/// Digits that are enough to mean an id.
const DIGITS_MIN: usize = 4;

/// The one item with this name, this id, or an id that begins so. `kind` is what a
/// person calls it, `list` the command that shows all.
pub fn choose<'a, T>(
    items: &'a [T],
    wanted: &str,
    kind: &str,
    list: &str,
    name: impl Fn(&T) -> &str,
    id: impl Fn(&T) -> String,
) -> Result<&'a T, Trouble> {
    // A client says itself what it is called: that may be another's id.
    if let Some(one) = items.iter().find(|item| id(item) == wanted) {
        return Ok(one);
    }
    let is_meant = |item: &&T| name(item) == wanted || wanted.len() >= DIGITS_MIN && id(item).starts_with(wanted);
    let found: Vec<&T> = items.iter().filter(is_meant).collect();
    match found.as_slice() {
        [one] => Ok(one),
        [] => Err(Trouble::not_found(format!("there is no {kind} {wanted:?}")).hint(format!(
            "`{list}` shows those that there are. Give a name, or {DIGITS_MIN} or more digits of an id."
        ))),
        several => {
            let ids: Vec<String> = several.iter().take(5).map(|item| id(item)[..12].to_owned()).collect();
            Err(Trouble::invalid(format!("{wanted:?} means {} {kind}s", several.len()))
                .hint(format!("Say which by its id: {}.", ids.join(", "))))
        }
    }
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
    all: impl Future<Output = Result<Vec<String>, Trouble>>,
    what: &str,
    make: &str,
) -> Result<String, Trouble> {
    if let Some(name) = named {
        return Ok(name.into());
    }
    match &all.await?[..] {
        [only] => Ok(only.clone()),
        [] => Err(Trouble::not_found(format!("there is no {what} yet")).hint(format!("First: nuthatch {make}"))),
        several => Err(Trouble::usage(format!("say with --{what} which is meant: {several:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(wanted: &str) -> Result<&'static str, Trouble> {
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
