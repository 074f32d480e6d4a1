//! Applies the rules of an earlier backup to other files, to find those that it would not have stored.
//!
//! Invariant: it excludes at least what the walk would. Ignore files and markers count whoever owns them, and an ignore
//! file never includes again what another rule excludes.

use std::{io, sync::Arc};

use env::{
    Files,
    files::{Directory, Kind, Metadata, Name},
};
use protocol::{
    limits,
    path::{OsStr, OsString, Path, PathBuf},
};

use super::{
    BackupRules,
    matcher::ExclusionMatcher,
    rule_files::{IgnoreFile, read_first_bytes},
};
use crate::error::RepoError;

/// The total length of the ignore files that apply at one path: twice the walk's limit, as each has two versions.
const IGNORE_BYTES_MAX: usize = 8 * limits::EXCLUDES_BYTES_MAX;

/// The compiled rules of a snapshot.
pub struct RuleReplay(ExclusionMatcher);

/// The ignore files that apply in a directory.
#[derive(Clone, Default)]
pub struct ReplayedIgnoreFiles {
    files: Vec<Arc<IgnoreFile>>,
    ignores_case: bool,
}

impl ReplayedIgnoreFiles {
    /// Adds the ignore file with this name and content in the directory at `path`.
    pub fn add(&mut self, path: &Path, name: &OsStr, bytes: &[u8]) -> io::Result<()> {
        if self.files.iter().map(|file| file.len).sum::<usize>() + bytes.len() > IGNORE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.files.push(Arc::new(IgnoreFile::parse(path, name, bytes, self.ignores_case)?.0));
        // The backups of some stored snapshots read Kopia's ignore files in our syntax, so both readings count.
        if let Some(translated) = IgnoreFile::translate_from_kopia(name, bytes) {
            self.files.push(Arc::new(IgnoreFile::parse(path, name, &translated, self.ignores_case)?.0));
        }
        Ok(())
    }

    /// Adds an ignore file of an open directory, which stands for `path`. Blocks.
    pub fn read(&mut self, path: &Path, name: &OsStr, directory: &dyn Directory) -> io::Result<()> {
        let mut file = directory.file(Name::new(name)?)?;
        self.add(path, name, &read_first_bytes(&mut *file, limits::EXCLUDES_BYTES_MAX + 1)?)
    }
}

impl RuleReplay {
    /// Compiles the rules of a backup of `sources`. Blocks.
    pub fn new<'a>(
        files: &dyn Files,
        sources: impl Iterator<Item = &'a PathBuf>,
        rules: &BackupRules,
    ) -> Result<Self, RepoError> {
        let mut matcher = ExclusionMatcher::new(rules)?;
        for source in sources {
            matcher.add_real_path_alias(files, source);
        }
        Ok(Self(matcher))
    }

    /// An empty set of ignore files, which will treat letter case as the backup did.
    pub fn empty_ignore_files(&self) -> ReplayedIgnoreFiles {
        ReplayedIgnoreFiles { files: Vec::new(), ignores_case: self.0.rules().ignores_case }
    }

    /// The names of the ignore files that count in a directory.
    pub fn ignore_file_names(&self, path: &Path) -> Vec<OsString> {
        IgnoreFile::names_in_effect(&self.0, path)
    }

    /// The marker file of the directory at `path`. `has` tests whether the directory has a name.
    pub fn find_marker<'a>(&'a self, path: &'a Path, has: impl Fn(&OsStr) -> bool) -> Option<&'a OsStr> {
        self.0.marker_file_names(path).find(|name| has(name))
    }

    /// The reason why a pattern excludes a path below the outermost source `source`.
    pub fn exclusion_reason(
        &self,
        source: &Path,
        ignore_files: &ReplayedIgnoreFiles,
        path: &Path,
        is_dir: bool,
    ) -> Option<String> {
        let sources = [self.0.prepare_source(source, &[])];
        let is_dir = || is_dir;
        let ignore_match = ignore_files.files.iter().filter_map(|file| file.deciding_pattern(path, &is_dir));
        // Decide without ignore files, and then with each one alone, so that none can undo another rule's exclusion.
        let mut deciding_patterns = [None]
            .into_iter()
            .chain(ignore_match.map(Some))
            .filter_map(|ignore_match| self.0.deciding_pattern(path, &is_dir, &sources, ignore_match));
        deciding_patterns
            .find(|pattern| !pattern.is_negated)
            .map(|pattern| format!("it matches the exclusion '{}'", pattern.text))
    }

    /// Whether a size limit excludes a file.
    pub fn is_too_large(&self, path: &Path, metadata: &Metadata) -> bool {
        metadata.kind == Kind::File && self.0.is_too_large(path, metadata.len)
    }
}
