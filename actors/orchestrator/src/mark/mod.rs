//! The mark phase: loads the tables of all packs, and walks snapshots to find the chunks that they need.
//!
//! The steps are `MarkListing`, `ChunkMark::load_tables` and `MarkWalk`. The other methods of `ChunkMark` then answer
//! questions.
//!
//! Invariant: it uses no index and no key that opens data. Its result does not depend on how much of it fits into memory.

mod activity;
mod cache;
mod load;
mod nodes;
mod packs;
mod partitions;
mod read;
mod scratch;
mod spool;
#[cfg(test)]
mod tests;
mod walk;

use std::collections::BTreeMap;

use actors_net::shared::SingleWriter;
use control::prune::{ChunkCopy, PackState, PackTallies, PrunePlan, RepackRules};
use env::{Env, run_blocking};
use protocol::{failure::Failure, format::index::PackRow, ids::ChunkId, names::ObjectName};

pub(crate) use self::nodes::NODE_COST;
use self::partitions::MarkPartitions;
pub use self::{
    activity::PruneActivity,
    cache::cache_name,
    load::MarkListing,
    nodes::NodeSource,
    read::{
        ChunkHome, ChunkVisitor, PackSource, TABLES_IN_FLIGHT, download_table, read_chunks, read_chunks_across,
        reread_table,
    },
    walk::{MarkWalk, SnapshotRoots, WalkResult},
};

/// All stored chunks of one domain, and who needs them.
pub struct ChunkMark {
    env: Env,
    memory_bytes: usize,
    partitions: SingleWriter<MarkPartitions>,
}

/// A pack whose table the mark has read, with some of its chunks.
#[derive(Debug, Clone)]
pub struct MarkedPack {
    /// Its name, its length and the hash of that table.
    pub row: PackRow,
    /// Its state.
    pub state: PackState,
    /// The offsets of the chunks, in ascending order.
    pub offsets: Vec<u32>,
    /// Whether any of them is a tree node.
    pub has_nodes: bool,
}

impl MarkedPack {
    /// Whether the chunk at this offset is among them.
    pub fn has_chunk_at(&self, offset: u32) -> bool {
        self.offsets.binary_search(&offset).is_ok()
    }
}

/// The chunks that `ChunkMark::select_packs` returns with each pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkSelection {
    /// None. This needs no pass over the chunks.
    Nothing,
    /// Those that a snapshot needs.
    Needed,
    /// Those that a snapshot needs, and that have no better copy.
    Useful,
}

