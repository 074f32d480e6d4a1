//! The reparse data of symbolic links and junctions (MS-FSCC 2.1.2), with targets in the stored form.

use std::io;

use ::env::files::{LinkKind, Name};
use protocol::path::{Component, OsString, OsStringExt as _, Path, from_wide};

use super::{
    native_path::{self, NativeLocation, SEPARATOR},
    u16_at, u32_at,
};

/// The tag of a junction, and of a volume that is mounted in a folder.
pub const JUNCTION: u32 = 0xa000_0003;
const SYMLINK: u32 = 0xa000_000c;
const RELATIVE: u32 = 1;
/// The file system limits reparse data to 16 KiB, of which the headers take up to 20 bytes.
const NAMES_BYTES_MAX: usize = (16 << 10) - 20;

/// Whether a reparse point stands for another object. The others, such as deduplicated and cloud files, have content.
pub fn is_link(tag: u32) -> bool {
    const NAME_SURROGATE: u32 = 0x2000_0000;
    const APP_ALIAS: u32 = 0x8000_001b;
    // The range holds Unix sockets, and the pipes and devices of WSL.
    tag & NAME_SURROGATE != 0 || matches!(tag, APP_ALIAS | 0x8000_0023..=0x8000_0026)
}

/// The target of a symbolic link or junction. `None` for other data, and for a target that is not on a volume or share.
pub fn target(data: &[u8]) -> Option<OsString> {
    let (names, is_relative) = match u32_at(data, 0)? {
        JUNCTION => (data.get(16..)?, false),
        SYMLINK => (data.get(20..)?, u32_at(data, 16)? & RELATIVE != 0),
        _ => return None,
    };
    let name = names.get(usize::from(u16_at(data, 8)?)..)?.get(..usize::from(u16_at(data, 10)?))?;
    let units = name.as_chunks().0.iter().copied().map(u16::from_le_bytes);
    let units: Vec<u16> = units.map(|unit| if unit == SEPARATOR { b'/'.into() } else { unit }).collect();
    if units.is_empty() || units.contains(&0) {
        return None;
    }
    if is_relative {
        return Some(from_wide(&units));
    }
    let native = from_wide(&units).into_vec();
    let path = native.strip_prefix(b"/??/")?;
    let path = path.strip_suffix(b"/").unwrap_or(path);
    let (device, rest) = path.split_at(path.iter().position(|byte| *byte == b'/').unwrap_or(path.len()));
    let stored = OsString::from_vec([b"/", device.strip_suffix(b":").unwrap_or(device), b":", rest].concat());
    matches!(native_path::locate(Path::new(&stored)), Ok(NativeLocation::Native(_))).then_some(stored)
}

/// Builds the data of a link. An absolute Unix target becomes relative to the root of the link's drive.
pub fn encode(target: &Path, kind: LinkKind) -> io::Result<Vec<u8>> {
    let refused = |reason: &str| io::Error::new(io::ErrorKind::InvalidInput, format!("the link's target {reason}"));
    let (substitute, shown, flags) = match native_path::locate(target) {
        Ok(NativeLocation::Native(native)) if target.is_absolute() => (native.clone(), print_name(&native), 0),
        _ if kind == LinkKind::Junction => return Err(refused("is not on a drive")),
        _ => {
            let relative = relative(target).map_err(|_| refused("has a name that Windows does not allow"))?;
            (relative.clone(), relative, RELATIVE)
        }
    };
    let names = [&substitute[..], &[0], &shown, &[0]].concat();
    if substitute.is_empty() || 2 * names.len() > NAMES_BYTES_MAX {
        return Err(refused("is empty or too long"));
    }
    let spans = [0, substitute.len(), substitute.len() + 1, shown.len()];
    let mut body: Vec<u8> = spans.into_iter().flat_map(|units| (2 * units as u16).to_le_bytes()).collect();
    let tag = if kind == LinkKind::Junction { JUNCTION } else { SYMLINK };
    if tag == SYMLINK {
        body.extend(flags.to_le_bytes());
    }
    body.extend(names.into_iter().flat_map(u16::to_le_bytes));
    Ok([&tag.to_le_bytes()[..], &(body.len() as u32).to_le_bytes(), &body].concat())
}

/// The form of a native path that `dir` shows.
fn print_name(native: &[u16]) -> Vec<u16> {
    let native = String::from_utf16_lossy(native);
    native.replacen(r"\??\UNC\", r"\\", 1).trim_start_matches(r"\??\").encode_utf16().collect()
}

fn relative(target: &Path) -> io::Result<Vec<u16>> {
    let mut path = Vec::new();
    let mut names = Vec::new();
    for part in target.components() {
        match part {
            Component::RootDir => path.push(SEPARATOR),
            Component::Normal(name) => names.push(native_path::name(Name::new(name)?)?),
            dots => names.push(dots.as_os_str().to_string_lossy().encode_utf16().collect()),
        }
    }
    path.extend(names.join(&SEPARATOR));
    Ok(path)
}
