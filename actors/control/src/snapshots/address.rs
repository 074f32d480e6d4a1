//! The syntax by which a user names a snapshot, and a path in it.

use protocol::path::{OsString, OsStringExt as _, PathBuf, from_windows};

/// A reference to a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotRef {
    /// `latest`: the newest complete snapshot. If nothing else narrows it down, that of the job `main` is meant.
    Latest,
    /// `latest~N`: the Nth complete snapshot before `latest` in its series. N is at least 1.
    BeforeLatest(usize),
    /// The first digits of an id, in lower case. Text that is not hexadecimal matches no snapshot.
    IdPrefix(String),
}

impl From<&str> for SnapshotRef {
    fn from(text: &str) -> Self {
        let text = text.to_ascii_lowercase();
        let steps = match text.strip_prefix("latest") {
            Some("") => Some(0),
            Some("~") => Some(1),
            suffix => suffix.and_then(|suffix| suffix.strip_prefix('~')?.parse().ok()),
        };
        match steps {
            Some(0) => Self::Latest,
            Some(steps) => Self::BeforeLatest(steps),
            None => Self::IdPrefix(text),
        }
    }
}

/// `SNAPSHOT[:PATH]`: the complete input of snapshot selection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotAddress {
    /// The snapshot.
    pub snapshot: SnapshotRef,
    /// An absolute path in the snapshot. With a path, `latest` means the newest complete snapshot that contains it.
    pub path: Option<PathBuf>,
}

impl SnapshotAddress {
    /// Splits the text at its first colon, because a path may contain colons and an id may not.
    pub fn parse(text: impl AsRef<std::ffi::OsStr>) -> Self {
        // On Windows these bytes are WTF-8, as stored names are.
        let bytes = text.as_ref().as_encoded_bytes();
        let colon = bytes.iter().position(|byte| *byte == b':').unwrap_or(bytes.len());
        let path = bytes.get(colon + 1..).filter(|path| !path.is_empty());
        Self { snapshot: SnapshotRef::from(&*String::from_utf8_lossy(&bytes[..colon])), path: path.map(stored_path) }
    }
}

/// Converts a typed path. Backslashes separate names after a drive or a share, and in all that is typed on Windows.
fn stored_path(typed: &[u8]) -> PathBuf {
    let slash = |byte: &u8| if char::from(*byte) == std::path::MAIN_SEPARATOR { b'/' } else { *byte };
    from_windows(typed).unwrap_or_else(|| OsString::from_vec(typed.iter().map(slash).collect()).into())
}

impl From<SnapshotRef> for SnapshotAddress {
    fn from(snapshot: SnapshotRef) -> Self {
        Self { snapshot, path: None }
    }
}
