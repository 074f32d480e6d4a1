//! Applies a policy's exclusions to the entries of an earlier snapshot, as the walk would apply them to its files.

use std::{collections::BTreeSet, sync::Arc};

use protocol::{
    format::tree::{Directory, Entry, What},
    limits,
    path::{OsStr, OsString, Path, PathBuf},
};

use super::unless_damaged;
use crate::{
    backup::{
        BackupJob,
        rules::{
            Rules, decide_within,
            matcher::{Matcher, Source},
            rule_files::IgnoreFile,
        },
    },
    context::Context,
    error::RepoError,
    paths,
    view::{View, chunk_cache::ChunkCache, file::FileReader, snapshot::Snapshot},
};

/// The policy's rules now, and those with which the snapshot was made.
pub(super) struct NewRules {
    new: Matcher,
    old: Matcher,
    /// The sources of the snapshot.
    sources: BTreeSet<PathBuf>,
    /// Those that this backup lacks, such as a match of a wildcard that a pattern excludes.
    dropped: BTreeSet<PathBuf>,
}

/// The rules that apply to the entries of one directory.
#[derive(Clone, Default)]
pub(super) struct Scope {
    pub path: PathBuf,
    /// Whether all of its entries are excluded, except for sources.
    pub excludes_contents: bool,
    /// The sources that contain it, outermost first.
    sources: Vec<Source>,
    /// The volume of the innermost one.
    volume: u32,
    /// The ignore files, the nearest last, each with whether only the new rules read it.
    ignore_files: Vec<(Arc<IgnoreFile>, bool)>,
}

impl NewRules {
    pub async fn new(context: &Context, run: &BackupJob, snapshot: &Snapshot) -> Result<Self, RepoError> {
        let Rules { path_rules, aliases, .. } = run.rules.clone();
        let ignores_case = context.files.system().ignores_case();
        let policy_rules = Rules { path_rules, aliases, ignores_case, ..Rules::default() };
        let recorded_rules = Rules::of_manifest(&snapshot.manifest).ok().flatten();
        let old = Matcher::new(recorded_rules.as_ref().unwrap_or(&policy_rules))?;

        let mut new = Matcher::new(&policy_rules)?;
        let files = context.files.clone();
        let sources = run.sources.clone();
        let resolve = move || {
            for source in &sources {
                new.resolve_links(&*files, source);
            }
            new
        };
        let new = context.run(resolve).await;

        let sources: BTreeSet<PathBuf> = crate::sources(snapshot).collect();
        let current_sources: BTreeSet<PathBuf> = run.sources.iter().cloned().collect();
        let dropped_sources = sources.difference(&current_sources).cloned().collect();
        Ok(Self { new, old, sources, dropped: dropped_sources })
    }

    /// The scope of the directory at `path`, which lies in `parent_scope`.
    pub async fn enter(
        &self,
        view: &Arc<View>,
        parent_scope: &Scope,
        path: PathBuf,
        entry: &Entry,
        is_excluded: bool,
    ) -> Result<Scope, RepoError> {
        let mut scope = Scope { path, excludes_contents: is_excluded, ..parent_scope.clone() };
        if self.sources.contains(&scope.path) {
            scope.sources.push(self.new.source(&scope.path, &parent_scope.sources));
            scope.volume = entry.attributes.volume;
        }
        let What::Directory { content } = &entry.what else { return Ok(scope) };
        if scope.excludes_contents || scope.sources.is_empty() {
            return Ok(scope);
        }

        let is_other_volume = entry.attributes.volume != scope.volume;
        scope.excludes_contents = is_other_volume && self.new.any_rule_at(&scope.path, |rules| rules.one_file_system)
            || self.has_new_marker(view, &scope.path, content).await?;

        let old_names = IgnoreFile::names(&self.old, &scope.path);
        for name in IgnoreFile::names(&self.new, &scope.path) {
            if let Some(file) = self.ignore_file(view, &scope.path, content, &name).await? {
                scope.ignore_files.push((Arc::new(file), !old_names.contains(&name)));
            }
        }
        Ok(scope)
    }

    /// Whether an entry of a directory is excluded.
    pub fn excludes(&self, scope: &Scope, entry: &Entry) -> bool {
        let path = paths::join(&scope.path, &entry.name);
        let is_dir = || matches!(entry.what, What::Directory { .. });
        let is_source = self.sources.contains(&path);
        if is_source && !self.dropped.contains(&path) {
            return false;
        }
        if scope.excludes_contents {
            return true;
        }
        if scope.sources.is_empty() {
            return is_source && self.has_new_pattern_above(&path, is_dir());
        }

        let mut nearest_first = scope.ignore_files.iter().rev();
        let ignore_pattern = nearest_first.find_map(|(file, is_new)| Some((file.decide(&path, &is_dir)?, *is_new)));
        // The snapshot has the entry, so its backup did not trust an ignore file that it knew and that excludes it.
        let ignore_pattern =
            ignore_pattern.filter(|(pattern, is_new)| pattern.is_negated || *is_new).map(|(pattern, _)| pattern);
        let pattern = self.new.decide(&path, &is_dir, &scope.sources, ignore_pattern);
        pattern.is_some_and(|pattern| !pattern.is_negated)
            || matches!(entry.what, What::File { len, .. } if self.new.is_too_large(&path, len))
    }

    /// Whether only the new rules have a pattern that excludes a path or one of its parents.
    fn has_new_pattern_above(&self, path: &Path, is_dir: bool) -> bool {
        path.ancestors().any(|ancestor| {
            let excludes = |matcher: &Matcher| {
                let pattern = ancestor
                    .parent()
                    .and_then(|parent| decide_within(matcher, parent, ancestor, is_dir || ancestor != path));
                pattern.is_some_and(|pattern| !pattern.is_negated)
            };
            excludes(&self.new) && !excludes(&self.old)
        })
    }

    /// Whether a stored directory has a marker file whose name only the new rules treat as one.
    async fn has_new_marker(&self, view: &View, path: &Path, content: &Directory) -> Result<bool, RepoError> {
        let is_new = |name: &&OsStr| !self.old.markers(path).any(|old_marker| old_marker == *name);
        let names: Vec<OsString> = self.new.markers(path).filter(is_new).map(ToOwned::to_owned).collect();
        for name in names {
            if find(view, content, &name).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn ignore_file(
        &self,
        view: &Arc<View>,
        path: &Path,
        directory: &Directory,
        name: &OsStr,
    ) -> Result<Option<IgnoreFile>, RepoError> {
        let Some(What::File { content, .. }) = find(view, directory, name).await?.map(|entry| entry.what) else {
            return Ok(None);
        };
        let mut reader = FileReader::new(view.clone(), ChunkCache::new(limits::EXCLUDES_BYTES_MAX as u64), content);
        let Some(bytes) = unless_damaged(reader.read_at(0, limits::EXCLUDES_BYTES_MAX + 1).await)? else {
            return Ok(None);
        };
        let translated = IgnoreFile::translated(name, &bytes);
        let bytes = translated.as_deref().unwrap_or(&bytes[..]);
        Ok(IgnoreFile::parse(path, name, bytes, self.new.rules().ignores_case).ok().map(|(file, _)| file))
    }
}

async fn find(view: &View, directory: &Directory, name: &OsStr) -> Result<Option<Entry>, RepoError> {
    Ok(unless_damaged(view.trees.find(directory.clone(), &[paths::blob(name)]).await)?.flatten())
}
