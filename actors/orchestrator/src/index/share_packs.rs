//! Shares packs in a domain of untrusting members (`--strangers`). When a second member names a chunk, every chunk in
//! the first member's pack is hashed against its id, and then all members may reuse the pack.
//!
//! Invariant: every chunk published to all members was read and hashed here. A pack whose content contradicts its table
//! is marked as suspect, and its author is reported.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    codec::DecodeError,
    failure::Failure,
    format::{index::PackRow, pack},
    ids::{ChunkId, ClientId},
    names::ObjectName,
    replicated::Suspect,
};

use super::{
    heads::SegmentHeads,
    lookup::find_chunks,
    read_retries::FailureBudget,
    run_writer::IndexRunWriter,
    store::{DomainStore, IndexLocation, IndexPublisher, ObjectRead},
};

/// Packs after which what was read is published: a gigabyte that need not be read
/// again when this leader dies.
const PACKS_PER_PUBLICATION: usize = 64;

/// Shares other members' packs that share chunks with this client's sorted rows. `heads` may be old, because
/// they only select the packs that are then read and hashed.
pub async fn share_packs(
    publisher: &IndexPublisher,
    client: ClientId,
    rows: &[IndexLocation],
    heads: &SegmentHeads,
) -> Result<(), Failure> {
    let mut ids: Vec<ChunkId> = rows.iter().map(|row| row.id).collect();
    ids.dedup();
    let common = match locations_in_common(publisher, client, ids, heads).await {
        Ok(common) => common,
        Err(failure) => {
            tracing::warn!(%failure, "cannot search for chunks that members have in common");
            return Ok(());
        }
    };
    let suspect_keys = publisher.suspect_keys();
    let mut packs: BTreeMap<ObjectName, PackRow> =
        common.into_iter().map(|location| (location.pack.name, location.pack)).collect();
    packs.retain(|name, _| !suspect_keys.contains(&publisher.pack_key(*name)));
    let packs: Vec<PackRow> = packs.into_values().collect();
    let mut failure_budget = FailureBudget::new(&publisher.env);
    for batch in packs.chunks(PACKS_PER_PUBLICATION) {
        if !verify_and_publish(publisher, batch, &mut failure_budget).await? {
            break;
        }
    }
    Ok(())
}

/// The locations of these chunks in other members' packs, except for chunks that are already shared.
async fn locations_in_common(
    publisher: &IndexPublisher,
    client: ClientId,
    mut ids: Vec<ChunkId>,
    heads: &SegmentHeads,
) -> Result<Vec<IndexLocation>, Failure> {
    let (shared, _) = find_chunks(publisher, publisher.published_segments(Option::is_none), &ids, heads).await?;
    // Ignore suspect copies, so that a surviving copy is shared.
    let suspect_keys = publisher.suspect_keys();
    let is_sound = |location: &IndexLocation| !suspect_keys.contains(&publisher.pack_key(location.pack.name));
    let shared: BTreeSet<ChunkId> = shared.into_iter().filter(is_sound).map(|location| location.id).collect();
    ids.retain(|id| !shared.contains(id));
    let others = publisher.published_segments(|scope| scope.is_some_and(|scope| scope != client));
    find_chunks(publisher, others, &ids, heads).await.map(|(locations, _)| locations)
}

/// Publishes these packs' chunks, and returns whether to continue. An unreadable pack stays private until another
/// member names its chunks.
async fn verify_and_publish(
    publisher: &IndexPublisher,
    packs: &[PackRow],
    failure_budget: &mut FailureBudget<'_>,
) -> Result<bool, Failure> {
    let mut rows = Vec::new();
    let mut bad = Vec::new();
    let mut should_continue = true;
    for pack in packs {
        let read = match failure_budget.tolerate(verified_locations(publisher, pack.name).await) {
            Ok(None) => continue,
            Ok(Some(read)) => read,
            Err(failure) => {
                tracing::warn!(
                    %failure,
                    "cannot verify a pack with chunks that two members have in common; they are not deduplicated yet"
                );
                should_continue = false;
                break;
            }
        };
        match read {
            Ok(more) => rows.extend(more),
            Err((suspect, reason)) => {
                let key = suspect.key;
                tracing::error!(
                    %key,
                    lease = %pack.name.lease,
                    reason,
                    "a pack uploaded under this lease is missing or invalid; marking it as suspect"
                );
                bad.push(suspect);
            }
        }
    }
    publisher.mark_suspect(&bad).await?;
    rows.sort_unstable();
    let mut writer = IndexRunWriter::new(publisher);
    for row in rows {
        writer.push(row).await?;
    }
    let mut publication = publisher.new_publication(None);
    publication.segments = writer.finish().await?;
    if !publication.segments.is_empty() {
        publisher.publish(publication).await?;
    }
    Ok(should_continue)
}

/// Reads a whole pack, and hashes each chunk. Returns their locations, or the suspect and the reason if the pack is
/// missing, damaged or contradicts its table.
pub async fn verified_locations(
    store: &DomainStore,
    name: ObjectName,
) -> Result<Result<Vec<IndexLocation>, (Suspect, String)>, Failure> {
    let bytes = match store.read_verified(store.pack_key(name)).await? {
        ObjectRead::Sound(bytes) => bytes,
        ObjectRead::Bad { suspect, reason } => return Ok(Err((suspect, reason))),
    };
    let index = store.index_keys.clone();
    let check = move || {
        let (rows, tail) = pack::decrypt_table(&index, &bytes)?;
        let pack = PackRow { name, len: bytes.len() as u32, tail };
        let location = |row: pack::PackedChunk| {
            let encrypted = bytes.get(row.offset as usize..row.offset as usize + row.len as usize).unwrap_or_default();
            if *blake3::hash(encrypted).as_bytes() == row.id.0 {
                Ok(IndexLocation { id: row.id, pack, offset: row.offset, len: row.len })
            } else {
                Err(format!("chunk {} is not at the offset given in the table of contents", row.id))
            }
        };
        Ok(rows.into_iter().map(location).collect())
    };
    let key = store.pack_key(name);
    let bad = |reason| (Suspect { key, is_missing: false }, reason);
    let checked: Result<Result<Vec<IndexLocation>, String>, DecodeError> = store.run_blocking(check).await;
    match checked {
        Ok(checked) => Ok(checked.map_err(bad)),
        Err(error) if error.is_reader_limitation() => Err(Failure::invalid(format!("{key} cannot be read: {error}"))),
        Err(error) => Ok(Err(bad(error.to_string()))),
    }
}
