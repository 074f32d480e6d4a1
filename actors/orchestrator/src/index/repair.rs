//! Rebuilds clients' index segments that were lost before publication, from the tables of contents of their leases'
//! packs.

use std::collections::BTreeMap;

use control::index::deferred::IndexWorkItem;
use env::store::StoreError;
use futures_util::{StreamExt as _, stream};
use protocol::{
    codec::DecodeError,
    failure::Failure,
    format::pack::TRAILER_LEN,
    ids::{ClientId, LeaseId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::Suspect,
};
use repo::packs::{PackTable, read_table};

use super::{
    read_retries::{ChoreRound, FailureBudget},
    run_writer::IndexRunWriter,
    store::{DomainStore, IndexLocation, IndexPublisher, retryable_failure},
};
use crate::index::suspect_quota::SuspectQuotas;

/// Packs' tables that are read at the same time: one may have two million rows.
const TABLES_IN_FLIGHT: usize = 3;

/// Reindexes the packs of these leases, or of the first few if they are large. Defers leases with unreadable packs, and
/// marks damaged packs as suspect up to the client's limit.
pub async fn reindex_leases(
    publisher: &IndexPublisher,
    scope: Option<ClientId>,
    lost: Vec<(ClientId, LeaseId)>,
    suspect_quotas: &mut SuspectQuotas,
    round: &mut ChoreRound<'_>,
) -> Result<(), Failure> {
    let prefix = format!("domain/{}/pack", publisher.domain);
    // A lease's packs share no prefix, so list the whole domain once for all leases.
    let listed = publisher.objects.list(&prefix).await.map_err(|error| retryable_failure(&error))?;
    let mut packs: BTreeMap<LeaseId, Vec<(ObjectKey, u32)>> =
        lost.iter().map(|(_, lease)| (*lease, Vec::new())).collect();
    for (path, len) in listed {
        let len = u32::try_from(len).ok().filter(|len| *len as usize <= limits::OBJECT_BYTES_MAX);
        if let (Ok(key), Some(len)) = (path.parse::<ObjectKey>(), len)
            && key.prefix == ObjectPrefix::Pack(publisher.domain)
            && let Some(packs) = packs.get_mut(&key.name.lease)
        {
            packs.push((key, len));
        }
    }
    let mut rows = Vec::new();
    let mut repairs = Vec::new();
    for (client, lease) in lost {
        match index_lease(publisher, scope, packs.remove(&lease).unwrap_or_default()).await {
            Ok((pack_rows, damaged)) => {
                rows.extend(pack_rows);
                let names: Vec<ObjectName> = damaged.iter().map(|suspect| suspect.key.name).collect();
                if suspect_quotas.try_charge(&publisher.original_client(&client), &names) {
                    publisher.mark_suspect(&damaged).await?;
                } else {
                    tracing::error!(%client, %lease, "a client has uploaded too many invalid objects; ignoring them");
                }
            }
            Err(failure) => {
                let has_time_left = round.defer_failed(IndexWorkItem::Lost(client, lease), failure).await?;
                if has_time_left {
                    continue;
                }
                break;
            }
        }
        repairs.push((client, lease));
        round.begin_piece();
        if rows.len() >= limits::SEGMENT_ROWS_MAX {
            break;
        }
    }
    if repairs.is_empty() { Ok(()) } else { publish_repairs(publisher, scope, rows, repairs).await }
}

/// Publishes rows, and records the leases that they repair.
pub(super) async fn publish_repairs(
    publisher: &IndexPublisher,
    scope: Option<ClientId>,
    mut rows: Vec<IndexLocation>,
    repairs: Vec<(ClientId, LeaseId)>,
) -> Result<(), Failure> {
    rows.sort_unstable();
    let mut writer = IndexRunWriter::new(publisher);
    for row in rows {
        writer.push(row).await?;
    }
    let mut publication = publisher.new_publication(scope);
    publication.segments = writer.finish().await?;
    publication.repairs = repairs;
    if publication.segments.is_empty() && publication.repairs.is_empty() {
        Ok(())
    } else {
        publisher.publish(publication).await
    }
}

/// Returns a lease's rows and its damaged packs. Each full segment is published at once, to bound memory.
async fn index_lease(
    publisher: &IndexPublisher,
    scope: Option<ClientId>,
    packs: Vec<(ObjectKey, u32)>,
) -> Result<(Vec<IndexLocation>, Vec<Suspect>), Failure> {
    let mut tables =
        stream::iter(packs).map(|(key, len)| table_locations(publisher, key, len)).buffered(TABLES_IN_FLIGHT);
    let mut rows = Vec::new();
    let mut damaged = Vec::new();
    let mut failure_budget = FailureBudget::new(&publisher.env);
    let mut published = 0;
    while let Some(read) = tables.next().await {
        match failure_budget.tolerate(read)? {
            Some(Ok(pack_rows)) => rows.extend(pack_rows),
            // One more than the client's limit shows that it is exceeded.
            Some(Err(suspect)) if damaged.len() <= limits::UNVERIFIED_SUSPECTS_MAX => damaged.push(suspect),
            Some(Err(_)) | None => {}
        }
        if rows.len() >= limits::SEGMENT_ROWS_MAX {
            published += rows.len().div_ceil(limits::SEGMENT_ROWS_MAX);
            publish_repairs(publisher, scope, std::mem::take(&mut rows), Vec::new()).await?;
        }
        // No honest client stores more under one lease.
        if published > limits::SEGMENTS_PER_COMMIT_MAX {
            break;
        }
    }
    failure_budget.into_result().map(|()| (rows, damaged))
}

/// Handles an undecodable pack table. A sound pack gives `Invalid`: the reply was wrong, or a newer program wrote it.
async fn judge_unreadable_table(
    store: &DomainStore,
    key: ObjectKey,
    error: &DecodeError,
) -> Result<Result<Vec<IndexLocation>, Suspect>, Failure> {
    if store.is_damaged(&key) {
        return Ok(Ok(Vec::new()));
    }
    let Some((suspect, reason)) = store.confirm_damage(key).await? else {
        return Err(Failure::invalid(format!(
            "{key} matches its hash, but its table of contents cannot be read: {error}"
        )));
    };
    tracing::warn!(%key, reason, "cannot read a pack's table of contents");
    Ok(Err(suspect))
}

/// Returns a pack's rows, or damage for the caller to record. A suspect pack has no rows; an unreadable one has none
/// and becomes suspect.
#[env::boxed]
pub async fn table_locations(
    store: &DomainStore,
    key: ObjectKey,
    mut len: u32,
) -> Result<Result<Vec<IndexLocation>, Suspect>, Failure> {
    if len == 0 {
        // A listed length of zero means truncation by a power loss, or a failed `stat` during the listing.
        len = match store.objects.head(&key.to_string()).await {
            Ok(len) => u32::try_from(len).unwrap_or_default(),
            Err(StoreError::NotFound { .. }) => 0,
            Err(error) => return Err(retryable_failure(&error)),
        };
        // An empty range cannot be requested.
        if len == 0 {
            return Ok(Ok(Vec::new()));
        }
    }
    // The error `None` means that the pack is missing or unreadable.
    let read = |range| async move { store.read_range_or_scrub(key, range).await.map_err(Some)?.ok_or(None::<Failure>) };
    // Read only the trailer first, because the data before the table may be unreadable.
    let PackTable { pack, rows, .. } =
        match read_table(&store.index_keys, (key.name, len.into()), TRAILER_LEN as u64, read).await {
            Ok(Ok(table)) => table,
            Ok(Err(error)) => return judge_unreadable_table(store, key, &error).await,
            Err(None) => return Ok(Ok(Vec::new())),
            Err(Some(failure)) => return Err(failure),
        };
    Ok(Ok(rows.into_iter().map(|row| IndexLocation { id: row.id, pack, offset: row.offset, len: row.len }).collect()))
}
