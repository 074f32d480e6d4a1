//! Small sizes, with which a few hundred kilobytes fill many chunks, packs, segments, batches and waves.
//!
//! Tests include this file by its path, because `node` shares the rest of `support` and does not depend on `probe`.

use std::sync::atomic::Ordering;

use probe::Limit;
use protocol::record::Chunker;

use crate::support::World;

/// A world with small chunks. The other limits shrink for the whole process, so all tests of a binary must use this.
pub fn world() -> World {
    probe::shrink_limits(|limit| match limit {
        Limit::PackBytes | Limit::BatchBytes | Limit::RestoreWaveBytes => Some(16 << 10),
        Limit::TreePackBytes => Some(1 << 10),
        Limit::RestoreBufferBytes => Some(5000),
        Limit::BatchItems | Limit::KnownChunks => Some(16),
        Limit::OwnSegmentRows => Some(48),
        Limit::OpenIndexBlocks => Some(4),
        Limit::SpoolBytes => Some(24 << 10),
        Limit::PlanItems | Limit::RememberedNodes => Some(32),
        _ => None,
    });
    let world = World::with_chunker(Chunker { min: 256, average: 1 << 10, max: 4 << 10 });
    // A backup remembers only 16 chunks here. It may therefore store a chunk again while the segment that lists it is
    // still being uploaded, and two files with the same content can then give two identical packs.
    world.objects.accept_repeats.store(true, Ordering::SeqCst);
    world
}
