//! Applies a policy's exclusions to the entries of an earlier snapshot, as the walk would apply them to its files.

use std::{collections::BTreeSet, sync::Arc};

use protocol::{
    format::tree::{Directory, Entry, EntryContent},
    limits,
    path::{OsStr, OsString, Path, PathBuf},
};

use super::unless_damaged;
use crate::{
    backup::{
        BackupRun,
        rules::{
            BackupRules, deciding_pattern_within,
            matcher::{ExclusionMatcher, WalkedSource},
            rule_files::IgnoreFile,
        },
    },
    context::RepoContext,
    error::RepoError,
    paths,
    view::{SnapshotView, chunk_cache::ChunkCache, file::SnapshotFileReader, snapshot::Snapshot},
};

/// The policy's rules now, and those with which the snapshot was made.
pub(super) struct ChangedRules {
    new_matcher: ExclusionMatcher,
    old_matcher: ExclusionMatcher,
    /// The sources of the snapshot.
    sources: BTreeSet<PathBuf>,
    /// Those that this backup lacks, such as a match of a wildcard that a pattern excludes.
    dropped_sources: BTreeSet<PathBuf>,
}

/// The rules that apply to the entries of one directory.
#[derive(Clone, Default)]
pub(super) struct DirectoryRules {
    pub path: PathBuf,
    /// Whether all of its entries are excluded, except for sources.
    pub excludes_contents: bool,
    /// The sources that contain it, outermost first.
    sources: Vec<WalkedSource>,
    /// The volume of the innermost one.
    source_volume: u32,
    /// The ignore files, the nearest last, each with whether only the new rules read it.
    ignore_files: Vec<(Arc<IgnoreFile>, bool)>,
}

impl ChangedRules {
    pub async fn new(context: &RepoContext, run: &BackupRun, snapshot: &Snapshot) -> Result<Self, RepoError> {
        // Only the signed policy may explain a loss of data, so the rules of the command line are left out.
        let BackupRules { path_rules, aliases, .. } = run.rules.clone();
        let ignores_case = context.files.system().ignores_case();
        let policy_rules = BackupRules { path_rules, aliases, ignores_case, ..BackupRules::default() };
        let recorded_rules = BackupRules::from_manifest(&snapshot.manifest).ok().flatten();
        // If the snapshot records no rules, they count as unchanged.
        let old = ExclusionMatcher::new(recorded_rules.as_ref().unwrap_or(&policy_rules))?;

        let mut new = ExclusionMatcher::new(&policy_rules)?;
        let files = context.files.clone();
        let sources = run.sources.clone();
        let resolve = move || {
            for source in &sources {
                new.add_real_path_alias(&*files, source);
            }
            new
        };
        let new = context.run_blocking(resolve).await;

        let sources: BTreeSet<PathBuf> = crate::sources(snapshot).collect();
        let current_sources: BTreeSet<PathBuf> = run.sources.iter().cloned().collect();
        let dropped_sources = sources.difference(&current_sources).cloned().collect();
        Ok(Self { new_matcher: new, old_matcher: old, sources, dropped_sources })
    }

    /// The new rules that apply to the entries of the stored directory at `path`, which lies in `parent_scope`. Markers
    /// and ignore files are read from the snapshot, because malware could plant new ones on the disk.
    pub async fn rules_for_directory(
        &self,
        view: &Arc<SnapshotView>,
        parent_scope: &DirectoryRules,
        path: PathBuf,
        entry: &Entry,
        is_excluded: bool,
    ) -> Result<DirectoryRules, RepoError> {
        let mut scope = DirectoryRules { path, excludes_contents: is_excluded, ..parent_scope.clone() };
        if self.sources.contains(&scope.path) {
            scope.sources.push(self.new_matcher.prepare_source(&scope.path, &parent_scope.sources));
            scope.source_volume = entry.attributes.volume;
        }
        let EntryContent::Directory { content } = &entry.what else { return Ok(scope) };
        if scope.excludes_contents || scope.sources.is_empty() {
            return Ok(scope);
        }

        let is_other_volume = entry.attributes.volume != scope.source_volume;
        scope.excludes_contents = is_other_volume
            && self.new_matcher.any_rule_at(&scope.path, |rules| rules.one_file_system)
            || self.has_new_marker(view, &scope.path, content).await?;

        let old_names = IgnoreFile::names_in_effect(&self.old_matcher, &scope.path);
        for name in IgnoreFile::names_in_effect(&self.new_matcher, &scope.path) {
            if let Some(file) = self.read_stored_ignore_file(view, &scope.path, content, &name).await? {
                scope.ignore_files.push((Arc::new(file), !old_names.contains(&name)));
            }
        }
        Ok(scope)
    }

