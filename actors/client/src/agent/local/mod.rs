//! The agent's answers to the users of its machine, who have no access to its keys.
//!
//! Invariant: the policy's `local_users` is checked for every request, and so is the grant of folders. A withdrawn
//! right therefore also ends on a connection that is open.

mod connections;
mod files;
mod home;
mod inquiry;
mod jobs;
mod saved;
mod user_backup;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use actors_net::Link;
use control::{
    health::verdict::{Assessment, HomeCoverage},
    local_users::{self, Concern, Terms},
};
use env::{
    Env,
    local::{Account, LocalListener, UserId},
    run_blocking,
};
use protocol::{
    failure::Failure,
    local::{self, Request, Right, Status},
    path::PathBuf,
    time::UnixMillis,
};
use repo::LocalUser;
use serde::Serialize;

pub(super) use self::user_backup::UserBackup;
use self::{files::OwnFiles, inquiry::Answer};
use super::scheduler::News;
use crate::{
    LocalBackup,
    folder_grant::{self, FolderGrant},
    runs::{self, JobRuns, Outlook, RunLog, end_user_pause, user_pause},
};

/// The least time between two changes of the pause, because each is flushed to the disk.
const PAUSE_CHANGE_INTERVAL: Duration = Duration::from_millis(250);

/// The state that all connections share.
pub(super) struct Server {
    env: Env,
    /// Shared with the agent.
    link: Link,
    policy: News,
    listener: Arc<dyn LocalListener>,
    terms: Mutex<Terms>,
    /// `None` if the agent does not follow the schedule.
    user_backup: Option<Arc<UserBackup>>,
    /// The time at which a user last started a backup. Its lock also keeps two status requests from testing the lock
    /// of the progress file at once, where each would take the other for a backup.
    last_user_backup: Mutex<Option<UnixMillis>>,
    pause_turn: tokio::sync::Mutex<()>,
    files: OwnFiles,
    /// The configured directory for ordered restores.
    restore_dir: Option<PathBuf>,
    inquiry: inquiry::Inquiry,
    homes: home::Homes,
}

/// The user of one connection.
struct Caller {
    user: UserId,
    /// Looked up at the first request for files.
    account: Option<Account>,
}

impl Caller {
    fn new(user: UserId) -> Self {
        Self { user, account: None }
    }
}

/// The frame of a successful answer.
fn success<T: Serialize>(value: &T) -> Vec<u8> {
    local::frame(&Ok::<&T, Failure>(value))
}

impl Server {
    pub(super) fn new(
        env: Env,
        link: Link,
        policy: News,
        listener: Arc<dyn LocalListener>,
        user_backup: Option<Arc<UserBackup>>,
        restore_dir: Option<PathBuf>,
    ) -> Self {
        Self {
            terms: Mutex::new(saved::terms(&env)),
            files: OwnFiles::new(env.clone()),
            env,
            link,
            policy,
            listener,
            user_backup,
            restore_dir,
            last_user_backup: Mutex::default(),
            pause_turn: Default::default(),
            inquiry: Default::default(),
            homes: Default::default(),
        }
    }

    /// Answers the machine's users until it is dropped.
    pub(super) async fn run(self) {
        let server = Arc::new(self);
        tokio::join!(server.follow_policy(), connections::accept_all(server.clone()));
    }

    fn terms(&self) -> MutexGuard<'_, Terms> {
        self.terms.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies and saves the users' part of each policy that arrives.
    async fn follow_policy(&self) {
        let mut policy_updates = self.policy.clone();
        loop {
            let policy = policy_updates.borrow_and_update().clone();
            if let Some(policy) = policy {
                let terms = self.terms().updated(&policy.layers, self.env.clock.now());
                self.terms().clone_from(&terms);
                if let Err(failure) = self.save(terms).await {
                    tracing::warn!(%failure, "cannot save what the policy lets this machine's users do");
                }
            }
            if policy_updates.changed().await.is_err() {
                return;
            }
        }
    }

