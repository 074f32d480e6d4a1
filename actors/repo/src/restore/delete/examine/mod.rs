//! Walks the target beside the snapshot, and decides for each name that the snapshot lacks whether it is deleted.
//!
//! Everything here blocks. The walk stops at each directory that the snapshot has too, until that has been read.
//!
//! To spare a path is to keep it although the snapshot lacks it.

mod entry;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use bytes::Bytes;
use env::{
    Files,
    files::{Directory, Name, Names, is_cloud_only},
};
use protocol::{
    format::tree::Entry,
    path::{OsStr, OsStrExt as _, OsString, Path, PathBuf},
};

use super::{DeletionPlan, DeletionStep, FileFingerprint, STEPS_MAX, mounts::StoredMounts, own_directories, target};
use crate::{
    backup::rule_replay::{ReplayedIgnoreFiles, RuleReplay},
    error::RepoError,
    restore::{DataDirGuard, plan::select::RestoreSelector},
};

const UNREADABLE_RULES: &str = "an ignore file above it cannot be read";

/// The facts that apply to the whole walk.
pub struct DeletionScope {
    /// The path in the snapshot that the target stands for.
    pub start: PathBuf,
    /// The sources of the backup that lie above or below `start`.
    pub sources: BTreeSet<PathBuf>,
    pub backup_rules: RuleReplay,
    pub selector: RestoreSelector,
    pub data_dirs: DataDirGuard,
    /// Relative to the target.
    pub mount_points: BTreeSet<PathBuf>,
    pub stored_mounts: StoredMounts,
    /// Whether the restore may keep existing files that differ from the snapshot.
    pub may_keep_existing: bool,
}

/// A directory of the snapshot.
pub struct StoredDirectory {
    /// Its names, with the entry of each subdirectory.
    pub entries: BTreeMap<OsString, Option<Box<Entry>>>,
    /// The digests of the names that the backup omitted, or `None` if any name may be among them.
    pub omitted_digests: Option<BTreeSet<[u8; 8]>>,
    /// The names and contents of its ignore files.
    pub ignore_files: Vec<(OsString, Bytes)>,
    /// Its immutable and append-only flags, which the restore may lift where it finds them.
    pub locks: u32,
}

/// The path and entry of the directory of the snapshot that must be read before the walk resumes.
pub type NeededDirectory = Option<(PathBuf, Entry)>;

/// The state that a directory passes on to its subdirectories.
#[derive(Clone, Default)]
struct InheritedRules {
    /// The outermost source at or above it. Nothing is deleted outside the sources.
    source: Option<PathBuf>,
    /// The device of the innermost source, or of the target.
    device: u64,
    ignore_files: ReplayedIgnoreFiles,
    /// The reason why nothing is deleted from here down to the next source.
    spare_reason: Option<String>,
    /// Whether the restore's patterns select it.
    is_included: bool,
}

impl InheritedRules {
    /// Enters a source, which was backed up in spite of the exclusions above it. That ends any reason to spare it,
    /// except an unreadable ignore file.
    fn enter_source(&mut self, path: &Path) {
        self.source.get_or_insert_with(|| path.into());
        self.spare_reason.take_if(|reason| reason != UNREADABLE_RULES);
    }
}

/// An open directory of the target.
struct DeletionFrame {
    directory: Arc<dyn Directory>,
    /// Its path below the target, and below the start in the snapshot.
    relative: PathBuf,
    inherited: InheritedRules,
    /// `None` if the snapshot lacks the directory.
    stored: Option<StoredDirectory>,
    /// The reason why nothing is deleted directly in it.
    spare_reason: Option<&'static str>,
    names: Names,
    next_name: usize,
    /// Ignore files that the snapshot lacks. They stay if anything is spared, which they may have caused.
    extra_ignore_files: Vec<(OsString, FileFingerprint)>,
    /// The files that the plan removes, and whose journals may still follow.
    removed_files: Vec<OsString>,
    /// The number of spared paths and of steps before it was entered.
    spared_before: u64,
    steps_before: usize,
    /// Whether it is to be removed: the snapshot lacks it, and so far all of its contents are deleted.
    will_be_removed: bool,
    /// Whether one of its entries is locked, or has another kind than in the snapshot.
    may_hinder_restore: bool,
}

impl DeletionFrame {
    /// Whether the snapshot has this name in the directory.
    fn stores(&self, name: &OsStr) -> bool {
        self.stored.as_ref().is_some_and(|stored| stored.entries.contains_key(name))
    }
}

/// The walk through the target, which builds the plan.
pub struct DeletionPlanner {
    files: Arc<dyn Files>,
    scope: DeletionScope,
    plan: DeletionPlan,
    /// The state that the directories above the start pass on.
    above_start: InheritedRules,
    stack: Vec<DeletionFrame>,
}

