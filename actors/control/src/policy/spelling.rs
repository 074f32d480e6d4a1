//! Converts policy values from everyday spellings to the form that is signed.
//!
//! Clients parse policy text themselves and ignore a setting that they cannot read. A value is therefore stored in a form
//! that every client reads, and the parsers in `values` accept nothing else. The field table names a converter from
//! this module for each field; [`super::PolicyField::normalize`] calls it only for text that is not in the stored form already.

use protocol::format::guest;

use super::{systems, values};
pub use crate::schedule::spelling::{schedule, window};
use crate::units;

/// Words for "no limit" or "not set".
const NONE: [&str; 5] = ["none", "unlimited", "off", "no", "never"];

fn is_none(text: &str) -> bool {
    NONE.iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// The default converter: keywords in any letter case.
pub fn keyword(text: &str) -> Result<String, String> {
    Ok(text.to_lowercase())
}

pub fn switch(text: &str) -> Result<String, String> {
    units::parse_switch(text).map(|is_on| is_on.to_string())
}

/// Converts a duration. A single word is taken for a keyword of the field, such as `never`.
pub fn duration(text: &str) -> Result<String, String> {
    if text.chars().all(char::is_alphabetic) {
        keyword(text)
    } else {
        units::parse_duration(text).map(units::duration_text)
    }
}

pub fn keep_duration(text: &str) -> Result<String, String> {
    values::refuse_minutes(text)?;
    duration(text)
}

pub fn size_or_none(text: &str) -> Result<String, String> {
    if is_none(text) { Ok("none".into()) } else { units::parse_size(text).map(units::size_text) }
}

/// Converts `[WINDOW] RATE`.
pub fn bandwidth(text: &str) -> Result<String, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    // The unit may be several words, as in `10 MB per second`.
    let starts_rate = |word: &&str| is_none(word) || word.starts_with(|c: char| c.is_ascii_digit() || c == '.');
    let (hours, rate) = words.split_at(words.iter().rposition(starts_rate).unwrap_or(0));
    let rate = match rate.join(" ") {
        rate if is_none(&rate) => "none".into(),
        rate if rate.contains(':') => return Err("the rate comes last: write 08:00-18:00 1MB".into()),
        rate => units::size_text(units::parse_rate(&rate)?),
    };
    if hours.is_empty() { Ok(rate) } else { Ok(format!("{} {rate}", window(&hours.join(" "))?)) }
}

/// Removes trailing and doubled slashes and `.` from an absolute path, which may be a Windows path.
pub fn path(text: &str) -> Result<String, String> {
    if text.starts_with(['~', '$']) {
        return Err("a policy does not expand ~ or variables: write an absolute path like /home/ada".into());
    }
    if text.starts_with('%') {
        return Err(r"a policy does not expand variables: write an absolute path like C:\Users\*\Documents".into());
    }
    if let Some(name) = text.strip_prefix(guest::PREFIX) {
        let is_name = name == guest::ALL || !name.is_empty() && !name.contains(['/', '*']);
        return if is_name { Ok(format!("/{text}")) } else { Err("write vm:NAME for a guest, or vm:* for all".into()) };
    }
    let text = systems::windows_path(text).unwrap_or_else(|| text.into());
    let names: Vec<&str> = text.split('/').filter(|name| !["", "."].contains(name)).collect();
    if text.starts_with('/') && !names.contains(&"..") {
        Ok(format!("/{}", names.join("/")))
    } else {
        Err(r"write an absolute path: it begins with a slash or a drive such as C:\, and has no .. in it".into())
    }
}

pub fn path_or_none(text: &str) -> Result<String, String> {
    if is_none(text) { Ok("none".into()) } else { path(text) }
}

/// Converts `30 %`, or a keyword.
pub fn percent(text: &str) -> Result<String, String> {
    keyword(&text.strip_suffix('%').map_or_else(|| text.into(), |number| format!("{}%", number.trim_end())))
}

/// Drops a leading `v`, and completes `1.2` to `1.2.0`. Other text is left for the parser to refuse.
pub fn version(text: &str) -> Result<String, String> {
    if is_none(text) {
        return Ok("none".into());
    }
    let number = text.trim_start_matches(['v', 'V']);
    let with_patch = format!("{number}.0");
    let lacks_patch = values::version(number).is_err() && values::version(&with_patch).is_ok();
    Ok(if lacks_patch { with_patch } else { number.into() })
}

/// Converts `VERSION [PERCENT]`.
pub fn rollout(text: &str) -> Result<String, String> {
    match text.split_once(char::is_whitespace) {
        Some((number, share)) => Ok(format!("{} {}", version(number)?, percent(share.trim())?)),
        None => version(text),
    }
}

/// Lowers the case of a URL's scheme, but not of its path.
pub fn address(text: &str) -> Result<String, String> {
    match text.split_once("://") {
        Some((scheme, rest)) => Ok(format!("{}://{rest}", scheme.to_lowercase())),
        None => keyword(text),
    }
}
