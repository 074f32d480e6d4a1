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

use actors_net::shared::Shared;
use control::prune::{Pack, Plan, Repacking, Row, Tallies};
use env::{Env, run_blocking};
use protocol::{failure::Failure, format::index::PackRow, ids::ChunkId, names::ObjectName};

pub(crate) use self::nodes::NODE_COST;
use self::partitions::Partitions;
pub use self::{
    activity::Activity,
    cache::cache_name,
    load::PackListing,
    nodes::NodeSource,
    read::{
        Home, PackSource, TABLES_IN_FLIGHT, Visitor, download_table, read_chunks, read_chunks_across, reread_table,
    },
    walk::{Found, Tree, Walk},
};

/// All stored chunks of one domain, and who needs them.
pub struct Mark {
    env: Env,
    memory_bytes: usize,
    data: Shared<Partitions>,
}

/// A pack whose table the mark has read, with some of its chunks.
#[derive(Debug, Clone)]
pub struct MarkedPack {
    /// Its name, its length and the hash of that table.
    pub row: PackRow,
    /// Its state.
    pub state: Pack,
    /// The offsets of the chunks, in ascending order.
    pub offsets: Vec<u32>,
    /// Whether any of them is a tree node.
    pub has_nodes: bool,
}

impl MarkedPack {
    /// Whether the chunk at this offset is among them.
    pub fn has(&self, offset: u32) -> bool {
        self.offsets.binary_search(&offset).is_ok()
    }
}

/// The chunks that `ChunkMark::select_packs` returns with each pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selection {
    /// None. This needs no pass over the chunks.
    Nothing,
    /// Those that a snapshot needs.
    Needed,
    /// Those that a snapshot needs, and that have no better copy.
    Useful,
}

impl Mark {
    /// Runs work that computes or waits for the disk on a thread.
    async fn run<T: Send + 'static>(&self, work: impl FnOnce(&mut Partitions) -> T + Send + 'static) -> T {
        let partitions = self.data.clone();
        run_blocking(&*self.env.blocking, move || partitions.write(work)).await
    }

    /// Calls `step` with the number of each partition. Each is a separate blocking call, so that other work
    /// gets the thread in between.
    async fn pass<S: Send + 'static>(
        &self,
        mut state: S,
        step: impl Fn(&mut Partitions, usize, &mut S) -> Result<(), Failure> + Copy + Send + 'static,
    ) -> Result<S, Failure> {
        let count = self.data.read().count();
        for number in 0..count {
            state = self.run(move |partitions| step(partitions, number, &mut state).map(|()| state)).await?;
        }
        Ok(state)
    }

    /// Changes the state of every pack whose table was read.
    pub async fn update_all(&self, change: impl Fn(ObjectName, &mut Pack) + Send + 'static) -> Result<(), Failure> {
        self.run(move |partitions| partitions.packs.update_all(&partitions.scratch, change)).await
    }

    /// Changes the state of those among these packs that were listed.
    pub async fn update(&self, names: Vec<ObjectName>, change: impl Fn(&mut Pack) + Send + 'static) {
        self.run(move |partitions| {
            for name in &names {
                if let Some(number) = partitions.packs.number(name) {
                    change(&mut partitions.packs.states[number]);
                }
            }
        })
        .await;
    }

    /// The length with which the storage has listed a pack, even if its table cannot be read.
    pub fn listed_len(&self, name: &ObjectName) -> Option<u64> {
        let partitions = self.data.read();
        partitions.packs.number(name).map(|number| partitions.packs.states[number].len.into())
    }

    /// The state of a pack whose table was read.
    pub fn state(&self, name: &ObjectName) -> Option<Pack> {
        let partitions = self.data.read();
        partitions.packs.number(name).map(|number| partitions.packs.states[number]).filter(|pack| !pack.is_absent)
    }

    /// The pack locations that may hold each of these chunks, with damaged packs last.
    pub async fn homes(&self, ids: Vec<ChunkId>) -> Result<BTreeMap<ChunkId, Vec<Home>>, Failure> {
        self.run(move |partitions| ids.into_iter().map(|id| partitions.homes(&id).map(|homes| (id, homes))).collect())
            .await
    }

    /// Plans a batch of at most `packs_max` packs.
    pub async fn plan(&self, repacking: Repacking, packs_max: usize) -> Result<Plan, Failure> {
        let tallies = self.run(|partitions| Tallies::new(&partitions.packs.states, &partitions.client_bytes)).await;
        let count = |partitions: &mut Partitions, number: usize, tallies: &mut Tallies| {
            partitions.chunks(number).map(|chunks| tallies.add(&chunks, &partitions.packs.states))
        };
        let tallies = self.pass(tallies, count).await?;
        Ok(self.run(move |partitions| tallies.plan(&partitions.packs.states, repacking, packs_max)).await)
    }

    /// The packs with these numbers from a plan, in the order of their names.
    pub async fn select(&self, numbers: Vec<u32>, selection: Selection) -> Result<Vec<MarkedPack>, Failure> {
        let find = move |partitions: &mut Partitions| {
            let mut packs = BTreeMap::new();
            for number in numbers {
                if let Some((row, state)) = partitions.packs.get(&partitions.scratch, number as usize)? {
                    packs.insert(number, MarkedPack { row, state, offsets: Vec::new(), has_nodes: false });
                }
            }
            Ok::<_, Failure>(packs)
        };
        let mut packs = self.run(find).await?;
        if selection != Selection::Nothing && !packs.is_empty() {
            packs = self
                .pass(packs, move |partitions, number, packs| select_in(partitions, number, selection, packs))
                .await?;
            for pack in packs.values_mut() {
                pack.offsets.sort_unstable();
            }
        }
        Ok(packs.into_values().collect())
    }

    /// Returns the packs with these names, each with the chunks that `selection` chooses. Packs whose tables were not
    /// read are left out.
    pub async fn select_named(
        &self,
        names: Vec<ObjectName>,
        selection: Selection,
    ) -> Result<BTreeMap<ObjectName, MarkedPack>, Failure> {
        let numbers: Vec<u32> =
            names.iter().filter_map(|name| self.data.read().packs.number(name)).map(|number| number as u32).collect();
        let packs = self.select(numbers, selection).await?;
        let mut packs: BTreeMap<_, _> = packs.into_iter().map(|pack| (pack.row.name, pack)).collect();
        // A number stands for only a part of a name.
        Ok(names.iter().filter_map(|name| packs.remove_entry(name)).collect())
    }
}

/// Adds the selected chunks of one partition to their packs.
fn select_in(
    partitions: &Partitions,
    number: usize,
    selection: Selection,
    packs: &mut BTreeMap<u32, MarkedPack>,
) -> Result<(), Failure> {
    // Few rows belong to these packs, and a bitmap rejects the others much faster than the map.
    let mut bitmap = vec![0_u8; partitions.packs.states.len().div_ceil(8)];
    for pack in packs.keys() {
        bitmap[*pack as usize / 8] |= 1 << (pack % 8);
    }
    let is_selected = |row: &Row| bitmap[row.pack as usize / 8] & (1 << (row.pack % 8)) != 0;
    let mut add = |row: &Row| {
        if let Some(pack) = packs.get_mut(&row.pack) {
            pack.offsets.push(row.offset);
            pack.has_nodes |= row.is_node();
        }
    };
    for copies in partitions.chunks(number)?.needed().filter(|copies| copies.iter().any(is_selected)) {
        if selection == Selection::Useful {
            control::prune::each_useful(copies, &partitions.packs.states, |row, _| add(row));
        } else {
            for row in copies {
                add(row);
            }
        }
    }
    Ok(())
}
