//! The resident client brings its program to the version that its policy names.
//!
//! Invariant: nothing is run unless an admin has named its version, the release key has signed its bytes, and the
//! machine's owner lets them. Nothing is installed that has not reported from this machine; so whenever an attempt
//! ends, and however, there is a program that works.

use std::sync::Arc;

use control::{
    health,
    policy::{Values, version_of},
    upgrade::{Upgrades, Wish},
};
use env::{Env, Installer, run_blocking};
use protocol::{
    codec,
    decided::{Cause, Ownership},
    ids::{Hash, PublicKey},
    limits,
    release::Release,
};
use semver::Version;

use super::{Profile, policy::Followed};
use crate::{AGENT, small_file};

const FILE: &str = "upgrades";
/// Bytes of what is said of one attempt.
const DETAILS_BYTES_MAX: usize = 600;

/// Why an attempt has failed: for orchestrators, and for a person.
type Failed = (Cause, String);

/// What it takes to upgrade a machine.
#[derive(Clone)]
pub struct Upgrader {
    /// How it gets another program.
    pub installer: Arc<dyn Installer>,
    /// Whether its owner lets the policy do that. If he has not said: if it is the company's.
    pub allowed: Option<bool>,
}

/// What a machine remembers of its upgrades; nothing, if that cannot be read.
pub fn remembered(env: &Env) -> Upgrades {
    small_file::read(&*env.disk, FILE).ok().flatten().unwrap_or_default()
}

/// An attempt that is due.
pub(super) struct Attempt<'a> {
    env: &'a Env,
    installer: &'a dyn Installer,
    values: &'a Values,
    own: Version,
    wanted: &'a Version,
    key: Option<PublicKey>,
    is_allowed: bool,
}

impl Upgrader {
    /// Takes note of what the policy wants. What is due now, if anything.
    pub(super) async fn due<'a>(
        &'a self,
        env: &'a Env,
        followed: &Followed,
        values: &'a Values,
    ) -> Option<Attempt<'a>> {
        let (own, wanted) = (version_of(AGENT)?, values.upgrade_of(&followed.member.client));
        let is_companys = || Profile::enrolled(&*env.disk).is_ok_and(|it| it.0.consent.ownership == Ownership::Company);
        let is_allowed = wanted.is_some_and(|wanted| *wanted != own) && self.allowed.unwrap_or_else(is_companys);
        let key = followed.release_key;
        let terms = Hash::of(&codec::encode(&(is_allowed, key, &values.upgrade_from, values.upgrade_timeout)));
        let delay = values.backups(&followed.member.client, env.host.time_zone()).delay();
        let wish = Wish { own: &own, wanted, terms, delay };
        let is_due = note(env, |upgrades| upgrades.plan(wish, env.clock.now())).await?;
        let wanted = wanted.filter(|_| is_due)?;
        Some(Attempt { env, installer: &*self.installer, values, own, wanted, key, is_allowed })
    }
}

impl Attempt<'_> {
    /// Makes it. Whether the program was replaced.
    pub async fn make(self) -> bool {
        let (env, version) = (self.env, self.wanted.to_string());
        if note(env, |upgrades| upgrades.begin(self.values.retry, env.clock.now())).await.is_none() {
            return false;
        }
        let Err((cause, mut details)) = self.upgrade(&version).await else {
            tracing::info!(version, "the new program is installed");
            return true;
        };
        details.truncate(details.floor_char_boundary(DETAILS_BYTES_MAX));
        tracing::warn!(version, details, "no upgrade: {}", health::words(cause).0);
        note(env, |upgrades| upgrades.fail(cause, details)).await;
        false
    }

    async fn upgrade(&self, version: &str) -> Result<(), Failed> {
        let because = |cause| move |details: String| (cause, details);
        if !self.is_allowed {
            return Err((Cause::NOT_ALLOWED, "see `upgrade` in its configuration".into()));
        }
        let key = self.key.ok_or((Cause::NOT_SIGNED, "the cluster has no release key".into()))?;
        let from = self.values.upgrade_from.as_ref().ok_or((Cause::NOT_FETCHED, "`upgrade_from` is none".into()))?;
        let mut candidate = self.installer.prepare(version).await.map_err(because(Cause::NOT_INSTALLED))?;

        let address = format!("{from}/{}", Release::name(version));
        let bytes =
            self.installer.get(&address, limits::RELEASE_BYTES_MAX).await.map_err(because(Cause::NOT_FETCHED))?;
        let release =
            Release::open(&bytes, &key, version).map_err(|why| (Cause::NOT_SIGNED, format!("{address}: {why}")))?;
        let file = release.files.iter().find(|file| file.name == candidate.name());
        let file = file.ok_or_else(|| (Cause::NOT_FETCHED, format!("{address} does not name {}", candidate.name())))?;
        let address = format!("{from}/{}", file.name);
        if candidate.fetch(&address, file.len).await.map_err(because(Cause::NOT_FETCHED))? != file.hash {
            return Err((Cause::NOT_SIGNED, format!("{address} has other bytes than were signed")));
        }

        tracing::info!(version, "the new program is tried");
        let agent = candidate.try_out(self.values.upgrade_timeout).await.map_err(because(Cause::TAKEN_BACK))?;
        // Or it would install itself for ever.
        if version_of(&agent).as_ref() != Some(self.wanted) {
            return Err((Cause::TAKEN_BACK, format!("it has reported as {agent}")));
        }
        let noted = note(self.env, |upgrades| upgrades.install(&self.own, self.wanted)).await;
        noted.ok_or((Cause::NOT_INSTALLED, "the data directory cannot be written".into()))?;
        candidate.install().await.map_err(because(Cause::NOT_INSTALLED))
    }
}

/// Changes what is remembered: only the scheduler does. None if it cannot be written.
async fn note<T>(env: &Env, change: impl FnOnce(&mut Upgrades) -> T) -> Option<T> {
    let before = remembered(env);
    let (mut upgrades, disk) = (before.clone(), env.disk.clone());
    let changed = change(&mut upgrades);
    if upgrades != before {
        let written = run_blocking(&*env.blocking, move || small_file::write(&*disk, FILE, &upgrades)).await;
        written.inspect_err(|failure| tracing::debug!(%failure, "an upgrade is not remembered")).ok()?;
    }
    Some(changed)
}
