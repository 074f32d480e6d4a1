//! Ignore files and marker files, which exclude paths from within the tree that is backed up.
//!
//! Invariant: such a file counts only if nobody but the directory's owner and root can write to it or replace it.
//! Otherwise one user could exclude the files of another. A file that does not count is reported.

use std::io::{self, Read as _};

use env::files::{Directory, Kind, Metadata, Name, Names, SourceFile, Xattr};
use patterns::{IsDirectory, Pattern, PatternDialect, PatternFinding, Patterns};
use protocol::{
    limits,
    path::{OsStr, OsString, Path, PathBuf},
};

use super::{BackupRules, matcher::ExclusionMatcher};
use crate::paths;

/// The name of a file whose lines are patterns for the directory that it is in.
const IGNORE_FILE: &str = ".nuthatchignore";
/// The name of Kopia's ignore files, whose patterns are read as Kopia reads them.
const KOPIA_IGNORE_FILE: &str = ".kopiaignore";
/// A file of this name marks a cache if it starts with the signature (Cache Directory Tagging Specification).
pub const CACHE_TAG: &str = "CACHEDIR.TAG";
const CACHE_SIGNATURE: &[u8] = b"Signature: 8a477f597d28d172789f06886806bc55";
const UNTRUSTED: &str = "users other than the directory's owner can write to it or replace it";

/// The patterns of one ignore file.
pub struct IgnoreFile {
    /// The directory that the patterns are relative to.
    pub directory: PathBuf,
    /// The name of the file.
    pub name: OsString,
    /// The length of the file in bytes.
    pub len: usize,
    /// Its patterns.
    pub patterns: Patterns,
}

impl IgnoreFile {
    /// The names of the ignore files that count in a directory. A later one takes precedence.
    pub fn names_in_effect(matcher: &ExclusionMatcher, path: &Path) -> Vec<OsString> {
        if matcher.rules_at(path).any(|rules| rules.no_ignore_files) {
            return Vec::new();
        }
        let mut names = Vec::new();
        for name in matcher.rules_at(path).flat_map(|rules| &rules.ignore_file_names) {
            if name != IGNORE_FILE && !names.contains(name) {
                names.push(name.clone());
            }
        }
        names.push(IGNORE_FILE.into());
        names
    }

    /// Reads an ignore file of the directory at `path`. Also returns a message for each line that cannot be used.
    pub fn read(
        path: &Path,
        name: &OsStr,
        directory: &dyn Directory,
        metadata: &Metadata,
        ignores_case: bool,
    ) -> io::Result<(Self, Vec<String>)> {
        let mut file = directory.file(Name::new(name)?)?;
        if !is_trusted(&file.metadata()?, || file.xattrs(), directory, metadata) {
            return Err(io::Error::other(UNTRUSTED));
        }
        // One byte more than the limit lets `parse` detect a file that is too large.
        let bytes = read_first_bytes(&mut *file, limits::EXCLUDES_BYTES_MAX + 1)?;
        Self::parse(path, name, &Self::translate_from_kopia(name, &bytes).unwrap_or(bytes), ignores_case)
    }

    /// The content of one of Kopia's ignore files in our syntax, if that differs.
    pub fn translate_from_kopia(name: &OsStr, bytes: &[u8]) -> Option<Vec<u8>> {
        let text = std::str::from_utf8(bytes).ok()?;
        if name != KOPIA_IGNORE_FILE {
            return None;
        }
        let lines: Vec<String> = text.split('\n').map(|line| from_kopia_pattern(line.trim_start())).collect();
        Some(lines.join("\n").into_bytes()).filter(|translated| translated != bytes)
    }

