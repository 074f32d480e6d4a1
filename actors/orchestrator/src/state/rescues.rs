//! The timing of rescues. New damage goes to the copies first, then to the rescue, and only then to attestation and
//! prunes, so that no snapshot is reported as damaged for chunks that are intact.
//!
//! Invariant: every wait is bounded. The state is safe to lose, because a pass can be repeated.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use control::{Ledger, ledger::DedupState};
use protocol::{
    backoff::Backoff,
    ids::{DomainId, RepositoryId},
    names::{ObjectKey, ObjectPrefix},
    replicated::Suspect,
};

/// The longest time for which a rescue waits for the attempt to repair a pack from the copies.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest time for which other work waits for a rescue. A copy's round waits longer for attestation.
const RESCUE_TIMEOUT: Duration = Duration::from_secs(60);
/// The delays after a pass that has failed.
const FAILED_PASS_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));
/// The delays while parts of a pack stay unreadable.
const PARTIAL_PASS_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(24 * 3600));

type DomainKey = (RepositoryId, DomainId);

/// The suspect packs and segments of a domain. Each change needs a pass, because it may have hit rescued chunks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DomainDamage(Vec<Suspect>);

impl DomainDamage {
    /// The current damage, without the packs that a prune is about to delete.
    pub fn of(ledger: &Ledger, (repository, domain): DomainKey) -> Self {
        let relevant = |reuse: &DedupState| {
            let withdrawn = reuse.pruning().withdrawn_packs();
            let is_shared = |suspect: &&Suspect| !matches!(suspect.key.prefix, ObjectPrefix::Snapshot(_));
            let shared = reuse.suspects().filter(is_shared);
            Self(shared.filter(|suspect| !withdrawn.contains(&suspect.key.name)).copied().collect())
        };
        ledger.dedup_state(&repository, &domain).map(relevant).unwrap_or_default()
    }

    /// The packs that are damaged, and not missing.
    pub fn damaged_packs(&self) -> impl Iterator<Item = ObjectKey> {
        let damaged = self.0.iter().filter(|suspect| !suspect.is_missing).map(|suspect| suspect.key);
        damaged.filter(|key| matches!(key.prefix, ObjectPrefix::Pack(_)))
    }
}

/// The outcome of one pass over a domain's damaged packs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RescueOutcome {
    /// Everything that is intact has been rescued.
    Complete,
    /// Some parts could not be read, and may be readable later.
    Partial,
    /// The storage or the log has failed.
    Failed,
}

/// The state of one domain. Its times are monotonic.
#[derive(Debug, Default)]
struct RescueSchedule {
    /// The damage with which the last pass began.
    handled_damage: DomainDamage,
    /// The time since which the damage has differed from that.
    changed_at: Option<Duration>,
    /// The packs that the leader has tried to repair from the copies.
    repair_tried: BTreeSet<ObjectKey>,
    /// The last delay after an incomplete pass, and its end.
    retry: Option<(Duration, Duration)>,
}

impl RescueSchedule {
    /// The time for which new damage has awaited a pass; the first call that sees it starts the timer. Returns `None`
    /// if the last pass began with this damage, or if no pack is damaged, which also resets the schedule.
    fn time_waited(&mut self, damage: &DomainDamage, now: Duration) -> Option<Duration> {
        if damage.damaged_packs().next().is_none() {
            *self = Self::default();
            return None;
        }
        if *damage == self.handled_damage {
            self.changed_at = None;
            return None;
        }
        Some(now.saturating_sub(*self.changed_at.get_or_insert(now)))
    }

    fn is_awaited(&mut self, damage: &DomainDamage, now: Duration) -> bool {
        self.time_waited(damage, now).is_some_and(|waited| waited < RESCUE_TIMEOUT)
    }

    /// Whether a pass should start. New damage first waits for a repair from the copies, for at most `REPAIR_TIMEOUT`.
    /// Unchanged damage is due only for the retry of an incomplete pass.
    fn is_due(&mut self, damage: &DomainDamage, has_copies: bool, now: Duration) -> bool {
        let Some(waited) = self.time_waited(damage, now) else {
            return self.retry.is_some_and(|(_, until)| until <= now);
        };
        !has_copies || waited >= REPAIR_TIMEOUT || damage.damaged_packs().all(|pack| self.repair_tried.contains(&pack))
    }

