//! Self-upgrade: the agent installs the version that its policy names.
//!
//! Invariant: a program runs only if an admin named its version, the release key signed it, and the machine's owner
//! allows upgrades. It is installed only after a trial run has reported from this machine. Until its first backup,
//! repeated crashes roll it back.

use std::sync::Arc;

use actors_net::AGENT;
use control::{
    health,
    policy::{Values, version_of},
    upgrade::{StartupState, UpgradeGoal, UpgradeState},
};
use env::{Disk, Env, Installer};
use protocol::{
    codec,
    failure::Failure,
    ids::{Hash, PublicKey},
    limits,
    release::Release,
    replicated::{Cause, Ownership},
    time::UnixMillis,
};
use semver::Version;

use crate::{
    ClientProfile,
    policy::SignedPolicy,
    runs::{self, JobRuns},
    state,
};

const DETAILS_BYTES_MAX: usize = 600;

/// A failed attempt: the cause for the orchestrators, and a message for the user.
type UpgradeFailure = (Cause, String);

/// The dependencies and settings of self-upgrade.
#[derive(Clone)]
pub struct Upgrader {
    /// Downloads and installs programs.
    pub installer: Arc<dyn Installer>,
    /// Whether the owner allows upgrades by policy. By default, only company-owned machines do.
    pub allowed: Option<bool>,
}

/// Counts a start of the node. Call it before anything that could crash. Blocks.
pub fn record_start(disk: &dyn Disk, now: UnixMillis) -> StartupState {
    version_of(AGENT)
        .and_then(|own| update_state_blocking(disk, |upgrades| upgrades.record_start(&own, now)))
        .unwrap_or(StartupState::Proven)
}

/// Records a clean shutdown. Blocks.
pub fn record_clean_stop(disk: &dyn Disk) {
    update_state_blocking(disk, UpgradeState::record_clean_shutdown);
}

/// An attempt that is due.
pub(crate) struct UpgradeAttempt<'a> {
    env: &'a Env,
    installer: &'a dyn Installer,
    values: &'a Values,
    own_version: Version,
    wanted_version: &'a Version,
    release_key: Option<PublicKey>,
    is_allowed: bool,
}

impl Upgrader {
    /// Records the version that the policy requests, and returns an attempt if one is due.
    pub(crate) async fn due_attempt<'a>(
        &'a self,
        env: &'a Env,
        policy: &SignedPolicy,
        values: &'a Values,
    ) -> Option<UpgradeAttempt<'a>> {
        let own_version = version_of(AGENT)?;
        let wanted = values.target_version(&policy.member.client);
        let is_company_owned = || {
            ClientProfile::load_enrolled(&*env.disk)
                .is_ok_and(|(profile, ..)| profile.consent.ownership == Ownership::Company)
        };
        let is_other_version = wanted.is_some_and(|wanted| *wanted != own_version);
        let is_allowed = is_other_version && self.allowed.unwrap_or_else(is_company_owned);

        let release_key = policy.release_key;
        let terms = Hash::of(&codec::encode(&(is_allowed, release_key, &values.upgrade_from, values.upgrade_timeout)));
        let delay = values.backup_timetable(&policy.member.client, env.host.time_zone()).jitter_delay();
        let last_runs = JobRuns::load_all(env).into_iter().filter_map(|(_, runs)| runs.last_backup);
        let last_backup_at = last_runs.filter(|last| last.run.failed.is_none()).map(|last| last.run.at).max();

        let goal = UpgradeGoal {
            running_version: &own_version,
            target_version: wanted,
            settings_hash: terms,
            delay,
            last_backup_at,
        };
        let is_due = update_state(env, |upgrades| upgrades.plan(goal, env.clock.now())).await?;
        if !is_due {
            return None;
        }
        Some(UpgradeAttempt {
            env,
            installer: &*self.installer,
            values,
            own_version,
            wanted_version: wanted?,
            release_key,
            is_allowed,
        })
    }
}

