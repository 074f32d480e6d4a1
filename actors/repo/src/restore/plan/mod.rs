//! Sets up a restore, and builds its batches from the snapshot and the state of the target.
//!
//! `select` chooses the entries, `batches` walks them and cuts them into batches, `hard_links` groups their names, and
//! `compare` finds the pieces that the target already has.

pub(super) mod batches;
pub(super) mod compare;
mod dry_run;
pub(super) mod hard_links;
pub(super) mod select;
pub(super) mod size_estimate;
pub(super) mod space;

use std::sync::Arc;

use env::files::{IMMUTABLE_FLAGS, Kind, Limitation};
use probe::Limit;
use protocol::{
    format::tree::{Entry, EntryContent},
    path::{Path, PathBuf},
};

use self::{
    batches::{BatchWalker, WalkStart},
    dry_run::DryRunReporter,
    select::RestoreSelector,
};
use super::{
    RestoreOutcome, RestoreRun,
    attributes::{
        accounts,
        owners::OwnerMapping,
        parents,
        platform::RestorePlatforms,
        privacy::{self, Exposure},
        privileges::SkippedAttributes,
    },
    outcome::cloud_only::CloudOnlyItems,
    pipeline::RestorePipeline,
    steps::RestoreBatch,
    survey::{TargetSurvey, journals},
    target::prepare::{self, PreparedTarget},
    toctou_guard,
    write::{TargetWriter, write_failures::WriteFailures},
};
use crate::{
    context::RepoContext,
    error::RepoError,
    paths,
    progress::RunProgress,
    view::{
        SnapshotView,
        downloads::{BATCH_BYTES, PlannedDownloads},
        snapshot::Snapshot,
        spelling,
        trees::TreeReader,
        walk::SnapshotWalk,
    },
};

/// The most warnings about attributes that the backup has lost. Older snapshots have one problem for each such file.
const ATTRIBUTE_WARNINGS_MAX: usize = 3;