    /// Records a pass, and schedules a retry unless it was complete. The delay grows only while the damage is the same.
    fn record_pass(&mut self, damage: DomainDamage, outcome: RescueOutcome, now: Duration) {
        let previous_delay = match self.retry {
            Some((delay, _)) if damage == self.handled_damage => delay,
            _ => Duration::ZERO,
        };
        let delay = match outcome {
            RescueOutcome::Complete => None,
            RescueOutcome::Partial => Some(PARTIAL_PASS_BACKOFF.after(previous_delay)),
            RescueOutcome::Failed => Some(FAILED_PASS_BACKOFF.after(previous_delay)),
        };
        self.retry = delay.map(|delay| (delay, now + delay));
        self.repair_tried = damage.damaged_packs().collect();
        self.handled_damage = damage;
    }
}

/// The leader's schedules. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct RescueSchedules(Arc<Mutex<BTreeMap<DomainKey, RescueSchedule>>>);

impl RescueSchedules {
    fn with_schedule<R>(&self, key: DomainKey, access: impl FnOnce(&mut RescueSchedule) -> R) -> R {
        access(self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(key).or_default())
    }

    /// Whether a pass over this damage should start.
    pub fn is_due(&self, key: DomainKey, damage: &DomainDamage, has_copies: bool, now: Duration) -> bool {
        self.with_schedule(key, |schedule| schedule.is_due(damage, has_copies, now))
    }

    /// Records the end of a pass that began with this damage.
    pub fn record_pass(&self, key: DomainKey, damage: DomainDamage, outcome: RescueOutcome, now: Duration) {
        self.with_schedule(key, |schedule| schedule.record_pass(damage, outcome, now));
    }

    /// Records that the leader has tried to repair these objects from the copies.
    pub fn record_repair_attempt(&self, repository: RepositoryId, objects: &[ObjectKey]) {
        for object in objects {
            if let ObjectPrefix::Pack(domain) = object.prefix {
                self.with_schedule((repository, domain), |schedule| schedule.repair_tried.insert(*object));
            }
        }
    }

    /// Whether this damage is new, and has waited for its pass for less than `RESCUE_TIMEOUT`.
    pub fn is_awaited(&self, key: DomainKey, damage: &DomainDamage, now: Duration) -> bool {
        self.with_schedule(key, |schedule| schedule.is_awaited(damage, now))
    }

    /// Forgets everything, because another leader may change the storage.
    pub fn clear(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

#[cfg(test)]
mod tests {
    use protocol::{
        ids::{LeaseId, Sha256},
        names::ObjectName,
    };

    use super::*;

    const START: Duration = Duration::ZERO;

    fn packs(count: u8, is_missing: bool) -> DomainDamage {
        let name = |number| ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([number; 32]) };
        let key = |number| ObjectPrefix::Pack(DomainId([0; 16])).object(name(number));
        DomainDamage((0..count).map(|number| Suspect { key: key(number), is_missing }).collect())
    }

    #[test]
    fn each_change_of_the_damage_gets_one_pass() {
        let mut schedule = RescueSchedule::default();
        assert!(!schedule.is_due(&packs(1, true), false, START) && !schedule.is_awaited(&packs(1, true), START));
        for damage in [packs(1, false), packs(2, false)] {
            assert!(schedule.is_due(&damage, false, START) && schedule.is_awaited(&damage, START));
            schedule.record_pass(damage.clone(), RescueOutcome::Complete, START);
            assert!(!schedule.is_due(&damage, false, Duration::MAX) && !schedule.is_awaited(&damage, START));
        }
    }

    #[test]
    fn copies_come_first_and_no_wait_is_endless() {
        let damage = packs(1, false);
        let mut schedule = RescueSchedule::default();
        assert!(!schedule.is_due(&damage, true, START));
        assert!(schedule.is_due(&damage, true, REPAIR_TIMEOUT) && schedule.is_awaited(&damage, REPAIR_TIMEOUT));
        assert!(!schedule.is_awaited(&packs(2, false), RESCUE_TIMEOUT), "more damage does not prolong the wait");

        let mut schedule =
            RescueSchedule { repair_tried: damage.damaged_packs().collect(), ..RescueSchedule::default() };
        assert!(schedule.is_due(&damage, true, START));
    }

    #[test]
    fn incomplete_pass_is_repeated_after_growing_pauses_and_delays_nothing() {
        let damage = packs(1, false);
        let mut schedule = RescueSchedule::default();
        for (pass, seconds) in [(RescueOutcome::Failed, 5), (RescueOutcome::Partial, 10), (RescueOutcome::Failed, 20)] {
            schedule.record_pass(damage.clone(), pass, START);
            assert!(!schedule.is_awaited(&damage, START));
            assert!(!schedule.is_due(&damage, true, Duration::from_secs(seconds - 1)));
            assert!(schedule.is_due(&damage, true, Duration::from_secs(seconds)));
        }
    }
}
