//! Chooses the packs that a run retires, and the chunks that it copies out of them first.
//!
//! Invariant: a plan only proposes. Before a pack with a needed chunk is deleted, the run reads another copy of that
//! chunk through the index.

use protocol::{
    limits,
    replicated::{PruneOptions, Usage},
};

use super::chunks::{Chunks, Indexed, Pack, Row, len_of};

/// The rules for choosing packs to repack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Repacking {
    /// Repacking stops when at most this percentage of the chunk bytes is unused.
    pub max_unused: u8,
    /// Whether packs that are more than half needed stay, however much is unused.
    pub spares_mostly_needed: bool,
}

impl Repacking {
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
pub fn repack_download(bytes_copied: u64) -> u64 {
    bytes_copied.saturating_mul(2)
}

/// The work of one batch.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The numbers of the packs that can go without copying: their chunks are unneeded, or have a better copy.
    pub dead: Vec<u32>,
    /// The numbers of the packs to repack.
    pub sources: Vec<u32>,
    /// Whether the limits of one batch left work undone.
    pub more: bool,
    /// The figures that follow from the packs alone.
    pub usage: Usage,
    /// For each client up to the last that keeps anything, the bytes that only it needs, and those that others need
    /// too.
    pub own_and_shared: Vec<(u64, u64)>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    /// Bytes of all chunks.
    all: u32,
    /// Bytes of the chunk copies that must be kept.
    useful: u32,
    /// Whether it holds a needed chunk that the index has nowhere. Repacking it repairs that.
    is_unindexed: bool,
    /// Whether it holds a needed chunk of which no intact copy is published for all members.
    is_irreplaceable: bool,
}

/// The intact copies of a needed chunk that backups can find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intact {
    /// An intact copy that all members can use.
    ForAll,
    /// Only intact copies that are private or pending.
    ForSome,
    /// No intact copy.
    Nowhere,
}

impl Tally {
    fn useful(&self) -> u64 {
        self.useful.into()
    }

    fn unused(&self) -> u64 {
        (self.all - self.useful).into()
    }
}

/// Calls `visit` with each copy of a needed chunk that must be kept, and what the index has of the chunk. If all
/// members can use an intact copy, the best one and those under older keys are kept. Otherwise the indexed and pending
/// copies are, or every copy if none of those is intact.
pub fn each_useful(copies: &[Row], packs: &[Pack], mut visit: impl FnMut(&Row, Intact)) {
    let pack = |row: &Row| &packs[row.pack as usize];
    let is_indexed_or_pending = |pack: &Pack| pack.indexed != Indexed::No || pack.is_pending;
    let present = || copies.iter().filter(|row| !pack(row).is_absent);

    let usable_by_all = present().filter(|row| pack(row).indexed == Indexed::ForAll && !pack(row).is_suspect);
    let best = usable_by_all.min_by_key(|row| (pack(row).key, **row));
    let intact = if best.is_some() {
        Intact::ForAll
    } else if present().any(|row| is_indexed_or_pending(pack(row)) && !pack(row).is_suspect) {
        Intact::ForSome
    } else {
        Intact::Nowhere
    };
    for row in present() {
        let is_useful = match best {
            // The kit of a machine that was lost before a key rotation opens only tables under older keys.
            Some(best) => row == best || pack(row).key < pack(best).key,
            None => intact == Intact::Nowhere || is_indexed_or_pending(pack(row)),
        };
        if is_useful {
            visit(row, intact);
        }
    }
}

/// The sums over all marked chunks, from which a plan follows.
#[derive(Debug)]
pub struct Tallies {
    tallies: Vec<Tally>,
    plan: Plan,
}

impl Tallies {
    /// Sums without any chunk. `client_bytes` comes from `ChunkTable::mark`.
    pub fn new(packs: &[Pack], client_bytes: &[u64]) -> Self {
        let own_and_shared = client_bytes.iter().map(|bytes| (0, *bytes)).collect();
        Self { tallies: vec![Tally::default(); packs.len()], plan: Plan { own_and_shared, ..Plan::default() } }
    }

    /// Counts some of the chunks.
    pub fn add(&mut self, chunks: &Chunks, packs: &[Pack]) {
        for row in chunks.rows() {
            let tally = &mut self.tallies[row.pack as usize];
            tally.all = tally.all.saturating_add(row.len);
        }

        let Plan { usage, own_and_shared, .. } = &mut self.plan;
        for copies in chunks.needed() {
            each_useful(copies, packs, |row, intact| {
                let tally = &mut self.tallies[row.pack as usize];
                tally.useful = tally.useful.saturating_add(row.len);
                tally.is_unindexed |= intact == Intact::Nowhere;
                tally.is_irreplaceable |= intact != Intact::ForAll;
            });

            let len = len_of(copies);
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
    pub fn plan(self, packs: &[Pack], repacking: Repacking, packs_max: usize) -> Plan {
        let Self { tallies, mut plan } = self;
        let usage = &mut plan.usage;
        let mut candidates = Vec::new();
        let mut useful = 0;
        for (number, (pack, tally)) in (0_u32..).zip(packs.iter().zip(&tallies)) {
            if pack.is_absent {
                continue;
            }
            usage.stored += u64::from(pack.len);
            useful += tally.useful();
            if pack.is_pending {
                usage.pending += tally.unused();
            } else if tally.useful == 0 {
                usage.freeable += u64::from(pack.len);
                plan.dead.push(number);
            } else {
                usage.unused += tally.unused();
                let unused_min = if repacking.spares_mostly_needed { tally.useful() } else { 1 };
                // A damaged pack that stays only for its older key is rebuilt from the copies under newer keys.
                let is_repair = if pack.is_suspect { !tally.is_irreplaceable } else { tally.is_unindexed };
                let is_worth_repacking = !pack.is_suspect && tally.unused() >= unused_min;
                if is_repair || is_worth_repacking {
                    let useful_permille = (tally.useful() * 1000 / u64::from(tally.all)) as u16;
                    candidates.push((!is_repair, useful_permille, number));
                }
            }
        }

        plan.more = plan.dead.len() > packs_max;
        plan.dead.truncate(packs_max);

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

            usage.unused -= tally.unused();
            usage.freeable += tally.unused();
            usage.to_copy += tally.useful();
            // The loop goes on after the batch is full, so that the usage includes the work of later batches.
            let is_batch_full =
                plan.dead.len() + plan.sources.len() >= packs_max || copied >= limits::PRUNE_COPY_BYTES_MAX;
            if is_batch_full {
                plan.more = true;
                continue;
            }
            copied += tally.useful();
            plan.sources.push(number);
        }
        plan
    }
}