/// Prepares the target and the mapping of owners, and then runs the pipeline.
pub async fn set_up_and_restore(
    view: SnapshotView,
    mut run: RestoreRun,
    mut selector: RestoreSelector,
    progress: Arc<RunProgress>,
) -> Result<RestoreOutcome, RepoError> {
    if !run.target.is_absolute() {
        return Err(RepoError::invalid(format!("{} is not an absolute path", run.target.display())));
    }
    let context = view.context.clone();
    let snapshot = view.open_snapshot(run.snapshot).await?;
    Box::pin(respell_paths(&view, &snapshot, &mut run)).await?;
    selector.select_paths(run.path.as_deref(), &run.options.selection);
    let start_entry = find_start_entry(&view, &snapshot, &run).await?;
    let is_single_file =
        start_entry.as_ref().is_some_and(|entry| !matches!(entry.what, EntryContent::Directory { .. }));
    if is_single_file {
        selector.check_single_file()?;
        if let Some(file) = &run.path {
            Box::pin(journals::warn_of_omitted_wal(&view, &snapshot, file, &progress)).await;
        }
    }
    let files = context.files.clone();
    let target_path = run.target.clone();
    let options = run.options.clone();
    let overwrite = options.overwrite;
    let is_dry_run = options.dry_run.is_some();
    let platform = RestorePlatforms::new(&snapshot.manifest, run.path.as_deref(), files.system());
    let stored_locks = Box::pin(stored_locks_of_target(&view, &snapshot, &run, is_single_file)).await;
    let prepare = move || prepare::prepare_target(&files, &target_path, &options, platform, stored_locks);
    let mut prepared = context.run_blocking(prepare).await?;

    let mut owners = OwnerMapping::default();
    let mut restores_passwd = false;
    if !run.options.numeric_owners && platform.has_owners() {
        let files = context.files.clone();
        let manifest = snapshot.manifest.clone();
        let keeps_ids = prepared.rights.is_root;
        let substitutes = run.options.substitute_owners.clone();
        let map = move || OwnerMapping::for_this_machine(&manifest, &*files, &substitutes, keeps_ids);
        owners = context.run_blocking(map).await;
        restores_passwd = !run.options.keeps_local_accounts
            && Box::pin(accounts::will_restore_passwd(&context, (&view, &snapshot), &run, &selector, &prepared))
                .await?;
    }
    // The restored files must agree with the restored list of accounts, so their owners keep their ids.
    let unused_mapping = if restores_passwd { std::mem::take(&mut owners) } else { OwnerMapping::default() };

    let downloads = PlannedDownloads::new(&view, run.downloads, run.memory_bytes);
    let write_failures = Arc::new(WriteFailures::new(prepared.rights.is_root));
    let mut writer = TargetWriter::new(&prepared, overwrite, write_failures.clone());
    writer.outcome =
        parents::restore_created_parents(&context, (&view, &snapshot), &run, &owners, &mut prepared, is_single_file)
            .await?;
    let start = run.path.as_deref().unwrap_or(Path::new("/"));
    writer.outcome.flaws =
        view.flaws(&snapshot, start, &|flaw, is_dir| selector.selects_flaw(Path::new(&flaw.path), is_dir)).await?;
    for problem in snapshot.attribute_problems().take(ATTRIBUTE_WARNINGS_MAX) {
        progress.warn(format!("{} is in the snapshot, but {}.", problem.path, problem.reason));
    }
    if let Some(directory) = &start_entry
        && !is_single_file
    {
        writer.outcome.older_entries.add_if_older(directory, &run.target);
    }
    writer.outcome.cloud_only =
        CloudOnlyItems::at_start(&snapshot.manifest, start_entry.as_ref(), &run.target, &selector);
    writer.outcome.owners_renumbered = if prepared.rights.is_root { owners.renumbered_count() } else { 0 };
    writer.outcome.owners_mistaken = if prepared.rights.is_root { owners.conflicting_count() } else { 0 };
    writer.outcome.has_restored_passwd = restores_passwd;
    writer.outcome.stores_no_owners = context.files.may_set_owner() && !prepared.rights.is_root;
    if prepared.rights.is_root {
        writer.outcome.ids_kept = unused_mapping.renumbered_count() + unused_mapping.conflicting_count();
    }
    let mut exposure = Exposure::default();
    // The original directory is as open as its users have made it.
    let original = if is_single_file { start.parent() } else { Some(start) };
    let is_in_place = prepared.existing.is_some() && original == Some(&run.target);
    if platform.has_owners() && prepared.rights.target_stores_modes && !is_in_place {
        exposure = Exposure::find(&view, &snapshot, &run, &owners, prepared.rights.own_ids.0).await?;
    }
    if let Some(target) = prepared.directory.as_ref().filter(|_| !is_in_place && privacy::may_have_profile(start)) {
        target.keep_new_entries_private();
    }
    let planner = BatchPlanner::new(
        &context,
        view.trees,
        &run,
        (selector, owners, exposure),
        &prepared,
        start_entry,
        &snapshot,
        &progress,
        write_failures.clone(),
    )?;
    if planner.loses_target_acl {
        writer.outcome.record_failure(&run.target, &Limitation::DestinationAccessList.into(), "");
    }
    let sets_target_mode = planner.sets_target_mode;
    let memory_bytes = context.memory_budget(run.memory_bytes);
    let pipeline = RestorePipeline { context: context.clone(), downloads, write_failures, progress, memory_bytes };
    let (writer, flusher) = Box::pin(pipeline.run(Box::new(planner), writer)).await?;

    let outcome = if is_dry_run {
        // A dry run has not tried to set attributes, so it reports none as skipped.
        RestoreOutcome { skipped_attributes: SkippedAttributes::default(), ..writer.outcome }
    } else {
        if let Some(writable) = &mut prepared.made_writable
            && sets_target_mode
        {
            writable.keep_current_mode();
        }
        // This makes a read-only target read-only again.
        drop(prepared);
        writer.finish(&context, flusher, &run.target).await
    };
    Ok(Box::pin(journals::report_stale(&context, &snapshot, &run, is_single_file, outcome)).await)
}

/// Spells the run's paths as the snapshot does. A user may type another Unicode form, and on Windows another case.
pub async fn respell_paths(view: &SnapshotView, snapshot: &Snapshot, run: &mut RestoreRun) -> Result<(), RepoError> {
    if let Some(path) = &mut run.path {
        let stored = spelling::stored_spelling(view, snapshot, path).await?;
        // A restore in place must not create a twin of the directory under the typed name.
        if stored != *path && path.starts_with(&run.target) {
            let (files, typed) = (view.context.files.clone(), run.target.clone());
            if view.context.run_blocking(move || files.stat(&typed).is_err()).await {
                run.target = stored.components().take(run.target.components().count()).collect();
            }
        }
        *path = stored;
    }
    let start = run.path.as_deref().unwrap_or(Path::new("/"));
    let selection = &mut run.options.selection;
    for selected in selection.paths.iter_mut().chain(&mut selection.except) {
        let typed = start.join(&*selected);
        let stored = spelling::stored_spelling(view, snapshot, &typed).await?;
        if stored != typed {
            *selected = stored.strip_prefix(start).unwrap_or(&stored).to_path_buf();
        }
    }
    Ok(())
}

