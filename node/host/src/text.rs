//! Escaping of untrusted names for the terminal, and quoting for commands that a user may copy.
//!
//! Invariant: nothing that someone else has named (a file, a client, a storage's
//! answer) moves the cursor, changes colours or reorders what stands beside it.

use std::{
    borrow::Cow,
    ffi::OsStr,
    fmt::{self, Write as _},
};

pub use control::text::escape_controls;
use control::text::is_terminal_control;
use protocol::path::{self, OsStrExt as _};
use tracing_subscriber::{
    field::RecordFields,
    fmt::format::{DefaultFields, FormatFields, Writer},
};

/// Escapes finished output, which may have several lines, just before it is printed.
///
/// The notation `\u001b` is that of JSON and TOML strings, so output in those formats keeps its meaning.
pub fn printable(text: &str) -> Cow<'_, str> {
    let is_escaped = |char: char| is_terminal_control(char) && !matches!(char, '\n' | '\t');
    if !text.chars().any(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for char in text.chars() {
        if is_escaped(char) {
            // Writing into a string does not fail.
            _ = write!(shown, "\\u{:04x}", char as u32);
        } else {
            shown.push(char)
        }
    }
    Cow::Owned(shown)
}

/// Formats the message and fields of a log line in the default way, and escapes them.
#[derive(Debug)]
pub struct SafeFields;

impl<'writer> FormatFields<'writer> for SafeFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape_controls(&text))
    }
}

/// A name or a path, in the host's form or the stored one.
pub trait PathBytes {
    /// Its bytes, which are WTF-8 on Windows.
    fn path_bytes(&self) -> &[u8];
}

macro_rules! impl_path_bytes {
    ($string:ty, $bytes:ident: $($path:ty),*) => {$(
        impl PathBytes for $path {
            fn path_bytes(&self) -> &[u8] {
                AsRef::<$string>::as_ref(self).$bytes()
            }
        }
    )*};
}

impl_path_bytes!(OsStr, as_encoded_bytes: str, String, OsStr, std::ffi::OsString, std::path::Path, std::path::PathBuf);
// On Unix, the stored types are those above.
#[cfg(windows)]
impl_path_bytes!(path::OsStr, as_bytes: path::OsStr, path::OsString, path::Path, path::PathBuf);

impl<T: PathBytes + ?Sized> PathBytes for &T {
    fn path_bytes(&self) -> &[u8] {
        (**self).path_bytes()
    }
}

impl<T: PathBytes + ToOwned + ?Sized> PathBytes for Cow<'_, T> {
    fn path_bytes(&self) -> &[u8] {
        (**self).path_bytes()
    }
}

fn typed_form(bytes: &[u8]) -> Cow<'_, path::OsStr> {
    path::shown(path::Path::new(path::OsStr::from_bytes(bytes)))
}

/// Escapes a name or a path. The stored `/C:/x` is written as `C:\x`, and bytes that are not UTF-8 as `\xff`.
pub fn safe_path(path: &(impl PathBytes + ?Sized)) -> String {
    let mut shown = String::new();
    for chunk in typed_form(path.path_bytes()).as_bytes().utf8_chunks() {
        shown.push_str(&escape_controls(chunk.valid()));
        for byte in chunk.invalid() {
            // Writing into a string does not fail.
            let _ = write!(shown, "\\x{byte:02x}");
        }
    }
    shown
}

/// Like [`safe_path`], but a directory ends with its system's separator.
pub fn listed_path(path: &path::Path, is_directory: bool) -> String {
    let mut shown = safe_path(path);
    let separator = if path::is_windows(path) { '\\' } else { '/' };
    if is_directory && !shown.ends_with(separator) {
        shown.push(separator);
    }
    shown
}

/// Separates the options of a long command. cmd and PowerShell have no common way to continue a line.
pub const OPTION_BREAK: &str = if cfg!(windows) { " " } else { " \\\n    " };

/// A path as one word of a shell's command line, in the form that users type.
pub fn path_word(path: &(impl PathBytes + ?Sized)) -> String {
    let typed = typed_form(path.path_bytes());
    if cfg!(windows) || typed.to_str().is_some_and(|text| !text.chars().any(is_terminal_control)) {
        return shell_word(&typed.to_string_lossy()).into_owned();
    }
    format!("$'{}'", typed.as_bytes().escape_ascii())
}

