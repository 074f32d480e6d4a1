//! Validates and publishes clients' own index segments.
//!
//! A client's own segment is one that it wrote during a backup, and that no orchestrator has validated yet.

use std::collections::BTreeMap;

use control::index::deferred::IndexWorkItem;
use futures_util::{StreamExt as _, stream};
use protocol::{
    codec::DecodeError,
    failure::{Code, Failure},
    format::{index::PackRow, keys::IndexKeys, pack},
    ids::ClientId,
    limits,
    names::ObjectName,
    replicated::Suspect,
};

use super::{
    heads::SegmentHeads,
    publications::{self, ValidatedRows},
    read_ahead::{OwnSegment, PrefetchedTables, read_ahead},
    read_retries::{ChoreRound, FailureBudget},
    store::{DomainStore, IndexLocation, IndexPublisher, ObjectRead, READS_IN_FLIGHT, WholeSegment},
    tables::{TableRead, read_pack_table},
};
use crate::index::suspect_quota::SuspectQuotas;

/// The number of misdescribed packs tolerated before a whole segment is rejected. An honest client has none.
const MISDESCRIBED_PACKS_MAX: usize = 2;

/// The result of validating a client's segment.
enum SegmentValidation {
    /// These of its rows are true, or name packs that are lost.
    Valid(Vec<IndexLocation>),
    /// It is missing or damaged.
    Damaged(Suspect),
    /// It is permanently invalid.
    Invalid,
    /// It was written by a newer program.
    TooNew,
}

/// Replaces these segments with their valid rows. Defers those that are unreadable, too new for this program, or name
/// too many missing packs. If `is_private`, only a segment's owner may use its rows.
pub async fn publish(
    publisher: &IndexPublisher,
    is_private: bool,
    own_segments: Vec<(ClientId, ObjectName)>,
    suspect_quotas: &mut SuspectQuotas,
    round: &mut ChoreRound<'_>,
    heads: &SegmentHeads,
) -> Result<(), Failure> {
    let mut by_scope: BTreeMap<Option<ClientId>, ValidatedRows> = BTreeMap::new();
    let mut rows_total = 0;
    let mut lost = BTreeMap::new();
    let mut pieces_with_losses = Vec::new();
    let reads =
        own_segments.into_iter().map(|(client, name)| async move { (client, name, read_ahead(publisher, name).await) });
    let mut reads = stream::iter(reads).buffered(READS_IN_FLIGHT);
    while let Some((client, name, prefetched)) = reads.next().await {
        round.begin_piece();
        let piece = IndexWorkItem::Own(client, name);
        let mut newly_lost = BTreeMap::new();
        let read = validate_segment(publisher, &client, name, prefetched, &mut newly_lost).await;
        if let Ok(SegmentValidation::Damaged(suspect)) = read {
            newly_lost.insert(name, suspect);
        }
        let lost_names: Vec<ObjectName> = newly_lost.keys().copied().collect();
        let is_within_quota = suspect_quotas.try_charge(&publisher.original_client(&client), &lost_names);
        if !is_within_quota {
            let key = publisher.segment_key(name);
            tracing::error!(
                %key,
                %client,
                "a client has committed too many objects that are not in the storage; skipping its index segment"
            );
            round.deferred.defer_forever(piece);
            continue;
        }
        if !newly_lost.is_empty() {
            pieces_with_losses.push(piece);
        }
        lost.extend(newly_lost);
        let rows = match read {
            Ok(SegmentValidation::Valid(rows)) => rows,
            Ok(SegmentValidation::Damaged(_)) => continue,
            // Publishing it without rows takes it off the list of waiting segments.
            Ok(SegmentValidation::Invalid) => Vec::new(),
            Ok(SegmentValidation::TooNew) => {
                round.deferred.defer_forever(piece);
                continue;
            }
            Err(failure) => {
                let has_time_left = round.defer_failed(piece, failure).await?;
                if has_time_left {
                    continue;
                }
                break;
            }
        };
        rows_total += rows.len();
        let validated = by_scope.entry(is_private.then_some(client)).or_default();
        validated.rows.extend(rows);
        validated.covers_own.push((client, name));
        if rows_total >= limits::SEGMENT_ROWS_MAX {
            break;
        }
    }
    drop(reads);
    // Mark lost packs as suspect first, so that no view has their rows without the mark.
    match publisher.mark_suspect(&lost.into_values().collect::<Vec<_>>()).await {
        // The suspect set is full. Segments without lost packs are published in the next round.
        Err(failure) if failure.code == Code::Invalid && !pieces_with_losses.is_empty() => {
            for piece in pieces_with_losses {
                round.defer_failed(piece, failure.clone()).await?;
            }
            return Ok(());
        }
        done => done?,
    }
    publications::publish(publisher, by_scope, heads).await
}

