//! Swarm-style faults: each seed enables a random subset of the fault kinds, and then draws their number, times,
//! targets and strengths. This finds more bugs than a fixed mixture, because a disabled kind cannot mask another (Groce
//! and others, "Swarm testing", 2012).
//!
//! Invariant: every fault ends after `lasts`, with these exceptions. Stepped clocks stay wrong, by minutes at most.
//! Rollbacks and bad sectors are permanent. Faults that wait for a trigger stay armed until `Fault::Calm`.

use std::{ops::Range, time::Duration};

use crate::kernel::{
    fault::{Fault, Lapse, Method, Moment, Node, Plan, Planned},
    rng::Stream,
};

/// The kinds of faults that a swarm can inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// A process dies.
    Killed,
    /// A machine loses its power.
    Unpowered,
    /// A machine loses power at a `Moment`, such as a sync or a send.
    UnpoweredAt,
    /// A machine is cut off from all others.
    CutOff,
    /// A machine is cut off only from the swarm's other targets, usually the other orchestrators.
    Deserted,
    /// Packets pass between two machines in one direction only.
    CutOneWay,
    /// A process is suspended.
    Paused,
    /// A disk is full.
    DiskFull,
    /// A wall clock jumps by up to two minutes.
    ClockStepped,
    /// Clocks run up to a tenth too fast or too slow.
    ClockDrifts,
    /// A wall clock is temporarily off by hours to years. This happens at most once in a plan: the storage checks
    /// request dates, so nothing could be uploaded if most clocks were wrong.
    ClockYearsOff,
    /// Unauthenticated peers flood an orchestrator with unfinished handshakes.
    Besieged,
    /// A machine does not reach the storage.
    StorageCut,
    /// Nobody reaches the storage.
    StorageDown,
    /// The storage answers wrongly or not at all.
    StorageLapses,
    /// The storage refuses all credentials: they expired, or somebody mistyped them.
    StorageRefuses,
    /// The storage's disk is unmounted, so it appears empty and new objects vanish when the disk returns.
    StorageEmpty,
    /// The storage has an older disk for a while.
    StorageOld,
    /// The storage permanently reverts to an older copy.
    StorageRolledBack,
    /// One object becomes permanently unreadable.
    StorageSectorBroken,
    /// The storage holds another cluster's repository for a while.
    StorageForeign,
    /// The storage truncates new objects for a while.
    StorageTruncates,
    /// Orchestrators issue tickets that point to the wrong location.
    TicketsMislead,
    /// A machine's data directory is restored from an older copy.
    DataOld,
}

use Trouble as T;

/// Process, network and clock faults. `DiskFull` is not included, because it also makes requests fail.
pub const OF_MACHINES: &[Trouble] = &[
    T::Killed,
    T::Unpowered,
    T::UnpoweredAt,
    T::CutOff,
    T::Deserted,
    T::CutOneWay,
    T::Paused,
    T::ClockStepped,
    T::ClockDrifts,
    T::ClockYearsOff,
    T::Besieged,
];

/// Transient storage faults.
pub const OF_STORAGE: &[Trouble] = &[T::StorageDown, T::StorageLapses];

/// Faults of the storage's disk.
pub const OF_STORAGE_DISK: &[Trouble] = &[T::StorageEmpty, T::StorageOld, T::StorageRolledBack];

/// The storage and client faults of the accident after a scenario.
pub const AFTERWARDS: &[Trouble] = &[
    T::StorageDown,
    T::StorageLapses,
    T::StorageRefuses,
    T::StorageEmpty,
    T::StorageOld,
    T::StorageRolledBack,
    T::StorageSectorBroken,
    T::StorageForeign,
    T::StorageTruncates,
    T::TicketsMislead,
    T::DataOld,
];

/// The orchestrator faults of that accident.
pub const OF_ORCHESTRATORS: &[Trouble] =
    &[T::Killed, T::Unpowered, T::Paused, T::CutOff, T::ClockStepped, T::ClockYearsOff, T::Besieged];