    /// Parses the content of an ignore file of the directory at `path`. Also returns a message for each unusable line.
    pub fn parse(path: &Path, name: &OsStr, bytes: &[u8], ignores_case: bool) -> io::Result<(Self, Vec<String>)> {
        if bytes.len() > limits::EXCLUDES_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, "the file is too large for an ignore file"));
        }

        // Windows PowerShell writes UTF-16, and a byte order mark must not become part of the first pattern.
        let decoded_utf16 = from_utf16(bytes);
        let bytes = decoded_utf16.as_ref().map_or(bytes, String::as_bytes);
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);

        let mut parsed_patterns = Vec::new();
        let mut line_errors = Vec::new();
        let line_end = line_end_byte(bytes);
        for (line_number, line) in (1..).zip(bytes.split(|byte| *byte == b'\n' || *byte == line_end)) {
            if line_number > limits::EXCLUDES_MAX {
                line_errors.push(format!("only its first {} lines are used", limits::EXCLUDES_MAX));
                break;
            }
            let parsed = match std::str::from_utf8(line) {
                Ok(line) if !line.contains('\0') => {
                    Pattern::parse_cased(line.trim_end_matches('\r'), PatternDialect::Git, ignores_case)
                }
                _ => Err("it is not valid UTF-8".into()),
            };
            match parsed {
                Ok(pattern) => parsed_patterns.extend(pattern),
                Err(reason) => line_errors.push(format!("line {line_number} is ignored: {reason}")),
            }
        }

        let patterns =
            Patterns::new(parsed_patterns).map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))?;
        Ok((Self { directory: path.into(), name: name.into(), len: bytes.len(), patterns }, line_errors))
    }

    /// The path of the file.
    pub fn path(&self) -> PathBuf {
        self.directory.join(&self.name)
    }

    /// The pattern that decides on an absolute path below the directory.
    pub fn deciding_pattern(&self, path: &Path, is_dir: IsDirectory<'_>) -> Option<&Pattern> {
        self.patterns.deciding_pattern(self.patterns.matches(paths::relative_to(path, &self.directory), is_dir))
    }

    /// The warning for a finding about one of its patterns.
    pub fn warning(&self, finding: &PatternFinding) -> String {
        format!("{}: {finding}", self.path().display())
    }
}

/// Escapes the characters that have no meaning in Kopia's patterns: braces, and `^` at the start of a class.
pub fn from_kopia_pattern(pattern: &str) -> String {
    let mut escaped = String::new();
    let mut follows_backslash = false;
    let mut is_in_class = false;
    for character in pattern.chars() {
        match character {
            _ if follows_backslash => {}
            '[' | ']' => is_in_class = character == '[',
            '{' | '}' if !is_in_class => escaped.push('\\'),
            '^' if is_in_class && escaped.ends_with('[') => escaped.push('\\'),
            _ => {}
        }
        follows_backslash = character == '\\' && !follows_backslash;
        escaped.push(character);
    }
    escaped
}

/// A lone CR ends a line only in a file whose lines do not end with LF. Elsewhere it is data, as in the usual pattern
/// for the `Icon\r` files of macOS, which has it in brackets.
fn line_end_byte(bytes: &[u8]) -> u8 {
    let is_cr_data = bytes.trim_ascii_end().contains(&b'\n') || bytes.windows(2).any(|pair| pair == b"[\r");
    if is_cr_data { b'\n' } else { b'\r' }
}

/// Decodes UTF-16 with a byte order mark, which is what `>` writes in Windows PowerShell.
fn from_utf16(bytes: &[u8]) -> Option<String> {
    let unit = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return None,
    };
    let (pairs, []) = bytes.as_chunks::<2>() else { return None };
    char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<_, _>>().ok()
}

/// Whether only root and the owner of the directory, which `directory_metadata` describes, can change a file in it.
fn is_trusted(
    file: &Metadata,
    xattrs: impl FnOnce() -> io::Result<Vec<Xattr>>,
    directory: &dyn Directory,
    directory_metadata: &Metadata,
) -> bool {
    // The mode of a symbolic link has no meaning.
    let is_shared = file.kind != Kind::Symlink && file.is_writable_by_others(xattrs);
    !directory_metadata.is_writable_by_others(|| directory.xattrs())
        && !is_shared
        && (file.uid == directory_metadata.uid || file.uid == 0)
}

