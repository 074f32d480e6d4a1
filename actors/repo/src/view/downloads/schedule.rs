//! Turns the chunks that a sequence of batches needs into few requests, in the order in which they are first needed.
//!
//! A response stays in memory for the batches that follow closely. Chunks that are needed later go to a spool.
//!
//! Invariant: the responses that one batch takes from memory lie within `IN_MEMORY_SPAN_BYTES` of the newest one that
//! it needs. That much credit therefore always lets the next batch proceed.

use std::{collections::BTreeMap, ops::Range};

use probe::Limit;
use protocol::names::ObjectName;

use crate::{
    index::ChunkLocation,
    packs::{RangeLimits, join_ranges},
};

/// The longest range. A full pack takes two requests, because one would need half as much memory again for the same rate.
pub const RANGE_BYTES_MAX: usize = 9 << 20;
/// The responses to ranges of at least this length take turns in the same buffers, so each counts as the longest.
const LONG_RANGE_BYTES: usize = 4 << 20;
/// The largest gap that is downloaded to save a request.
const GAP_BYTES_MAX: u32 = 512 << 10;
/// A response is kept in memory until this much memory has been requested since it began.
pub const IN_MEMORY_SPAN_BYTES: usize = 3 * RANGE_BYTES_MAX;

/// One range of a pack.
pub struct PackRangeRequest {
    pub pack: ObjectName,
    pub range: Range<u64>,
    /// The chunks in it that go to the spool.
    pub spooled_ranges: Vec<Range<u64>>,
}

impl PackRangeRequest {
    pub fn len(&self) -> usize {
        (self.range.end - self.range.start) as usize
    }

    /// The memory that its response takes.
    pub fn memory_bytes(&self) -> usize {
        if self.len() >= LONG_RANGE_BYTES { self.len().max(RANGE_BYTES_MAX) } else { self.len() }
    }
}

/// The way in which a chunk reaches a batch.
#[derive(Clone)]
pub struct ChunkRoute {
    /// The position of the request that brings it.
    pub request: usize,
    /// Its bytes in the pack.
    pub range: Range<u64>,
    pub is_spooled: bool,
}

/// One reference to a chunk.
struct ChunkUse<'a> {
    position: usize,
    batch: usize,
    location: &'a ChunkLocation,
}

/// Plans for chunks that are given in order, each with the number of its batch. Returns the requests, and a route for
/// each chunk that has a location.
pub fn plan_requests(
    batch_numbers: &[usize],
    locations: &[Option<ChunkLocation>],
) -> (Vec<PackRangeRequest>, Vec<Option<ChunkRoute>>) {
    let located = locations.iter().enumerate().filter_map(|(position, location)| Some((position, location.as_ref()?)));
    let mut uses: Vec<_> =
        located.map(|(position, location)| ChunkUse { position, batch: batch_numbers[position], location }).collect();
    uses.sort_unstable_by_key(|chunk| (chunk.location.pack.name, chunk.location.offset));
    let limits = RangeLimits { gap: GAP_BYTES_MAX, len: RANGE_BYTES_MAX as u32, plain_len: u64::MAX };
    let mut groups =
        join_ranges(uses, limits, |chunk| (chunk.location.pack.name, chunk.location.offset, chunk.location.len, 0));
    // Request the ranges in the order in which they are first needed.
    groups.sort_by_cached_key(|group| group.iter().map(|chunk| chunk.position).min());

    // This maps each batch that needs new requests to the total bytes requested by the time it has all its chunks.
    let mut requested_by_batch = BTreeMap::new();
    let mut requests = Vec::new();
    let mut total_bytes = 0;
    for group in &groups {
        let first = group[0].location;
        let end = group.iter().map(|chunk| chunk.location.range().end).fold(0, u64::max);
        let request =
            PackRangeRequest { pack: first.pack.name, range: first.range().start..end, spooled_ranges: Vec::new() };
        total_bytes += request.memory_bytes() as u64;
        requested_by_batch.insert(group.iter().map(|chunk| chunk.batch).fold(usize::MAX, usize::min), total_bytes);
        requests.push(request);
    }

    let mut routes = vec![None; locations.len()];
    let mut requested_before = 0;
    for (request_number, (group, request)) in groups.iter().zip(&mut requests).enumerate() {
        for ChunkUse { position, batch, location } in group {
            let requested = requested_by_batch.range(..=batch).next_back().map_or(total_bytes, |(_, bytes)| *bytes);
            // A chunk that is needed long after its response arrives goes to the spool, to free the memory.
            let is_spooled =
                requested - requested_before > probe::limit(Limit::SpoolBytes, IN_MEMORY_SPAN_BYTES) as u64;
            if is_spooled {
                add_range(&mut request.spooled_ranges, location.range());
            }
            routes[*position] = Some(ChunkRoute { request: request_number, range: location.range(), is_spooled });
        }
        requested_before += request.memory_bytes() as u64;
    }
    (requests, routes)
}

/// Appends to sorted ranges, and joins those that touch.
fn add_range(ranges: &mut Vec<Range<u64>>, range: Range<u64>) {
    match ranges.last_mut() {
        Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
        _ => ranges.push(range),
    }
}
