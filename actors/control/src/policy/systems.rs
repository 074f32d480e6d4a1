//! The parts of a policy that depend on a client's operating system: defaults, sources and the spelling of paths.
//!
//! The system never selects a layer, because a client could lie about it. It only changes how the client reads the
//! layers that an admin has given to it.

use protocol::{
    path::{self, Path},
    system::System,
};

use super::{PolicyField, exclusions};

/// Directories that macOS lacks, or keeps empty.
const LINUX_DIRECTORIES: &[&str] = &["/boot", "/home", "/media", "/mnt", "/root", "/srv"];
const MACOS_DIRECTORIES: &[&str] = &["/Applications", "/Library", "/Users", "/Volumes"];

impl PolicyField {
    /// The value on this system if no layer sets it.
    pub fn default_on(&self, system: System) -> &'static [&'static str] {
        match (system, self.name) {
            (System::Windows, "sources") => &["/C:/Users"],
            (System::Windows, "exclude") => exclusions::WINDOWS,
            (System::MacOs, "fs_snapshot") => &["off"],
            (System::MacOs, "sources") => &["/Users"],
            (System::MacOs, "exclude") => exclusions::MACOS,
            _ => self.default,
        }
    }
}

/// Whether a stored path or pattern begins with a drive or a network share.
pub(super) fn is_windows(text: &str) -> bool {
    path::is_windows(Path::new(text))
}

/// Divides the sources of one setting into those for this system and those for others. If any is a directory of Linux,
/// a Mac takes only the directories of macOS.
pub(super) fn partition_sources(sources: &[String], system: System) -> (Vec<String>, Vec<String>) {
    let is_below =
        |text: &str, directories: &[&str]| directories.iter().any(|directory| Path::new(text).starts_with(directory));
    // With `/etc` and `/home`, a Mac would report good backups that hold none of its users' files.
    let is_for_linux = sources.iter().any(|text| is_below(text, LINUX_DIRECTORIES));
    sources.iter().cloned().partition(|text| match system {
        System::Windows => is_windows(text),
        System::MacOs if is_for_linux => is_below(text, MACOS_DIRECTORIES),
        System::Linux | System::MacOs => !is_windows(text),
    })
}

/// Converts a path that begins with a drive or a network share to its stored form.
pub(super) fn windows_path(text: &str) -> Option<String> {
    Some(path::from_windows(text.as_bytes())?.to_str()?.to_owned())
}

/// Converts a pattern that begins with a drive or a network share. Its backslashes separate names.
pub fn windows_pattern(text: &str) -> Option<String> {
    let (sign, body) = split_sign(text);
    let end = if body.ends_with(['/', '\\']) { "/" } else { "" };
    Some(format!("{sign}{}{end}", windows_path(body)?))
}

/// Writes a stored source or pattern as Windows users do, if it begins with a drive or a network share.
pub fn shown_value(text: &str) -> String {
    let (sign, body) = split_sign(text);
    // An escape would turn into a separator.
    if body.contains('\\') {
        return text.into();
    }
    let Some(bytes) = path::to_windows(Path::new(body)) else { return text.into() };
    let end = if body.ends_with('/') && !bytes.ends_with(b"\\") { "\\" } else { "" };
    format!("{sign}{}{end}", String::from_utf8_lossy(&bytes))
}

fn split_sign(pattern: &str) -> (&str, &str) {
    pattern.strip_prefix('!').map_or(("", pattern), |body| ("!", body))
}

/// Whether two paths differ at most in letter case.
pub(super) fn is_same_ignoring_case(one: &str, other: &str) -> bool {
    one.chars().flat_map(char::to_lowercase).eq(other.chars().flat_map(char::to_lowercase))
}
