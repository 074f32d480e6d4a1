//! Sets up a restore, and builds its waves from the snapshot and the state of the target.
//!
//! `select` chooses the entries, `batches` walks them and cuts them into batches, `hard_links` groups their names, and
//! `compare` finds the pieces that the target already has.

pub(super) mod batches;
pub(super) mod compare;
pub(crate) mod hard_links;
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
    compare,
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
    mut job: RestoreJob,
    mut chooser: Chooser,
    progress: Arc<Progress>,
) -> Result<RestoreOutcome, RepoError> {
    if !job.target.is_absolute() {
        return Err(RepoError::invalid(format!("{} is not an absolute path", job.target.display())));
    }
    let context = view.context.clone();
    let snapshot = view.snapshot(job.snapshot).await?;
    Box::pin(respell(&view, &snapshot, &mut job)).await?;
    chooser.select_paths(&job.options.selection);
    let found = find(&view, &snapshot, &job).await?;
    let is_single_file = found.as_ref().is_some_and(|entry| !matches!(entry.what, What::Directory { .. }));
    if is_single_file {
        chooser.check_single_file()?;
        if let Some(file) = &job.path {
            Box::pin(journals::warn_of_omitted_wal(&view, &snapshot, file, &progress)).await;
        }
    }
    let files = context.files.clone();
    let path = job.target.clone();
    let options = job.options.clone();
    let overwrite = options.overwrite;
    let is_dry = options.dry_run.is_some();
    let platform = Platform::new(&snapshot.manifest, job.path.as_deref(), files.system());
    let mut prepared = context.run(move || prepare::prepare(&files, &path, &options, platform)).await?;

    let mut owners = Owners::default();
    let mut has_accounts = false;
    if !job.options.numeric_owners && platform.has_owners() {
        let files = context.files.clone();
        let manifest = snapshot.manifest.clone();
        let keeps_ids = prepared.rights.all;
        owners = context.run(move || Owners::here(&manifest, &*files, keeps_ids)).await;
        has_accounts =
            Box::pin(accounts::are_restored(&context, (&view, &snapshot), &job, &chooser, &prepared)).await?;
    }
    // The restored files must agree with the restored list of accounts, so their owners keep their ids.
    let unused_mapping = if has_accounts { std::mem::take(&mut owners) } else { Owners::default() };

    let downloads = Downloads::new(&view, job.downloads, job.memory_bytes);
    let write_failures = Arc::new(WriteFailures::new(prepared.rights.all));
    let mut target = Target::new(&prepared, overwrite, write_failures.clone());
    target.outcome =
        parents::restore(&context, (&view, &snapshot), &job, &owners, &mut prepared, is_single_file).await?;
    target.outcome.never_saved = snapshot.manifest.stats.problems;
    target.outcome.torn_files = torn_files::selected(&snapshot.manifest.problems, job.path.as_deref(), &chooser);
    if let Some(directory) = &found
        && !is_single_file
    {
        target.outcome.older.add(directory, &job.target);
    }
    target.outcome.cloud_only = CloudOnlyItems::at_start(&snapshot.manifest, found.as_ref(), &job.target, &chooser);
    target.outcome.renumbered = if prepared.rights.all { owners.renumbered() } else { 0 };
    target.outcome.mistaken = if prepared.rights.all { owners.mistaken() } else { 0 };
    target.outcome.has_accounts = has_accounts;
    target.outcome.stores_no_owners = context.files.may_set_owner() && !prepared.rights.all;
    if prepared.rights.all {
        target.outcome.ids_kept = unused_mapping.renumbered() + unused_mapping.mistaken();
    }
    let planner = Planner::new(
        &context,
        view.trees,
        &job,
        (chooser, owners),
        &prepared,
        found,
        &snapshot,
        &progress,
        write_failures.clone(),
    )?;
    let sets_target_mode = planner.sets_target_mode;
    let memory_bytes = context.memory_budget(job.memory_bytes);
    let pipeline = Pipeline { context: context.clone(), downloads, write_failures, progress, memory_bytes };
    let (target, flusher) = Box::pin(pipeline.run(Box::new(planner), target)).await?;

    let outcome = if is_dry {
        // A dry run has not tried to set attributes, so it reports none as skipped.
        RestoreOutcome { left: Left::default(), ..target.outcome }
    } else {
        if let Some(unlocked) = &mut prepared.unlocked
            && sets_target_mode
        {
            unlocked.keep_current_mode();
        }
        // This makes a read-only target read-only again.
        drop(prepared);
        target.end(&context, flusher, &job.target).await
    };
    Ok(Box::pin(journals::report(&context, &snapshot, &job, is_single_file, outcome)).await)
}

