//! The restore of a recovered client's files from the layers of its last state, with urgent paths first.

use std::{collections::BTreeSet, sync::Arc};

use actors_client::{Client, JobLimits, Reader as _, RestoreRequest};
use env::{Env, run_blocking};
use node_host::{
    human,
    text::{safe, safe_path},
};
use node_session::{
    error::{CliError, Exit},
    render::job_result::{finish, note_never_saved, stopped},
    restore::{summary, summary::RestoreStats, target},
    terminal::{
        output::Output,
        progress::{Shown, follow},
    },
};
use protocol::path::{Path, PathBuf};
use repo::{CancellationToken, Kind, Listing, Overwrite, Progress, RestoreOptions, RestoreOutcome, Selection};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    destination::{Destination, Route},
    plan::Layer,
    resume::Resume,
};

/// The restore of one snapshot, in JSON output.
#[derive(Serialize, JsonSchema)]
pub struct RestoredSnapshot {
    snapshot: String,
    #[serde(flatten)]
    outcome: RestoreStats,
}

/// One restore job.
struct Job {
    layer: Layer,
    route: Route,
}

/// The result of a job.
struct Done {
    outcome: RestoreOutcome,
    seconds: f64,
    warnings: BTreeSet<String>,
}

/// A restore of several snapshots into one destination.
pub struct Files<'a> {
    env: &'a Env,
    client: &'a mut Client,
    destination: &'a Destination,
    options: RestoreOptions,
    output: Output,
    /// Ordered so that a directory that several snapshots have ends with the attributes from the newest.
    jobs: Vec<Arc<Job>>,
    /// Whether something was left out because its drive does not exist.
    lacks_drive: bool,
    resume: Resume,
}

impl<'a> Files<'a> {
    /// Checks the destination. With [`Overwrite::Refuse`], it fails if a file to be restored exists there, unless
    /// an unfinished run has written it.
    pub async fn prepare(
        env: &'a Env,
        client: &'a mut Client,
        layers: &[Layer],
        destination: &'a Destination,
        options: RestoreOptions,
        output: Output,
    ) -> Result<Self, CliError> {
        let resume = Resume::load(env, destination.text()).await;
        let mut files =
            Self { env, client, destination, options, output, jobs: Vec::new(), lacks_drive: false, resume };
        for layer in layers {
            for route in destination.routes(&layer.region) {
                files.add_job(Job { layer: layer.clone(), route }).await;
            }
        }
        if files.options.overwrite == Overwrite::Refuse {
            files.options.overwrite = Overwrite::Never;
            if !files.resume.was_free {
                files.refuse_collisions().await?;
                files.resume.was_free = true;
                files.resume.save(env).await;
            }
        }
        if files.options.overwrite != Overwrite::Never {
            files.jobs.reverse();
        }
        files.agree_on_owners().await?;
        Ok(files)
    }

    async fn add_job(&mut self, job: Job) {
        if let Some(drive) = job.route.start.clone() {
            let shown = safe_path(&drive);
            let files = self.env.files.clone();
            if run_blocking(&*self.env.blocking, move || files.directory(&drive).is_err()).await {
                self.lacks_drive = true;
                return self.output.note(&format!(
                    "Warning: {shown} cannot be opened on this machine, so its files are not restored. To restore \
                     them elsewhere: nuthatch restore {}:{shown} DIRECTORY",
                    job.layer.record.id.short()
                ));
            }
        }
        self.jobs.push(Arc::new(job));
    }

    fn request(&self, job: &Job, paths: Vec<PathBuf>, except: &[PathBuf]) -> RestoreRequest {
        let selection = Selection {
            paths,
            except: except.iter().filter_map(|path| job.route.below_start(path)).collect(),
            region: Some(job.layer.region.clone()),
            ..self.options.selection.clone()
        };
        RestoreRequest {
            snapshot: job.layer.record.clone(),
            path: job.route.start.clone(),
            target: job.route.target.clone(),
            options: RestoreOptions { selection, ..self.options.clone() },
            limits: JobLimits::default(),
        }
    }

    async fn refuse_collisions(&mut self) -> Result<(), CliError> {
        for job in &self.jobs {
            if !target::is_occupied(self.env, &job.route.target).await {
                continue;
            }
            let request = self.request(job, Vec::new(), &[]);
            target::refuse_collisions(self.env, self.client, request, self.output).await.map_err(|error| {
                error.hint(
                    "This machine has taken over the client, but this run has restored nothing. Run this again with another \
                     --to, or add --overwrite if-changed to replace files that differ or --overwrite never to keep \
                     them.",
                )
            })?;
        }
        Ok(())
    }