impl DeletionPlanner {
    /// Creates a walk that has not yet opened the target.
    pub fn new(files: Arc<dyn Files>, scope: DeletionScope, plan: DeletionPlan) -> Self {
        let above =
            InheritedRules { ignore_files: scope.backup_rules.empty_ignore_files(), ..InheritedRules::default() };
        Self { files, scope, plan, above_start: above, stack: Vec::new() }
    }

    /// Whether a path of the snapshot is a source or lies in one.
    pub fn is_in_source(&self, path: &Path) -> bool {
        path.ancestors().any(|ancestor| self.scope.sources.contains(ancestor))
    }

    /// The names of the ignore files that count in a directory of the snapshot.
    pub fn ignore_file_names(&self, path: &Path) -> Vec<OsString> {
        self.scope.backup_rules.ignore_file_names(path)
    }

    /// Applies the exclusions of a directory between the backup's source and the restored directory, so that `--delete`
    /// keeps what they exclude. Its present ignore files and markers count as well as the stored ones, as far as the
    /// target has the same parents as the restored directory.
    pub fn apply_ancestor_rules(mut self, path: &Path, stored: &StoredDirectory) -> Self {
        let mut rules = std::mem::take(&mut self.above_start);
        if self.scope.sources.contains(path) {
            rules.enter_source(path);
        }
        let path_to_start = self.scope.start.strip_prefix(path).unwrap_or(path);
        let directory = target::open_ancestor(&*self.files, &self.plan.target, path_to_start);
        let has_name = |name: &OsStr| directory.as_deref().is_some_and(|directory| has_entry(directory, name));
        rules.spare_reason = rules.spare_reason.take().or_else(|| self.marker_exclusion(path, has_name));
        self.add_ignore_files(&mut rules, path, directory.as_deref(), Some(stored));
        let next_path: PathBuf = path.iter().chain(path_to_start.iter().take(1)).collect();
        let is_dir = true;
        self.above_start = InheritedRules { spare_reason: self.spare_reason_at(&rules, &next_path, is_dir), ..rules };
        self
    }

    /// The reason, if a marker file excludes the contents of a directory.
    fn marker_exclusion(&self, path: &Path, has: impl Fn(&OsStr) -> bool) -> Option<String> {
        self.scope
            .backup_rules
            .find_marker(path, has)
            .map(|name| format!("{} excludes the directory", name.to_string_lossy()))
    }

    /// The reason why nothing is deleted at or below an entry of the directory that passes on `rules`.
    fn spare_reason_at(&self, rules: &InheritedRules, path: &Path, is_dir: bool) -> Option<String> {
        let excluded =
            |source: &Path| self.scope.backup_rules.exclusion_reason(source, &rules.ignore_files, path, is_dir);
        rules.spare_reason.clone().or_else(|| rules.source.as_deref().and_then(excluded))
    }

