//! The `run-history` file, which keeps the machine's recent backups with their error messages.
//!
//! Invariant: the messages leave the machine only encrypted to the author of an order. A failure to write the file
//! changes no backup's result.

use control::run_history::{self, RECENT_RUNS};
use env::Env;
use protocol::{
    job::JobName,
    replicated::{RunKey, RunRecord},
};
use repo::BackupOutcome;

use super::FinishedRun;
use crate::state::{self, formats::PastRun};

fn load(env: &Env) -> Vec<PastRun> {
    state::RUN_HISTORY.load(&*env.disk).unwrap_or_default()
}

/// The codes and counts of the recent backups, oldest first.
pub(crate) fn records(env: &Env) -> Vec<RunRecord> {
    load(env).into_iter().map(|past| past.record).collect()
}

/// One backup with its messages, unless later ones have displaced it.
pub(crate) fn find(env: &Env, key: &RunKey) -> Option<PastRun> {
    load(env).into_iter().find(|past| past.record.key == *key)
}

/// Adds a backup that has just ended.
pub(crate) async fn add(env: &Env, job: &JobName, finished: &FinishedRun, outcome: Option<&BackupOutcome>) {
    let record = RunRecord {
        lease: outcome.map(|outcome| outcome.commit_facts.lease),
        duration_ms: Some(env.clock.now().millis_since(finished.run.at)),
        bytes: outcome.map(|outcome| outcome.stats.bytes_source),
        bytes_stored: outcome.map(|outcome| outcome.stats.bytes_stored),
        ..RunRecord::new(job.id(), finished.run)
    };
    let past = PastRun { record, details: finished.details.clone() };
    if let Err(failure) = state::RUN_HISTORY.change(env, |history| append(history, past)).await {
        tracing::debug!(%failure, "cannot add this backup to the history of runs");
    }
}

/// Adds a run, merges it with the job's previous one if it repeats that, and trims the history.
fn append(history: &mut Vec<PastRun>, mut past: PastRun) {
    if let Some(last) = history.iter().rposition(|earlier| earlier.record.key.job == past.record.key.job)
        && let Some(merged) = run_history::merge_repeated_failure(&history[last].record, &past.record)
    {
        history.remove(last);
        past.record = merged;
    }
    history.push(past);
    run_history::trim(history, |past| &past.record, RECENT_RUNS);
}
