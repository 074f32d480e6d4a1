//! Sets up a restore, and builds its batches from the snapshot and the state of the target.
//!
//! `select` chooses the entries, `batches` walks them and cuts them into batches, `hard_links` groups their names, and
//! `compare` finds the pieces that the target already has.

pub(super) mod batches;
pub(super) mod compare;
pub(super) mod hard_links;
pub(super) mod select;
pub(super) mod size_estimate;

use std::sync::Arc;

use env::files::Kind;
use probe::Limit;
use protocol::{
    format::tree::{Entry, What},
    path::{Path, PathBuf},
};

use self::{
    batches::{Start, WaveReader},
    select::Chooser,
};
use super::{
    Listing, RestoreAction, RestoreJob, RestoreOutcome,
    attributes::{
        accounts,
        owners::Owners,
        parents,
        platform::Platform,
        privileges::{Left, Rights},
    },
    outcome::{cloud_only::CloudOnlyItems, torn_files},
    pipeline::Pipeline,
    steps::{PlannedPart, TargetState, Wave},
    survey::{Survey, journals},
    target::prepare::{self, Prepared},
    write::{Target, write_failures::WriteFailures},
};
use crate::{
    context::Context,
    error::RepoError,
    paths,
    progress::Progress,
    view::{
        View,
        downloads::{BATCH_BYTES, Downloads},
        snapshot::Snapshot,
        spelling,
        trees::TreeReader,
        walk::Walk,
    },
};

/// Prepares the target and the mapping of owners, and then runs the pipeline.
pub async fn run(
    view: View,
    mut run: RestoreJob,
    mut selector: Chooser,
    progress: Arc<Progress>,
) -> Result<RestoreOutcome, RepoError> {
    if !run.target.is_absolute() {
        return Err(RepoError::invalid(format!("{} is not an absolute path", run.target.display())));
    }
    let context = view.context.clone();
    let snapshot = view.snapshot(run.snapshot).await?;
    Box::pin(respell(&view, &snapshot, &mut run)).await?;
    selector.select_paths(&run.options.selection);
    let start_entry = find(&view, &snapshot, &run).await?;
    let is_single_file = start_entry.as_ref().is_some_and(|entry| !matches!(entry.what, What::Directory { .. }));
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
    let platform = Platform::new(&snapshot.manifest, run.path.as_deref(), files.system());
    let mut prepared = context.run(move || prepare::prepare(&files, &target_path, &options, platform)).await?;

    let mut owners = Owners::default();
    let mut restores_passwd = false;
    if !run.options.numeric_owners && platform.has_owners() {
        let files = context.files.clone();
        let manifest = snapshot.manifest.clone();
        let keeps_ids = prepared.rights.all;
        owners = context.run(move || Owners::here(&manifest, &*files, keeps_ids)).await;
        restores_passwd =
            Box::pin(accounts::are_restored(&context, (&view, &snapshot), &run, &selector, &prepared)).await?;
    }
    // The restored files must agree with the restored list of accounts, so their owners keep their ids.
    let unused_mapping = if restores_passwd { std::mem::take(&mut owners) } else { Owners::default() };

    let downloads = Downloads::new(&view, run.downloads, run.memory_bytes);
    let write_failures = Arc::new(WriteFailures::new(prepared.rights.all));
    let mut writer = Target::new(&prepared, overwrite, write_failures.clone());
    writer.outcome =
        parents::restore(&context, (&view, &snapshot), &run, &owners, &mut prepared, is_single_file).await?;
    writer.outcome.never_saved = snapshot.manifest.stats.problems;
    writer.outcome.torn_files = torn_files::selected(&snapshot.manifest.problems, run.path.as_deref(), &selector);
    if let Some(directory) = &start_entry
        && !is_single_file
    {
        writer.outcome.older.add(directory, &run.target);
    }
    writer.outcome.cloud_only =
        CloudOnlyItems::at_start(&snapshot.manifest, start_entry.as_ref(), &run.target, &selector);
    writer.outcome.renumbered = if prepared.rights.all { owners.renumbered() } else { 0 };
    writer.outcome.mistaken = if prepared.rights.all { owners.mistaken() } else { 0 };
    writer.outcome.has_accounts = restores_passwd;
    writer.outcome.stores_no_owners = context.files.may_set_owner() && !prepared.rights.all;
    if prepared.rights.all {
        writer.outcome.ids_kept = unused_mapping.renumbered() + unused_mapping.mistaken();
    }
    let planner = Planner::new(
        &context,
        view.trees,
        &run,
        (selector, owners),
        &prepared,
        start_entry,
        &snapshot,
        &progress,
        write_failures.clone(),
    )?;
    let sets_target_mode = planner.sets_target_mode;
    let memory_bytes = context.memory_budget(run.memory_bytes);
    let pipeline = Pipeline { context: context.clone(), downloads, write_failures, progress, memory_bytes };
    let (writer, flusher) = Box::pin(pipeline.run(Box::new(planner), writer)).await?;

    let outcome = if is_dry_run {
        // A dry run has not tried to set attributes, so it reports none as skipped.
        RestoreOutcome { left: Left::default(), ..writer.outcome }
    } else {
        if let Some(writable) = &mut prepared.unlocked
            && sets_target_mode
        {
            writable.keep_current_mode();
        }
        // This makes a read-only target read-only again.
        drop(prepared);
        writer.end(&context, flusher, &run.target).await
    };
    Ok(Box::pin(journals::report(&context, &snapshot, &run, is_single_file, outcome)).await)
}

