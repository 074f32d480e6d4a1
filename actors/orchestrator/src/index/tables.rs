//! Reads the tables of contents of packs.

use env::store::StoreError;
use protocol::{
    failure::Failure,
    format::{
        index::PackRow,
        pack::{self, PackedChunk},
    },
    replicated::Suspect,
};

use super::store::{DomainStore, retryable_failure};

/// The result of reading a pack's table.
pub enum TableRead {
    /// These are its chunks, by their offset.
    Rows(Vec<PackedChunk>),
    /// The pack is missing, damaged or false: this node has seen it.
    Bad { suspect: Suspect, reason: String },
    /// The pack was already suspect.
    AlreadySuspect,
    /// The pack is sound, but it is not what the segment says of it.
    Misdescribed,
}

/// Reads a pack's table at the position that a segment gives. If that fails, the pack is scrubbed, to distinguish a
/// damaged pack from a segment that describes it incorrectly.
pub async fn read_pack_table(store: &DomainStore, pack: &PackRow) -> Result<TableRead, Failure> {
    let len = u64::from(pack.len);
    let tail = match store.objects.get_range(&store.pack_key(pack.name).to_string(), pack.tail_range()).await {
        Ok(tail) => tail,
        // Some storages refuse a range that begins behind the end.
        Err(StoreError::NotFound { .. } | StoreError::Refused { .. } | StoreError::Invalid { .. }) => {
            bytes::Bytes::new()
        }
        // Report a permanently unreadable pack as bad.
        Err(error) => {
            return match store.confirm_damage(store.pack_key(pack.name)).await? {
                Some((suspect, reason)) => Ok(TableRead::Bad { suspect, reason }),
                None => Err(retryable_failure(&error)),
            };
        }
    };
    if let Ok(rows) = pack::decrypt_tail(&store.index_keys, &tail, len, &pack.tail) {
        return Ok(TableRead::Rows(rows));
    }
    if let Some((suspect, reason)) = store.confirm_damage(store.pack_key(pack.name)).await? {
        return Ok(TableRead::Bad { suspect, reason });
    }
    // The first read may have been corrupted in transit.
    let tail = store.objects.get_range(&store.pack_key(pack.name).to_string(), pack.tail_range()).await;
    let tail = match tail {
        // If it has no such range, it is shorter than the segment says.
        Err(error @ (StoreError::Refused { .. } | StoreError::Invalid { .. })) => {
            match store.objects.head(&store.pack_key(pack.name).to_string()).await {
                Ok(stored_len) if stored_len != len => bytes::Bytes::new(),
                _ => return Err(retryable_failure(&error)),
            }
        }
        tail => tail.map_err(|error| retryable_failure(&error))?,
    };
    Ok(pack::decrypt_tail(&store.index_keys, &tail, len, &pack.tail).map_or(TableRead::Misdescribed, TableRead::Rows))
}
