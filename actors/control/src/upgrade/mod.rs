//! Upgrades by policy: the target version of each machine, and the timing of its attempts.
//!
//! Invariant: a machine goes to a lower version only soon after an upgrade, and not below what it had before that. The
//! pause after an attempt is noted before it begins, and a start before it is made: nothing that ends the process is
//! done in a loop.

#[cfg(test)]
mod tests;

use std::{ops::Range, time::Duration};

use protocol::{
    codec::extensions::Extensions,
    ids::{ClientId, Hash},
    replicated::{Cause, FailedUpgrade},
    time::UnixMillis,
};
use semver::Version;
use serde::{Deserialize, Serialize};

use crate::policy::{Values, percent};

/// The longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

/// How long an upgrade can be undone. Later that is rather the wish of somebody who knows a hole in the old program.
const UNDO_SECS: u64 = 30 * 24 * 3600;
/// Starts in a row that a new program may have without an orderly end, before it is taken back.
pub const STARTS_MAX: u8 = 3;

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
            Err(_) => Err("write a version like 1.2.0, a version and a percentage like 1.2.0 10%, or none".into()),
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
    last: Option<Step>,
    pending: Option<Pending>,
    probation: Option<Probation>,
    more: Extensions,
}

/// From one version to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Step {
    from: String,
    to: String,
    at: UnixMillis,
}

/// From when a program is installed until it has made a backup, or cannot be undone any more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Probation {
    step: Step,
    terms: Hash,
    /// Since its last orderly end.
    starts: u8,
}

/// What a program is to do that starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// Nothing.
    Proven,
    /// To know that it is new.
    OnProbation,
    /// To put the one before back in its place.
    TakeBack,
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

impl Pending {
    fn pause(&mut self, retry: Duration, now: UnixMillis) {
        let pause = retry.saturating_mul(1 << self.attempts.saturating_sub(1).min(20)).min(PAUSE_MAX);
        self.due = now.plus_secs(pause.as_secs());
    }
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
    /// When its last backup began, if that went well.
    pub backed_up: Option<UnixMillis>,
}

impl Step {
    /// The lower version, and the higher, if it has led up.
    fn range(&self) -> Option<Range<Version>> {
        Some(self.from.parse().ok()?..self.to.parse().ok()?).filter(|range| !range.is_empty())
    }
}

impl Upgrades {
    /// Takes note of what is wanted. Whether an attempt is due.
    pub fn plan(&mut self, wish: Wish<'_>, now: UnixMillis) -> bool {
        self.probation.take_if(|probation| wish.backed_up > Some(probation.step.at));
        let undoable = self.last.as_ref().filter(|last| now < last.at.plus_secs(UNDO_SECS)).and_then(Step::range);
        let undoes = |wanted| undoable.as_ref().is_some_and(|range| range.end == *wish.own && range.contains(wanted));
        let Some(wanted) = wish.wanted.filter(|wanted| *wanted > wish.own || undoes(*wanted)) else {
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
    pub fn note_begun(&mut self, retry: Duration, now: UnixMillis) {
        if let Some(pending) = &mut self.pending {
            pending.attempts = pending.attempts.saturating_add(1);
            pending.pause(retry, now);
        }
    }

    /// It has failed. However long that took, backups have their turn before the next.
    pub fn note_failed(&mut self, failed: (Cause, String), retry: Duration, now: UnixMillis) {
        if let Some(pending) = &mut self.pending {
            pending.failed = Some(failed);
            pending.pause(retry, now);
        }
    }

    /// The new program has reported, and is about to be installed.
    pub fn note_installing(&mut self, own: &Version, now: UnixMillis) {
        self.probation = self.pending.as_ref().map(|pending| {
            let step = Step { from: own.to_string(), to: pending.version.clone(), at: now };
            Probation { step, terms: pending.terms, starts: 0 }
        });
    }

    /// The program of a version starts.
    pub fn start(&mut self, own: &Version, now: UnixMillis) -> Start {
        self.probation.take_if(|it| it.step.to != own.to_string() || it.step.at.plus_secs(UNDO_SECS) < now);
        let Some(probation) = &mut self.probation else {
            return Start::Proven;
        };
        if probation.step.range().is_some() {
            self.last = Some(probation.step.clone());
        }
        if probation.starts < STARTS_MAX {
            probation.starts += 1;
            return Start::OnProbation;
        }
        // It stays on probation: putting the other one back may fail.
        let failed = Some((Cause::TAKEN_BACK, format!("it was installed, but crashed {STARTS_MAX} times in a row")));
        let (version, terms, due) = (probation.step.to.clone(), probation.terms, now.plus_secs(PAUSE_MAX.as_secs()));
        self.pending = Some(Pending { version, terms, due, attempts: u32::MAX, failed });
        Start::TakeBack
    }

    /// Whether the program is new, and has yet to make a backup.
    pub fn is_on_probation(&self) -> bool {
        self.probation.is_some()
    }

    /// It was told to stop, and has.
    pub fn note_stopped(&mut self) {
        self.probation.iter_mut().for_each(|probation| probation.starts = 0);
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
