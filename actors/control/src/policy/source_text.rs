//! Compares sources by their text, in which only the wildcard `*` is evaluated.

use protocol::system::System;

use super::values::has_wildcard;

/// The pattern that excludes a source. Its wildcards stay.
pub(super) fn pattern_for_source(source: &str) -> String {
    let mut pattern = String::new();
    for letter in source.chars() {
        if r"\{} ".contains(letter) {
            pattern.push('\\');
        }
        pattern.push(letter);
    }
    pattern
}

/// Whether a source is certain to contain all of `path`, which may have wildcards too.
pub(super) fn covers(source: &str, path: &str, system: System) -> bool {
    let [source, path] =
        [source, path].map(|text| if system.ignores_case() { text.to_lowercase() } else { text.into() });
    let mut names = path.split_terminator('/');
    source.split_terminator('/').all(|wanted| names.next().is_some_and(|name| covers_name(wanted, name)))
}

/// Whether one component of a source is certain to match `name`. Only `*` is evaluated. A name with wildcards of its
/// own is covered only by the same text, or by a lone `*`.
fn covers_name(pattern: &str, name: &str) -> bool {
    if pattern == name || pattern == "*" {
        return true;
    }
    if has_wildcard(name) {
        return false;
    }
    let Some((prefix, later)) = pattern.split_once('*') else { return false };
    let (middle, suffix) = later.rsplit_once('*').unwrap_or(("", later));
    let Some(inner) = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix)) else { return false };
    middle.split('*').try_fold(inner, |rest, part| rest.split_once(part).map(|(_, after)| after)).is_some()
}
