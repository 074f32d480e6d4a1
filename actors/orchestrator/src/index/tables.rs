//! Reads the tables of contents of packs.

use env::store::StoreError;
use protocol::{
    failure::Failure,
    format::{
        index::PackRow,
        pack::{self, Row},
    },
    replicated::Suspect,
};

use super::store::{DomainStore, unanswered};

/// The result of reading a pack's table.
pub enum Table {
    /// These are its chunks, by their offset.
    Rows(Vec<Row>),
    /// The pack is missing, damaged or false: this node has seen it.
    Bad { suspect: Suspect, reason: String },
    /// The pack was already suspect.
    Suspect,
    /// The pack is sound, but it is not what the segment says of it.
    Other,
}

/// Reads a pack's table at the position that a segment gives. If that fails, the pack is scrubbed, to distinguish a
/// damaged pack from a segment that describes it incorrectly.
pub async fn table(store: &DomainStore, pack: &PackRow) -> Result<Table, Failure> {
    let len = u64::from(pack.len);
    let tail = match store.objects.get_range(&store.pack(pack.name).to_string(), pack.tail_range()).await {
        Ok(tail) => tail,
        // Some storages refuse a range that begins behind the end.
        Err(StoreError::NotFound { .. } | StoreError::Refused { .. } | StoreError::Invalid { .. }) => {
            bytes::Bytes::new()
        }
        // Report a permanently unreadable pack as bad.
        Err(error) => {
            return match store.judge(store.pack(pack.name)).await? {
                Some((suspect, reason)) => Ok(Table::Bad { suspect, reason }),
                None => Err(unanswered(&error)),
            };
        }
    };
    if let Ok(rows) = pack::open_tail(&store.index, &tail, len, &pack.tail) {
        return Ok(Table::Rows(rows));
    }
    if let Some((suspect, reason)) = store.judge(store.pack(pack.name)).await? {
        return Ok(Table::Bad { suspect, reason });
    }
    // The first read may have been corrupted in transit.
    let tail = store.objects.get_range(&store.pack(pack.name).to_string(), pack.tail_range()).await;
    let tail = match tail {
        // If it has no such range, it is shorter than the segment says.
        Err(error @ (StoreError::Refused { .. } | StoreError::Invalid { .. })) => {
            match store.objects.head(&store.pack(pack.name).to_string()).await {
                Ok(stored_len) if stored_len != len => bytes::Bytes::new(),
                _ => return Err(unanswered(&error)),
            }
        }
        tail => tail.map_err(|error| unanswered(&error))?,
    };
    Ok(pack::open_tail(&store.index, &tail, len, &pack.tail).map_or(Table::Other, Table::Rows))
}
