//! Ranged reads of packs, for clients and orchestrators: finding a table of contents, and joining nearby chunks.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use protocol::{
    codec::DecodeError,
    format::{
        index::PackRow,
        keys::IndexKeys,
        pack::{self, DecodedPackEnd},
    },
    limits,
    names::ObjectName,
};

/// A pack's table of contents.
pub struct PackTable {
    /// The pack.
    pub pack: PackRow,
    /// The number of the key that encrypts the table.
    pub key_number: u32,
    /// Its chunks.
    pub rows: Vec<pack::PackedChunk>,
}

/// Reads a table that no index locates: first the pack's last `first_len` bytes, then the whole tail if it is longer.
/// The outer error comes from `read`.
pub async fn read_table<E, F: Future<Output = Result<Bytes, E>>>(
    index: &IndexKeys,
    (name, len): (ObjectName, u64),
    first_len: u64,
    read: impl Fn(Range<u64>) -> F,
) -> Result<Result<PackTable, DecodeError>, E> {
    let mut tail_bytes = read(len.saturating_sub(first_len)..len).await?;
    let mut decoded = pack::decrypt_end(index, &tail_bytes, len);
    if let Ok(DecodedPackEnd::NeedsBytes(tail_len)) = decoded {
        tail_bytes = read(len.saturating_sub(tail_len.into())..len).await?;
        decoded = pack::decrypt_end(index, &tail_bytes, len);
    }
    // A pack whose table decodes has a key number, and its length fits into 32 bits.
    let key_number = pack::key_number(&tail_bytes).unwrap_or_default();
    let len = len as u32;
    Ok(decoded.and_then(DecodedPackEnd::into_table).map(|(rows, tail)| PackTable {
        pack: PackRow { name, len, tail },
        key_number,
        rows,
    }))
}

/// The limits of one request, in bytes.
pub struct RangeLimits {
    /// The largest gap between two chunks.
    pub gap: u32,
    /// The longest range, unless a single chunk is longer.
    pub len: u32,
    /// The most plaintext.
    pub plain_len: u64,
}

impl RangeLimits {
    /// The limits for orchestrators, which keep no plaintext.
    pub const ORCHESTRATOR: Self = Self { gap: 64 << 10, len: 8 << 20, plain_len: u64::MAX };
}

/// Groups chunks, sorted by pack and offset, so that one request can read each group. No group is empty. `locate`
/// returns a chunk's pack, offset, stored length and plaintext length.
pub fn join_ranges<T, P: PartialEq>(
    chunks: Vec<T>,
    limits: RangeLimits,
    locate: impl Fn(&T) -> (P, u32, u32, u32),
) -> Vec<Vec<T>> {
    let mut groups: Vec<Vec<T>> = Vec::new();
    let mut last_pack = None;
    let mut group_start = 0;
    let mut last_end = 0_u32;
    let mut plain_total = 0;
    for chunk in chunks {
        let (pack, offset, len, plain_len) = locate(&chunk);
        let end = offset.saturating_add(len);
        plain_total += u64::from(plain_len);
        let fits_last_group = last_pack.as_ref() == Some(&pack)
            && (group_start..=last_end.saturating_add(limits.gap)).contains(&offset)
            && end - group_start <= limits.len
            && plain_total <= limits.plain_len;
        match groups.last_mut() {
            Some(group) if fits_last_group => group.push(chunk),
            _ => {
                groups.push(vec![chunk]);
                group_start = offset;
                plain_total = u64::from(plain_len);
            }
        }
        last_pack = Some(pack);
        last_end = end;
    }
    groups
}

/// Decides when the ranges that a run reads of a tree pack have cost as much as the whole pack would.
#[derive(Default)]
pub struct RangeCosts(BTreeMap<ObjectName, u64>);

impl RangeCosts {
    /// A longer pack has file data too, and is never read whole for its nodes.
    const PACK_BYTES_MAX: u64 = 2 * limits::TREE_PACK_BYTES_TARGET as u64;
    /// The packs that are remembered, in about 6 MB. Beyond that, all are forgotten.
    const PACKS_MAX: usize = 64 << 10;

    /// Adds the cost of a read, in bytes, and returns whether to read the whole pack instead. That happens only once,
    /// so that a spool without a disk does not download a pack again for each of its nodes.
    pub fn add_and_prefer_whole_pack(&mut self, pack: &PackRow, cost: u64) -> bool {
        if self.0.len() >= Self::PACKS_MAX {
            self.0.clear();
        }
        let len = u64::from(pack.len);
        let total = self.0.entry(pack.name).or_default();
        let was_below = *total < len;
        *total = total.saturating_add(cost);
        was_below && *total >= len && len <= Self::PACK_BYTES_MAX
    }
}