/// Returns the entry at the run's path, or `None` for the whole snapshot. Fails if a selected path is missing below it.
async fn find_start_entry(
    view: &SnapshotView,
    snapshot: &Snapshot,
    run: &RestoreRun,
) -> Result<Option<Entry>, RepoError> {
    let path = run.path.clone().unwrap_or_else(|| "/".into());
    let start_entry = view.entry_unless_root(snapshot, &path).await?;
    // Selecting a path that the snapshot lacks is a user error, unless another snapshot supplies it.
    let start_directory = match start_entry.as_ref().map(|entry| &entry.what) {
        None => snapshot.manifest.root_directory(),
        Some(EntryContent::Directory { content }) => content.clone(),
        Some(_) => return Ok(start_entry),
    };
    for selected in run.options.selection.paths.iter().filter(|_| run.options.selection.region.is_none()) {
        let names = paths::components(&Path::new("/").join(selected))?;
        if view.trees.find_path(start_directory.clone(), &names).await?.is_none() {
            return Err(snapshot.path_not_found(&path.join(selected)));
        }
    }
    Ok(start_entry)
}

/// The locks of the stored directory whose entries go into the target, if the target's path ends like its own.
async fn stored_locks_of_target(
    view: &SnapshotView,
    snapshot: &Snapshot,
    run: &RestoreRun,
    is_single_file: bool,
) -> u32 {
    let path = run.path.as_deref().and_then(|path| if is_single_file { path.parent() } else { Some(path) });
    let Some(path) = path.filter(|path| run.target.ends_with(path.strip_prefix("/").unwrap_or(path))) else { return 0 };
    let directory = view.require_entry(snapshot, path).await;
    directory.map_or(0, |entry| entry.flags_on(view.context.files.system()) & IMMUTABLE_FLAGS)
}

/// The destinations of the sources below /dev. If such a source is stored as a file, it was read from a block device.
fn device_images(snapshot: &Snapshot, run: &RestoreRun) -> Vec<PathBuf> {
    let start = run.path.as_deref().unwrap_or(Path::new("/"));
    let destination = |device: PathBuf| {
        // A single restored file goes into the target under its own name.
        let base = if device == start { start.parent()? } else { start };
        Some(run.target.join(device.strip_prefix(base).ok()?))
    };
    let sources = snapshot.manifest.paths.iter().map(|source| PathBuf::from(paths::to_os_string(source)));
    sources.filter(|source| source.starts_with("/dev")).filter_map(destination).collect()
}

/// Builds batches by walking the snapshot, inspecting the target and comparing existing files.
pub struct BatchPlanner {
    context: RepoContext,
    trees: TreeReader,
    walker: BatchWalker,
    survey: Option<TargetSurvey>,
    batch_bytes: usize,
    dry_run: Option<DryRunReporter>,
    write_failures: Arc<WriteFailures>,
    /// Whether the target itself gets the mode of a directory in the snapshot.
    sets_target_mode: bool,
    /// Whether the target may not get the ACL of that directory. This is an error, because it can expose files.
    loses_target_acl: bool,
    is_done: bool,
}

