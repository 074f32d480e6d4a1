//! The rates at which the product takes rare but legal paths in one run.
//!
//! As in swarm testing, each seed enables a random subset of the `buggify` points at random rates, so that one point
//! cannot always mask another. Some seeds also shrink size limits, so that small trees fill several packs, segments,
//! batches and pages.

use std::ops::Range;

use probe::{Limit, Point};

use crate::kernel::rng::Stream;

/// The probability that a seed enables a given point.
const ENABLED_PPM: u64 = 400_000;
/// The bounds of the rate at which an enabled point fires.
const SHARE_PPM_MIN: u64 = 10_000;
const SHARE_PPM_MAX: u64 = 500_000;

/// The probability that a seed shrinks limits. Such a seed shrinks about half of them.
const SHRUNK_PPM: u32 = 400_000;

/// The probability that a scenario which allows it drops records early, and the periods that then apply, in seconds.
const EARLY_DROPS_PPM: u32 = 300_000;
const DROP_PERIOD_SECS: Range<u64> = 1..10;

/// Configures this process's rare paths and shrunk limits from the seed.
pub fn loosen(seed: u64) {
    enable_points(seed, None);
    let mut stream = Stream::new(seed, "limits", 0);
    let shrinks = stream.chance(SHRUNK_PPM);
    probe::shrink_limits(|limit| (shrinks && stream.chance(500_000)).then(|| stream.within(&small(limit)) as usize));
}

/// From now on, the product always takes this rare path. The others keep their rates.
pub fn take_always(seed: u64, point: Point) {
    enable_points(seed, Some(point));
}

/// In some seeds, lets prunes drop records seconds after their purge. A scenario calls this if none of its checks
/// expects the record of a purged snapshot.
pub fn allow_early_drops(seed: u64) {
    let mut stream = Stream::new(seed, "early drops", 0);
    if stream.chance(EARLY_DROPS_PPM) {
        probe::shrink_limits(|limit| match limit {
            Limit::DropAgeSecs | Limit::DropPurgedSecs => Some(stream.within(&DROP_PERIOD_SECS) as usize),
            _ => Some(probe::limit(limit, usize::MAX)),
        });
    }
}

/// From now on, each backup commits a part after so many bytes, as it otherwise does after 45 minutes.
pub fn shrink_parts(bytes: usize) {
    probe::shrink_limits(|limit| match limit {
        // A part ends only with a batch.
        Limit::PartBytes | Limit::BatchBytes => Some(bytes),
        _ => Some(probe::limit(limit, usize::MAX)),
    });
}

fn enable_points(seed: u64, always: Option<Point>) {
    let mut stream = Stream::new(seed, "rare", 0);
    let mut shares: Vec<u32> = Point::ALL.iter().map(|_| share_ppm(&mut stream)).collect();
    if let Some(point) = always {
        shares[point as usize] = probe::ALWAYS_PPM;
    }
    probe::enable_buggify(seed, |point| shares.get(point as usize).copied().unwrap_or_default());
}

/// The values that a shrunk limit takes. They suit trees of about a hundred files and a few megabytes.
fn small(limit: Limit) -> Range<u64> {
    match limit {
        Limit::PackBytes | Limit::BatchBytes | Limit::RestoreWaveBytes => 128 << 10..1 << 20,
        Limit::SpoolBytes => 16 << 10..1 << 20,
        Limit::PlanItems | Limit::RememberedNodes => 8..256,
        Limit::TreePackBytes => 1 << 10..8 << 10,
        Limit::RestoreBufferBytes => 4 << 10..64 << 10,
        Limit::BatchItems | Limit::KnownChunks => 4..32,
        Limit::OwnSegmentRows | Limit::PublishedSegmentRows => 24..64,
        Limit::OpenIndexBlocks | Limit::AttestBatchIds | Limit::PageItems => 1..5,
        Limit::IntegrityPauseSecs => 30..600,
        Limit::MarkMemoryBytes => 1..512,
        // Most checks expect the record of every snapshot, so only `allow_early_drops` shortens these.
        Limit::DropAgeSecs | Limit::DropPurgedSecs => u64::from(u32::MAX) - 1..u64::from(u32::MAX),
        // Most checks expect a backup to make one snapshot, so only `shrink_parts` shortens them.
        Limit::PartBytes => u64::from(u32::MAX) - 1..u64::from(u32::MAX),
        Limit::JobShareBytes => 1 << 10..64 << 10,
    }
}

fn share_ppm(stream: &mut Stream) -> u32 {
    if !stream.chance(ENABLED_PPM as u32) {
        return 0;
    }
    // Cap half of the rates at 10%, so that low rates are as common as high ones.
    let most = if stream.chance(500_000) { 100_000 } else { SHARE_PPM_MAX };
    (SHARE_PPM_MIN + stream.below(most - SHARE_PPM_MIN)) as u32
}
