//! The representation of a moment and a path in links and forms.
//!
//! A path is arbitrary bytes, but a form field carries only UTF-8 and normalizes line breaks. Paths therefore have an
//! inner encoding, in which `%XX` stands for a percent sign, a control character or a byte that is not UTF-8.

use actors_client::snapshots::FolderState;
use data_encoding::HEXLOWER_PERMISSIVE;
use node_session::selection::moment;
use protocol::{
    ids::SnapshotId,
    path::{Component, OsStr, OsStrExt as _, OsString, OsStringExt as _, Path, PathBuf, shown},
};
use serde::Deserialize;

use crate::{command::CommandLine, error::PageError};

/// The query or form of a Restore page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct EntryAddress {
    /// The full id of the snapshot with which the moment ends, or nothing for the newest.
    pub(super) snapshot: String,
    /// The absolute path, in the inner encoding.
    pub(super) path: String,
    /// The name at which the listing of a folder starts, in the inner encoding.
    pub(super) from: String,
    /// Whether a folder is listed by size instead of by name.
    pub(super) by_size: bool,
    /// Whether My backups also lists the entries whose names start with a dot.
    pub(super) hidden: bool,
    /// Whether a restore replaces the original.
    pub(super) in_place: bool,
    /// The digest of the paths that the user has agreed to overwrite.
    pub(super) replaced: String,
}

impl EntryAddress {
    pub(super) fn new(snapshot: &SnapshotId, path: &Path) -> Self {
        Self { snapshot: snapshot.to_string(), path: encode(path.as_os_str().as_bytes()), ..Self::default() }
    }

    /// The decoded path, which is absolute and has no `..`.
    pub(super) fn path(&self) -> Result<PathBuf, PageError> {
        let bytes = decode(&self.path);
        let path = PathBuf::from(OsString::from_vec(bytes));
        let has_nul = path.as_os_str().as_bytes().contains(&0);
        if has_nul || !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
            return Err(malformed_address());
        }
        Ok(path.components().collect())
    }

    /// The query string for a link.
    pub(super) fn query(&self) -> String {
        let in_place = if self.in_place { "true" } else { "" };
        let by_size = if self.by_size { "true" } else { "" };
        let pairs = [
            ("snapshot", &*self.snapshot),
            ("path", &*self.path),
            ("from", &*self.from),
            ("by_size", by_size),
            ("hidden", if self.hidden { "true" } else { "" }),
            ("in_place", in_place),
        ];
        let pairs = pairs.into_iter().filter(|(_, value)| !value.is_empty());
        form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish()
    }
}

/// The error for an address that no page has produced.
pub(super) fn malformed_address() -> PageError {
    PageError::invalid("this address does not name a backup and an absolute path")
        .hint("Open the Restore page, and search for the file or browse to it.")
}

/// Adds the arguments with which a command reads `path` in a state.
pub(super) fn with_source(command: CommandLine, state: &FolderState, path: &Path) -> CommandLine {
    let is_merged = state.layers.len() > 1;
    let mut argument = OsString::from(if is_merged { "latest".into() } else { state.snapshot().id.short() } + ":");
    argument.push(&*shown(path));
    match moment::at_value(state.moment).filter(|_| is_merged) {
        Some(value) => command.arg(argument).option("--at", value),
        None => command.arg(argument),
    }
}

/// A name or a path as snapshots store it.
pub(super) fn stored_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

/// The file name for a restored or downloaded copy of `path`. A Windows drive loses its colon. Returns `None` for the
/// root.
pub(super) fn copy_name(path: &Path) -> Option<&Path> {
    let name = path.file_name()?.as_bytes();
    let is_top_level = path.parent() == Some(Path::new("/"));
    let drive = if is_top_level { repo::drive_directory(name) } else { None };
    Some(stored_path(drive.unwrap_or(name)))
}

/// Writes bytes in the inner encoding: percent signs, control characters and invalid UTF-8 become `%XX`.
pub(super) fn encode(bytes: &[u8]) -> String {
    let escape = |bytes: &[u8]| bytes.iter().map(|byte| format!("%{byte:02x}")).collect::<Vec<_>>().concat();
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character == '%' || character.is_control() {
                text.push_str(&escape(character.to_string().as_bytes()))
            } else {
                text.push(character)
            }
        }
        text.push_str(&escape(chunk.invalid()));
    }
    text
}

/// Reverses `encode`. A percent sign that starts no escape stands for itself, because people also type names into
/// forms.
pub(super) fn decode(text: &str) -> Vec<u8> {
    let mut parts = text.as_bytes().split(|byte| *byte == b'%');
    let mut bytes = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        match part.get(..2).and_then(|digits| HEXLOWER_PERMISSIVE.decode(digits).ok()) {
            Some(byte) => bytes.extend(byte.iter().chain(&part[2..])),
            None => bytes.extend(b"%".iter().chain(part)),
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_survives_a_link() {
        let names: [&[u8]; 5] =
            [b"/caf\xe9\xff", b"/100%41 + &path=/x#y", b"/a\r\nb", "/\u{85}\u{fc}".as_bytes(), b"/"];
        for name in names {
            let query = EntryAddress::new(&SnapshotId([1; 32]), stored_path(name)).query();
            let (_, path) = form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == "path").unwrap();
            assert!(!path.contains(char::is_control), "{path:?}");
            let address = EntryAddress { path: path.into_owned(), ..EntryAddress::default() };
            assert_eq!(address.path().unwrap().as_os_str().as_bytes(), name);
        }
        assert_eq!(decode("50% or 5%"), b"50% or 5%");
    }

    #[test]
    fn relative_paths_and_parent_components_are_refused() {
        for path in ["", "etc", "/a/../b", "/a/%2e%2e/b", "/a%00"] {
            assert!(EntryAddress { path: path.into(), ..EntryAddress::default() }.path().is_err(), "{path}");
        }
    }
}