/// Transient storage errors, after which a request can be retried.
pub const LAPSES_PASSING: &[Lapse] =
    &[Lapse::Internal, Lapse::Busy, Lapse::InternalAfter, Lapse::LostRequest, Lapse::LostAnswer];

/// `LAPSES_PASSING`, plus false claims that an object exists or was stored.
pub const LAPSES_FALSE: &[Lapse] = &[
    Lapse::Internal,
    Lapse::Busy,
    Lapse::InternalAfter,
    Lapse::LostRequest,
    Lapse::LostAnswer,
    Lapse::Exists,
    Lapse::Forgotten,
];

/// Every lapse except `Forgotten`.
pub const LAPSES_ALL: &[Lapse] = &[
    Lapse::Forbidden,
    Lapse::NotFound,
    Lapse::Exists,
    Lapse::Internal,
    Lapse::Busy,
    Lapse::Full,
    Lapse::InternalAfter,
    Lapse::LostRequest,
    Lapse::LostAnswer,
    Lapse::Truncated,
    Lapse::Corrupt,
];

/// The largest ordinary clock step, well below a ticket's lifetime of 15 minutes.
const STEP_MS_MAX: u64 = 120_000;
/// The upper bound of a `ClockYearsOff` error: twenty years.
const YEARS_MS_MAX: u64 = 20 * 365 * 86_400_000;
/// Its lower bound, which exceeds the clock skew that orchestrators tolerate.
const YEARS_MS_MIN: u64 = 3_600_000;
/// The largest clock drift, in either direction.
const DRIFT_PPM_MAX: u64 = 100_000;
/// The largest `count` of a `Fault::PowerLossAt`.
const MOMENTS_MAX: u64 = 30;
/// The maximum age of the copy to which a storage reverts.
const COPY_MS_MAX: u64 = 20_000;
/// A storage that truncates objects keeps at least this many bytes, which is more than a marker has.
const KEPT_BYTES_MIN: usize = 128;
/// It keeps up to this many doublings of that.
const KEPT_DOUBLINGS_MAX: u64 = 8;
/// The maximum number of consecutive requests that one lapse affects.
const LAPSES_IN_A_ROW_MAX: u64 = 3;

/// The parameters from which random faults are drawn.
#[derive(Debug, Clone)]
pub struct Swarm<'a> {
    /// The machines to target.
    pub strikes: &'a [Node],
    /// The total number of machines.
    pub machines: u32,
    /// The number of faults.
    pub times: Range<u64>,
    /// The period in which faults start.
    pub during: Range<Duration>,
    /// The duration of each fault.
    pub lasts: Range<Duration>,
    /// The kinds of faults to choose from.
    pub allowed: &'a [Trouble],
    /// The lapses that `StorageLapses` chooses from.
    pub lapses: &'a [Lapse],
}