/// Gives the job's Windows paths the case that they have in the snapshot.
pub async fn respell(view: &View, snapshot: &Snapshot, job: &mut RestoreJob) -> Result<(), RepoError> {
    if let Some(path) = &mut job.path {
        *path = spelling::stored_spelling(view, snapshot, path).await?;
    }
    let start = job.path.as_deref().unwrap_or(Path::new("/"));
    let selection = &mut job.options.selection;
    for selected in selection.paths.iter_mut().chain(&mut selection.except) {
        let typed = start.join(&*selected);
        if protocol::path::is_windows(&typed) {
            let stored = spelling::stored_spelling(view, snapshot, &typed).await?;
            *selected = stored.strip_prefix(start).unwrap_or(&stored).to_path_buf();
        }
    }
    Ok(())
}

/// Returns the entry at the job's path, or `None` for the whole snapshot.
async fn find(view: &View, snapshot: &Snapshot, job: &RestoreJob) -> Result<Option<Entry>, RepoError> {
    let path = job.path.clone().unwrap_or_else(|| "/".into());
    let found = view.entry(snapshot, &path).await?;
    // Selecting a path that the snapshot lacks is a user error.
    let below = match found.as_ref().map(|entry| &entry.what) {
        None => snapshot.manifest.directory(),
        Some(What::Directory { content }) => content.clone(),
        Some(_) => return Ok(found),
    };
    for wanted in &job.options.selection.paths {
        let names = paths::components(&Path::new("/").join(wanted))?;
        if view.trees.find(below.clone(), &names).await?.is_none() {
            return Err(snapshot.path_not_found(&path.join(wanted)));
        }
    }
    Ok(found)
}

/// The destinations of the sources below /dev. If such a source is stored as a file, it was read from a block device.
fn device_images(snapshot: &Snapshot, job: &RestoreJob) -> Vec<PathBuf> {
    let start = job.path.as_deref().unwrap_or(Path::new("/"));
    let destination = |device: PathBuf| {
        let base = if device == start { start.parent()? } else { start };
        Some(job.target.join(device.strip_prefix(base).ok()?))
    };
    let sources = snapshot.manifest.paths.iter().map(|source| PathBuf::from(paths::os(source)));
    sources.filter(|source| source.starts_with("/dev")).filter_map(destination).collect()
}

/// Builds waves by walking the snapshot, inspecting the target and comparing existing files.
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
    /// Whether the current file, which may span waves, has been reported.
    is_reported: bool,
}

