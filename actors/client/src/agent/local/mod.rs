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
#[cfg(test)]
mod tests;
mod user_backup;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use actors_net::ClusterLink;
use control::{
    health::verdict::{ClusterAssessment, HomeCoverage},
    local_users::{self, LocalUserPolicy},
};
use env::{
    Env,
    local::{Account, LocalListener, UserId},
    run_blocking,
};
use protocol::{
    failure::Failure,
    local::{self, LocalRight, Request, Status},
    path::PathBuf,
    time::UnixMillis,
};
use repo::LocalUser;
use serde::Serialize;

use self::files::UserFileServer;
pub(super) use self::user_backup::UserBackupRequest;
use super::scheduler::PolicyReceiver;
use crate::{
    LocalBackupProgress,
    folder_grant::{self, FolderGrant},
    runs::{self, JobRuns, NextRunOutlook, RunLog, end_user_pause, user_pause},
};

/// The least time between two changes of the pause, because each is flushed to the disk.
const PAUSE_CHANGE_INTERVAL: Duration = Duration::from_millis(250);

/// The state that all connections share.
pub(super) struct LocalUserServer {
    env: Env,
    /// Shared with the agent.
    link: ClusterLink,
    policy_updates: PolicyReceiver,
    listener: Arc<dyn LocalListener>,
    terms: Mutex<LocalUserPolicy>,
    /// `None` if the agent does not follow the schedule.
    user_backup: Option<Arc<UserBackupRequest>>,
    /// The time at which a user last started a backup. Its lock also keeps two status requests from testing the lock
    /// of the progress file at once, where each would take the other for a backup.
    last_user_backup_at: Mutex<Option<UnixMillis>>,
    pause_lock: tokio::sync::Mutex<()>,
    files: UserFileServer,
    /// The configured directory for ordered restores.
    restore_dir: Option<PathBuf>,
    inquiry: inquiry::HealthInquiry,
    homes: home::HomeInspector,
}

/// The user of one connection.
struct LocalCaller {
    user: UserId,
    /// Looked up at the first request for files.
    account: Option<Account>,
}

impl LocalCaller {
    fn new(user: UserId) -> Self {
        Self { user, account: None }
    }
}

fn success_frame<T: Serialize>(value: &T) -> Vec<u8> {
    local::frame(&Ok::<&T, Failure>(value))
}

impl LocalUserServer {
    pub(super) fn new(
        env: Env,
        link: ClusterLink,
        policy: PolicyReceiver,
        listener: Arc<dyn LocalListener>,
        user_backup: Option<Arc<UserBackupRequest>>,
        restore_dir: Option<PathBuf>,
    ) -> Self {
        Self {
            terms: Mutex::new(saved::load_terms(&env)),
            files: UserFileServer::new(env.clone()),
            env,
            link,
            policy_updates: policy,
            listener,
            user_backup,
            restore_dir,
            last_user_backup_at: Mutex::default(),
            pause_lock: Default::default(),
            inquiry: Default::default(),
            homes: Default::default(),
        }
    }

    /// Answers the machine's users until it is dropped.
    pub(super) async fn run(self) {
        let server = Arc::new(self);
        tokio::join!(server.follow_policy(), connections::accept_all(server.clone()));
    }

    fn terms(&self) -> MutexGuard<'_, LocalUserPolicy> {
        self.terms.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies and saves the users' part of each policy that arrives.
    async fn follow_policy(&self) {
        let mut policy_updates = self.policy_updates.clone();
        loop {
            let policy = policy_updates.borrow_and_update().clone();
            if let Some(policy) = policy {
                let terms = self.terms().updated(&policy.layers, self.env.clock.now());
                self.terms().clone_from(&terms);
                if let Err(failure) = self.save_terms(terms).await {
                    tracing::warn!(%failure, "cannot save what the policy lets this machine's users do");
                }
            }
            if policy_updates.changed().await.is_err() {
                return;
            }
        }
    }

    /// Saves the users' terms if they have changed, and ends a user's pause if they do not allow one.
    async fn save_terms(&self, terms: LocalUserPolicy) -> Result<(), Failure> {
        let may_pause = terms.rights.allows(LocalRight::Pause);
        if saved::load_terms(&self.env) != terms {
            saved::save_terms(&self.env, terms).await?;
        }
        if may_pause { Ok(()) } else { end_user_pause(&self.env).await }
    }

