//! The leader's work on one location of a storage: rounds, repairs, scrubs and sweeps.
//!
//! A round compares a copy with the primary, and sends each side what it lacks. A scrub reads and verifies objects. A
//! sweep checks a copy's snapshots, and deletes pruned data. A claim is one leader's exclusive right to this work.
//!
//! Invariant: each side receives the objects that it lacks, and a copy deletes only what a prune has recorded as deleted
//! (I21, I22). Only known damage is remembered, and in the ledger, so another leader can repeat any interrupted step.
//! `docs/design/copies.md` gives the reasons.

pub mod backups;
mod check;
mod concurrent;
mod deletions;
mod mark;
mod old_commits;
mod progress;
mod pruned_suspects;
mod repair;
mod returned;
mod round;
mod salvage;
mod scrub;
mod store;
mod sweep;
mod transfer;
mod waiver;

use std::collections::BTreeSet;

use actors_net::shared::SingleWriter;
use control::{copies::DueCopyWork, ledger::KnownDamage};
use env::{ObjectStore as _, store::DeleteEffect};
use protocol::{
    failure::Failure,
    ids::{DomainId, LeaseId, RepositoryId},
    names::ObjectKey,
    record::{Slot, Storage},
    replicated::{Applied, Command, CopyRequest, CopyStep, DeleteProtection, LocationState},
    time::UnixMillis,
};

pub use self::round::LastRound;
use self::{progress::PhaseProgress, store::LocationStore};
use crate::{consensus::unexpected_result, context::Context};

/// The work on one location, under one claim and one version of the storage's record.
pub struct LocationTask {
    pub context: Context,
    /// The location that is worked on.
    pub target: LocationStore,
    /// The primary, which may be the same location.
    primary: LocationStore,
    storage: Storage,
    claim: LeaseId,
    progress: PhaseProgress,
    /// The suspect objects that a repair has found damaged in this primary. Retries do not download them again unless a
    /// copy can replace them.
    confirmed_damage: SingleWriter<BTreeSet<ObjectKey>>,
}

/// The state that a leader keeps between the runs in one location.
#[derive(Default)]
pub struct LocationMemory {
    /// Its last complete round.
    pub last_round: Option<LastRound>,
    /// The damage that the copy's packs could not repair. Searching them again would be as expensive as a sweep.
    pub unsalvaged_damage: Option<KnownDamage>,
    /// The number of sweeps in a row that a failed request has stopped.
    failed_sweeps: u32,
    /// The objects and bytes that the current run has deleted. It sweeps a full copy both before and after its round.
    deleted: (u64, u64),
    is_protection_probed: bool,
}

impl LocationTask {
    /// Claims a location.
    pub async fn claim_location(context: &Context, storage: &Storage, slot: Slot) -> Result<Self, Failure> {
        let target = LocationStore::open(context, storage, slot)?;
        let primary = LocationStore::open(context, storage, storage.primary().slot)?;
        let claim = match context.log.propose(Command::ClaimLocation { repository: storage.repository, slot }).await? {
            Applied::Claimed(claim) => claim,
            other => return Err(unexpected_result(&other)),
        };
        let progress = PhaseProgress::new(context.env.clock.clone());
        let context = context.clone();
        let storage = storage.clone();
        let confirmed_damage = SingleWriter::new(BTreeSet::new());
        let task = Self { context, target, primary, storage, claim, progress, confirmed_damage };
        task.check_claim().await?;
        Ok(task)
    }

    pub fn repository(&self) -> RepositoryId {
        self.storage.repository
    }

    /// The location's state in the ledger. It fails if another leader has claimed the location.
    pub fn location_state(&self) -> Result<LocationState, Failure> {
        let state = self.context.log.ledger().read().location_state(&self.repository(), self.target.location.slot);
        if state.claim == Some(self.claim) {
            Ok(state)
        } else {
            Err(Failure::fenced("another leader has taken over this location"))
        }
    }