impl Swarm<'_> {
    /// Draws faults from `stream`, and adds them to `plan`.
    pub fn add(&self, plan: &mut Plan, stream: &mut Stream) {
        let mut enabled: Vec<Trouble> = self.allowed.iter().copied().filter(|_| stream.chance(500_000)).collect();
        if enabled.is_empty() {
            enabled.extend(stream.choose(self.allowed));
        }
        for _ in 0..stream.within(&self.times) {
            let is_off = |planned: &Planned| matches!(planned.fault, Fault::ClockStep { by_ms, .. } if by_ms.unsigned_abs() >= YEARS_MS_MIN);
            if plan.any(is_off) {
                enabled.retain(|trouble| *trouble != T::ClockYearsOff);
            }
            let at = Plan::moment(stream, self.during.start, self.during.end);
            let lasts = Plan::moment(stream, self.lasts.start, self.lasts.end);
            if let (Some(trouble), Some(node)) = (stream.choose(&enabled), stream.choose(self.strikes)) {
                self.strike(*trouble, *node, at, lasts, plan, stream);
            }
        }
    }

    fn strike(
        &self,
        trouble: Trouble,
        node: Node,
        at: Duration,
        lasts: Duration,
        plan: &mut Plan,
        stream: &mut Stream,
    ) {
        let over = at + lasts;
        let lasts_ms = lasts.as_millis() as u64;
        let others: Vec<Node> = (0..self.machines).map(Node).filter(|other| *other != node).collect();
        match trouble {
            T::Killed => plan.at(at, Fault::Kill(node)).at(over, Fault::Boot(node)),
            T::Unpowered => plan.outage(at, node, lasts),
            T::UnpoweredAt => {
                let moments = [Moment::BeforeSync, Moment::AfterSync, Moment::AfterSend, Moment::AfterStorageRequest];
                let moment = stream.choose(&moments).copied().unwrap_or(Moment::AfterSync);
                let count = 1 + stream.below(MOMENTS_MAX) as u32;
                plan.at(at, Fault::PowerLossAt { node, moment, count, down_ms: lasts_ms })
            }
            T::CutOff => plan.isolate(at, node, &others, lasts),
            T::Deserted => plan.isolate(at, node, self.strikes, lasts),
            T::CutOneWay => {
                let other = stream.choose(&others).copied().unwrap_or(node);
                let (from, to) = if stream.chance(500_000) { (node, other) } else { (other, node) };
                plan.at(at, Fault::Cut { from, to }).at(over, Fault::Heal { from, to })
            }
            T::Paused => plan.at(at, Fault::Pause { node, for_ms: lasts_ms }),
            T::DiskFull => plan.at(at, Fault::DiskFull(node)).at(over, Fault::DiskFree(node)),
            T::ClockStepped => {
                let by_ms = stream.below(2 * STEP_MS_MAX).cast_signed() - STEP_MS_MAX.cast_signed();
                plan.at(at, Fault::ClockStep { node, by_ms })
            }
            T::ClockDrifts => {
                let ppm = stream.below(2 * DRIFT_PPM_MAX) as i32 - DRIFT_PPM_MAX as i32;
                plan.at(at, Fault::ClockDrift { node, ppm }).at(over, Fault::ClockDrift { node, ppm: 0 })
            }
            T::ClockYearsOff => {
                // Draw on a logarithmic scale, so that an hour is as likely as a decade.
                let most =
                    YEARS_MS_MIN << stream.below(YEARS_MS_MAX.ilog2().saturating_sub(YEARS_MS_MIN.ilog2()).into());
                let by_ms = stream.within(&(most..2 * most)).cast_signed();
                let by_ms = if stream.chance(500_000) { by_ms } else { -by_ms };
                plan.at(at, Fault::ClockStep { node, by_ms }).at(over, Fault::ClockStep { node, by_ms: -by_ms })
            }
            T::Besieged => plan.at(at, Fault::Siege { node, for_ms: lasts_ms }),
            T::StorageCut => plan.at(at, Fault::StorageCut(node)).at(over, Fault::StorageHeal(node)),
            T::StorageDown => plan.at(at, Fault::StorageDown).at(over, Fault::StorageUp),
            T::StorageRefuses => plan.at(at, Fault::StorageRefuses).at(over, Fault::StorageServes),
            T::StorageEmpty => {
                plan.at(at, Fault::StorageDiskExchanged { by_ms: u64::MAX }).at(over, Fault::StorageDiskBack)
            }
            T::StorageOld => {
                let by_ms = stream.below(COPY_MS_MAX);
                plan.at(at, Fault::StorageDiskExchanged { by_ms }).at(over, Fault::StorageDiskBack)
            }
            T::StorageRolledBack => plan.at(at, Fault::StorageRolledBack { by_ms: stream.below(COPY_MS_MAX) }),
            T::StorageSectorBroken => plan.at(at, Fault::StorageSectorBroken { which: stream.below(u64::MAX) }),
            T::StorageForeign => plan.at(at, Fault::StorageForeign).at(over, Fault::StorageDiskBack),
            T::StorageTruncates => {
                let len_max = KEPT_BYTES_MIN << stream.below(KEPT_DOUBLINGS_MAX + 1);
                plan.at(at, Fault::StorageTruncates { len_max }).at(over, Fault::StorageKeepsAll)
            }
            T::TicketsMislead => plan.at(at, Fault::TicketsMislead).at(over, Fault::TicketsServe),
            T::DataOld => plan.at(at, Fault::DataCopied(node)).at(over, Fault::DataPutBack(node)),
            T::StorageLapses => {
                let lapse = stream.choose(self.lapses).copied().unwrap_or(Lapse::Busy);
                let times = 1 + stream.below(LAPSES_IN_A_ROW_MAX) as u32;
                // These lapses apply only to uploads.
                let method = matches!(lapse, Lapse::Exists | Lapse::Forgotten).then_some(Method::Put);
                plan.at(at, Fault::StorageLapse { node: None, method, lapse, times })
            }
        };
    }
}