    /// Returns the frame that answers a request.
    async fn answer(&self, caller: &mut LocalCaller, request: Request) -> Result<Vec<u8>, Failure> {
        if let Request::Files(request) = &request
            && let Some(grantee) = self.with_granted_folders(caller).await?
        {
            return self.files.answer(&grantee, request.clone()).await;
        }
        if let Some(right) = request.right() {
            self.terms().check_right(right)?;
        }
        match request {
            Request::Hello => Ok(success_frame(&())),
            Request::Status => Ok(success_frame(&Box::pin(self.status_for(caller)).await)),
            Request::BackUp => self.request_backup(caller).map(|()| success_frame(&())),
            Request::Pause { secs } => self.pause(secs).await.map(|until| success_frame(&until)),
            Request::Resume => self.resume().await.map(|remaining| success_frame(&remaining)),
            Request::Files(request) => {
                let Account { name, home } = self.look_up_account(caller).await?;
                self.files.answer(&LocalUser { name, home, granted_folders: Vec::new() }, request).await
            }
        }
    }

    /// Returns the caller with their granted folders, if they have any. The policy has no say in that.
    async fn with_granted_folders(&self, caller: &mut LocalCaller) -> Result<Option<LocalUser>, Failure> {
        let grant = FolderGrant::load(&*self.env.disk);
        let granted = grant.paths();
        if granted.is_empty() {
            return Ok(None);
        }
        // In a container, the page's number has no account.
        let has_number = caller.user.0 == grant.account;
        let is_grantee =
            has_number || self.look_up_account(caller).await.is_ok_and(|account| account.name == grant.account);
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
        Ok(Some(LocalUser { name: grant.account, home: PathBuf::new(), granted_folders: granted }))
    }

    /// Looks up a caller's name and home directory, once for each connection.
    async fn look_up_account(&self, caller: &mut LocalCaller) -> Result<Account, Failure> {
        if let Some(account) = &caller.account {
            return Ok(account.clone());
        }
        let listener = self.listener.clone();
        let user = caller.user.clone();
        let lookup = run_blocking(&*self.env.blocking, move || listener.account(&user)).await;
        let account = lookup.map_err(|error| Failure::denied(format!("cannot look up your account: {error}")))?;
        Ok(caller.account.insert(account).clone())
    }

    fn lock_last_user_backup(&self) -> MutexGuard<'_, Option<UnixMillis>> {
        self.last_user_backup_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The status with the orchestrators' answer, the coverage of the caller's home, and their granted folders.
    async fn status_for(&self, caller: &mut LocalCaller) -> Status {
        let answer = self.inquiry.newest_answer(&self.env, &self.link).await;
        let mut status = {
            let _turn = self.lock_last_user_backup();
            self.status(answer)
        };

        let policy = self.policy_updates.borrow().as_ref().map(|followed| followed.layers.clone());
        let accounts = self.listener.clone();
        let home = self.homes.coverage(&self.env, accounts, caller.user.clone(), policy, status.last_complete).await;
        if let Some(home) = home {
            status.more.set(HomeCoverage::EXTENSION, &home);
        }
        if let Ok(grantee) = self.with_granted_folders(caller).await {
            let folders = grantee.iter().flat_map(|grantee| &grantee.granted_folders);
            let folders: Vec<String> = folders.map(|folder| folder.to_string_lossy().into_owned()).collect();
            status.more.set(FolderGrant::STATUS_EXTENSION, &folders);
        }
        status
    }

    fn status(&self, answer: Option<ClusterAssessment>) -> Status {
        let terms = self.terms().clone();
        Status {
            is_connected: self.link.report().connected.is_some(),
            is_requested: self.user_backup.as_ref().is_some_and(|backup| backup.is_requested()),
            ..saved_status(&self.env, terms, self.user_backup.is_some(), answer)
        }
    }

