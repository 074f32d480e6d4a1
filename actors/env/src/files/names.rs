//! Validated file names (`Name`), and directory listings (`Names`).
//!
//! Invariant: a `Name` cannot escape its directory. `Names` packs a listing into one buffer with a four-byte offset for
//! each name, so a million files do not need a million allocations.

use std::{ffi::CStr, io};

use protocol::path::{OsStr, OsStrExt as _, OsString, Path};

/// The longest name on Windows, in UTF-16 code units.
const WINDOWS_UNITS_MAX: usize = 255;

/// A single path component that cannot escape its directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Name<'a>(&'a OsStr);

impl<'a> Name<'a> {
    /// Rejects the empty string, `.`, `..`, and names that contain a slash or NUL.
    pub fn new<S: AsRef<OsStr> + ?Sized>(name: &'a S) -> io::Result<Self> {
        let name = name.as_ref();
        let bytes = name.as_bytes();
        if matches!(bytes, b"" | b"." | b"..") || bytes.iter().any(|byte| matches!(byte, b'/' | 0)) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{name:?} is not a valid file name")));
        }
        Ok(Self(name))
    }

    /// The last name in a path.
    pub fn last_of(path: &'a Path) -> io::Result<Self> {
        Self::new(path.file_name().unwrap_or_default())
    }

    /// Fails if Windows cannot hold the name, or would take it for a path, an alternate stream or a wildcard.
    pub fn check_windows(self) -> io::Result<()> {
        let forbidden = self.0.as_bytes().iter().find(|byte| **byte < b' ' || br#"\:*?"<>|"#.contains(byte));
        let what = match (forbidden, protocol::path::to_wide(self.0)) {
            (Some(byte), _) if *byte < b' ' => "contains a control character".into(),
            (Some(byte), _) => format!("contains '{}'", char::from(*byte)),
            (None, None) => "is not valid Unicode".into(),
            (None, Some(units)) if units.len() > WINDOWS_UNITS_MAX => {
                format!("is longer than {WINDOWS_UNITS_MAX} characters")
            }
            (None, Some(_)) => return Ok(()),
        };
        Err(io::Error::new(io::ErrorKind::InvalidInput, format!("Windows does not allow a name that {what}")))
    }

    /// Whether most Windows programs would take the name for a device, or drop its trailing dot or space.
    pub fn is_reserved_on_windows(self) -> bool {
        let bytes = self.0.as_bytes();
        let stem = bytes.split(|byte| *byte == b'.').next().unwrap_or_default().trim_ascii_end().to_ascii_uppercase();
        let port = stem.strip_prefix(b"COM").or(stem.strip_prefix(b"LPT"));
        matches!(bytes.last(), Some(b'.' | b' '))
            || matches!(&*stem, b"CON" | b"PRN" | b"AUX" | b"NUL" | b"CONIN$" | b"CONOUT$")
            // The superscript digits 1 to 3 count as port numbers.
            || matches!(port, Some([b'1'..=b'9'] | [0xc2, 0xb9 | 0xb2 | 0xb3]))
    }

    /// The name as an `OsStr`.
    pub fn as_os(self) -> &'a OsStr {
        self.0
    }
}

/// Names, in the order in which they were added until they are sorted.
#[derive(Debug, Clone, Default)]
pub struct Names {
    /// The names, each terminated by NUL.
    bytes: Vec<u8>,
    starts: Vec<u32>,
    /// The starts of the names that were listed as directories, in ascending order.
    directories: Vec<u32>,
    /// Whether the file system has listed the type of every name.
    has_all_types: bool,
}

impl Names {
    /// Adds a name, which must not contain NUL. Returns false once the buffer has reached 4 GiB.
    #[must_use]
    pub fn push(&mut self, name: &OsStr) -> bool {
        let Ok(start) = u32::try_from(self.bytes.len()) else { return false };
        self.starts.push(start);
        self.bytes.extend_from_slice(name.as_bytes());
        self.bytes.push(0);
        true
    }

    /// Adds a name as [`Self::push`] does, and records whether the file system has listed it as a directory.
    #[must_use]
    pub fn push_listed(&mut self, name: &OsStr, is_directory: bool) -> bool {
        let has_fitted = self.push(name);
        if has_fitted && is_directory {
            self.directories.extend(self.starts.last());
        }
        has_fitted
    }

    /// Sorts bytewise and removes duplicates. A name can be listed twice if it is recreated during the listing, and on
    /// some systems even if it is not.
    pub fn sort(&mut self) {
        let Self { bytes, starts, .. } = self;
        starts.sort_unstable_by(|a, b| name_at(bytes, *a).cmp(name_at(bytes, *b)));
        starts.dedup_by(|a, b| name_at(bytes, *a) == name_at(bytes, *b));
    }