    /// Whether the new rules exclude an entry that the snapshot has in the directory of `scope`.
    pub fn excludes(&self, scope: &DirectoryRules, entry: &Entry) -> bool {
        let path = paths::join(&scope.path, &entry.name);
        let is_dir = || matches!(entry.what, EntryContent::Directory { .. });
        let is_source = self.sources.contains(&path);
        // A path that is still named as a source is never excluded.
        if is_source && !self.dropped_sources.contains(&path) {
            return false;
        }
        if scope.excludes_contents {
            return true;
        }
        if scope.sources.is_empty() {
            // Outside the sources, only a dropped source can count, and only if a new pattern explains its absence.
            return is_source && self.has_new_pattern_above(&path, is_dir());
        }

        let mut nearest_first = scope.ignore_files.iter().rev();
        let ignore_pattern =
            nearest_first.find_map(|(file, is_new)| Some((file.deciding_pattern(&path, &is_dir)?, *is_new)));
        // The snapshot has the entry, so its backup did not trust an ignore file that it knew and that excludes it.
        let ignore_pattern =
            ignore_pattern.filter(|(pattern, is_new)| pattern.is_negated || *is_new).map(|(pattern, _)| pattern);
        let pattern = self.new_matcher.deciding_pattern(&path, &is_dir, &scope.sources, ignore_pattern);
        pattern.is_some_and(|pattern| !pattern.is_negated)
            || matches!(entry.what, EntryContent::File { len, .. } if self.new_matcher.is_too_large(&path, len))
    }

    /// Whether only the new rules have a pattern that excludes a path or one of its parents.
    fn has_new_pattern_above(&self, path: &Path, is_dir: bool) -> bool {
        path.ancestors().any(|ancestor| {
            let excludes = |matcher: &ExclusionMatcher| {
                let pattern = ancestor
                    .parent()
                    .and_then(|parent| deciding_pattern_within(matcher, parent, ancestor, is_dir || ancestor != path));
                pattern.is_some_and(|pattern| !pattern.is_negated)
            };
            excludes(&self.new_matcher) && !excludes(&self.old_matcher)
        })
    }

    /// Whether a stored directory has a marker file whose name only the new rules treat as one.
    async fn has_new_marker(&self, view: &SnapshotView, path: &Path, content: &Directory) -> Result<bool, RepoError> {
        let is_new = |name: &&OsStr| !self.old_matcher.marker_file_names(path).any(|old_marker| old_marker == *name);
        let names: Vec<OsString> =
            self.new_matcher.marker_file_names(path).filter(is_new).map(ToOwned::to_owned).collect();
        for name in names {
            if find_stored_entry(view, content, &name).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads an ignore file from a directory of the snapshot. Returns `None` if it is absent, damaged or invalid.
    async fn read_stored_ignore_file(
        &self,
        view: &Arc<SnapshotView>,
        path: &Path,
        directory: &Directory,
        name: &OsStr,
    ) -> Result<Option<IgnoreFile>, RepoError> {
        let Some(EntryContent::File { content, .. }) =
            find_stored_entry(view, directory, name).await?.map(|entry| entry.what)
        else {
            return Ok(None);
        };
        let mut reader =
            SnapshotFileReader::new(view.clone(), ChunkCache::new(limits::EXCLUDES_BYTES_MAX as u64), content);
        let Some(bytes) = unless_damaged(reader.read_at(0, limits::EXCLUDES_BYTES_MAX + 1).await)? else {
            return Ok(None);
        };
        let translated = IgnoreFile::translate_from_kopia(name, &bytes);
        let bytes = translated.as_deref().unwrap_or(&bytes[..]);
        Ok(IgnoreFile::parse(path, name, bytes, self.new_matcher.rules().ignores_case).ok().map(|(file, _)| file))
    }
}

async fn find_stored_entry(
    view: &SnapshotView,
    directory: &Directory,
    name: &OsStr,
) -> Result<Option<Entry>, RepoError> {
    Ok(unless_damaged(view.trees.find_path(directory.clone(), &[paths::to_blob(name)]).await)?.flatten())
}