/// A text as one word of a command line, for the shells of this system.
pub fn shell_word(text: &str) -> Cow<'_, str> {
    if cfg!(windows) { windows_word(text) } else { unix_word(text) }
}

/// Quotes for cmd and PowerShell. Where they differ, PowerShell reads the text back, and cmd still sees one word.
fn windows_word(text: &str) -> Cow<'_, str> {
    let plain = |char: char| char.is_ascii_alphanumeric() || r"_-./:+=\".contains(char);
    if !text.is_empty() && text.chars().all(plain) {
        return Cow::Borrowed(text);
    }
    let mut quoted = String::from('"');
    let mut backslashes = 0;
    for char in escape_controls(text).chars() {
        match char {
            // Backslashes are escapes only before a quotation mark.
            '"' => quoted.extend(std::iter::repeat_n('\\', backslashes).chain(['"'])),
            // PowerShell also ends a string at typographic quotation marks.
            '$' | '`' | '\u{201c}'..='\u{201e}' => quoted.push('`'),
            _ => {}
        }
        quoted.push(char);
        backslashes = if char == '\\' { backslashes + 1 } else { 0 };
    }
    Cow::Owned(format!("{quoted}{}\"", "\\".repeat(backslashes)))
}

/// Quotes for a POSIX shell, unless the text has control characters, which would reach the terminal.
fn unix_word(text: &str) -> Cow<'_, str> {
    if text.chars().any(is_terminal_control) {
        // bash, zsh and ksh understand `$'...'`, and its escapes keep control characters from reaching the terminal.
        return Cow::Owned(format!("$'{}'", escape_controls(&text.replace('\\', "\\\\").replace('\'', "\\'"))));
    }
    Cow::Owned(control::advice::word(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_control_characters_are_escaped() {
        assert_eq!(escape_controls("plain, ünïcode 日本"), "plain, ünïcode 日本");
        assert_eq!(escape_controls("a\nb\x1b[31mred\u{9b}2J"), "a\\nb\\x1b[31mred\\u{9b}2J");
        assert_eq!(escape_controls("evil\u{202e}txt.exe"), "evil\\u{202e}txt.exe");
        assert_eq!(safe_path(OsStr::from_bytes(b"caf\xe9\x07/x")), "caf\\xe9\\x07/x");
        let all: String = (0..0x3000).filter_map(char::from_u32).collect();
        assert!(!escape_controls(&all).chars().any(is_terminal_control));
    }

    #[test]
    fn printable_output_keeps_its_lines_and_its_meaning_as_json() {
        assert_eq!(printable("a\n\tb\r\x1b[2J"), "a\n\tb\\u000d\\u001b[2J");
        let all: String = (0..=0xffff).filter_map(char::from_u32).collect();
        let printed = printable(&serde_json::to_string(&all).unwrap()).into_owned();
        assert!(!printed.chars().any(is_terminal_control));
        assert_eq!(serde_json::from_str::<String>(&printed).unwrap(), all);
    }

    #[test]
    fn windows_paths_are_shown_and_quoted_as_they_are_typed() {
        assert_eq!(safe_path("/C:/Users/ann"), r"C:\Users\ann");
        assert_eq!(path_word("/C:/Users/ann"), r"'C:\Users\ann'");
        let listed = ["/", "/a", "/C:", "/C:/a"].map(|path| listed_path(path.as_ref(), true));
        assert_eq!(listed, ["/", "/a/", r"C:\", r"C:\a\"]);
        let words = [r"C:\a", r"C:\a b\", "$a&b", "a\"b"].map(windows_word);
        assert_eq!(words, [r"C:\a", r#""C:\a b\\""#, "\"`$a&b\"", "\"a\"\"b\""]);
    }

    #[test]
    fn words_survive_a_shell() {
        for text in ["plain-1.2/x", "two words", "it's", "$HOME `id`", "", "new\nline", "back\\slash", "t\u{e4}g"] {
            let script = format!("printf %s {}", shell_word(text));
            let printed = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(printed.stdout).unwrap(), text, "{script}");
        }
    }
}