/// The nodes of these numbers.
pub fn nodes(numbers: Range<u32>) -> Vec<Node> {
    numbers.map(Node).collect()
}

/// Whole milliseconds, as a range of times.
pub const fn millis(from: u64, to: u64) -> Range<Duration> {
    Duration::from_millis(from)..Duration::from_millis(to)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel::fault::Planned;

    fn drawn(seed: u64, allowed: &[Trouble]) -> Vec<Planned> {
        let strikes = nodes(0..3);
        let mut plan = Plan::default();
        let swarm = Swarm {
            strikes: &strikes,
            machines: 5,
            times: 20..21,
            during: millis(1_000, 2_000),
            lasts: millis(100, 200),
            allowed,
            lapses: LAPSES_PASSING,
        };
        swarm.add(&mut plan, &mut Stream::new(seed, "swarm", 0));
        plan.finish()
    }

    #[test]
    fn every_seed_draws_some_kinds_and_none_that_is_not_allowed() {
        let is_kill = |planned: &Planned| matches!(planned.fault, Fault::Kill(_));
        let with_kills = (0..100).filter(|seed| drawn(*seed, OF_MACHINES).iter().any(is_kill)).count();
        assert!((25..75).contains(&with_kills), "{with_kills} of 100 seeds kill");
        let only: Vec<Planned> = (0..20).flat_map(|seed| drawn(seed, &[Trouble::Paused])).collect();
        assert_eq!(only.len(), 400);
        assert!(only.iter().all(|planned| matches!(planned.fault, Fault::Pause { .. })));
    }

    #[test]
    fn every_temporary_fault_ends_within_its_duration() {
        let kinds = [OF_MACHINES, OF_STORAGE, OF_STORAGE_DISK, &[Trouble::DiskFull, Trouble::StorageCut]].concat();
        for seed in 0..50 {
            let plan = drawn(seed, &kinds);
            assert!(plan.iter().all(|planned| planned.at < Duration::from_millis(2_200)));
            let ends = |begin: fn(&Fault) -> bool, end: fn(&Fault) -> bool| {
                let count = |is: fn(&Fault) -> bool| plan.iter().filter(|planned| is(&planned.fault)).count();
                assert_eq!(count(begin), count(end), "seed {seed}");
            };
            ends(|fault| matches!(fault, Fault::Cut { .. }), |fault| matches!(fault, Fault::Heal { .. }));
            ends(|fault| matches!(fault, Fault::DiskFull(_)), |fault| matches!(fault, Fault::DiskFree(_)));
            ends(|fault| matches!(fault, Fault::StorageDown), |fault| matches!(fault, Fault::StorageUp));
            ends(|fault| matches!(fault, Fault::StorageRefuses), |fault| matches!(fault, Fault::StorageServes));
            ends(
                |fault| matches!(fault, Fault::StorageDiskExchanged { .. }),
                |fault| matches!(fault, Fault::StorageDiskBack),
            );
            ends(
                |fault| matches!(fault, Fault::Kill(_) | Fault::PowerLoss(_)),
                |fault| matches!(fault, Fault::Boot(_)),
            );
        }
    }
}