impl ChunkMark {
    /// Runs work that computes or waits for the disk on a thread.
    async fn run_blocking<T: Send + 'static>(&self, work: impl FnOnce(&mut MarkPartitions) -> T + Send + 'static) -> T {
        let partitions = self.partitions.clone();
        run_blocking(&*self.env.blocking, move || partitions.write(work)).await
    }

    /// Calls `step` with the number of each partition. Each is a separate blocking call, so that other work
    /// gets the thread in between.
    async fn for_each_partition<S: Send + 'static>(
        &self,
        mut state: S,
        step: impl Fn(&mut MarkPartitions, usize, &mut S) -> Result<(), Failure> + Copy + Send + 'static,
    ) -> Result<S, Failure> {
        let count = self.partitions.read().count();
        for number in 0..count {
            state = self.run_blocking(move |partitions| step(partitions, number, &mut state).map(|()| state)).await?;
        }
        Ok(state)
    }

    /// Changes the state of every pack whose table was read.
    pub async fn update_all_packs(
        &self,
        change: impl Fn(ObjectName, &mut PackState) + Send + 'static,
    ) -> Result<(), Failure> {
        self.run_blocking(move |partitions| partitions.packs.update_all(&partitions.scratch, change)).await
    }

    /// Changes the state of those among these packs that were listed.
    pub async fn update_packs(&self, names: Vec<ObjectName>, change: impl Fn(&mut PackState) + Send + 'static) {
        self.run_blocking(move |partitions| {
            for name in &names {
                if let Some(number) = partitions.packs.number_of(name) {
                    change(&mut partitions.packs.states[number]);
                }
            }
        })
        .await;
    }

    /// The length with which the storage has listed a pack, even if its table cannot be read.
    pub fn listed_len(&self, name: &ObjectName) -> Option<u64> {
        let partitions = self.partitions.read();
        partitions.packs.number_of(name).map(|number| partitions.packs.states[number].len.into())
    }

    /// The state of a pack whose table was read.
    pub fn pack_state(&self, name: &ObjectName) -> Option<PackState> {
        let partitions = self.partitions.read();
        partitions.packs.number_of(name).map(|number| partitions.packs.states[number]).filter(|pack| !pack.is_absent)
    }

    /// The pack locations that may hold each of these chunks, with damaged packs last.
    pub async fn homes(&self, ids: Vec<ChunkId>) -> Result<BTreeMap<ChunkId, Vec<ChunkHome>>, Failure> {
        self.run_blocking(move |partitions| {
            ids.into_iter().map(|id| partitions.homes(&id).map(|homes| (id, homes))).collect()
        })
        .await
    }

    /// Plans a batch of at most `packs_max` packs.
    pub async fn plan(&self, repacking: RepackRules, packs_max: usize) -> Result<PrunePlan, Failure> {
        let tallies =
            self.run_blocking(|partitions| PackTallies::new(&partitions.packs.states, &partitions.client_bytes)).await;
        let count = |partitions: &mut MarkPartitions, number: usize, tallies: &mut PackTallies| {
            partitions.read_chunks(number).map(|chunks| tallies.add(&chunks, &partitions.packs.states))
        };
        let tallies = self.for_each_partition(tallies, count).await?;
        Ok(self.run_blocking(move |partitions| tallies.plan(&partitions.packs.states, repacking, packs_max)).await)
    }

    /// The packs with these numbers from a plan, in the order of their names.
    pub async fn select_packs(&self, numbers: Vec<u32>, selection: ChunkSelection) -> Result<Vec<MarkedPack>, Failure> {
        let find = move |partitions: &mut MarkPartitions| {
            let mut packs = BTreeMap::new();
            for number in numbers {
                if let Some((row, state)) = partitions.packs.get(&partitions.scratch, number as usize)? {
                    packs.insert(number, MarkedPack { row, state, offsets: Vec::new(), has_nodes: false });
                }
            }
            Ok::<_, Failure>(packs)
        };
        let mut packs = self.run_blocking(find).await?;
        if selection != ChunkSelection::Nothing && !packs.is_empty() {
            packs = self
                .for_each_partition(packs, move |partitions, number, packs| {
                    select_in_partition(partitions, number, selection, packs)
                })
                .await?;
            for pack in packs.values_mut() {
                pack.offsets.sort_unstable();
            }
        }
        Ok(packs.into_values().collect())
    }

    /// Returns the packs with these names, each with the chunks that `selection` chooses. Packs whose tables were not
    /// read are left out.
    pub async fn select_named_packs(
        &self,
        names: Vec<ObjectName>,
        selection: ChunkSelection,
    ) -> Result<BTreeMap<ObjectName, MarkedPack>, Failure> {
        let numbers: Vec<u32> = names
            .iter()
            .filter_map(|name| self.partitions.read().packs.number_of(name))
            .map(|number| number as u32)
            .collect();
        let packs = self.select_packs(numbers, selection).await?;
        let mut packs: BTreeMap<_, _> = packs.into_iter().map(|pack| (pack.row.name, pack)).collect();
        // A number stands for only a part of a name.
        Ok(names.iter().filter_map(|name| packs.remove_entry(name)).collect())
    }
}

/// Adds the selected chunks of one partition to their packs.
fn select_in_partition(
    partitions: &MarkPartitions,
    number: usize,
    selection: ChunkSelection,
    packs: &mut BTreeMap<u32, MarkedPack>,
) -> Result<(), Failure> {
    // Few rows belong to these packs, and a bitmap rejects the others much faster than the map.
    let mut bitmap = vec![0_u8; partitions.packs.states.len().div_ceil(8)];
    for pack in packs.keys() {
        bitmap[*pack as usize / 8] |= 1 << (pack % 8);
    }
    let is_selected = |row: &ChunkCopy| bitmap[row.pack as usize / 8] & (1 << (row.pack % 8)) != 0;
    let mut add = |row: &ChunkCopy| {
        if let Some(pack) = packs.get_mut(&row.pack) {
            pack.offsets.push(row.offset);
            pack.has_nodes |= row.is_node();
        }
    };
    for copies in partitions.read_chunks(number)?.needed_chunks().filter(|copies| copies.iter().any(is_selected)) {
        if selection == ChunkSelection::Useful {
            control::prune::for_each_useful_copy(copies, &partitions.packs.states, |row, _| add(row));
        } else {
            for row in copies {
                add(row);
            }
        }
    }
    Ok(())
}