impl Planner {
    /// Starts the walk at `found`, the entry at the job's path, which is `None` for the whole snapshot. It also checks
    /// the target's owner, and decides whether the target keeps its attributes or gets the snapshot's.
    fn new(
        context: &Context,
        trees: TreeReader,
        job: &RestoreJob,
        (chooser, owners): (Chooser, Owners),
        prepared: &Prepared,
        found: Option<Entry>,
        snapshot: &Snapshot,
        progress: &Arc<Progress>,
        write_failures: Arc<WriteFailures>,
    ) -> Result<Self, RepoError> {
        let target = &job.target;
        let options = &job.options;
        let rights = prepared.rights;
        let mut kept = None;
        let mut is_given_away = false;
        let starts_at_directory = found.as_ref().is_some_and(|entry| matches!(entry.what, What::Directory { .. }));
        if !starts_at_directory {
            prepared.check_owner(None, false, options, target)?;
            prepared.set_own_mode(options);
        }

        let start = match found {
            None => Start::Directory(Walk::new(target.clone(), snapshot.manifest.directory()), None),
            Some(mut entry) => match entry.what.clone() {
                What::Directory { content } => {
                    owners.adapt(&mut entry);
                    let walk = Walk::new(target.clone(), content.clone());
                    let flags = entry.flags_on(rights.platform.target);
                    let mut left = Left::default();
                    let wanted = rights.attributes(Kind::Directory, &entry.attributes, flags, entry.xattrs, &mut left);
                    let is_selected = chooser.selects_start();
                    prepared.check_owner(Some(&wanted), is_selected, options, target)?;
                    kept = prepared.keep(&wanted, job.path.as_deref(), is_selected, options, target)?;
                    is_given_away = kept.is_none() && rights.gives_away(&wanted);
                    let stays = kept.as_ref().is_some_and(|kept| kept.problem.is_none());
                    Start::Directory(walk, (!stays).then_some(wanted))
                }
                _ => Start::Single(Some(Box::new((paths::join(target, &entry.name), entry)))),
            },
        };

        let sets_target_mode = kept.is_none() && matches!(start, Start::Directory(_, Some(_)));
        let listing = options.dry_run.clone();
        let survey = Survey::new(
            target.clone(),
            (kept, is_given_away),
            prepared,
            context.keys.clone(),
            options.overwrite,
            listing,
            progress.clone(),
        );
        let dry = options.dry_run.clone().map(|listing| DryRun { listing, rights, is_reported: false });
        Ok(Self {
            reader: WaveReader::new(
                context.clone(),
                target.clone(),
                prepared.directory.clone(),
                options.overwrite,
                rights,
                (chooser, owners),
                start,
                device_images(snapshot, job),
            ),
            context: context.clone(),
            trees,
            survey: Some(survey),
            wave_len: probe::limit(Limit::RestoreWaveBytes, BATCH_BYTES),
            dry,
            write_failures,
            sets_target_mode,
            done: false,
        })
    }

    /// Returns the next wave, or `None` after the last.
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
        let (mut survey, mut wave) = self
            .context
            .run(move || {
                let wave = survey.plan_wave(walked);
                (survey, wave)
            })
            .await;

        wave.parts = compare::compare(&self.context, wave.parts).await?;
        if survey.rest_skipped {
            self.skip_rest(&mut survey);
        }
        self.survey = Some(survey);

        if let Some(mut dry) = self.dry.take() {
            let reported = self.context.run(move || {
                dry.report(&mut wave);
                (dry, wave)
            });
            let (dry, reported) = reported.await;
            self.dry = Some(dry);
            wave = reported;
        }
        Ok(Some(wave))
    }

    /// Skips the rest of the file that the last wave did not finish.
    fn skip_rest(&mut self, survey: &mut Survey) {
        survey.skip_rest();
        self.reader.skip_rest();
    }
}

impl DryRun {
    /// Reports the wave's files and removes them from it, so that nothing is written.
    fn report(&mut self, wave: &mut Wave) {
        for PlannedPart { destination, target_state, part, .. } in std::mem::take(&mut wave.parts) {
            if part.first {
                self.is_reported = false;
            }
            let differing = part.pieces.iter().filter(|at| !at.same).map(|at| at.piece.len());
            let bytes: u64 = differing.sum();
            wave.outcome.bytes += bytes;

            let action = match &target_state {
                TargetState::New | TargetState::Replace(_) => Some(RestoreAction::Replaced),
                TargetState::Amend(found) if bytes > 0 || found.len != part.len => Some(RestoreAction::Replaced),
                TargetState::Amend(found) if part.last && !self.is_reported => {
                    wave.outcome.unchanged += 1;
                    let settled = destination.has_attributes(&self.rights, found, &part.attributes);
                    if !settled.unwrap_or(false) {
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
                wave.outcome.files += 1;
                self.listing.report(action, &destination.path);
            }
        }
    }
}
