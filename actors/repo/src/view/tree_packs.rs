//! Downloads tree nodes into the run's spool, from many packs at once.
//!
//! A pack is read by ranges until that has cost as much as the whole pack, whose rest is then read. The lookup of one
//! path therefore downloads little, and a walk of everything makes few requests. The table of a whole pack locates its
//! other nodes without the index. All of them are offered to the cache, because one command may make several runs.
//!
//! Invariant: a returned node matches its id. One that is absent or damaged is left to
//! [`TreeReader`](super::trees::TreeReader), which tries the other copies and reports the damage.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use probe::Limit;
use protocol::{
    format::{chunk, index::PackRow, pack},
    ids::ChunkId,
    names::ObjectName,
};

use crate::{
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    index::{ChunkIndex, ChunkLocation},
    packs::{RangeCosts, RangeLimits, join_ranges},
};

/// The cost of one node and of one request, as the bytes that could have been downloaded instead. A pack that has some
/// of the wanted nodes is likely to have more.
const NODE_COST: u64 = 64 << 10;
const REQUEST_COST: u64 = 512 << 10;
/// The further cost of a request for which a reader waits.
const WAIT_COST: u64 = 2 << 20;
const RANGE_LIMITS: RangeLimits = RangeLimits { gap: 64 << 10, len: 4 << 20, plain_len: u64::MAX };
/// Concurrent requests, and their bytes.
const REQUESTS_IN_FLIGHT: usize = 32;
const BYTES_IN_FLIGHT: u64 = 32 << 20;
/// The nodes whose location is remembered, in about 20 MB. Beyond that, all are looked up in the index again.
const LOCATIONS_MAX: usize = 512 << 10;

/// The first bytes of an id, which are enough for a hint.
pub(super) fn short_id(id: &ChunkId) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| id.0[index]))
}

/// The tree packs that one run reads.
pub(super) struct TreePacks {
    context: RepoContext,
    index: Arc<ChunkIndex>,
    state: Mutex<TreePacksState>,
}

#[derive(Default)]
struct TreePacksState {
    /// The pack, offset and length of spooled nodes, by their short ids.
    locations: BTreeMap<u64, (Arc<ObjectName>, u32, u32)>,
    costs: RangeCosts,
    /// Packs for which a request has failed. Another failure may take minutes.
    unreadable_packs: BTreeSet<ObjectName>,
}

/// A node with its position in the batch.
struct LocatedNode {
    position: usize,
    id: ChunkId,
    location: ChunkLocation,
}

struct TreePackRequest {
    pack: PackRow,
    range: Range<u64>,
    nodes: Vec<LocatedNode>,
}

impl TreePacks {
    pub fn new(context: RepoContext, index: Arc<ChunkIndex>) -> Self {
        Self { context, index, state: Mutex::default() }
    }

    /// Returns a node that this run has already downloaded.
    pub fn spooled_node(&self, id: &ChunkId) -> Option<Bytes> {
        let (pack, offset, len) = self.state().locations.get(&short_id(id))?.clone();
        let node = self.index.spool.get(*pack, u64::from(offset)..u64::from(offset) + u64::from(len))?;
        (chunk::id_of(&node) == *id).then_some(node)
    }

    /// Fills the empty entries of `nodes`, which correspond to `ids`. A reader is waiting for the node `awaited`, which
    /// favours downloading its whole pack. Fails only if the storage does not answer.
    #[env::boxed]
    pub async fn fetch_missing(
        &self,
        ids: &[ChunkId],
        nodes: &mut [Option<Bytes>],
        awaited: Option<&ChunkId>,
    ) -> Result<(), RepoError> {
        let absent: Vec<usize> = (0..ids.len()).filter(|index| nodes[*index].is_none()).collect();
        let absent_ids: Vec<ChunkId> = absent.iter().map(|index| ids[*index]).collect();
        let locations = self.index.locate_without_waiting(&absent_ids).await?;
        let mut by_pack: BTreeMap<PackRow, Vec<LocatedNode>> = BTreeMap::new();
        for (position, location) in absent.into_iter().zip(locations) {
            // A node without a location stays empty, and `TreeReader` searches further when it is needed.
            let Some(location) = location else { continue };
            by_pack.entry(location.pack).or_default().push(LocatedNode { position, id: ids[position], location });
        }

        let requests: Vec<_> =
            by_pack.into_iter().flat_map(|(pack, nodes)| self.plan_requests(pack, nodes, awaited)).collect();
        let longest = requests.iter().map(|request| request.range.end - request.range.start).max().unwrap_or(0);
        let in_flight = ((BYTES_IN_FLIGHT / longest.max(1)) as usize).clamp(1, REQUESTS_IN_FLIGHT);
        let mut responses = stream::iter(requests).map(|request| self.download(request)).buffer_unordered(in_flight);
        while let Some(response) = responses.next().await {
            for (position, node) in response? {
                nodes[position] = Some(node);
            }
        }
        Ok(())
    }