    /// The number of names.
    pub fn len(&self) -> usize {
        self.starts.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    /// The name at an index, or `None` if that is out of range.
    pub fn get(&self, index: usize) -> Option<&OsStr> {
        self.starts.get(index).map(|start| OsStr::from_bytes(name_at(&self.bytes, *start)))
    }

    /// Iterates over the names.
    pub fn iter(&self) -> impl Iterator<Item = &OsStr> {
        self.starts.iter().map(|start| OsStr::from_bytes(name_at(&self.bytes, *start)))
    }

    /// Whether the list, which must be sorted, contains `name`.
    pub fn contains(&self, name: &OsStr) -> bool {
        self.start_of(name).is_some()
    }

    /// Whether the list, which must be sorted, has `name` as a directory. Some file systems list no types.
    pub fn contains_directory(&self, name: &OsStr) -> bool {
        self.start_of(name).is_some_and(|start| self.directories.binary_search(&start).is_ok())
    }

    /// Records whether the file system has listed the type of every name.
    pub fn set_has_all_types(&mut self, has_all_types: bool) {
        self.has_all_types = has_all_types;
    }

    /// Whether a name of the list, which must be sorted, was listed as a directory or possibly without a type.
    pub fn may_be_directory(&self, name: &OsStr) -> bool {
        !self.has_all_types || self.contains_directory(name)
    }

    fn start_of(&self, name: &OsStr) -> Option<u32> {
        let index = self.starts.binary_search_by(|start| name_at(&self.bytes, *start).cmp(name.as_bytes())).ok()?;
        self.starts.get(index).copied()
    }

    /// Frees unused capacity.
    pub fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
        self.starts.shrink_to_fit();
        self.directories.shrink_to_fit();
    }

    /// Copies the names into owned strings.
    pub fn to_vec(&self) -> Vec<OsString> {
        self.iter().map(OsStr::to_owned).collect()
    }
}

fn name_at(bytes: &[u8], start: u32) -> &[u8] {
    let rest = bytes.get(start as usize..).unwrap_or_default();
    CStr::from_bytes_until_nul(rest).map(CStr::to_bytes).unwrap_or_default()
}

impl<S: AsRef<OsStr>> FromIterator<S> for Names {
    /// Drops the names beyond the 4 GiB limit.
    fn from_iter<I: IntoIterator<Item = S>>(names: I) -> Self {
        let mut all = Self::default();
        let _ = names.into_iter().all(|name| all.push(name.as_ref()));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_leads_nowhere_else() {
        for wrong in ["", ".", "..", "a/b", "/", "a/", "a\0"] {
            assert_eq!(Name::new(wrong).unwrap_err().kind(), io::ErrorKind::InvalidInput, "{wrong:?}");
        }
        for name in ["a", "...", " ", "a.b", "-rf"] {
            assert_eq!(Name::new(name).unwrap().as_os(), name);
        }
        assert_eq!(Name::last_of(Path::new("/a/b")).unwrap().as_os(), "b");
        assert!(Name::last_of(Path::new("/")).is_err() && Name::last_of(Path::new("/a/..")).is_err());
    }

    #[test]
    fn directories_stay_marked_after_sorting() {
        let mut names = Names::default();
        for (name, is_directory) in [("d", true), ("c", false), ("b", true), ("a", false)] {
            assert!(names.push_listed(OsStr::new(name), is_directory));
        }
        names.sort();
        let marks = ["a", "b", "c", "d", "e"].map(|name| names.contains_directory(OsStr::new(name)));
        assert_eq!(marks, [false, true, false, true, false]);
    }

    #[test]
    fn names_are_found_in_the_order_of_their_bytes() {
        let odd = OsStr::from_bytes(b"\xff\xfe");
        let mut names: Names =
            [OsStr::new("b"), odd, OsStr::new(""), OsStr::new("ba"), OsStr::new("a"), odd].into_iter().collect();
        names.sort();
        names.shrink();
        assert_eq!(
            names.to_vec(),
            ["", "a", "b", "ba"].map(OsString::from).into_iter().chain([odd.to_owned()]).collect::<Vec<_>>()
        );
        assert!(names.contains(odd) && names.contains(OsStr::new("ba")) && !names.contains(OsStr::new("c")));
        assert_eq!((names.len(), names.get(2), names.get(5)), (5, Some(OsStr::new("b")), None));
    }
}