/// The marker file that excludes the rest of a directory. Each marker that is present but does not count is passed to
/// `report_invalid`, with the reason.
pub fn find_trusted_marker<'a>(
    rules: &'a BackupRules,
    (directory, metadata, names): (&dyn Directory, &Metadata, &Names),
    report_invalid: &dyn Fn(&OsStr, &io::Error),
) -> Option<&'a OsStr> {
    let validate = |name: &OsStr, is_cache_tag: bool| {
        let name = Name::new(name)?;
        if !is_trusted(&directory.stat(name)?, || directory.open_handle(name)?.xattrs(), directory, metadata) {
            return Err(io::Error::other(UNTRUSTED));
        }
        if is_cache_tag && read_first_bytes(&mut *directory.file(name)?, CACHE_SIGNATURE.len())? != CACHE_SIGNATURE {
            return Err(io::Error::other("it does not start with the signature of a cache directory tag"));
        }
        Ok(())
    };
    let excludes = |name: &OsStr, is_cache_tag: bool| {
        names.contains(name) && validate(name, is_cache_tag).inspect_err(|error| report_invalid(name, error)).is_ok()
    };

    for name in &rules.marker_files {
        let is_cache_tag = false;
        if excludes(name.as_os_str(), is_cache_tag) {
            return Some(name.as_os_str());
        }
    }
    let cache_tag: &OsStr = CACHE_TAG.as_ref();
    let is_cache_tag = true;
    (rules.excludes_caches && excludes(cache_tag, is_cache_tag)).then_some(cache_tag)
}

/// The first bytes of a file.
pub fn read_first_bytes(file: &mut dyn SourceFile, len_max: usize) -> io::Result<Vec<u8>> {
    struct Reading<'a>(&'a mut dyn SourceFile);
    impl io::Read for Reading<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(buffer)
        }
    }
    let mut bytes = Vec::new();
    Reading(file).take(len_max as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lone_carriage_return_ends_a_line_only_without_line_feeds() {
        for (text, expected) in [
            ("*.iso\rbuild/\r", &["*.iso", "build/"][..]),
            ("# old\r*.iso\r\n", &["*.iso"]),
            ("a\rb\n*.iso\n", &["a\rb", "*.iso"]),
            ("Icon[\r]\n", &["Icon[\r]"]),
        ] {
            let (file, _) = IgnoreFile::parse(Path::new("/"), IGNORE_FILE.as_ref(), text.as_bytes(), false).unwrap();
            let texts: Vec<&str> = file.patterns.list().iter().map(|pattern| &*pattern.text).collect();
            assert_eq!(texts, expected, "{text:?}");
        }
    }

    #[test]
    fn kopiaignore_excludes_no_more_than_in_kopia() {
        let text = b"*.{a,b}\n*.log\n  !keep.log\n[^x]y\n";
        assert_eq!(IgnoreFile::translate_from_kopia(IGNORE_FILE.as_ref(), text), None);
        let name = KOPIA_IGNORE_FILE.as_ref();
        let (file, _) =
            IgnoreFile::parse(Path::new("/"), name, &IgnoreFile::translate_from_kopia(name, text).unwrap(), false)
                .unwrap();
        let excludes =
            |path: &&str| file.deciding_pattern(Path::new(path), &|| false).is_some_and(|pattern| !pattern.is_negated);
        let paths = ["/f.a", "/f.{a,b}", "/f.log", "/keep.log", "/xy", "/zy"];
        assert_eq!(Vec::from_iter(paths.into_iter().filter(excludes)), ["/f.{a,b}", "/f.log", "/xy"]);
    }

    #[test]
    fn ignore_file_may_be_utf16() {
        for encode in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = "\u{feff}*.iso\r\ncaf\u{e9}\r\n".encode_utf16().flat_map(encode).collect();
            let (file, errors) = IgnoreFile::parse(Path::new("/home"), IGNORE_FILE.as_ref(), &bytes, false).unwrap();
            let texts: Vec<&str> = file.patterns.list().iter().map(|pattern| &*pattern.text).collect();
            assert_eq!(texts, ["*.iso", "caf\u{e9}"]);
            assert_eq!(errors, [""; 0]);
        }
    }
}
