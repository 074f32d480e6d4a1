//! Rebuilds clients' index segments that were lost before publication, from the tables of contents of their leases'
//! packs.

use std::collections::BTreeMap;

use control::index::deferred::Piece;
use env::store::StoreError;
use futures_util::{StreamExt as _, stream};
use protocol::{
    codec::DecodeError,
    failure::Failure,
    format::{
        index::PackRow,
        pack::{self, End, TRAILER_LEN},
    },
    ids::{ClientId, LeaseId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::Suspect,
};

use super::{
    read_retries::{Attempts, Round},
    run_writer::RunWriter,
    store::{DomainStore, Location, Publisher, unanswered},
};
use crate::damage::client_reports::Charged;

/// Packs' tables that are read at the same time: one may have two million rows.
const TABLES_IN_FLIGHT: usize = 3;

/// Indexes the packs of these leases again, or of the first of them, if they hold much. Those are left
/// aside of which some packs cannot be read now. What is damaged is in doubt, as far as its client is believed.
pub async fn mend(
    publisher: &Publisher,
    scope: Option<ClientId>,
    lost: Vec<(ClientId, LeaseId)>,
    charged: &mut Charged,
    round: &mut Round<'_>,
) -> Result<(), Failure> {
    let prefix = format!("domain/{}/pack", publisher.domain);
    // All packs of the domain are listed, as names are spread: once for all that is lost.
    let listed = publisher.objects.list(&prefix).await.map_err(|error| unanswered(&error))?;
    let mut packs: BTreeMap<LeaseId, Vec<(ObjectKey, u32)>> =
        lost.iter().map(|(_, lease)| (*lease, Vec::new())).collect();
    for (path, len) in listed {
        let len = u32::try_from(len).ok().filter(|len| *len as usize <= limits::OBJECT_BYTES_MAX);
        if let (Ok(key), Some(len)) = (path.parse::<ObjectKey>(), len)
            && key.place == ObjectPrefix::Pack(publisher.domain)
            && let Some(packs) = packs.get_mut(&key.name.lease)
        {
            packs.push((key, len));
        }
    }
    let (mut rows, mut mends) = (Vec::new(), Vec::new());
    for (client, lease) in lost {
        match index(publisher, scope, packs.remove(&lease).unwrap_or_default()).await {
            Ok((more, damaged)) => {
                rows.extend(more);
                let names: Vec<ObjectName> = damaged.iter().map(|doubt| doubt.key.name).collect();
                if charged.charge(&publisher.eldest(&client), &names) {
                    publisher.doubt(&damaged).await?;
                } else {
                    tracing::error!(%client, %lease, "a client has uploaded too many invalid objects; ignoring them");
                }
            }
            Err(failure) => match round.failed(Piece::Lost(client, lease), failure).await? {
                true => continue,
                false => break,
            },
        }
        mends.push((client, lease));
        round.begin();
        if rows.len() >= limits::SEGMENT_ROWS_MAX {
            break;
        }
    }
    if mends.is_empty() { Ok(()) } else { publish(publisher, scope, rows, mends).await }
}

/// Publishes rows, and which leases are made up for with them.
async fn publish(
    publisher: &Publisher,
    scope: Option<ClientId>,
    mut rows: Vec<Location>,
    mends: Vec<(ClientId, LeaseId)>,
) -> Result<(), Failure> {
    rows.sort_unstable();
    let mut writer = RunWriter::new(publisher);
    for row in rows {
        writer.push(row).await?;
    }
    let mut publication = publisher.publication(scope);
    publication.segments = writer.finish().await?;
    publication.mends = mends;
    publisher.publish(publication).await
}

/// What is in the packs of a lease, and which of them are damaged. As much as a segment has is published at once: a
/// client may have stored more than there is memory for.
async fn index(
    publisher: &Publisher,
    scope: Option<ClientId>,
    packs: Vec<(ObjectKey, u32)>,
) -> Result<(Vec<Location>, Vec<Suspect>), Failure> {
    let mut tables = stream::iter(packs).map(|(key, len)| locations(publisher, key, len)).buffered(TABLES_IN_FLIGHT);
    let (mut rows, mut damaged, mut attempts) = (Vec::new(), Vec::new(), Attempts::new(&publisher.env));
    let mut published = 0;
    while let Some(read) = tables.next().await {
        match attempts.take(read)? {
            Some(Ok(more)) => rows.extend(more),
            // One more than a client is believed of is enough to know.
            Some(Err(doubt)) if damaged.len() <= limits::SUSPECTS_OWN_MAX => damaged.push(doubt),
            Some(Err(_)) | None => {}
        }
        if rows.len() >= limits::SEGMENT_ROWS_MAX {
            published += rows.len().div_ceil(limits::SEGMENT_ROWS_MAX);
            publish(publisher, scope, std::mem::take(&mut rows), Vec::new()).await?;
        }
        // No honest client stores more under one lease.
        if published > limits::SEGMENTS_PER_COMMIT_MAX {
            break;
        }
    }
    attempts.end().map(|()| (rows, damaged))
}

/// A pack does not say what is in it. If it is not damaged, a reply was wrong, or a newer program wrote it: `Invalid`.
async fn unsaid(
    store: &DomainStore,
    key: ObjectKey,
    error: &DecodeError,
) -> Result<Result<Vec<Location>, Suspect>, Failure> {
    if store.is_damaged(&key) {
        return Ok(Ok(Vec::new()));
    }
    let Some((doubt, reason)) = store.judge(key).await? else {
        return Err(Failure::invalid(format!(
            "{key} matches its hash, but its table of contents cannot be read: {error}"
        )));
    };
    tracing::warn!(%key, reason, "cannot read a pack's table of contents");
    Ok(Err(doubt))
}

/// What is in a pack; or that it is damaged, which its caller sees to. Nothing if that is in doubt, or it cannot be read:
/// that is in doubt from then on.
pub async fn locations(
    store: &DomainStore,
    key: ObjectKey,
    mut len: u32,
) -> Result<Result<Vec<Location>, Suspect>, Failure> {
    if len == 0 {
        // A loss of power left nothing of it; or the storage could not look at it when it listed it.
        len = match store.objects.head(&key.to_string()).await {
            Ok(len) => u32::try_from(len).unwrap_or_default(),
            Err(StoreError::NotFound { .. }) => 0,
            Err(error) => return Err(unanswered(&error)),
        };
        // Storages have no word for a range of nothing.
        if len == 0 {
            return Ok(Ok(Vec::new()));
        }
    }
    let pack_len = u64::from(len);
    let last = |count: u64| store.part(key, pack_len.saturating_sub(count)..pack_len);
    // Not more: what lies before the table may be unreadable.
    let Some(end) = last(TRAILER_LEN as u64).await? else { return Ok(Ok(Vec::new())) };
    let mut opened = pack::open_end(&store.index, &end, pack_len);
    if let Ok(End::Longer(tail_len)) = opened {
        let Some(tail) = last(tail_len.into()).await? else { return Ok(Ok(Vec::new())) };
        opened = pack::open_end(&store.index, &tail, pack_len);
    }
    let (rows, tail) = match opened.and_then(End::table) {
        Err(error) => return unsaid(store, key, &error).await,
        Ok(table) => table,
    };
    let pack = PackRow { name: key.name, len, tail };
    Ok(Ok(rows.into_iter().map(|row| Location { id: row.id, pack, offset: row.offset, len: row.len }).collect()))
}
