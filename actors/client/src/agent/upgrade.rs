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
    upgrade::{Start, UpgradeGoal, Upgrades},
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
    Profile,
    policy::Followed,
    runs::{self, JobRuns},
    state,
};

const DETAILS_BYTES_MAX: usize = 600;

/// A failed attempt: the cause for the orchestrators, and a message for the user.
type Failed = (Cause, String);

/// The dependencies and settings of self-upgrade.
#[derive(Clone)]
pub struct Upgrader {
    /// Downloads and installs programs.
    pub installer: Arc<dyn Installer>,
    /// Whether the owner allows upgrades by policy. By default, only company-owned machines do.
    pub allowed: Option<bool>,
}

/// Counts a start of the node. Call it before anything that could crash. Blocks.
pub fn start(disk: &dyn Disk, now: UnixMillis) -> Start {
    version_of(AGENT).and_then(|own| change(disk, |upgrades| upgrades.start(&own, now))).unwrap_or(Start::Proven)
}

/// Records a clean shutdown. Blocks.
pub fn stop(disk: &dyn Disk) {
    change(disk, Upgrades::note_stopped);
}

/// An attempt that is due.
pub(crate) struct Attempt<'a> {
    env: &'a Env,
    installer: &'a dyn Installer,
    values: &'a Values,
    own: Version,
    wanted: &'a Version,
    key: Option<PublicKey>,
    is_allowed: bool,
}

impl Upgrader {
    /// Records the version that the policy requests, and returns an attempt if one is due.
    pub(crate) async fn due<'a>(&'a self, env: &'a Env, policy: &Followed, values: &'a Values) -> Option<Attempt<'a>> {
        let own_version = version_of(AGENT)?;
        let wanted = values.upgrade_of(&policy.member.client);
        let is_company_owned =
            || Profile::enrolled(&*env.disk).is_ok_and(|(profile, ..)| profile.consent.ownership == Ownership::Company);
        let is_other_version = wanted.is_some_and(|wanted| *wanted != own_version);
        let is_allowed = is_other_version && self.allowed.unwrap_or_else(is_company_owned);

        let release_key = policy.release_key;
        let terms = Hash::of(&codec::encode(&(is_allowed, release_key, &values.upgrade_from, values.upgrade_timeout)));
        let delay = values.backups(&policy.member.client, env.host.time_zone()).delay();
        let last_runs = JobRuns::load_all(env).into_iter().filter_map(|(_, runs)| runs.backup);
        let last_backup_at = last_runs.filter(|last| last.run.failed.is_none()).map(|last| last.run.at).max();

        let goal = UpgradeGoal { own: &own_version, wanted, terms, delay, backed_up: last_backup_at };
        let is_due = note(env, |upgrades| upgrades.plan(goal, env.clock.now())).await?;
        if !is_due {
            return None;
        }
        Some(Attempt {
            env,
            installer: &*self.installer,
            values,
            own: own_version,
            wanted: wanted?,
            key: release_key,
            is_allowed,
        })
    }
}

impl Attempt<'_> {
    /// Whether this is a downgrade.
    pub fn is_downgrade(&self) -> bool {
        *self.wanted < self.own
    }

    /// Runs the attempt. Returns whether the program was replaced.
    pub async fn make(self) -> bool {
        let env = self.env;
        let version = self.wanted.to_string();
        if note(env, |upgrades| upgrades.note_begun(self.values.retry, env.clock.now())).await.is_none() {
            return false;
        }
        let Err((cause, mut details)) = self.upgrade(&version).await else {
            tracing::info!(version, "installed the new version");
            return true;
        };
        details.truncate(details.floor_char_boundary(DETAILS_BYTES_MAX));
        tracing::warn!(version, details, "upgrade failed: {}", health::words(cause).0);
        note(env, |upgrades| upgrades.note_failed((cause, details), self.values.retry, env.clock.now())).await;
        false
    }

    /// Downloads a version, verifies its signature and hash, tests it in a trial run, and installs it.
    async fn upgrade(&self, version: &str) -> Result<(), Failed> {
        let with_cause = |cause| move |details: String| (cause, details);
        if !self.is_allowed {
            return Err((Cause::NOT_ALLOWED, "see `upgrade` in the client's configuration file".into()));
        }
        let release_key = self.key.ok_or((Cause::NOT_SIGNED, "the cluster has no release key".into()))?;
        let source_url =
            self.values.upgrade_from.as_ref().ok_or((Cause::NOT_FETCHED, "`upgrade_from` is not set".into()))?;
        let mut candidate = self.installer.prepare(version).await.map_err(with_cause(Cause::NOT_INSTALLED))?;

        let address = format!("{source_url}/{}", Release::name(version));
        let bytes =
            self.installer.get(&address, limits::RELEASE_BYTES_MAX).await.map_err(with_cause(Cause::NOT_FETCHED))?;
        let release = Release::open(&bytes, &release_key, version)
            .map_err(|why| (Cause::NOT_SIGNED, format!("{address}: {why}")))?;
        let file = release.files.iter().find(|file| file.name == candidate.name());
        let file = file.ok_or_else(|| (Cause::NOT_FETCHED, format!("{address} does not list {}", candidate.name())))?;
        let address = format!("{source_url}/{}", file.name);
        if candidate.fetch(&address, file.len).await.map_err(with_cause(Cause::NOT_FETCHED))? != file.hash {
            return Err((Cause::NOT_SIGNED, format!("{address} does not match its signed hash")));
        }

        tracing::info!(version, "testing the new version");
        let agent = candidate.trial_run(self.values.upgrade_timeout).await.map_err(with_cause(Cause::TAKEN_BACK))?;
        // A program that reports another version would reinstall itself forever.
        if version_of(&agent).as_ref() != Some(self.wanted) {
            return Err((Cause::TAKEN_BACK, format!("the new program identifies itself as {agent}")));
        }
        let saved = note(self.env, |upgrades| upgrades.note_installing(&self.own, self.env.clock.now())).await;
        saved.ok_or((Cause::NOT_INSTALLED, "the data directory cannot be written".into()))?;
        candidate.install().await.map_err(with_cause(Cause::NOT_INSTALLED))
    }
}

/// Updates the upgrade state. The caller must hold the node's lock. Returns `None` if the write fails.
fn change<T>(disk: &dyn Disk, update: impl FnOnce(&mut Upgrades) -> T) -> Option<T> {
    let before = runs::upgrades(disk);
    let mut upgrades = before.clone();
    let changed = update(&mut upgrades);
    if upgrades != before {
        state::UPGRADES.write(disk, &upgrades).inspect_err(warn_unsaved).ok()?;
    }
    Some(changed)
}

/// Updates the upgrade state, and writes it on a blocking thread. Returns `None` if the write fails.
async fn note<T>(env: &Env, update: impl FnOnce(&mut Upgrades) -> T) -> Option<T> {
    state::UPGRADES.change(env, update).await.inspect_err(warn_unsaved).ok()
}

fn warn_unsaved(failure: &Failure) {
    tracing::warn!(%failure, "cannot save the upgrade state; upgrades are postponed");
}