    /// Passes a user's request for a backup to the scheduler, unless it is refused. A request that is already waiting
    /// or running counts as success.
    fn request_backup(&self, caller: &LocalCaller) -> Result<(), Failure> {
        let mut last_started = self.lock_last_user_backup();
        let status = self.status(saved::load_assessment(&self.env));
        if status.is_requested {
            return Ok(());
        }
        // The wall clock also counts the time in which a laptop sleeps.
        let now = self.env.clock.now();
        let since_last = last_started.filter(|at| *at <= now).map(|at| Duration::from_millis(now.millis_since(at)));
        local_users::check_may_back_up(&status, since_last)?;

        tracing::info!(user = caller.user.0, "a user has asked for a backup");
        *last_started = Some(now);
        if let Some(backup) = &self.user_backup {
            backup.request();
        }
        Ok(())
    }

    async fn pause(&self, secs: u64) -> Result<UnixMillis, Failure> {
        let _turn = self.lock_for_pause_change().await;
        let until = local_users::pause_end(secs, self.env.clock.now())?;
        runs::save_user_pause(&self.env, until).await?;
        if let Some(backup) = &self.user_backup {
            backup.withdraw();
        }
        Ok(until)
    }

    /// Returns the end of an admin's pause, which stays.
    async fn resume(&self) -> Result<Option<UnixMillis>, Failure> {
        let _turn = self.lock_for_pause_change().await;
        end_user_pause(&self.env).await?;
        Ok(admins_pause(&self.env, &RunLog::load(&self.env)))
    }

    /// Takes the lock for a change of the pause, and waits while holding it, which limits the rate of changes.
    async fn lock_for_pause_change(&self) -> tokio::sync::MutexGuard<'_, ()> {
        let turn = self.pause_lock.lock().await;
        self.env.clock.sleep(PAUSE_CHANGE_INTERVAL).await;
        turn
    }
}

/// The status for somebody who has the machine's keys, and so needs no agent.
#[env::boxed]
pub async fn machine_status(env: &Env, link: &ClusterLink) -> Status {
    let answer = inquiry::inquire(env, link).await;
    let is_connected = answer.is_some();
    let answer = answer.or_else(|| saved::load_assessment(env));
    Status { is_connected, ..saved_status(env, saved::load_terms(env), super::is_scheduled(env), answer) }
}

/// The part of the status that does not depend on the memory of a running agent.
fn saved_status(
    env: &Env,
    terms: LocalUserPolicy,
    is_scheduled: bool,
    mut answer: Option<ClusterAssessment>,
) -> Status {
    let log = RunLog::load(env);
    let all_runs = JobRuns::load_all(env);
    // While `main` is off, the job that has last been complete stands for the machine.
    let leading_job =
        all_runs.iter().max_by_key(|(job, runs)| (job.is_main(), runs.last_complete)).map(|(_, runs)| runs);
    let backup = leading_job.and_then(|runs| runs.last_backup.as_ref()).map(|last| last.run);
    let last_complete = leading_job.and_then(|runs| runs.last_complete);
    let outlook = if is_scheduled { NextRunOutlook::of_machine(&all_runs) } else { Default::default() };
    let running = LocalBackupProgress::load(env);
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
        backup_rate: running.and_then(|running| running.bytes_per_sec(env)),
        restoring: crate::running_restore(env),
        ..Status::default()
    };

    status = status.with_jobs(&jobs::health_of_jobs(&all_runs, answer.as_ref(), is_scheduled, env.clock.now()));
    if log.last_check.as_ref().is_some_and(|last| last.run.failed.is_some()) {
        answer.get_or_insert_with(|| ClusterAssessment::new(UnixMillis(0), None)).add_failed_check(env.clock.now());
    }
    if let Some(assessment) = &mut answer {
        // The reports of a recovery and of torn files may not have reached the orchestrators.
        if crate::UnfinishedRecovery::load(env).is_some() {
            assessment.add_unfinished_recovery();
        }
        let is_job_torn = all_runs.iter().any(|(_, runs)| runs.torn_files > 0);
        if is_job_torn || crate::runs::torn_files::totals(env) != Default::default() {
            assessment.add_torn_files();
        }
        status.more.set(ClusterAssessment::EXTENSION, &*assessment);
    }
    status
}

fn admins_pause(env: &Env, log: &RunLog) -> Option<UnixMillis> {
    let until = log.paused_until?;
    log.is_paused(env.clock.now()).then_some(until)
}
