//! Upgrades by policy: which machines are to have which version, and when each tries.
//!
//! Invariant: a machine goes to a lower version only to undo its last upgrade, so nobody brings back an old program
//! with a known hole. The pause after an attempt is noted before it begins: one that ends the process is not made in a loop.

#[cfg(test)]
mod tests;

use std::time::Duration;

use protocol::{
    codec::extensions::Extensions,
    decided::{Cause, FailedUpgrade},
    ids::{ClientId, Hash},
    time::UnixMillis,
};
use semver::Version;
use serde::{Deserialize, Serialize};

use crate::policy::{Values, percent};

/// The longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Which version a share of the machines is to have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rollout {
    /// That version.
    pub version: Version,
    percent: u8,
}

impl Rollout {
    /// `1.2.0 10%`, `1.2.0` for all, or `none`.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        let (version, share) = text.split_once(' ').unwrap_or((text, "100%"));
        match version.parse() {
            Ok(version) => Ok(Some(Self { version, percent: percent(share)? })),
            Err(_) if text == "none" => Ok(None),
            Err(_) => Err("write a version, or with a share like 1.2.0 10%, or none".into()),
        }
    }

    /// Whether a machine is in the share. It is in every larger one too, and the same ones are first for each version.
    pub fn includes(&self, client: &ClientId) -> bool {
        let [low, high, ..] = Hash::of(&client.0).0;
        u16::from_le_bytes([low, high]) % 100 < u16::from(self.percent)
    }
}

impl Values {
    /// The version that a machine is to have.
    pub fn upgrade_of(&self, client: &ClientId) -> Option<&Version> {
        self.upgrade.as_ref().filter(|rollout| rollout.includes(client)).map(|rollout| &rollout.version)
    }
}

/// What a machine remembers of its upgrades. Programs of other versions read it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrades {
    /// From which version to which the last one led.
    last: Option<(String, String)>,
    pending: Option<Pending>,
    more: Extensions,
}

/// An upgrade that is yet to be made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Pending {
    version: String,
    /// Stands for all that may make an attempt fail, as far as the machine is told.
    terms: Hash,
    due: UnixMillis,
    attempts: u32,
    /// Why the last one has failed, and the same for a person.
    failed: Option<(Cause, String)>,
}

/// What a machine is asked to do.
#[derive(Debug, Clone, Copy)]
pub struct Wish<'a> {
    /// The version that it has.
    pub own: &'a Version,
    /// The one that it is to have.
    pub wanted: Option<&'a Version>,
    /// Changes when somebody may have mended what was wrong: the address, the release key, the owner's consent.
    pub terms: Hash,
    /// How long it waits before its first attempt, so that a fleet does not fetch as one.
    pub delay: Duration,
}

impl Upgrades {
    /// Takes note of what is wanted. Whether an attempt is due.
    pub fn plan(&mut self, wish: Wish<'_>, now: UnixMillis) -> bool {
        let undoes = |wanted: &Version| self.last == Some((wanted.to_string(), wish.own.to_string()));
        let Some(wanted) = wish.wanted.filter(|wanted| *wanted > wish.own || undoes(wanted)) else {
            self.pending = None;
            return false;
        };
        let (version, terms) = (wanted.to_string(), wish.terms);
        let delay = if wanted < wish.own { Duration::ZERO } else { wish.delay.min(PAUSE_MAX) };
        let known = self.pending.take().filter(|known| (&known.version, known.terms) == (&version, terms));
        let due = now.plus_secs(delay.as_secs());
        let pending = self.pending.insert(known.unwrap_or(Pending { version, terms, due, attempts: 0, failed: None }));
        // Or the clock was ahead when that was noted.
        pending.due <= now || pending.due > now.plus_secs(2 * PAUSE_MAX.as_secs())
    }

    /// An attempt begins. The next is made after `retry`, and each later one after twice as long.
    pub fn begin(&mut self, retry: Duration, now: UnixMillis) {
        let Some(pending) = &mut self.pending else { return };
        let pause = retry.saturating_mul(1 << pending.attempts.min(20)).min(PAUSE_MAX);
        (pending.due, pending.attempts) = (now.plus_secs(pause.as_secs()), pending.attempts.saturating_add(1));
    }

    /// It has failed.
    pub fn fail(&mut self, cause: Cause, details: String) {
        if let Some(pending) = &mut self.pending {
            pending.failed = Some((cause, details));
        }
    }

    /// The new program has reported, and is about to be installed.
    pub fn install(&mut self, own: &Version, wanted: &Version) {
        if wanted > own {
            self.last = Some((own.to_string(), wanted.to_string()));
        }
    }

    /// What has gone wrong with the upgrade that is yet to be made: for orchestrators, and for a person.
    pub fn failure(&self) -> Option<(FailedUpgrade, &str)> {
        let pending = self.pending.as_ref()?;
        let (cause, details) = pending.failed.as_ref()?;
        Some((FailedUpgrade { version: pending.version.clone(), cause: *cause }, details))
    }

    /// To which version the next attempt leads, and when it is due.
    pub fn next(&self) -> Option<(&str, UnixMillis)> {
        self.pending.as_ref().map(|pending| (&*pending.version, pending.due))
    }
}
