//! The `runs` file, which records a machine's runs, pauses and orders. The agent and the commands share it.
//!
//! Invariant: each change rereads the file under a lock. Losing the file only causes an extra backup.

use std::{collections::BTreeSet, fmt::Write as _, time::Duration};

use actors_net::{AGENT, small_file};
use control::schedule::Runs;
use env::{Env, run_blocking};
use protocol::{
    failure::Failure,
    ids::OrderId,
    limits,
    record::Order,
    replicated::{Cause, ClientReport, OrderAnswer, Run},
    time::UnixMillis,
};
use repo::Problems;
use serde::{Deserialize, Serialize};

use super::upgrade;
use crate::policy::Followed;

const FILE: &str = "runs";
/// A lock on the file itself would stay with the old inode when a change replaces the file.
const LOCK: &str = "runs-lock";
const LOCK_TRIES: u32 = 100;
const LOCK_PAUSE: Duration = Duration::from_millis(20);
const DETAILS_BYTES_MAX: usize = 1800;

/// A finished run and its errors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finished {
    /// The summary that is reported to the orchestrators.
    pub run: Run,
    /// Error messages. They may contain file names, so orchestrators must not see them.
    pub details: String,
}

impl Finished {
    pub(crate) fn at(at: UnixMillis) -> Self {
        Self { run: Run { at, ..Run::default() }, details: String::new() }
    }

    /// Records a failure. The run keeps the cause of its first one.
    pub(crate) fn fail(&mut self, cause: Cause, why: &str) {
        self.run.failed.get_or_insert(cause);
        self.say(why);
    }

    pub(crate) fn add_problems(&mut self, problems: &Problems) {
        self.run.problems += problems.count;
        problems.named.iter().for_each(|problem| self.say(&format!("{}: {}", problem.path, problem.reason)));
    }

    pub(crate) fn say(&mut self, line: &str) {
        // Writing into a string does not fail.
        let _ = writeln!(self.details, "{}", line.replace('\n', " "));
        self.details.truncate(self.details.floor_char_boundary(DETAILS_BYTES_MAX));
    }
}

/// The status of the agent's next backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outlook {
    /// The time at which the next backup is due.
    pub next_run: Option<UnixMillis>,
    /// The reason why a due backup has not started.
    pub waits: Option<Cause>,
}

/// Pending after-backup hooks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owed {
    pub actions: Vec<String>,
    /// The timeout of each hook.
    pub timeout: Duration,
}

/// The contents of the `runs` file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunLog {
    pub(crate) backups: Runs,
    pub(crate) verifications: Runs,
    /// The last backup by policy.
    pub backup: Option<Finished>,
    /// The last check of the primary location.
    pub check: Option<Finished>,
    /// The status of the next backup.
    pub outlook: Outlook,
    /// The time until which scheduled runs are paused.
    pub paused: Option<UnixMillis>,
    /// The issue time of the last pause or resume order that was applied.
    pub(crate) pause_ordered: UnixMillis,
    /// After-backup hooks that must run because the before-backup hooks did.
    pub(crate) owed: Owed,
    /// Started orders, sorted by expiry.
    begun: BTreeSet<(UnixMillis, OrderId)>,
    /// Started orders that have not finished.
    pub(crate) unanswered: Vec<OrderId>,
    answers: Vec<OrderAnswer>,
}

impl RunLog {
    /// Reads the file. Returns an empty log if it is missing or unreadable.
    pub fn load(env: &Env) -> Self {
        small_file::read(&*env.disk, FILE).ok().flatten().unwrap_or_default()
    }

    /// Reads, modifies and writes the file under its lock.
    pub async fn change<T>(env: &Env, change: impl FnOnce(&mut Self) -> T) -> Result<T, Failure> {
        let mut tries = 0..LOCK_TRIES;
        let guard = loop {
            match env.disk.lock(LOCK) {
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock && tries.next().is_some() => {
                    env.clock.sleep(LOCK_PAUSE).await;
                }
                locked => break locked.map_err(|error| small_file::failure("lock", &*env.disk, &error))?,
            }
        };
        let before = Self::load(env);
        let mut log = before.clone();
        let disk = env.disk.clone();
        let changed = change(&mut log);
        if log != before {
            // The closure owns the lock, so it is held until the write ends even if this future is dropped.
            run_blocking(&*env.blocking, move || (small_file::write(&*disk, FILE, &log), guard).0).await?;
        }
        Ok(changed)
    }

    /// Whether scheduled runs wait at this time.
    pub fn is_paused(&self, now: UnixMillis) -> bool {
        self.paused.is_some_and(|until| now < until)
    }

    pub(crate) fn has_begun(&self, order: &OrderId) -> bool {
        self.begun.iter().any(|(_, begun)| begun == order)
    }

    /// Marks an order as started. Returns false if it already was.
    pub(crate) fn begin(&mut self, order: &Order) -> bool {
        let is_new = !self.has_begun(&order.id);
        if is_new {
            if self.begun.len() > limits::ORDERS_MAX {
                self.begun.pop_first();
            }
            self.begun.insert((order.expires, order.id));
            self.unanswered.push(order.id);
        }
        is_new
    }

    /// Unmarks an order that could not be started, so that it is retried.
    pub(crate) fn give_back(&mut self, order: &OrderId) {
        self.begun.retain(|(_, other)| other != order);
        self.unanswered.retain(|other| other != order);
    }

    pub(crate) fn answer(&mut self, answer: OrderAnswer) {
        self.unanswered.retain(|other| *other != answer.order);
        if answer.details.is_some() {
            self.answers.iter_mut().for_each(|earlier| earlier.details = None);
        }
        self.answers.push(answer);
        self.answers.drain(..self.answers.len().saturating_sub(limits::ANSWERS_MAX));
    }

    /// Builds the status report for the orchestrators from the run log and the current policy.
    pub(crate) fn report(env: &Env, followed: Option<&Followed>) -> ClientReport {
        let (policy, not_understood) = followed.map_or((0, 0), |it| (it.number, it.layers.resolve().not_understood()));
        let log = Self::load(env);
        let report = ClientReport {
            agent: AGENT.into(),
            policy,
            not_understood: not_understood.try_into().unwrap_or(u32::MAX),
            next_run: log.outlook.next_run,
            waits: log.outlook.waits,
            paused: log.paused.max(super::local::user_pause(env)),
            backup: log.backup.as_ref().map(|last| last.run),
            check: log.check.as_ref().map(|last| last.run),
            answers: log.answers.clone(),
            more: Default::default(),
        };
        let checks = super::check_log::load(env);
        report
            .with_restore_orders()
            .with_passed_checks(&checks.passed())
            .with_damaged_copy(checks.damaged_copy())
            .with_system(env.files.system())
            .with_route(actors_net::link::LastRoute::load(env).route())
            .with_torn_files(crate::backup::torn_files::totals(env))
            .with_cloud_only(crate::backup::cloud_only::count(env))
            .with_failed_upgrade(upgrade::remembered(&*env.disk).failure().map(|(failed, _)| failed))
    }
}