    /// Opens the target, for which the snapshot has `stored`, and walks on as `resume` does. A missing target has
    /// nothing to delete.
    pub fn start(mut self, stored: StoredDirectory) -> io::Result<(Self, NeededDirectory)> {
        let directory = match self.files.directory(&self.plan.target) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((self, None)),
            opened => opened?,
        };
        let metadata = directory.metadata()?;
        self.plan.target_identity = (metadata.device, metadata.inode);
        let inherited = InheritedRules { device: metadata.device, ..std::mem::take(&mut self.above_start) };
        let will_be_removed = false;
        self.push_directory(directory, PathBuf::new(), inherited, will_be_removed);
        Ok(self.resume(stored))
    }

    /// Continues the walk of the target, given the snapshot's listing of the directory that was entered last. Returns
    /// the next directory that the caller must read from the snapshot, or `None` when the walk has ended.
    pub fn resume(mut self, stored: StoredDirectory) -> (Self, NeededDirectory) {
        self.list_current_directory(Some(stored));
        // A plan with too many steps ends the walk early, and `finish` refuses it.
        while let Some(mut frame) = self.stack.pop()
            && self.plan.steps.len() <= STEPS_MAX
        {
            let Some(name) = frame.names.get(frame.next_name).map(OsStr::to_owned) else {
                self.leave_directory(frame);
                continue;
            };
            frame.next_name += 1;
            let decision = self.decide_entry(&mut frame, &name);
            let relative = frame.relative.join(&name);
            let subdirectory = self.apply_decision(&mut frame, name, decision);
            self.stack.push(frame);
            if let Some(EnteredSubdirectory { directory, identity, inherited, entry, will_be_removed }) = subdirectory {
                let name = relative.file_name().unwrap_or_default().into();
                let path = self.snapshot_path(&relative);
                self.push_directory(directory, relative, inherited, will_be_removed);
                self.plan.steps.push(DeletionStep::Enter(name, identity));
                match entry {
                    Some(entry) => return (self, Some((path, *entry))),
                    // The snapshot lacks this directory, so there is no listing to wait for.
                    None => self.list_current_directory(None),
                }
            }
        }
        (self, None)
    }

    /// Returns the plan after the walk has ended.
    pub fn finish(self) -> Result<DeletionPlan, RepoError> {
        if self.plan.steps.len() > STEPS_MAX {
            return Err(RepoError::invalid(
                "--delete would remove too many paths at once. Nothing was changed. Restore one subdirectory at a time",
            ));
        }
        Ok(self.plan)
    }

    fn snapshot_path(&self, relative: &Path) -> PathBuf {
        self.scope.start.iter().chain(relative).collect()
    }

    fn target_path(&self, relative: &Path) -> PathBuf {
        self.plan.target.iter().chain(relative).collect()
    }

    fn push_directory(
        &mut self,
        directory: Arc<dyn Directory>,
        relative: PathBuf,
        inherited: InheritedRules,
        will_be_removed: bool,
    ) {
        let spared_before = self.plan.spared_count;
        let steps_before = self.plan.steps.len();
        self.stack.push(DeletionFrame {
            directory,
            relative,
            inherited,
            stored: None,
            spare_reason: None,
            names: Names::default(),
            next_name: 0,
            extra_ignore_files: Vec::new(),
            removed_files: Vec::new(),
            spared_before,
            steps_before,
            will_be_removed,
            may_hinder_restore: false,
        });
    }

    /// Lists the target directory that was entered last, and finds the rules that protect its entries from deletion.
    /// `stored` is its listing in the snapshot, if it has one.
    fn list_current_directory(&mut self, stored: Option<StoredDirectory>) {
        let Some(mut frame) = self.stack.pop() else { return };
        let path = self.snapshot_path(&frame.relative);
        let is_source = self.scope.sources.contains(&path);
        if is_source {
            frame.inherited.enter_source(&path);
        }

        let listed = match &stored {
            // Nothing is deleted outside the sources, so only the stored names, which lead to them, are visited.
            Some(stored) if frame.inherited.source.is_none() => Ok(stored.entries.keys().collect()),
            _ => frame.directory.names(),
        };
        match listed {
            Ok(names) => frame.names = names,
            Err(error) => self.record_unexamined(&mut frame, None, &error),
        }
        frame.names.sort();

        let is_in_source = frame.inherited.source.is_some();
        let own_directory_reason =
            own_directories::reason_to_spare(&*frame.directory, is_in_source.then_some(&frame.names));
        let marker_reason = self.marker_exclusion(&path, |name| is_in_source && frame.names.contains(name));
        // A marker such as CACHEDIR.TAG keeps the whole directory only if the snapshot lacks it.
        let new_directory_reason = if stored.is_none() { marker_reason.clone() } else { None };
        let liftable = stored.as_ref().filter(|_| self.files.may_set_owner()).map_or(0, |stored| stored.locks);
        let stays_locked = frame.directory.metadata().is_ok_and(|metadata| metadata.locks & !liftable != 0);
        if let Some(reason) = own_directory_reason.map(String::from).or(new_directory_reason) {
            self.plan.spare(self.target_path(&frame.relative), reason);
            frame.names = Names::default();
            frame.will_be_removed = false;
        } else if is_in_source {
            frame.inherited.spare_reason = frame.inherited.spare_reason.take().or(marker_reason);
            self.add_ignore_files(&mut frame.inherited, &path, Some(&*frame.directory), stored.as_ref());
            frame.spare_reason = stored.as_ref().and_then(|stored| reason_to_spare_extras(&frame, stored, is_source));
            if stays_locked {
                frame.spare_reason = Some("its directory is locked");
            }
        }

        frame.stored = stored;
        self.stack.push(frame);
    }

    /// Adds a directory's ignore files to `rules`, both the `stored` ones and those `present` in the target. If one
    /// cannot be read, nothing is deleted at or below the directory.
    fn add_ignore_files(
        &self,
        rules: &mut InheritedRules,
        path: &Path,
        present: Option<&dyn Directory>,
        stored: Option<&StoredDirectory>,
    ) {
        let mut are_all_read = true;
        for (name, bytes) in stored.iter().flat_map(|stored| &stored.ignore_files) {
            are_all_read &= rules.ignore_files.add(path, name, bytes).is_ok();
        }
        if let Some(directory) = present {
            for name in self.ignore_file_names(path) {
                let read = rules.ignore_files.read(path, &name, directory);
                are_all_read &= read.err().is_none_or(|error| error.kind() == io::ErrorKind::NotFound);
            }
        }
        if !are_all_read {
            rules.spare_reason = Some(UNREADABLE_RULES.into());
        }
    }

    /// Adds the decision on one name to the plan, and returns the directory to be entered, if any. A name that is not
    /// deleted also keeps its directory from being removed.
    fn apply_decision(
        &mut self,
        frame: &mut DeletionFrame,
        name: OsString,
        decision: io::Result<DeletionDecision>,
    ) -> Option<EnteredSubdirectory> {
        match decision {
            Ok(DeletionDecision::Enter(subdirectory)) => return Some(subdirectory),
            Ok(DeletionDecision::Remove(fingerprint))
                if self.ignore_file_names(&self.snapshot_path(&frame.relative)).contains(&name) =>
            {
                // An ignore file must stay if it protects other files, which is known only at the directory's end.
                frame.extra_ignore_files.push((name, fingerprint));
            }
            Ok(DeletionDecision::Remove(fingerprint)) => {
                // The names are sorted, so only a prefix of this one can be a database whose journals still follow.
                frame.removed_files.retain(|removed| name.as_bytes().starts_with(removed.as_bytes()));
                frame.removed_files.push(name.clone());
                self.plan.obstacles.extend(frame.stores(&name).then(|| frame.relative.join(&name)));
                self.plan.steps.push(DeletionStep::Remove(name, fingerprint));
            }
            Ok(DeletionDecision::Spare(reason)) => {
                self.plan.spare(self.target_path(&frame.relative.join(name)), reason);
                frame.will_be_removed = false;
            }
            Ok(DeletionDecision::Ignore) => frame.will_be_removed = false,
            Err(error) if error.kind() == io::ErrorKind::NotFound => frame.will_be_removed = false,
            Err(error) => self.record_unexamined(frame, Some(&name), &error),
        }
        None
    }

    fn record_unexamined(&mut self, frame: &mut DeletionFrame, name: Option<&OsStr>, error: &io::Error) {
        let mut path = self.target_path(&frame.relative);
        path.extend(name);
        if is_cloud_only(error) {
            self.plan.spare(path, error.to_string())
        } else {
            self.plan.problems.add(&path, format!("it cannot be examined: {error}"))
        }
        frame.will_be_removed = false;
    }

    /// Finishes a directory of the deletion plan. Ignore files that the snapshot lacks are deleted only if nothing in
    /// it was spared (kept), because they may be the reason. A directory that stays keeps its parent too.
    fn leave_directory(&mut self, mut frame: DeletionFrame) {
        self.plan.may_be_hindered |= frame.may_hinder_restore;
        let has_spared = self.plan.spared_count > frame.spared_before;
        for (name, fingerprint) in std::mem::take(&mut frame.extra_ignore_files) {
            if has_spared {
                self.plan.spare(self.target_path(&frame.relative.join(name)), "it may exclude files that are kept")
            } else {
                self.plan.steps.push(DeletionStep::Remove(name, fingerprint))
            }
        }
        let Some(parent) = self.stack.last_mut() else { return };
        parent.will_be_removed &= frame.will_be_removed;
        if frame.will_be_removed && parent.stores(frame.relative.file_name().unwrap_or_default()) {
            self.plan.obstacles.insert(frame.relative);
        }
        if !frame.will_be_removed && self.plan.steps.len() == frame.steps_before + 1 {
            // Nothing is deleted in it, so its only step, `Enter`, is dropped.
            self.plan.steps.pop();
        } else {
            self.plan.steps.push(DeletionStep::Leave { remove: frame.will_be_removed });
        }
    }
}