    /// Saves the users' terms if they have changed, and ends a user's pause if they do not allow one.
    async fn save(&self, terms: Terms) -> Result<(), Failure> {
        let may_pause = terms.rights.allows(Right::Pause);
        if saved::terms(&self.env) != terms {
            saved::save_terms(&self.env, terms).await?;
        }
        if may_pause { Ok(()) } else { end_user_pause(&self.env).await }
    }

    /// Returns the frame that answers a request.
    async fn answer(&self, caller: &mut Caller, request: Request) -> Result<Vec<u8>, Failure> {
        if let Request::Files(request) = &request
            && let Some(grantee) = self.grantee(caller).await?
        {
            return self.files.answer(&grantee, request.clone()).await;
        }
        if let Some(right) = request.right() {
            self.terms().check(right)?;
        }
        match request {
            Request::Hello => Ok(success(&())),
            Request::Status => Ok(success(&Box::pin(self.status_for(caller)).await)),
            Request::BackUp => self.back_up(caller).map(|()| success(&())),
            Request::Pause { secs } => self.pause(secs).await.map(|until| success(&until)),
            Request::Resume => self.resume().await.map(|remaining| success(&remaining)),
            Request::Files(request) => {
                let Account { name, home } = self.account(caller).await?;
                self.files.answer(&LocalUser { name, home, granted: Vec::new() }, request).await
            }
        }
    }

    /// Returns the caller with their granted folders, if they have any. The policy has no say in that.
    async fn grantee(&self, caller: &mut Caller) -> Result<Option<LocalUser>, Failure> {
        let grant = FolderGrant::load(&*self.env.disk);
        let granted = grant.paths();
        if granted.is_empty() {
            return Ok(None);
        }
        // In a container, the page's number has no account.
        let has_number = caller.user.0 == grant.account;
        let is_grantee = has_number || self.account(caller).await.is_ok_and(|account| account.name == grant.account);
        if !is_grantee {
            return Ok(None);
        }

        let files = self.env.files.clone();
        let configured = self.restore_dir.clone();
        // The placeholder makes the directory a parent, so that it is resolved even if it is a link itself.
        let resolve = move || configured.map(|directory| repo::resolve_parents(&*files, &directory.join("_")));
        let resolved_child = run_blocking(&*self.env.blocking, resolve).await;
        let restore_dir = resolved_child.as_deref().and_then(|path| path.parent());
        for folder in &granted {
            folder_grant::check_folder(folder, restore_dir).map_err(Failure::denied)?;
        }
        Ok(Some(LocalUser { name: grant.account, home: PathBuf::new(), granted }))
    }

    /// Looks up a caller's name and home directory, once for each connection.
    async fn account(&self, caller: &mut Caller) -> Result<Account, Failure> {
        if let Some(account) = &caller.account {
            return Ok(account.clone());
        }
        let listener = self.listener.clone();
        let user = caller.user.clone();
        let lookup = run_blocking(&*self.env.blocking, move || listener.account(&user)).await;
        let account = lookup.map_err(|error| Failure::denied(format!("cannot look up your account: {error}")))?;
        Ok(caller.account.insert(account).clone())
    }

    fn last_user_backup(&self) -> MutexGuard<'_, Option<UnixMillis>> {
        self.last_user_backup.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The status with the orchestrators' answer and the coverage of the caller's home.
    async fn status_for(&self, caller: &Caller) -> Status {
        let answer = self.inquiry.answer(&self.env, &self.link).await;
        let mut status = {
            let _turn = self.last_user_backup();
            self.status(answer)
        };

        let policy = self.policy.borrow().as_ref().map(|followed| followed.layers.clone());
        let accounts = self.listener.clone();
        let home = self.homes.coverage(&self.env, accounts, caller.user.clone(), policy, status.last_complete).await;
        if let Some(home) = home {
            status.more.set(HomeCoverage::EXTENSION, &home);
        }
        status
    }

    fn status(&self, answer: Answer) -> Status {
        let terms = self.terms().clone();
        Status {
            is_connected: self.link.report().connected.is_some(),
            is_requested: self.user_backup.as_ref().is_some_and(|backup| backup.is_requested()),
            ..saved_status(&self.env, terms, self.user_backup.is_some(), answer)
        }
    }