/// Gives the run's Windows paths the case that they have in the snapshot.
pub async fn respell(view: &View, snapshot: &Snapshot, run: &mut RestoreJob) -> Result<(), RepoError> {
    if let Some(path) = &mut run.path {
        *path = spelling::stored_spelling(view, snapshot, path).await?;
    }
    let start = run.path.as_deref().unwrap_or(Path::new("/"));
    let selection = &mut run.options.selection;
    for selected in selection.paths.iter_mut().chain(&mut selection.except) {
        let typed = start.join(&*selected);
        if protocol::path::is_windows(&typed) {
            let stored = spelling::stored_spelling(view, snapshot, &typed).await?;
            *selected = stored.strip_prefix(start).unwrap_or(&stored).to_path_buf();
        }
    }
    Ok(())
}

/// Returns the entry at the run's path, or `None` for the whole snapshot.
async fn find(view: &View, snapshot: &Snapshot, run: &RestoreJob) -> Result<Option<Entry>, RepoError> {
    let path = run.path.clone().unwrap_or_else(|| "/".into());
    let start_entry = view.entry(snapshot, &path).await?;
    // Selecting a path that the snapshot lacks is a user error.
    let start_directory = match start_entry.as_ref().map(|entry| &entry.what) {
        None => snapshot.manifest.directory(),
        Some(What::Directory { content }) => content.clone(),
        Some(_) => return Ok(start_entry),
    };
    for selected in &run.options.selection.paths {
        let names = paths::components(&Path::new("/").join(selected))?;
        if view.trees.find(start_directory.clone(), &names).await?.is_none() {
            return Err(snapshot.path_not_found(&path.join(selected)));
        }
    }
    Ok(start_entry)
}

/// The destinations of the sources below /dev. If such a source is stored as a file, it was read from a block device.
fn device_images(snapshot: &Snapshot, run: &RestoreJob) -> Vec<PathBuf> {
    let start = run.path.as_deref().unwrap_or(Path::new("/"));
    let destination = |device: PathBuf| {
        let base = if device == start { start.parent()? } else { start };
        Some(run.target.join(device.strip_prefix(base).ok()?))
    };
    let sources = snapshot.manifest.paths.iter().map(|source| PathBuf::from(paths::os(source)));
    sources.filter(|source| source.starts_with("/dev")).filter_map(destination).collect()
}

/// Builds batches by walking the snapshot, inspecting the target and comparing existing files.
pub struct Planner {
    context: Context,
    trees: TreeReader,
    reader: WaveReader,
    survey: Option<Survey>,
    wave_len: usize,
    dry: Option<DryRun>,
    write_failures: Arc<WriteFailures>,
    /// Whether the target itself gets the mode of a directory in the snapshot.
    sets_target_mode: bool,
    done: bool,
}

/// Reports the actions of a dry run for existing files.
struct DryRun {
    listing: Listing,
    rights: Rights,
    /// Whether the current file, which may span batches, has been reported.
    is_reported: bool,
}

