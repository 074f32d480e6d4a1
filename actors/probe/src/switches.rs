//! The switches and counters of this process.
//!
//! Invariant: `draw` depends only on the seed and the number of earlier draws for the same point, so a single-threaded
//! run is reproducible.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use crate::{ALWAYS_PPM, Limit, Point};

/// The hit count of each path.
static REACHED: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

/// The largest value of each limit.
static CEILINGS: [AtomicUsize; Limit::ALL.len()] = [const { AtomicUsize::new(usize::MAX) }; Limit::ALL.len()];

struct PointState {
    share_ppm: AtomicU32,
    state: AtomicU64,
    fired_count: AtomicU64,
}

static DICE: [PointState; Point::ALL.len()] =
    [const { PointState { share_ppm: AtomicU32::new(0), state: AtomicU64::new(0), fired_count: AtomicU64::new(0) } };
        Point::ALL.len()];

fn lock_reached() -> MutexGuard<'static, BTreeMap<&'static str, u64>> {
    REACHED.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn reach(name: &'static str) {
    *lock_reached().entry(name).or_default() += 1;
}

pub(crate) fn draw(point: Point) -> bool {
    let dice = &DICE[point as usize];
    let share = dice.share_ppm.load(Relaxed);
    if share == 0 {
        return false;
    }
    let drawn = mix(dice.state.fetch_add(GOLDEN, Relaxed));
    let yes = drawn % u64::from(ALWAYS_PPM) < u64::from(share);
    dice.fired_count.fetch_add(u64::from(yes), Relaxed);
    yes
}

pub(crate) fn ceiling(limit: Limit) -> usize {
    CEILINGS[limit as usize].load(Relaxed)
}

/// The increment of SplitMix64 (Steele, Lea, Flood 2014).
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// The output function of SplitMix64.
fn mix(state: u64) -> u64 {
    let z = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Seeds `buggify`, and sets each point's probability in parts per million.
pub fn enable_buggify(seed: u64, share_ppm: impl Fn(Point) -> u32) {
    for (number, point) in (1_u64..).zip(Point::ALL) {
        let dice = &DICE[*point as usize];
        dice.share_ppm.store(share_ppm(*point).min(ALWAYS_PPM), Relaxed);
        dice.state.store(mix(seed ^ number.wrapping_mul(GOLDEN)), Relaxed);
    }
}

/// Sets each limit of this process to a smaller value, or to its usual one with `None`.
pub fn shrink_limits(mut size: impl FnMut(Limit) -> Option<usize>) {
    for limit in Limit::ALL {
        CEILINGS[*limit as usize].store(size(*limit).unwrap_or(usize::MAX).max(1), Relaxed);
    }
}

/// The paths taken in this process, with their hit counts.
pub fn reached() -> Vec<(&'static str, u64)> {
    lock_reached().iter().map(|(name, count)| (*name, *count)).collect()
}

/// The number of times that each point has fired in this process.
pub fn buggified() -> Vec<(Point, u64)> {
    Point::ALL.iter().map(|point| (*point, DICE[*point as usize].fired_count.load(Relaxed))).collect()
}
