//! Compares paths without regard to case, and finds the spelling that a path has on disk.

use env::{
    Files,
    files::{Directory, Name, Names},
};
use protocol::{
    codec::blob::Blob,
    path::{OsStr, OsStrExt as _, OsString, Path, PathBuf},
};
use unicode_normalization::UnicodeNormalization as _;

use crate::paths;

fn fold_case(name: &str) -> impl Iterator<Item = char> {
    name.nfd().flat_map(char::to_uppercase)
}

/// A key that is equal for names that differ only in case and Unicode normalization.
pub fn folded_key(name: &Blob) -> Vec<u8> {
    match std::str::from_utf8(&name.0) {
        Ok(text) if !text.is_ascii() => fold_case(text).collect::<String>().into_bytes(),
        _ => name.0.to_ascii_uppercase(),
    }
}

/// Whether two names differ at most in case and Unicode normalization.
pub fn eq_ignoring_case(one: &[u8], other: &[u8]) -> bool {
    match (std::str::from_utf8(one), std::str::from_utf8(other)) {
        (Ok(one), Ok(other)) if !one.is_ascii() || !other.is_ascii() => fold_case(one).eq(fold_case(other)),
        _ => one.eq_ignore_ascii_case(other),
    }
}

/// Like `Path::starts_with`, but ignores case and Unicode normalization.
pub fn starts_with_ignoring_case(path: &Path, prefix: &Path) -> bool {
    let mut names = path.iter();
    prefix.iter().all(|wanted| names.next().is_some_and(|name| eq_ignoring_case(name.as_bytes(), wanted.as_bytes())))
}

/// The other Unicode normalization forms of a name. Keyboards type one, and macOS stores the other.
pub fn other_forms(name: &Blob) -> impl Iterator<Item = Blob> {
    let text = std::str::from_utf8(&name.0).ok().filter(|text| !text.is_ascii());
    let forms = text.into_iter().flat_map(|text| [String::from_iter(text.nfc()), String::from_iter(text.nfd())]);
    forms.map(|form| Blob(form.into())).filter(move |form| form != name)
}

/// A typed file name in each of its Unicode forms.
pub fn all_forms(name: OsString) -> Vec<OsString> {
    let others: Vec<OsString> = other_forms(&paths::to_blob(&name)).map(|form| paths::to_os_string(&form)).collect();
    [vec![name], others].concat()
}

/// Whether `path` starts with `prefix` in either Unicode normalization form, and optionally in any case.
pub fn starts_with(path: &Path, prefix: &Path, ignores_case: bool) -> bool {
    if ignores_case {
        return starts_with_ignoring_case(path, prefix);
    }
    let is_same = |one: &OsStr, other: &OsStr| {
        one == other || one.to_str().zip(other.to_str()).is_some_and(|(one, other)| one.nfd().eq(other.nfd()))
    };
    let mut names = path.iter();
    prefix.iter().all(|wanted| names.next().is_some_and(|name| is_same(name, wanted)))
}

/// An absolute path with each name as its directory lists it. Names that cannot be found stay as they are. Blocks.
pub fn on_disk_spelling(files: &dyn Files, path: &Path) -> PathBuf {
    DiskSpeller::new(files).spell(path)
}

/// Finds the spelling of many paths. It keeps the listings above the last one, which the next one usually shares.
pub struct DiskSpeller<'a> {
    files: &'a dyn Files,
    listings: Vec<(PathBuf, Names)>,
}

impl<'a> DiskSpeller<'a> {
    pub fn new(files: &'a dyn Files) -> Self {
        Self { files, listings: Vec::new() }
    }

    /// As [`on_disk_spelling`].
    pub fn spell(&mut self, path: &Path) -> PathBuf {
        let ignores_case = self.files.system().ignores_case();
        if !path.is_absolute() || !ignores_case && path.as_os_str().as_bytes().is_ascii() {
            return path.to_path_buf();
        }
        let mut spelled = PathBuf::from("/");
        for name in path.iter().skip(1) {
            let listed = if ignores_case { self.listed_name(&spelled, name) } else { self.other_form(&spelled, name) };
            spelled.push(listed.as_deref().unwrap_or(name));
        }
        self.listings.retain(|(directory, _)| spelled.starts_with(directory));
        spelled
    }

    /// The Unicode form of `name` that `parent` has, if it lacks `name` itself.
    fn other_form(&self, parent: &Path, name: &OsStr) -> Option<OsString> {
        let exists = |name: &OsStr| self.files.stat(&parent.join(name)).is_ok();
        let mut forms = other_forms(&paths::to_blob(name)).map(|form| paths::to_os_string(&form)).collect::<Vec<_>>();
        forms.retain(|form| !exists(name) && exists(form));
        forms.pop()
    }

    /// The name under which `parent` lists the entry that `name` refers to. `None` if that is `name` itself, or cannot
    /// be determined.
    fn listed_name(&mut self, parent: &Path, name: &OsStr) -> Option<OsString> {
        if !self.listings.iter().any(|(directory, _)| directory.as_path() == parent) {
            let mut names = self.files.directory(parent).ok()?.names().ok()?;
            names.sort();
            self.listings.push((parent.to_path_buf(), names));
        }
        let (_, names) = self.listings.iter().find(|(directory, _)| directory.as_path() == parent)?;
        if names.contains(name) {
            return None;
        }
        let directory = self.files.directory(parent).ok()?;
        let wanted_inode = device_and_inode(&*directory, name)?;
        let is_same_file = |listed: &&OsStr| device_and_inode(&*directory, listed) == Some(wanted_inode);
        let alike =
            names.iter().filter(|listed| eq_ignoring_case(listed.as_bytes(), name.as_bytes())).find(is_same_file);
        // Only a name with a tilde can be a Windows short name, such as `PROGRA~1`.
        if alike.is_some() || !name.as_bytes().contains(&b'~') {
            return alike.map(OsStr::to_owned);
        }
        // An 8.3 alias is recognized by its file id alone, which some file servers do not keep distinct.
        let mut candidates = names.iter().filter(is_same_file);
        let first = candidates.next()?;
        candidates.next().is_none().then(|| first.to_owned())
    }
}

fn device_and_inode(directory: &dyn Directory, name: &OsStr) -> Option<(u64, u64)> {
    let metadata = directory.stat(Name::new(name).ok()?).ok()?;
    Some((metadata.device, metadata.inode))
}
