//! Chooses the packs that a run retires, and the chunks that it copies out of them first.
//!
//! Invariant: a plan only proposes. Before a pack with a needed chunk is deleted, the run reads another copy of that
//! chunk through the index.

use protocol::{
    limits,
    replicated::{PruneOptions, Usage},
};

use super::chunks::{ChunkCopy, ChunkTable, IndexedFor, PackState, chunk_len};

/// The rules for choosing packs to repack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepackRules {
    /// Repacking stops when at most this percentage of the chunk bytes is unused.
    pub max_unused: u8,
    /// Whether packs that are more than half needed stay, however much is unused.
    pub spares_mostly_needed: bool,
}

impl RepackRules {
    /// The rules of a run. A bucket may charge for downloads, so it is repacked less unless the admin has set a limit.
    pub fn new(options: PruneOptions, is_bucket: bool) -> Self {
        let is_default = options.max_unused == PruneOptions::default().max_unused;
        Self { max_unused: options.max_unused, spares_mostly_needed: is_bucket && is_default }
    }
}

/// The value of `PruneOptions::max_unused` for the limit that an admin has given, if any.
///
/// The released options cannot say whether a limit was given, so the default value means that none was. An admin who
/// asks for that very value gets one percent less, which every version understands and which keeps the limit.
pub fn max_unused_option(given: Option<u8>) -> u8 {
    let default = PruneOptions::default().max_unused;
    given.map_or(default, |percent| if percent == default { percent - 1 } else { percent })
}

/// Estimates the download for repacking so many bytes. They are read to copy them, and again to check the copies.
pub fn repack_download_bytes(bytes_copied: u64) -> u64 {
    bytes_copied.saturating_mul(2)
}

/// The work of one batch.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PrunePlan {
    /// The numbers of the packs that can go without copying: their chunks are unneeded, or have a better copy.
    pub dead_packs: Vec<u32>,
    /// The numbers of the packs to repack.
    pub packs_to_repack: Vec<u32>,
    /// Whether the limits of one batch left work undone.
    pub has_more_work: bool,
    /// The figures that follow from the packs alone.
    pub usage: Usage,
    /// For each client up to the last that keeps anything, the bytes that only it needs, and those that others need
    /// too.
    pub own_and_shared: Vec<(u64, u64)>,
}

#[derive(Debug, Clone, Copy, Default)]
struct PackTally {
    /// Bytes of all chunks.
    chunk_bytes: u32,
    /// Bytes of the chunk copies that must be kept.
    useful_bytes: u32,
    /// Whether it holds a needed chunk that the index has nowhere. Repacking it repairs that.
    is_unindexed: bool,
    /// Whether it holds a needed chunk of which no intact copy is published for all members.
    is_irreplaceable: bool,
}

/// The intact copies of a needed chunk that backups can find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IntactCopy {
    /// An intact copy that all members can use.
    ForAll,
    /// Only intact copies that are private or pending.
    ForSome,
    /// No intact copy.
    Nowhere,
}

impl PackTally {
    fn useful_bytes(&self) -> u64 {
        self.useful_bytes.into()
    }

    fn unused_bytes(&self) -> u64 {
        (self.chunk_bytes - self.useful_bytes).into()
    }
}

/// Calls `visit` with each copy of a needed chunk that must be kept, and what the index has of the chunk. If all
/// members can use an intact copy, the best one and those under older keys are kept. Otherwise the indexed and pending
/// copies are, or every copy if none of those is intact.
pub fn for_each_useful_copy(copies: &[ChunkCopy], packs: &[PackState], mut visit: impl FnMut(&ChunkCopy, IntactCopy)) {
    let pack = |row: &ChunkCopy| &packs[row.pack as usize];
    let is_indexed_or_pending = |pack: &PackState| pack.indexed_for != IndexedFor::Nobody || pack.is_pending;
    let present = || copies.iter().filter(|row| !pack(row).is_absent);

    let usable_by_all =
        present().filter(|row| pack(row).indexed_for == IndexedFor::AllMembers && !pack(row).is_suspect);
    let best = usable_by_all.min_by_key(|row| (pack(row).key_number, **row));
    let intact = if best.is_some() {
        IntactCopy::ForAll
    } else if present().any(|row| is_indexed_or_pending(pack(row)) && !pack(row).is_suspect) {
        IntactCopy::ForSome
    } else {
        IntactCopy::Nowhere
    };
    for row in present() {
        let is_useful = match best {
            // The kit of a machine that was lost before a key rotation opens only tables under older keys.
            Some(best) => row == best || pack(row).key_number < pack(best).key_number,
            None => intact == IntactCopy::Nowhere || is_indexed_or_pending(pack(row)),
        };
        if is_useful {
            visit(row, intact);
        }
    }
}