enum DeletionDecision {
    /// It is in the snapshot, or outside the selection.
    Ignore,
    Spare(String),
    Remove(FileFingerprint),
    Enter(EnteredSubdirectory),
}

struct EnteredSubdirectory {
    directory: Arc<dyn Directory>,
    identity: (u64, u64),
    inherited: InheritedRules,
    /// Its entry in the snapshot.
    entry: Option<Box<Entry>>,
    will_be_removed: bool,
}

/// The reason why nothing may be deleted directly in a directory, if the snapshot cannot show that its extra names were
/// created after the backup.
fn reason_to_spare_extras(frame: &DeletionFrame, stored: &StoredDirectory, is_source: bool) -> Option<&'static str> {
    if stored.omitted_digests.is_none() {
        Some("the backup did not store all of its directory")
    } else if is_source && stored.entries.is_empty() {
        Some("its directory is an empty source, which may not have been mounted during the backup")
    } else if stored.entries.keys().any(|name| !frame.names.contains(name) && has_entry(&*frame.directory, name)) {
        Some("the file system lists names in another spelling than the snapshot")
    } else {
        None
    }
}

fn has_entry(directory: &dyn Directory, name: &OsStr) -> bool {
    Name::new(name).and_then(|name| directory.stat_cached(name)).is_ok()
}