impl UpgradeAttempt<'_> {
    /// Whether this is a downgrade.
    pub fn is_downgrade(&self) -> bool {
        *self.wanted_version < self.own_version
    }

    /// Runs the attempt. Returns whether the program was replaced.
    pub async fn run(self) -> bool {
        let env = self.env;
        let version = self.wanted_version.to_string();
        if update_state(env, |upgrades| upgrades.record_attempt(self.values.retry, env.clock.now())).await.is_none() {
            return false;
        }
        let Err((cause, mut details)) = self.download_and_install(&version).await else {
            tracing::info!(version, "installed the new version");
            return true;
        };
        details.truncate(details.floor_char_boundary(DETAILS_BYTES_MAX));
        tracing::warn!(version, details, "upgrade failed: {}", health::describe_cause(cause).0);
        update_state(env, |upgrades| upgrades.record_failure((cause, details), self.values.retry, env.clock.now()))
            .await;
        false
    }

    /// Downloads a version, verifies its signature and hash, tests it in a trial run, and installs it.
    async fn download_and_install(&self, version: &str) -> Result<(), UpgradeFailure> {
        let with_cause = |cause| move |details: String| (cause, details);
        if !self.is_allowed {
            return Err((Cause::NOT_ALLOWED, "see `upgrade` in the client's configuration file".into()));
        }
        let release_key = self.release_key.ok_or((Cause::NOT_SIGNED, "the cluster has no release key".into()))?;
        let source_url =
            self.values.upgrade_from.as_ref().ok_or((Cause::NOT_FETCHED, "`upgrade_from` is not set".into()))?;
        let mut candidate = self.installer.prepare(version).await.map_err(with_cause(Cause::NOT_INSTALLED))?;

        let address = format!("{source_url}/{}", Release::file_name(version));
        let bytes =
            self.installer.get(&address, limits::RELEASE_BYTES_MAX).await.map_err(with_cause(Cause::NOT_FETCHED))?;
        let release = Release::verify(&bytes, &release_key, version)
            .map_err(|why| (Cause::NOT_SIGNED, format!("{address}: {why}")))?;
        let file = release.files.iter().find(|file| file.name == candidate.name());
        let file = file.ok_or_else(|| (Cause::NOT_FETCHED, format!("{address} does not list {}", candidate.name())))?;
        let address = format!("{source_url}/{}", file.name);
        if candidate.fetch(&address, file.len).await.map_err(with_cause(Cause::NOT_FETCHED))? != file.hash {
            return Err((Cause::NOT_SIGNED, format!("{address} does not match its signed hash")));
        }

        tracing::info!(version, "testing the new version");
        let agent = candidate.trial_run(self.values.upgrade_timeout).await.map_err(with_cause(Cause::ROLLED_BACK))?;
        // A program that reports another version would reinstall itself forever.
        if version_of(&agent).as_ref() != Some(self.wanted_version) {
            return Err((Cause::ROLLED_BACK, format!("the new program identifies itself as {agent}")));
        }
        let saved =
            update_state(self.env, |upgrades| upgrades.begin_probation(&self.own_version, self.env.clock.now())).await;
        saved.ok_or((Cause::NOT_INSTALLED, "the data directory cannot be written".into()))?;
        candidate.install().await.map_err(with_cause(Cause::NOT_INSTALLED))
    }
}

/// Updates the upgrade state. The caller must hold the node's lock. Returns `None` if the write fails.
fn update_state_blocking<T>(disk: &dyn Disk, update: impl FnOnce(&mut UpgradeState) -> T) -> Option<T> {
    let before = runs::load_upgrades(disk);
    let mut upgrades = before.clone();
    let changed = update(&mut upgrades);
    if upgrades != before {
        state::UPGRADES.write(disk, &upgrades).inspect_err(warn_unsaved).ok()?;
    }
    Some(changed)
}

/// Updates the upgrade state, and writes it on a blocking thread. Returns `None` if the write fails.
async fn update_state<T>(env: &Env, update: impl FnOnce(&mut UpgradeState) -> T) -> Option<T> {
    state::UPGRADES.change(env, update).await.inspect_err(warn_unsaved).ok()
}

fn warn_unsaved(failure: &Failure) {
    tracing::warn!(%failure, "cannot save the upgrade state; upgrades are postponed");
}

#[cfg(test)]
#[path = "upgrade_tests.rs"]
mod tests;
