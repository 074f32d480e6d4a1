//! Chooses the packs that a run retires, and the chunks that it copies out of them first.
//!
//! Invariant: a plan only proposes. Before a pack with a needed chunk is deleted, the run reads another copy of that
//! chunk through the index.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{format::index::PackRow, limits, replicated::Usage};

use super::chunks::{Chunks, Indexed, Pack, Row, len_of};

/// The work of one batch.
#[derive(Debug, Default)]
pub struct Plan {
    /// Packs that can go without copying: their chunks are unneeded, or have a better copy.
    pub dead: Vec<PackRow>,
    /// Packs to repack, in the order of copying.
    pub sources: Vec<Source>,
    /// Whether the limits of one batch left work undone.
    pub more: bool,
    /// The figures that follow from the packs alone.
    pub usage: Usage,
}

/// A pack to repack.
#[derive(Debug, Clone)]
pub struct Source {
    /// The pack.
    pub pack: PackRow,
    /// The number of its index key. The copy uses the same, so that the same recovery kits open it.
    pub key: u32,
    /// Whether it holds tree nodes. These are kept apart from file data.
    pub has_nodes: bool,
    /// The offsets of the chunks to copy.
    pub offsets: BTreeSet<u32>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    /// Bytes of all chunks.
    all: u64,
    /// Bytes of the copies that count.
    useful: u64,
    has_nodes: bool,
    /// Whether it holds a needed chunk that the index has nowhere. Repacking it repairs that.
    is_unindexed: bool,
}

impl Tally {
    fn unused(&self) -> u64 {
        self.all - self.useful
    }
}

impl Chunks {
    /// Calls `visit` with each copy that counts, and whether the index lacks its chunk.
    fn each_useful(&self, mut visit: impl FnMut(&Row, bool)) {
        let pack = |row: &Row| &self.packs[row.pack as usize];
        let is_known = |pack: &Pack| pack.indexed != Indexed::No || pack.is_pending;
        for group in self.groups().filter(|copies| copies[0].is_needed()) {
            let copies = || group.iter().filter(|row| !pack(row).is_deleted);
            let for_all = copies().filter(|row| pack(row).indexed == Indexed::ForAll && !pack(row).is_suspect);
            match for_all.min_by_key(|row| (pack(row).key, pack(row).row.name)) {
                // The kit of a machine that was lost before a key rotation opens only tables under older keys.
                Some(best) => copies()
                    .filter(|row| *row == best || pack(row).key < pack(best).key)
                    .for_each(|row| visit(row, false)),
                None if copies().any(|row| is_known(pack(row)) && !pack(row).is_suspect) => {
                    copies().filter(|row| is_known(pack(row))).for_each(|row| visit(row, false));
                }
                None => copies().for_each(|row| visit(row, true)),
            }
        }
    }

    /// Plans a batch that leaves at most `max_unused` percent of the chunk bytes unused.
    pub fn plan(&self, max_unused: u8) -> Plan {
        let (mut plan, mut tallies) = (Plan::default(), vec![Tally::default(); self.packs.len()]);
        self.rows.iter().for_each(|row| tallies[row.pack as usize].all += u64::from(row.len));
        self.each_useful(|row, is_unindexed| {
            let tally = &mut tallies[row.pack as usize];
            tally.useful += u64::from(row.len);
            tally.has_nodes |= row.is_node();
            tally.is_unindexed |= is_unindexed;
        });
        let usage = &mut plan.usage;
        for copies in self.groups().filter(|copies| copies[0].is_needed()) {
            *(if copies[0].is_kept() { &mut usage.live } else { &mut usage.forgotten }) += len_of(copies);
        }
        let (mut partial, mut useful) = (Vec::new(), 0);
        for (number, (pack, tally)) in self.packs.iter().zip(&tallies).enumerate().filter(|(_, (it, _))| !it.is_deleted)
        {
            usage.stored += u64::from(pack.row.len);
            useful += tally.useful;
            if pack.is_pending {
                usage.pending += tally.unused();
            } else if tally.useful == 0 {
                usage.freeable += u64::from(pack.row.len);
                plan.dead.push(pack.row);
            } else {
                usage.unused += tally.unused();
                partial.extend((!pack.is_suspect && (tally.unused() > 0 || tally.is_unindexed)).then_some(number));
            }
        }
        plan.more = plan.dead.len() > limits::PRUNE_BATCH_MAX;
        plan.dead.truncate(limits::PRUNE_BATCH_MAX);
        // The emptiest packs free the most for each byte that is copied.
        partial.sort_by_key(|number| {
            (!tallies[*number].is_unindexed, tallies[*number].useful * 1000 / tallies[*number].all)
        });
        let (mut sources, mut copied) = (BTreeMap::new(), 0);
        for number in partial {
            let (pack, tally) = (&self.packs[number], tallies[number]);
            let is_tolerable =
                u128::from(usage.unused) * 100 <= u128::from(useful + usage.unused) * u128::from(max_unused);
            if is_tolerable && !tally.is_unindexed {
                break;
            }
            usage.unused -= tally.unused();
            usage.freeable += tally.unused();
            usage.to_copy += tally.useful;
            if plan.dead.len() + sources.len() >= limits::PRUNE_BATCH_MAX || copied >= limits::PRUNE_COPY_BYTES_MAX {
                plan.more = true;
                continue;
            }
            copied += tally.useful;
            let source = Source { pack: pack.row, key: pack.key, has_nodes: tally.has_nodes, offsets: BTreeSet::new() };
            sources.insert(number as u32, source);
        }
        if !sources.is_empty() {
            self.each_useful(|row, _| {
                sources.get_mut(&row.pack).into_iter().for_each(|it| _ = it.offsets.insert(row.offset))
            });
        }
        plan.sources = sources.into_values().collect();
        plan.sources.sort_by_key(|source| (source.key, source.has_nodes, source.pack.name));
        plan
    }
}
