//! Stores a pack that an orchestrator has filled with the chunks of other packs.

use bytes::Bytes;
use env::store::StoreError;
use protocol::{
    failure::Failure,
    format::{
        index::PackRow,
        keys::IndexKeys,
        pack::{self, PackWriter},
    },
    ids::{LeaseId, Sha256},
    names::ObjectName,
};

use super::store::{DomainStore, IndexLocation, retryable_failure, with_retries};

/// Stores a pack under `claim`, with its table encrypted by the index key with the number `key_number`. Returns the
/// pack and its rows, which the caller must publish, or None if the storage is full.
pub async fn store_pack(
    store: &DomainStore,
    claim: LeaseId,
    writer: PackWriter,
    key_number: u32,
) -> Result<Option<(PackRow, Vec<IndexLocation>)>, Failure> {
    let index = IndexKeys::from_keys(vec![store.index_keys.get("pack", key_number)?.clone()]);
    let index = index.ok_or_else(|| Failure::internal("a pack has no index key"))?;
    let finish = move || {
        let pack = writer.finish(&index);
        (Sha256::of(&pack.bytes), pack)
    };
    let (hash, pack::Pack { bytes, rows, tail }) = store.run_blocking(finish).await;
    let pack = PackRow { name: ObjectName { lease: claim, hash }, len: bytes.len() as u32, tail };

    let path = store.pack_key(pack.name).to_string();
    let bytes = Bytes::from(bytes);
    let put = || async {
        match store.objects.put_hashed(&path, bytes.clone(), &hash).await {
            Ok(()) | Err(StoreError::Exists { .. }) => Ok(true),
            Err(StoreError::Full { .. }) => Ok(false),
            Err(error) => Err(retryable_failure(&error)),
        }
    };
    let is_stored = with_retries(&store.env, put).await?;

    let rows = rows.into_iter().map(|row| IndexLocation { id: row.id, pack, offset: row.offset, len: row.len });
    Ok(is_stored.then(|| (pack, rows.collect())))
}