    /// Makes every job keep the numbers of owners if one of them restores the list of accounts.
    async fn agree_on_owners(&mut self) -> Result<(), CliError> {
        let accounts = Path::new(repo::ACCOUNTS);
        let Some(job) = self.jobs.iter().find(|job| job.layer.region.contains(accounts)) else { return Ok(()) };
        let mut request = self.request(job, job.route.below_start(accounts).into_iter().collect(), &[]);
        request.options.dry_run = Some(Listing::new(|_, _| {}));
        let dry_run = self.client.restore(request, Arc::default(), CancellationToken::new());
        match Box::pin(dry_run).await {
            Ok(outcome) => {
                self.options.numeric_owners |= outcome.has_accounts;
                summary::left(&RestoreOutcome { ids_kept: outcome.ids_kept, ..Default::default() }, self.output);
            }
            // The restore reports any damage.
            Err(error) if matches!(error.kind, Kind::NotFound | Kind::Corrupt) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Restores the urgent paths. Returns those that were restored completely.
    pub async fn first(&mut self, paths: &[PathBuf]) -> Result<Vec<PathBuf>, CliError> {
        let mut back: Vec<PathBuf> = Vec::new();
        for path in paths {
            if back.iter().any(|done| path.starts_with(done)) {
                continue;
            }
            let unit = self.with_journals(path).await?;
            if self.resume.is_ready(path) && self.exists(path).await {
                self.output.note(&format!("{} was restored by an earlier run.", safe_path(&self.destination.of(path))));
                back.extend(unit);
                continue;
            }
            let mut is_found = false;
            let mut problems = 0;
            for job in self.jobs.clone() {
                if let Some(outcome) = self.restore_paths(&job, &unit, &back).await? {
                    is_found |= !outcome.is_empty() || outcome.directories > 0;
                    problems += outcome.problems.count;
                }
            }
            if problems > 0 {
                tracing::warn!("{} was not restored completely; it will be retried with the rest", safe_path(path));
            } else if is_found {
                self.resume.set_ready(path);
                self.resume.save(self.env).await;
                self.output.note(&format!("{} is restored and ready to use.", safe_path(&self.destination.of(path))));
                back.extend(unit);
            } else {
                tracing::warn!("{} is in none of the newest snapshots", safe_path(path));
            }
        }
        Ok(back)
    }

    /// A path, and the journals that the last state has beside it. A database is not ready without them.
    async fn with_journals(&mut self, path: &Path) -> Result<Vec<PathBuf>, CliError> {
        let mut unit = vec![path.to_path_buf()];
        for journal in repo::journals(path) {
            let job = self.jobs.iter().find(|job| job.layer.region.contains(&journal)).cloned();
            if let Some(job) = job
                && self.has(&job, &journal).await?
            {
                unit.push(journal);
            }
        }
        Ok(unit)
    }

    /// Whether a job's snapshot has a path.
    async fn has(&mut self, job: &Job, path: &Path) -> Result<bool, CliError> {
        match self.client.ls(&job.layer.record, path.into(), false, &mut |_, _| false).await {
            Ok(()) => Ok(true),
            Err(error) if error.kind == Kind::NotFound => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether the destination has a path of the old machine.
    async fn exists(&self, path: &Path) -> bool {
        let files = self.env.files.clone();
        let restored = self.destination.of(path);
        run_blocking(&*self.env.blocking, move || files.stat(&restored).is_ok()).await
    }

    /// Restores a job's part of some paths, if its snapshot has any of them.
    async fn restore_paths(
        &mut self,
        job: &Job,
        paths: &[PathBuf],
        back: &[PathBuf],
    ) -> Result<Option<RestoreOutcome>, CliError> {
        let mut selected = Vec::new();
        for path in paths {
            if let Some(below) = job.route.below_start(path)
                && self.has(job, path).await?
            {
                selected.push(below);
            }
        }
        if selected.is_empty() {
            return Ok(None);
        }
        let done = self.restore(self.request(job, selected, back)).await?;
        // The remaining restore skips this path, so only this one can warn of its files.
        let torn_files = done.outcome.torn_files.clone();
        summary::left(&RestoreOutcome { torn_files, ..Default::default() }, self.output);
        Ok(Some(done.outcome))
    }

    /// Restores everything except the paths in `back`, which someone may be editing already.
    pub async fn all(&mut self, back: &[PathBuf]) -> Result<(Vec<RestoredSnapshot>, Exit), CliError> {
        let mut restored = Vec::new();
        let mut exit = if self.lacks_drive { Exit::FileErrors } else { Exit::Success };
        // A pattern needs to match in one snapshot only.
        let mut common_warnings: Option<BTreeSet<String>> = None;
        for job in self.jobs.clone() {
            let Done { outcome, seconds, warnings } = self.restore(self.request(&job, Vec::new(), back)).await?;
            let record = &job.layer.record;
            self.output.note(&format!(
                "Snapshot {} from {}: {}",
                record.id.short(),
                human::time(record.taken_at()),
                summary::text(&outcome, seconds)
            ));
            summary::left(&outcome, self.output);
            note_never_saved(outcome.never_saved, self.output);
            if finish(&outcome.problems, "could not be restored completely", self.output) != Exit::Success {
                exit = Exit::FileErrors;
            }
            common_warnings.get_or_insert_with(|| warnings.clone()).retain(|warning| warnings.contains(warning));
            let outcome = summary::json(&outcome, seconds);
            restored.push(RestoredSnapshot { snapshot: record.id.to_string(), outcome });
        }
        for warning in common_warnings.unwrap_or_default() {
            self.output.note(&format!("Warning: {}", safe(&warning)));
        }
        if exit == Exit::Success {
            Resume::finish(self.env).await;
        }
        Ok((restored, exit))
    }

    async fn restore(&mut self, request: RestoreRequest) -> Result<Done, CliError> {
        let clock = &self.env.clock;
        let progress = Arc::new(Progress::default());
        let cancel = CancellationToken::new();
        let started = clock.monotonic();
        let shown = Shown { verb: "restoring", moved: "fetched", bytes_total: None };
        let drive = request.path.clone();
        let job = Box::pin(self.client.restore(request, progress.clone(), cancel.clone()));
        let done = follow(self.output, clock.clone(), shown, &progress, &cancel, job).await?;
        let outcome = match (done, drive) {
            // A drive that is read-only must not keep the others from being restored.
            (Err(error), Some(drive)) if error.kind == Kind::Invalid => {
                let mut outcome = RestoreOutcome::default();
                outcome.problems.add(&drive, error.full_message());
                outcome
            }
            (done, _) => done.map_err(stopped("restore", "Run the same command again to continue."))?,
        };
        let seconds = (clock.monotonic() - started).as_secs_f64();
        Ok(Done { outcome, seconds, warnings: progress.warnings().into_iter().collect() })
    }
}
