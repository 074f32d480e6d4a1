//! Rebuilds the index of a pruned domain from its packs, because the clients' own segments are gone or outdated there.
//!
//! Invariant: among strangers, a row is published for all members only after its chunk was hashed (I11).

use env::store::StoreError;
use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::{Code, Failure},
    ids::ClientId,
    limits,
    names::ObjectName,
    record::Trust,
    replicated::{Command, Suspect},
};

use super::{
    repair, share_packs,
    store::{IndexLocation, IndexPublisher, ObjectRead, retryable_failure, with_retries},
};
use crate::context::Context;

/// Packs that are read at the same time: among strangers each is read whole.
const PACKS_IN_FLIGHT: usize = 4;

/// Indexes every pack again, and then lets go of the published segments that are missing or damaged.
pub async fn reindex(context: &Context, publisher: &IndexPublisher) -> Result<(), Failure> {
    let repository = publisher.repository;
    let domain = publisher.domain;
    let state = publisher.with_reuse(|reuse| {
        (
            reuse.pruning().reindex_request(),
            reuse.suspect_published_segments().take(limits::MARKS_AT_ONCE).collect::<Vec<_>>(),
        )
    });
    let (request, segments) = state.unwrap_or_default();
    let mut packs = publisher.list("pack").await?;
    {
        // A running backup brings its own segments.
        let ledger = context.log.ledger().read();
        packs.retain(|(name, _)| ledger.open_lease(&name.lease).is_none());
    }
    for (name, _) in &mut packs {
        if publisher.with_reuse(|reuse| reuse.pruning().has_deleted(name)).unwrap_or(false) {
            *name = store_under_new_name(publisher, *name).await?.unwrap_or(*name);
        }
    }
    tracing::info!(domain = domain.short(), packs = packs.len(), "rebuilding the index from the packs");
    index_packs(publisher, packs).await?;
    let command = Command::Reindexed { repository, domain, claim: publisher.claim, request, segments };
    context.log.propose(command).await.map(drop)
}

/// Stores a pack that has returned after its deletion under a new name. Its repacked copy may be lost with the disk on
/// which the run worked, and its own name is never published again, because a late delete could still remove it.
/// Returns None if the pack is damaged or the storage is full; then the next prune repacks what is needed of it.
pub(super) async fn store_under_new_name(
    publisher: &IndexPublisher,
    name: ObjectName,
) -> Result<Option<ObjectName>, Failure> {
    let ObjectRead::Sound(bytes) =
        with_retries(&publisher.env, || publisher.read_verified(publisher.pack_key(name))).await?
    else {
        return Ok(None);
    };
    tracing::warn!(pack = %name, "a pruned pack has reappeared in the storage; indexing it under a new name");
    let copy = ObjectName { lease: publisher.claim, ..name };
    let path = publisher.pack_key(copy).to_string();
    let put = || async {
        match publisher.objects.put_hashed(&path, bytes.clone(), &copy.hash).await {
            Ok(()) | Err(StoreError::Exists { .. }) => Ok(Some(copy)),
            Err(StoreError::Full { .. }) => Ok(None),
            Err(error) => Err(retryable_failure(&error)),
        }
    };
    with_retries(&publisher.env, put).await
}

/// Publishes the chunks of these packs for the whole domain. Packs that cannot be read are left out.
#[env::boxed]
pub async fn index_packs(publisher: &IndexPublisher, mut packs: Vec<(ObjectName, u64)>) -> Result<(), Failure> {
    let trust = publisher.trust();
    let withdrawn = publisher.with_reuse(|reuse| reuse.pruning().withdrawn_packs()).unwrap_or_default();
    packs.retain(|(name, len)| !withdrawn.contains(name) && *len <= limits::OBJECT_BYTES_MAX as u64);
    let reads = stream::iter(packs).map(|(name, len)| async move {
        with_retries(&publisher.env, || read_pack_locations(publisher, trust, name, len as u32)).await
    });
    let mut reads = reads.buffered(PACKS_IN_FLIGHT);
    let mut rows = Vec::new();
    let mut damaged = Vec::new();
    while let Some(read) = reads.next().await {
        match read {
            Ok(Ok(more)) => rows.extend(more),
            // Any client can store junk, so such packs may fill only a part of the list of suspect objects.
            Ok(Err(suspect)) if damaged.len() < limits::UNVERIFIED_SUSPECTS_MAX => damaged.push(suspect),
            Ok(Err(_)) => {}
            Err(failure) if failure.code == Code::Invalid => {
                tracing::warn!(%failure, "leaving a pack out of the index")
            }
            Err(failure) => return Err(failure),
        }
        if rows.len() >= limits::SEGMENT_ROWS_MAX {
            publish_rows(publisher, None, std::mem::take(&mut rows)).await?;
        }
    }
    match publisher.mark_suspect(&damaged).await {
        Err(failure) if failure.code != Code::Invalid => Err(failure),
        _ => publish_rows(publisher, None, rows).await,
    }
}

/// Reads a pack's rows, or returns it as a suspect if it is damaged. In an untrusting domain, every chunk is also
/// hashed.
async fn read_pack_locations(
    publisher: &IndexPublisher,
    trust: Trust,
    name: ObjectName,
    len: u32,
) -> Result<Result<Vec<IndexLocation>, Suspect>, Failure> {
    match trust {
        Trust::Trusting => repair::table_locations(publisher, publisher.pack_key(name), len).await,
        Trust::Untrusting => {
            Ok(share_packs::verified_locations(publisher, name).await?.map_err(|(suspect, _)| suspect))
        }
    }
}

/// Publishes rows, in any order, as one run.
#[env::boxed]
pub async fn publish_rows(
    publisher: &IndexPublisher,
    scope: Option<ClientId>,
    rows: Vec<IndexLocation>,
) -> Result<(), Failure> {
    super::repair::publish_repairs(publisher, scope, rows, Vec::new()).await
}
