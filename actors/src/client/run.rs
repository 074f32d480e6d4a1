//! A backup by policy: its actions, its sources, and the note of how it went.
//!
//! Invariant: once an action before it has begun, those after it run: when it has ended in whatever way, or if this
//! process has, before anything else of the next run.

use std::sync::Arc;

use control::policy::{FileErrors, Values};
use env::{host::Action, run_blocking};
use protocol::{decided::Cause, failure::Failure, wire};
use repo::{CancellationToken, Kind, Outcome, Progress, RepoError};

use super::{
    BackupRequest, Client,
    policy::{self, Followed, Sources},
    runs::{Finished, RunLog},
};

/// A backup by policy that was begun.
#[derive(Debug)]
pub struct Ran {
    /// How it went. It may have failed and made a snapshot all the same.
    pub finished: Finished,
    /// Its snapshot, or why there is none.
    pub made: Result<Outcome, RepoError>,
    /// Whether the machine will remember it.
    pub is_noted: bool,
}

/// What an error is to orchestrators.
pub(super) fn cause(error: &RepoError) -> Cause {
    match error.kind {
        Kind::Retry | Kind::Fenced => Cause::UNREACHABLE,
        Kind::Denied => Cause::REFUSED,
        Kind::Corrupt | Kind::Poisoned | Kind::NotFound => Cause::DAMAGED,
        Kind::Cancelled | Kind::Superseded => Cause::INTERRUPTED,
        Kind::Busy => Cause::BUSY,
        Kind::Invalid | Kind::Internal => Cause::OTHER,
    }
}

impl Client {
    /// Backs up what the policy names, in the place of the request's sources. Fails if nothing was begun.
    ///
    /// It counts as the run that is due, unless it was stopped, or a person has overridden anything.
    pub async fn run(
        &mut self,
        request: BackupRequest,
        progress: Arc<Progress>,
        cancel: CancellationToken,
    ) -> Result<Ran, RepoError> {
        let _turn = self.take_turn(&request, &progress, &cancel).await?;
        let followed = self.configure_patiently(&request.stamina, &progress, &cancel).await?.followed;
        let (env, values) = (self.env.clone(), followed.with(&request.overrides).resolve().values());
        let is_plain = request.overrides.is_empty() && request.rules == repo::Rules::default();
        let mut finished = Finished::at(env.clock.now());
        env.host.be_nice(values.nice);
        self.act_after(&RunLog::load(&env).owed, &values, None, &mut Finished::default()).await;
        let made = match values.check_version(Some(crate::AGENT)) {
            Err(refusal) => Err((Cause::OUTDATED, refusal.into())),
            Ok(()) => {
                let made = Box::pin(self.act_and_back_up(&followed, request, &mut finished, progress, cancel)).await;
                self.act_after(&values.after, &values, made.as_ref().ok(), &mut finished).await;
                made
            }
        };
        match &made {
            Ok(outcome) => {
                finished.run.files = outcome.stats.files;
                finished.add_problems(&outcome.problems);
                if outcome.problems.count > 0 && values.file_errors == FileErrors::Fail {
                    finished.fail(Cause::FILE_ERRORS, "the policy allows no file to be left unread");
                }
            }
            Err((cause, error)) => {
                finished.run.failed = Some(*cause);
                finished.say(&error.told());
            }
        }
        let mut is_noted = false;
        if is_plain && finished.run.failed != Some(Cause::INTERRUPTED) {
            let timetable = values.backups(&self.enrollment.client, env.host.time_zone());
            let (span, retry) = ((finished.run.at, env.clock.now()), finished.run.failed.map(|_| values.retry));
            let note = |log: &mut RunLog| {
                finished.run.missed = timetable.note(&mut log.backups, span, retry);
                log.backup = Some(finished.clone());
            };
            is_noted = RunLog::change(&env, note)
                .await
                .inspect_err(|failure| tracing::warn!(%failure, "this run is not remembered"))
                .is_ok();
        }
        Ok(Ran { finished, made: made.map_err(|(_, error)| error), is_noted })
    }

    /// Tells the orchestrators how the runs went.
    pub async fn tell_runs(&self) -> Result<(), Failure> {
        let (number, not_understood) =
            self.followed.as_ref().map_or((0, 0), |it| (it.number, it.layers.resolve().not_understood()));
        self.link.call(wire::Tell { report: Box::new(RunLog::load(&self.env).report(number, not_understood)) }).await
    }

    async fn act_and_back_up(
        &mut self,
        followed: &Followed,
        mut request: BackupRequest,
        finished: &mut Finished,
        progress: Arc<Progress>,
        cancel: CancellationToken,
    ) -> Result<Outcome, (Cause, RepoError)> {
        let (env, layers) = (self.env.clone(), followed.with(&request.overrides));
        let (resolved, failed) = (layers.resolve(), |error: RepoError| (cause(&error), error));
        let values = resolved.values();
        // A full disk must not keep a machine from being backed up.
        let _ = RunLog::change(&env, |log| log.owed.clone_from(&values.after)).await;
        for name in &values.before {
            let action = Action { name, variables: &[], input: &[], patience: values.action_timeout };
            tokio::select! {
                done = env.host.run(action) => done.map_err(|why| (Cause::BEFORE, RepoError::invalid(why)))?,
                () = cancel.cancelled() => return Err(failed(RepoError::cancelled())),
            }
        }
        // An action may have mounted them.
        let files = env.files.clone();
        let Sources { found, missing } = run_blocking(&*env.blocking, move || Sources::find(&*files, &resolved)).await;
        missing.iter().for_each(|source| finished.fail(Cause::SOURCE_MISSING, &format!("{source} is not there")));
        if found.is_empty() {
            return Err((
                Cause::SOURCE_MISSING,
                RepoError::invalid("nothing that the policy names is on this machine"),
            ));
        }
        request.sources = found;
        request.rules.places = policy::places(&layers, |resolved| resolved);
        // Its keys are not for whoever may open its backups, and its cache is of no use to anybody.
        let own = policy::pattern_of(&env.disk.place());
        request.rules.places.resize_with(request.rules.places.len().max(1), || ("/".into(), Default::default()));
        request.rules.places.iter_mut().for_each(|(_, rules)| rules.patterns.push(own.clone()));
        self.back_up_in_turn(request, progress, cancel).await.map_err(failed)
    }

    /// Runs all of these, whatever comes of each.
    async fn act_after(&self, names: &[String], values: &Values, made: Option<&Outcome>, finished: &mut Finished) {
        let mut variables = vec![("NUTHATCH_RESULT", if made.is_some() { "stored" } else { "failed" }.to_owned())];
        variables.extend(made.map(|made| ("NUTHATCH_SNAPSHOT", made.snapshot.to_string())));
        for name in names {
            let action = Action { name, variables: &variables, input: &[], patience: values.action_timeout };
            if let Err(why) = self.env.host.run(action).await {
                tracing::warn!("{why}");
                finished.fail(Cause::AFTER, &why);
            }
        }
        // If this is lost, they run once more.
        let _ = RunLog::change(&self.env, |log| log.owed.clear()).await;
    }
}