    /// The end of the newest complete round of any copy.
    pub fn newest_round_end(&self) -> Option<UnixMillis> {
        let ledger = self.context.log.ledger().read();
        let copies = self.storage.copies().into_iter();
        copies.filter_map(|copy| Some(ledger.location_state(&self.repository(), copy.slot).round?.ended)).max()
    }

    /// The damage in the primary.
    pub fn primary_damage(&self) -> KnownDamage {
        self.context.log.ledger().read().known_damage(&self.repository())
    }

    /// Commits one step to the log.
    pub async fn commit_step(&self, step: CopyStep) -> Result<(), Failure> {
        let repository = self.repository();
        let slot = self.target.location.slot;
        let claim = self.claim;
        self.context.log.propose(Command::Copy { repository, slot, claim, step }).await.map(drop)
    }

    /// Fails unless this location and the primary are online.
    pub async fn check_online(&self) -> Result<(), Failure> {
        let (target, primary) = tokio::join!(self.target.check_marker(), self.primary.check_marker());
        target.and(primary)
    }

    /// Does the work that is due, and reports its progress.
    pub async fn run(
        &self,
        due: DueCopyWork,
        request: CopyRequest,
        memory: &mut LocationMemory,
    ) -> Result<(), Failure> {
        self.progress.begin_listing();
        memory.deleted = (0, 0);
        tokio::select! {
            biased;
            done = Box::pin(self.run_due_work(due, request, memory)) => done,
            failure = Box::pin(self.report_progress()) => Err(failure),
        }
    }

    /// Runs the round, the scrub and the sweep, as far as they are due. A failed scrub is reported only after the
    /// sweep.
    async fn run_due_work(
        &self,
        due: DueCopyWork,
        request: CopyRequest,
        memory: &mut LocationMemory,
    ) -> Result<(), Failure> {
        if due.round {
            let mut round = Box::pin(self.run_round(memory)).await;
            if round.is_err() && due.sweep && request.prune {
                // The copy may be full, and the sweep may free enough space.
                Box::pin(self.sweep(request, memory)).await?;
                round = Box::pin(self.run_round(memory)).await;
            }
            round?;
        }
        if due.sweep || (due.round && !memory.is_protection_probed) {
            memory.is_protection_probed = self.probe_protection().await;
        }
        let scrubbed = Box::pin(self.scrub(due.scrub_prefixes)).await;
        // A disk may be unplugged next, so the effect of the rot that the scrub could not repair is found now.
        if scrubbed.is_ok() && !self.target.is_primary && self.has_unchecked_damage()? {
            Box::pin(self.run_round(memory)).await?;
        }
        if due.sweep {
            Box::pin(self.sweep(request, memory)).await?;
        }
        scrubbed
    }

    /// Records whether a delete in this location can be undone. Returns false if that could not be determined.
    async fn probe_protection(&self) -> bool {
        let protection = match self.target.objects.deletion().await {
            Ok(DeleteEffect::Delayed) => DeleteProtection::Delayed,
            Ok(DeleteEffect::Immediate(why)) => DeleteProtection::Immediate(why),
            Ok(DeleteEffect::Refused(why)) => DeleteProtection::Refused(why),
            Err(_) => return false,
        };
        self.commit_step(CopyStep::Protection(protection)).await.is_ok()
    }

    /// Fails unless a quorum confirms the claim, and the storage's record is unchanged.
    async fn check_claim(&self) -> Result<(), Failure> {
        self.context.log.catch_up().await?;
        self.location_state()?;
        if self.context.records.set().read().storage(&self.repository()) == Some(&self.storage) {
            Ok(())
        } else {
            Err(Failure::fenced("the locations of the storage have changed"))
        }
    }

    /// Fails if `check_claim` does, or if a rebuilt cluster has taken over the copy.
    async fn check_claim_and_owner(&self) -> Result<(), Failure> {
        if !self.target.is_primary {
            self.target.check_not_taken_over().await?;
        }
        self.check_claim().await
    }

    /// The domains that have stored something in this repository.
    fn stored_domains(&self) -> Vec<DomainId> {
        let stored = self.context.stored_domains().into_iter();
        stored.filter(|(repository, _)| *repository == self.repository()).map(|(_, domain)| domain).collect()
    }
}