impl Planner {
    /// Starts the walk at `start_entry`, the entry at the run's path, which is `None` for the whole snapshot. It also
    /// checks the target's owner, and decides whether the target keeps its attributes or gets the snapshot's.
    fn new(
        context: &Context,
        trees: TreeReader,
        run: &RestoreJob,
        (selector, owners): (Chooser, Owners),
        prepared: &Prepared,
        start_entry: Option<Entry>,
        snapshot: &Snapshot,
        progress: &Arc<Progress>,
        write_failures: Arc<WriteFailures>,
    ) -> Result<Self, RepoError> {
        let target = &run.target;
        let options = &run.options;
        let rights = prepared.rights;
        let mut kept_attributes = None;
        let mut is_given_away = false;
        let starts_at_directory =
            start_entry.as_ref().is_some_and(|entry| matches!(entry.what, What::Directory { .. }));
        if !starts_at_directory {
            prepared.check_owner(None, false, options, target)?;
            prepared.set_own_mode(options);
        }

        let start = match start_entry {
            None => Start::Directory(Walk::new(target.clone(), snapshot.manifest.directory()), None),
            Some(mut entry) => match entry.what.clone() {
                What::Directory { content } => {
                    owners.adapt(&mut entry);
                    let walk = Walk::new(target.clone(), content.clone());
                    let flags = entry.flags_on(rights.platform.target);
                    let mut skipped = Left::default();
                    let wanted =
                        rights.attributes(Kind::Directory, &entry.attributes, flags, entry.xattrs, &mut skipped);
                    let is_selected = selector.selects_start();
                    prepared.check_owner(Some(&wanted), is_selected, options, target)?;
                    kept_attributes = prepared.keep(&wanted, run.path.as_deref(), is_selected, options, target)?;
                    is_given_away = kept_attributes.is_none() && rights.gives_away(&wanted);
                    let keeps_own_attributes =
                        kept_attributes.as_ref().is_some_and(|kept_attributes| kept_attributes.problem.is_none());
                    Start::Directory(walk, (!keeps_own_attributes).then_some(wanted))
                }
                _ => Start::Single(Some(Box::new((paths::join(target, &entry.name), entry)))),
            },
        };

        let sets_target_mode = kept_attributes.is_none() && matches!(start, Start::Directory(_, Some(_)));
        let listener = options.dry_run.clone();
        let survey = Survey::new(
            target.clone(),
            (kept_attributes, is_given_away),
            prepared,
            context.keys.clone(),
            options.overwrite,
            listener,
            progress.clone(),
        );
        let dry_run = options.dry_run.clone().map(|listener| DryRun { listing: listener, rights, is_reported: false });
        Ok(Self {
            reader: WaveReader::new(
                context.clone(),
                target.clone(),
                prepared.directory.clone(),
                options.overwrite,
                rights,
                (selector, owners),
                start,
                device_images(snapshot, run),
            ),
            context: context.clone(),
            trees,
            survey: Some(survey),
            wave_len: probe::limit(Limit::RestoreWaveBytes, BATCH_BYTES),
            dry: dry_run,
            write_failures,
            sets_target_mode,
            done: false,
        })
    }

    /// Returns the next batch, or `None` after the last.
    pub async fn next(&mut self) -> Result<Option<Wave>, RepoError> {
        if self.done {
            return Ok(None);
        }
        let Some(mut survey) = self.survey.take() else { return Ok(None) };
        if survey.continuing_file().is_some_and(|path| self.write_failures.is_given_up(path)) {
            self.skip_rest(&mut survey);
        }

        let walked = self.reader.next(&self.trees, self.wave_len).await?;
        self.done = walked.last;
        let (mut survey, mut batch) = self
            .context
            .run(move || {
                let batch = survey.plan_wave(walked);
                (survey, batch)
            })
            .await;

        batch.parts = compare::compare(&self.context, batch.parts).await?;
        if survey.rest_skipped {
            self.skip_rest(&mut survey);
        }
        self.survey = Some(survey);

        if let Some(mut dry_run) = self.dry.take() {
            let reported = self.context.run(move || {
                dry_run.report(&mut batch);
                (dry_run, batch)
            });
            let (dry_run, reported) = reported.await;
            self.dry = Some(dry_run);
            batch = reported;
        }
        Ok(Some(batch))
    }

    /// Skips the rest of the file that the last batch did not finish.
    fn skip_rest(&mut self, survey: &mut Survey) {
        survey.skip_rest();
        self.reader.skip_rest();
    }
}

impl DryRun {
    /// Reports the batch's files and removes them from it, so that nothing is written.
    fn report(&mut self, batch: &mut Wave) {
        for PlannedPart { destination, target_state, part, .. } in std::mem::take(&mut batch.parts) {
            if part.first {
                self.is_reported = false;
            }
            let differing =
                part.pieces.iter().filter(|file_piece| !file_piece.same).map(|file_piece| file_piece.piece.len());
            let differing_bytes: u64 = differing.sum();
            batch.outcome.bytes += differing_bytes;

            let action = match &target_state {
                TargetState::New | TargetState::Replace(_) => Some(RestoreAction::Replaced),
                TargetState::Amend(existing) if differing_bytes > 0 || existing.len != part.len => {
                    Some(RestoreAction::Replaced)
                }
                TargetState::Amend(existing) if part.last && !self.is_reported => {
                    batch.outcome.unchanged += 1;
                    let has_attributes = destination.has_attributes(&self.rights, existing, &part.attributes);
                    if !has_attributes.unwrap_or(false) {
                        self.listing.report(RestoreAction::Adjusted, &destination.path);
                    }
                    None
                }
                TargetState::Amend(_) => None,
            };

            if let Some(action) = action
                && !self.is_reported
            {
                self.is_reported = true;
                batch.outcome.files += 1;
                self.listing.report(action, &destination.path);
            }
        }
    }
}