    /// Chooses between one request for the whole pack and one for each group of neighbours.
    fn plan_requests(
        &self,
        pack: PackRow,
        mut nodes: Vec<LocatedNode>,
        awaited: Option<&ChunkId>,
    ) -> Vec<TreePackRequest> {
        let mut state = self.state();
        // A request for this pack has already failed, and another failure may take minutes.
        if state.unreadable_packs.contains(&pack.name) {
            return Vec::new();
        }
        let is_awaited = nodes.iter().any(|node| Some(&node.id) == awaited);
        let nodes_cost: u64 = nodes.iter().map(|node| NODE_COST + u64::from(node.location.len)).sum();
        nodes.sort_unstable_by_key(|node| node.location.offset);
        let groups = join_ranges(nodes, RANGE_LIMITS, |node| ((), node.location.offset, node.location.len, 0));

        // Costs are in bytes that could have been downloaded instead, so they compare with the pack's length.
        let cost = nodes_cost + groups.len() as u64 * REQUEST_COST + u64::from(is_awaited) * WAIT_COST;
        if state.costs.add_and_prefer_whole_pack(&pack, cost) {
            return vec![TreePackRequest {
                pack,
                range: 0..pack.len.into(),
                nodes: groups.into_iter().flatten().collect(),
            }];
        }
        let request = |nodes: Vec<LocatedNode>| {
            let range = nodes.first()?.location.range().start..nodes.last()?.location.range().end;
            Some(TreePackRequest { pack, range, nodes })
        };
        groups.into_iter().filter_map(request).collect()
    }

    /// Downloads a range of a tree pack, caches its nodes, and returns the wanted ones that are intact, with their
    /// positions. A missing or damaged pack yields none, so that the caller can try other copies.
    async fn download(&self, request: TreePackRequest) -> Result<Vec<(usize, Bytes)>, RepoError> {
        let TreePackRequest { pack, range, nodes } = request;
        let key = self.context.keys.pack_object(pack.name);
        let whole_pack = 0..u64::from(pack.len);
        // Only a request without a range is checked against the object's name, and sent to a copy if that fails.
        let fetch =
            |range: Range<u64>| self.context.objects.get(&key, Some(range).filter(|range| *range != whole_pack));
        let bytes = match self.index.spool.read(pack.name, range.clone(), fetch).await {
            Ok(bytes) => bytes,
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                if error.kind == RepoErrorKind::Corrupt {
                    // Later backups must not reuse a pack that cannot be read completely.
                    self.context.damaged_objects.add(key);
                }
                self.state().unreadable_packs.insert(pack.name);
                return Ok(Vec::new());
            }
            Err(error) => return Err(error),
        };

        // The table of a whole pack also locates the nodes that were not asked for, which saves later lookups.
        let table =
            if range == whole_pack { pack::decrypt_table(&self.context.keys.secrets.index, &bytes).ok() } else { None };
        let wanted_rows: Vec<_> = nodes
            .iter()
            .map(|node| pack::PackedChunk { id: node.id, offset: node.location.offset, len: node.location.len })
            .collect();
        let rows = table.as_ref().map_or(&wanted_rows, |(rows, _)| rows);
        self.remember_locations(pack.name, rows);

        let intact_bytes = |row: &pack::PackedChunk| {
            let start = (u64::from(row.offset) - range.start) as usize;
            bytes.get(start..start + row.len as usize).filter(|node| chunk::id_of(node) == row.id)
        };
        for row in rows {
            if let Some(node) = intact_bytes(row) {
                self.context.cache.insert_node(row.id.0, node);
            }
        }
        // Copies, so that a node does not keep a whole pack alive.
        let copies = wanted_rows.iter().map(|row| intact_bytes(row).map(Bytes::copy_from_slice));
        Ok(nodes.iter().zip(copies).filter_map(|(node, copy)| Some((node.position, copy?))).collect())
    }

    fn remember_locations(&self, pack: ObjectName, rows: &[pack::PackedChunk]) {
        let pack = Arc::new(pack);
        let locations = &mut self.state().locations;
        if locations.len() >= probe::limit(Limit::RememberedNodes, LOCATIONS_MAX) {
            locations.clear();
        }
        locations.extend(rows.iter().map(|row| (short_id(&row.id), (pack.clone(), row.offset, row.len))));
    }

    fn state(&self) -> MutexGuard<'_, TreePacksState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