impl BatchPlanner {
    /// Starts the walk at `start_entry`, the entry at the run's path, which is `None` for the whole snapshot. It also
    /// checks the target's owner, and decides whether the target keeps its attributes or gets the snapshot's.
    fn new(
        context: &RepoContext,
        trees: TreeReader,
        run: &RestoreRun,
        (selector, owners, exposure): (RestoreSelector, OwnerMapping, Exposure),
        prepared: &PreparedTarget,
        start_entry: Option<Entry>,
        snapshot: &Snapshot,
        progress: &Arc<RunProgress>,
        write_failures: Arc<WriteFailures>,
    ) -> Result<Self, RepoError> {
        let target = &run.target;
        let options = &run.options;
        let rights = prepared.rights;
        let mut kept_attributes = None;
        let mut is_given_away = false;
        let mut loses_target_acl = false;
        let starts_at_directory =
            start_entry.as_ref().is_some_and(|entry| matches!(entry.what, EntryContent::Directory { .. }));
        if !starts_at_directory {
            // The target stands for no directory of the snapshot, so it gets no stored attributes.
            let is_selected = false;
            prepared.check_owner(None, is_selected, options, target)?;
            prepared.set_default_mode(options);
        }

        let start = match start_entry {
            None => WalkStart::Directory(SnapshotWalk::new(target.clone(), snapshot.manifest.root_directory()), None),
            Some(mut entry) => match entry.what.clone() {
                EntryContent::Directory { content } => {
                    owners.map_to_local(&mut entry);
                    let mut stored_path = run.path.as_deref();
                    if exposure.of_target.is_some() {
                        // An earlier copy is still recognized by the stored owner and mode.
                        let stored = (entry.attributes.uid, entry.attributes.gid, entry.attributes.mode);
                        if prepared.existing.as_ref().is_some_and(|found| (found.uid, found.gid, found.mode) == stored)
                        {
                            stored_path = Some(target);
                        }
                        privacy::make_private(&mut entry);
                    }
                    let walk = SnapshotWalk::new(target.clone(), content.clone());
                    let flags = entry.flags_on(rights.platform.target);
                    let mut skipped = SkippedAttributes::default();
                    let wanted = rights.settable_attributes(
                        Kind::Directory,
                        &entry.attributes,
                        flags,
                        entry.xattrs,
                        &mut skipped,
                    );
                    let is_selected = selector.selects_start();
                    prepared.check_owner(Some(&wanted), is_selected, options, target)?;
                    kept_attributes =
                        prepared.decide_kept_attributes(&wanted, stored_path, is_selected, options, target)?;
                    if let (Some(_), None, None) = (&kept_attributes, &options.dry_run, &exposure.of_entries)
                        && let Some((directory, existing)) =
                            prepared.directory.as_deref().zip(prepared.existing.as_ref())
                    {
                        toctou_guard::warn_if_exposed(directory, existing, &wanted, target);
                    }
                    is_given_away = kept_attributes.is_none() && rights.transfers_ownership(&wanted);
                    loses_target_acl = kept_attributes.as_ref().is_some_and(|kept| kept.loses_access_list(&wanted));
                    // The target is no restored file, so its owner and mode are no error.
                    if let Some(reason) = kept_attributes.as_ref().and_then(|kept| kept.problem) {
                        progress.warn(format!("{}: {reason}.", target.display()));
                    }
                    WalkStart::Directory(walk, kept_attributes.is_none().then_some(wanted))
                }
                _ => WalkStart::Single(Some(Box::new((paths::join(target, &entry.name), entry)))),
            },
        };

        let sets_target_mode = kept_attributes.is_none() && matches!(start, WalkStart::Directory(_, Some(_)));
        let protector = if sets_target_mode { &exposure.of_target } else { &exposure.of_entries };
        if let Some(protector) = protector {
            progress.warn(privacy::warning(protector));
        }
        let mut survey = TargetSurvey::new(
            target.clone(),
            (kept_attributes, is_given_away),
            prepared,
            context.keys.clone(),
            options,
            progress.clone(),
        );
        survey.protects_entries = exposure.is_checked;
        let dry_run = options.dry_run.clone().map(|listener| DryRunReporter::new(listener, rights, options.overwrite));
        let mut walker = BatchWalker::new(
            context.clone(),
            target.clone(),
            prepared.directory.clone(),
            options.overwrite,
            rights,
            (selector, owners),
            start,
            device_images(snapshot, run),
        );
        walker.makes_private = !sets_target_mode && protector.is_some();
        Ok(Self {
            walker,
            context: context.clone(),
            trees,
            survey: Some(survey),
            batch_bytes: probe::limit(Limit::RestoreWaveBytes, BATCH_BYTES),
            dry_run,
            write_failures,
            sets_target_mode,
            loses_target_acl,
            is_done: false,
        })
    }

    /// Returns the next batch, or `None` after the last.
    pub async fn next_batch(&mut self) -> Result<Option<RestoreBatch>, RepoError> {
        if self.is_done {
            return Ok(None);
        }
        let Some(mut survey) = self.survey.take() else { return Ok(None) };
        // The write stage has given up the file that spans batches, so the rest of it is not downloaded.
        if survey.unfinished_file_path().is_some_and(|path| self.write_failures.is_abandoned(path)) {
            self.skip_unfinished_file(&mut survey);
        }

        let walked = self.walker.next_batch(&self.trees, self.batch_bytes).await?;
        self.is_done = walked.is_last;
        let (mut survey, mut batch) = self
            .context
            .run_blocking(move || {
                let batch = survey.plan_batch(walked);
                (survey, batch)
            })
            .await;

        batch.parts = compare::mark_reusable_pieces(&self.context, batch.parts).await?;
        // The file that spans batches needs no writing, so the walk need not read the rest of its pieces.
        if survey.skips_unfinished_file {
            self.skip_unfinished_file(&mut survey);
        }
        self.survey = Some(survey);

        if let Some(mut dry_run) = self.dry_run.take() {
            let reported = self.context.run_blocking(move || {
                dry_run.report_and_drop_files(&mut batch);
                (dry_run, batch)
            });
            let (dry_run, reported) = reported.await;
            self.dry_run = Some(dry_run);
            batch = reported;
        }
        Ok(Some(batch))
    }

    /// Skips the rest of the file that the last batch did not finish.
    fn skip_unfinished_file(&mut self, survey: &mut TargetSurvey) {
        survey.skip_unfinished_file();
        self.walker.skip_unfinished_file();
    }
}
