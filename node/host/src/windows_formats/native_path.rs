//! Converts stored names and paths to the UTF-16 that the native API takes.
//!
//! Invariant: a converted name addresses one entry of one directory, never a stream or a path. A converted path begins
//! with a volume or a share, never with another kind of device.

use std::io;

use ::env::files::Name;
use protocol::path::{Component, OsStr, OsStrExt as _, Path, to_wide};

/// The name of the virtual directory that holds the file servers.
pub const SERVERS: &str = "UNC:";
pub(super) const SEPARATOR: u16 = b'\\' as u16;

/// The meaning of an absolute stored path.
#[derive(Debug, PartialEq, Eq)]
pub enum NativeLocation {
    /// `/`, `/UNC:` or `/UNC:/host`, which exist only in stored paths.
    Virtual,
    /// A path such as `\??\C:\Users`.
    Native(Vec<u16>),
}

/// Converts a name, and refuses one that Windows would interpret.
pub fn name(name: Name<'_>) -> io::Result<Vec<u16>> {
    name.check_windows()?;
    to_wide(name.as_os()).ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

/// Converts an absolute path. As in Windows, `..` removes the name before it, but never the drive or share.
pub fn locate(path: &Path) -> io::Result<NativeLocation> {
    let mut parts = path.components().filter(|part| *part != Component::RootDir).map(|part| part.as_os_str());
    let Some(first) = parts.next() else { return Ok(NativeLocation::Virtual) };
    let mut names: Vec<Vec<u16>> = vec![format!(r"\??\{}", device(first)?).encode_utf16().collect()];
    // The root of a share has three names (`UNC`, the server and the share), and that of a drive has one.
    let root_len = if first.as_bytes() == SERVERS.as_bytes() { 3 } else { 1 };
    for part in parts {
        match part.as_bytes() {
            b".." => names.truncate(root_len.max(names.len() - 1)),
            _ => names.push(name(Name::new(part)?)?),
        }
    }
    if names.len() < root_len {
        return Ok(NativeLocation::Virtual);
    }
    if names.len() == root_len {
        // Without a final separator, the path would open the raw volume.
        names.push(Vec::new());
    }
    Ok(NativeLocation::Native(names.join(&SEPARATOR)))
}

/// The device that a name in the virtual root stands for.
fn device(name: &OsStr) -> io::Result<String> {
    if let Some(copy) = crate::shadow_copy::device_of(name.as_bytes()) {
        return Ok(format!(r"GLOBALROOT\Device\{copy}"));
    }
    let is_volume = |stem: &str| {
        let id = stem.strip_prefix("Volume{").and_then(|rest| rest.strip_suffix('}'));
        id.is_some_and(|id| id.chars().all(|char| char.is_ascii_hexdigit() || char == '-'))
    };
    match name.to_str().and_then(|name| name.strip_suffix(':')) {
        Some(stem) if matches!(stem.as_bytes(), [b'A'..=b'Z' | b'a'..=b'z']) => Ok(format!("{stem}:")),
        Some(stem) if stem == "UNC" || is_volume(stem) => Ok(stem.into()),
        _ => Err(io::Error::new(io::ErrorKind::NotFound, "the path does not begin with a drive or a network share")),
    }
}