/// The sums over all marked chunks, from which a plan follows.
#[derive(Debug)]
pub struct PackTallies {
    tallies: Vec<PackTally>,
    plan: PrunePlan,
}

impl PackTallies {
    /// Sums without any chunk. `client_bytes` comes from `ChunkTable::mark`.
    pub fn new(packs: &[PackState], client_bytes: &[u64]) -> Self {
        let own_and_shared = client_bytes.iter().map(|bytes| (0, *bytes)).collect();
        Self {
            tallies: vec![PackTally::default(); packs.len()],
            plan: PrunePlan { own_and_shared, ..PrunePlan::default() },
        }
    }

    /// Counts some of the chunks.
    pub fn add(&mut self, chunks: &ChunkTable, packs: &[PackState]) {
        for row in chunks.rows() {
            let tally = &mut self.tallies[row.pack as usize];
            tally.chunk_bytes = tally.chunk_bytes.saturating_add(row.len);
        }

        let PrunePlan { usage, own_and_shared, .. } = &mut self.plan;
        for copies in chunks.needed_chunks() {
            for_each_useful_copy(copies, packs, |row, intact| {
                let tally = &mut self.tallies[row.pack as usize];
                tally.useful_bytes = tally.useful_bytes.saturating_add(row.len);
                tally.is_unindexed |= intact == IntactCopy::Nowhere;
                tally.is_irreplaceable |= intact != IntactCopy::ForAll;
            });

            let len = chunk_len(copies);
            if copies[0].is_kept() {
                usage.live += len;
            } else {
                usage.forgotten += len;
            }
            if let Some(client) = copies[0].only_client() {
                let (own, shared) = &mut own_and_shared[client];
                *own += len;
                *shared -= len;
            }
        }
    }

    /// Plans a batch of at most `packs_max` packs, once all chunks are counted.
    pub fn plan(self, packs: &[PackState], repacking: RepackRules, packs_max: usize) -> PrunePlan {
        let Self { tallies, mut plan } = self;
        let usage = &mut plan.usage;
        let mut candidates = Vec::new();
        let mut useful = 0;
        for (number, (pack, tally)) in (0_u32..).zip(packs.iter().zip(&tallies)) {
            if pack.is_absent {
                continue;
            }
            usage.stored += u64::from(pack.len);
            useful += tally.useful_bytes();
            if pack.is_pending {
                usage.pending += tally.unused_bytes();
            } else if tally.useful_bytes == 0 {
                usage.freeable += u64::from(pack.len);
                plan.dead_packs.push(number);
            } else {
                usage.unused += tally.unused_bytes();
                let unused_min = if repacking.spares_mostly_needed { tally.useful_bytes() } else { 1 };
                // A damaged pack that stays only for its older key is rebuilt from the copies under newer keys.
                let is_repair = if pack.is_suspect { !tally.is_irreplaceable } else { tally.is_unindexed };
                let is_worth_repacking = !pack.is_suspect && tally.unused_bytes() >= unused_min;
                if is_repair || is_worth_repacking {
                    let useful_permille = (tally.useful_bytes() * 1000 / u64::from(tally.chunk_bytes)) as u16;
                    candidates.push((!is_repair, useful_permille, number));
                }
            }
        }

        plan.has_more_work = plan.dead_packs.len() > packs_max;
        plan.dead_packs.truncate(packs_max);

        // Repairs come first. Of the other packs, the emptiest free the most for each byte that is copied.
        candidates.sort_unstable();
        let mut copied = 0;
        for (is_optional, _, number) in candidates {
            let tally = tallies[number as usize];
            let is_tolerable =
                u128::from(usage.unused) * 100 <= u128::from(useful + usage.unused) * u128::from(repacking.max_unused);
            if is_tolerable && is_optional {
                break;
            }

            usage.unused -= tally.unused_bytes();
            usage.freeable += tally.unused_bytes();
            usage.to_copy += tally.useful_bytes();
            // The loop goes on after the batch is full, so that the usage includes the work of later batches.
            let is_batch_full = plan.dead_packs.len() + plan.packs_to_repack.len() >= packs_max
                || copied >= limits::PRUNE_COPY_BYTES_MAX;
            if is_batch_full {
                plan.has_more_work = true;
                continue;
            }
            copied += tally.useful_bytes();
            plan.packs_to_repack.push(number);
        }
        plan
    }
}