    /// Passes a user's request for a backup to the scheduler, unless it is refused. A request that is already waiting
    /// or running counts as success.
    fn back_up(&self, caller: &Caller) -> Result<(), Failure> {
        let mut last_started = self.last_user_backup();
        let status = self.status(Answer::load(&self.env));
        if status.is_requested {
            return Ok(());
        }
        // The wall clock also counts the time in which a laptop sleeps.
        let now = self.env.clock.now();
        let since_last = last_started.filter(|at| *at <= now).map(|at| Duration::from_millis(now.since(at)));
        local_users::check_backup(&status, since_last)?;

        tracing::info!(user = caller.user.0, "a user has asked for a backup");
        *last_started = Some(now);
        if let Some(backup) = &self.user_backup {
            backup.request();
        }
        Ok(())
    }

    async fn pause(&self, secs: u64) -> Result<UnixMillis, Failure> {
        let _turn = self.pause_turn().await;
        let until = local_users::pause_end(secs, self.env.clock.now())?;
        runs::save_user_pause(&self.env, until).await?;
        if let Some(backup) = &self.user_backup {
            backup.withdraw();
        }
        Ok(until)
    }

    /// Returns the end of an admin's pause, which stays.
    async fn resume(&self) -> Result<Option<UnixMillis>, Failure> {
        let _turn = self.pause_turn().await;
        end_user_pause(&self.env).await?;
        Ok(admins_pause(&self.env, &RunLog::load(&self.env)))
    }

    /// Takes the lock for a change of the pause, and waits while holding it, which limits the rate of changes.
    async fn pause_turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        let turn = self.pause_turn.lock().await;
        self.env.clock.sleep(PAUSE_CHANGE_INTERVAL).await;
        turn
    }
}

/// The status for somebody who has the machine's keys, and so needs no agent.
#[env::boxed]
pub async fn machine_status(env: &Env, link: &Link) -> Status {
    let answer = inquiry::inquire(env, link).await;
    let is_connected = answer.is_some();
    let answer = answer.unwrap_or_else(|| Answer::load(env));
    Status { is_connected, ..saved_status(env, saved::terms(env), super::is_scheduled(env), answer) }
}

/// The part of the status that does not depend on the memory of a running agent.
fn saved_status(env: &Env, terms: Terms, is_scheduled: bool, answer: Answer) -> Status {
    let log = RunLog::load(env);
    let all_runs = JobRuns::load_all(env);
    // While `main` is off, the job that has last been complete stands for the machine.
    let leading_job =
        all_runs.iter().max_by_key(|(job, runs)| (job.is_main(), runs.last_complete)).map(|(_, runs)| runs);
    let backup = leading_job.and_then(|runs| runs.backup.as_ref()).map(|last| last.run);
    let last_complete = leading_job.and_then(|runs| runs.last_complete);
    let outlook = if is_scheduled { Outlook::of_machine(&all_runs) } else { Default::default() };
    let running = LocalBackup::load(env);
    let mut status = Status {
        rights: terms.rights,
        is_scheduled,
        last_complete,
        late_from: terms.late_from(last_complete),
        folders: terms.folders,
        backup,
        running: running.as_ref().map(|running| running.progress),
        next_run: outlook.next_run,
        waits: outlook.waits,
        paused_by_admin: admins_pause(env, &log),
        paused_by_user: user_pause(env),
        ..Status::default()
    };

    status = status.with_progress(running.and_then(|running| running.rate(env)), crate::running_restore(env));
    status = status.with_jobs(&jobs::health(&all_runs, answer.assessment.as_ref(), is_scheduled, env.clock.now()));
    if let Some(assessment) = &answer.assessment {
        status.more.set(Assessment::EXTENSION, assessment);
    }
    let has_check_failed = log.check.as_ref().is_some_and(|last| last.run.failed.is_some());
    Concern::attach(answer.concern.or(has_check_failed.then_some(Concern::CheckFailed)), status)
}

fn admins_pause(env: &Env, log: &RunLog) -> Option<UnixMillis> {
    let until = log.paused?;
    log.is_paused(env.clock.now()).then_some(until)
}