/// Reads one segment unless it was read `prefetched`, and compares it with its packs' tables. Packs that turn out to be
/// lost are added to `lost`.
async fn validate_segment(
    store: &DomainStore,
    client: &ClientId,
    name: ObjectName,
    prefetched: Option<OwnSegment>,
    lost: &mut BTreeMap<ObjectName, Suspect>,
) -> Result<SegmentValidation, Failure> {
    let key = store.segment_key(name);
    let opened = match prefetched {
        Some(prefetched) => Ok(prefetched),
        None => match store.read_verified(key).await? {
            ObjectRead::Sound(bytes) => {
                let index = store.index_keys.clone();
                store.run_blocking(move || decode_segment(bytes, &index)).await
            }
            ObjectRead::Bad { suspect, reason } => {
                tracing::warn!(%key, reason, "an index segment is suspect; rebuilding it from its packs");
                return Ok(SegmentValidation::Damaged(suspect));
            }
        },
    };
    let OwnSegment { whole, mut rows, tables } = match opened {
        Ok(opened) => opened,
        // This orchestrator may not have heard of a rotation yet.
        Err(error @ DecodeError::MissingKey { .. }) => return Err(Failure::invalid(format!("{key}: {error}"))),
        Err(error) if error.is_reader_limitation() => {
            tracing::warn!(%key, %error, "this version of nuthatch cannot read an index segment");
            return Ok(SegmentValidation::TooNew);
        }
        Err(error) => return Ok(reject_segment(&key, client, &error.to_string())),
    };
    let scope = whole.segment.scope();
    if !store.commit_keys(client).contains(whole.segment.author()) {
        return Ok(reject_segment(&key, client, "it is not signed by this client's key"));
    }
    if scope.repository != store.repository || scope.domain != store.domain {
        return Ok(reject_segment(&key, client, "it was written for another repository or domain"));
    }
    let sources = store.pack_sources(client, &name);
    let before = rows.len();
    rows.retain(|row| sources.contains(row.pack.name.lease));
    if rows.len() < before {
        let count = before - rows.len();
        tracing::error!(
            %key,
            %client,
            count,
            "a client's index segment names packs of other leases; ignoring those rows"
        );
    }
    match retain_matching_rows(store, client, rows, tables, lost).await? {
        Some(rows) => Ok(SegmentValidation::Valid(rows)),
        None => Ok(reject_segment(&key, client, "it describes too many packs incorrectly")),
    }
}

fn decode_segment(bytes: bytes::Bytes, index: &IndexKeys) -> Result<OwnSegment, DecodeError> {
    let whole = WholeSegment::open(bytes, index)?;
    let rows = whole.all_locations()?;
    Ok(OwnSegment { whole, rows, tables: PrefetchedTables::new() })
}

/// Logs an invalid segment and its author.
fn reject_segment(key: &protocol::names::ObjectKey, client: &ClientId, reason: &str) -> SegmentValidation {
    tracing::error!(%key, %client, reason, "a client committed an invalid index segment; ignoring it");
    SegmentValidation::Invalid
}

/// Returns the rows that match their packs' tables, and those of lost packs. Returns None after too many mismatches,
/// since each costs a read of the whole pack.
async fn retain_matching_rows(
    store: &DomainStore,
    client: &ClientId,
    rows: Vec<IndexLocation>,
    mut prefetched: PrefetchedTables,
    lost: &mut BTreeMap<ObjectName, Suspect>,
) -> Result<Option<Vec<IndexLocation>>, Failure> {
    let mut by_pack: BTreeMap<PackRow, Vec<IndexLocation>> = BTreeMap::new();
    for row in rows {
        by_pack.entry(row.pack).or_default().push(row);
    }
    let suspect_keys = store.suspect_keys();
    let mut tables = stream::iter(by_pack)
        .map(|(pack, rows)| {
            let is_suspect = suspect_keys.contains(&store.pack_key(pack.name));
            let prefetched = prefetched.remove(&pack);
            async move {
                // Keep a suspect pack's rows: readers still try it, and it may return.
                let table = match prefetched {
                    _ if is_suspect => TableRead::AlreadySuspect,
                    Some(table) => TableRead::Rows(table),
                    None => read_pack_table(store, &pack).await?,
                };
                Ok::<_, Failure>((pack, rows, table))
            }
        })
        .buffered(READS_IN_FLIGHT);
    let mut matching_rows = Vec::new();
    let mut misdescribed_packs = 0;
    let mut failure_budget = FailureBudget::new(&store.env);
    while let Some(read) = tables.next().await {
        let Some((pack, mut rows, table)) = failure_budget.tolerate(read)? else { continue };
        let key = store.pack_key(pack.name);
        match table {
            TableRead::Rows(table) => {
                let before = rows.len();
                rows.retain(|row| is_in_table(row, &table));
                if rows.len() < before {
                    let count = before - rows.len();
                    tracing::error!(
                        %key,
                        %client,
                        count,
                        "a client's index segment lists chunks that are not in its pack; ignoring them"
                    );
                }
            }
            TableRead::AlreadySuspect => {}
            TableRead::Bad { suspect, reason } => {
                tracing::warn!(%key, %client, reason, "a pack is suspect");
                lost.insert(pack.name, suspect);
                // The client's limit of suspect objects is exceeded, so skip the rest.
                if lost.len() > limits::UNVERIFIED_SUSPECTS_MAX {
                    return Ok(Some(Vec::new()));
                }
            }
            TableRead::Misdescribed => {
                tracing::error!(
                    %key,
                    %client,
                    "a client's index segment describes a pack incorrectly; ignoring its rows"
                );
                rows.clear();
                misdescribed_packs += 1;
                if misdescribed_packs > MISDESCRIBED_PACKS_MAX {
                    return Ok(None);
                }
            }
        }
        matching_rows.extend(rows);
    }
    failure_budget.into_result().map(|()| Some(matching_rows))
}

/// Whether a pack's table, sorted by offset, has this chunk at the row's offset and with its length.
fn is_in_table(row: &IndexLocation, table: &[pack::PackedChunk]) -> bool {
    let wanted = pack::PackedChunk { id: row.id, offset: row.offset, len: row.len };
    table.binary_search_by_key(&row.offset, |row| row.offset).is_ok_and(|at| table[at] == wanted)
}
