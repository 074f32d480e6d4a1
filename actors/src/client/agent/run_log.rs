//! The `runs` file, which records a machine's runs, pauses and orders. The agent and the commands share it.
//!
//! Invariant: it is changed under a lock, as it is on disk. One that is lost or damaged costs a backup too many.

use std::{collections::BTreeSet, fmt::Write as _, time::Duration};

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
use crate::{AGENT, client::policy::Followed, small_file};

const FILE: &str = "runs";
const LOCK_TRIES: u32 = 100;
const LOCK_PAUSE: Duration = Duration::from_millis(20);
/// Bytes of what is said of one run.
const DETAILS_BYTES_MAX: usize = 1800;

/// A run, and what went wrong in it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finished {
    /// As orchestrators hear it.
    pub run: Run,
    /// For whoever may know the names of files.
    pub details: String,
}

impl Finished {
    pub(in crate::client) fn at(at: UnixMillis) -> Self {
        Self { run: Run { at, ..Run::default() }, details: String::new() }
    }

    /// The first failure counts.
    pub(in crate::client) fn fail(&mut self, cause: Cause, why: &str) {
        self.run.failed.get_or_insert(cause);
        self.say(why);
    }

    pub(in crate::client) fn add_problems(&mut self, problems: &Problems) {
        self.run.problems += problems.count;
        problems.named.iter().for_each(|problem| self.say(&format!("{}: {}", problem.path, problem.reason)));
    }

    pub(in crate::client) fn say(&mut self, line: &str) {
        // Writing into a string does not fail.
        let _ = writeln!(self.details, "{}", line.replace('\n', " "));
        self.details.truncate(self.details.floor_char_boundary(DETAILS_BYTES_MAX));
    }
}

/// What the resident client is about to do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outlook {
    /// When the next backup is due.
    pub next_run: Option<UnixMillis>,
    /// Why one that is due does not begin.
    pub waits: Option<Cause>,
}

/// Actions after a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::client) struct Owed {
    pub actions: Vec<String>,
    /// How long each may take.
    pub timeout: Duration,
}

/// All of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunLog {
    pub(in crate::client) backups: Runs,
    pub(in crate::client) verifications: Runs,
    /// The last backup by policy.
    pub backup: Option<Finished>,
    /// The last verification or test restore.
    pub check: Option<Finished>,
    /// What comes next.
    pub outlook: Outlook,
    /// Until when no scheduled run is under way.
    pub paused: Option<UnixMillis>,
    /// When the order was given that has last set or ended that.
    pub(in crate::client) pause_ordered: UnixMillis,
    /// Actions that have to run, as those before them have.
    pub(in crate::client) owed: Owed,
    /// The orders that were begun, by when they expire.
    begun: BTreeSet<(UnixMillis, OrderId)>,
    /// Those of them that have not ended.
    pub(in crate::client) unanswered: Vec<OrderId>,
    answers: Vec<OrderAnswer>,
}

impl RunLog {
    /// What is remembered; nothing, if that cannot be read.
    pub fn load(env: &Env) -> Self {
        small_file::read(&*env.disk, FILE).ok().flatten().unwrap_or_default()
    }

    /// Changes it.
    pub async fn change<T>(env: &Env, change: impl FnOnce(&mut Self) -> T) -> Result<T, Failure> {
        let mut tries = 0..LOCK_TRIES;
        let guard = loop {
            match env.disk.lock(FILE) {
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock && tries.next().is_some() => {
                    env.clock.sleep(LOCK_PAUSE).await;
                }
                locked => break locked.map_err(|error| small_file::failure("lock", &*env.disk, &error))?,
            }
        };
        let before = Self::load(env);
        let (mut log, disk) = (before.clone(), env.disk.clone());
        let changed = change(&mut log);
        if log != before {
            // The lock goes with the write, also if nobody waits for that any more.
            run_blocking(&*env.blocking, move || (small_file::write(&*disk, FILE, &log), guard).0).await?;
        }
        Ok(changed)
    }

    /// Whether scheduled runs wait at this time.
    pub fn is_paused(&self, now: UnixMillis) -> bool {
        self.paused.is_some_and(|until| now < until)
    }

    pub(in crate::client) fn has_begun(&self, order: &OrderId) -> bool {
        self.begun.iter().any(|(_, begun)| begun == order)
    }

    /// Notes that an order is begun. False if it was before.
    pub(in crate::client) fn begin(&mut self, order: &Order) -> bool {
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

    /// Forgets an order of which nothing was done.
    pub(in crate::client) fn give_back(&mut self, order: &OrderId) {
        self.begun.retain(|(_, other)| other != order);
        self.unanswered.retain(|other| other != order);
    }

    pub(in crate::client) fn answer(&mut self, answer: OrderAnswer) {
        self.unanswered.retain(|other| *other != answer.order);
        if answer.details.is_some() {
            self.answers.iter_mut().for_each(|earlier| earlier.details = None);
        }
        self.answers.push(answer);
        self.answers.drain(..self.answers.len().saturating_sub(limits::ANSWERS_MAX));
    }

    /// What orchestrators hear of it, and of the policy that is followed.
    pub(in crate::client) fn report(env: &Env, followed: Option<&Followed>) -> ClientReport {
        let (policy, not_understood) = followed.map_or((0, 0), |it| (it.number, it.layers.resolve().not_understood()));
        let log = Self::load(env);
        let report = ClientReport {
            agent: AGENT.into(),
            policy,
            not_understood: not_understood.try_into().unwrap_or(u32::MAX),
            next_run: log.outlook.next_run,
            waits: log.outlook.waits,
            paused: log.paused,
            backup: log.backup.as_ref().map(|last| last.run),
            check: log.check.as_ref().map(|last| last.run),
            answers: log.answers.clone(),
            more: Default::default(),
        };
        report
            .with_restore_orders()
            .with_failed_upgrade(upgrade::remembered(&*env.disk).failure().map(|(failed, _)| failed))
    }
}
