//! The scripted behaviour of the operator and the two members.

use actors_client::{SnapshotReader as _, enroll};
use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use protocol::{
    format::{
        commit::CommitObject,
        index::{ChunkRow, PackRow},
        pack::{PackTail, TRAILER_LEN},
    },
    ids::{AttemptId, ChunkId, Hash, SeriesId, SnapshotId},
    names::{ObjectName, ObjectPrefix},
    replicated::Lease,
    token::Token,
    wire,
};
use repo::ReadData;

use super::{PACKS, Script};
use crate::scenario::stage::{Player, founding::found, hand::Hand, person};

/// The number of segments that list nonexistent packs.
const SEGMENTS: usize = 4;
/// The number of concurrent uploads.
const AT_ONCE: usize = 32;
/// Too short for a valid pack.
const PACK_BYTES: usize = TRAILER_LEN - 1;
/// The number of further backups after the honest member's first.
const BACKUPS: u64 = 3;

/// The operator: makes the cluster and a token for all.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    let founded = found(&me.env).await?;
    let token = founded.token(&me, "all", 2).await?;
    founded.operator.close().await;
    me.script().token = Some(token);
    Ok(())
}

/// The dishonest member: commits one snapshot that refers to the false packs.
pub async fn exceed(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    let token: Token = token.parse()?;
    // Bypass `person::join`, so that the checks after the scenario do not use this client.
    me.retry(|| enroll(&me.env, &token, "greedy")).await.context("enroll")?;
    let hand = Hand::open(&me.env).await?;
    let repository = hand.storage.repository;
    let attempt = AttemptId(me.env.rng.array());
    let grant = wire::Grant { repository, series: SeriesId([9; 16]), attempt, after: None };
    let lease = hand.ask(grant).await.context("grant")?;
    let segments = if me.script().stores { store(&hand, &lease).await? } else { name(&hand, &lease).await? };
    commit(&hand, &lease, segments).await?;
    me.script().committed = true;
    Ok(())
}

/// Uploads segments that list nonexistent packs.
async fn name(hand: &Hand, lease: &Lease) -> anyhow::Result<Vec<ObjectName>> {
    let mut segments = Vec::new();
    for _ in 0..SEGMENTS {
        let segment = segment(hand, lease, PACKS / SEGMENTS);
        let key = hand.name(lease, ObjectPrefix::Index(lease.domain), &segment);
        hand.put(lease, key, &Bytes::from(segment)).await.context("a segment")?;
        segments.push(key.name);
    }
    Ok(segments)
}

/// Builds a segment of `count` nonexistent packs.
fn segment(hand: &Hand, lease: &Lease, count: usize) -> Vec<u8> {
    let rng = &hand.env.rng;
    let pack = |_| PackRow {
        name: hand.name(lease, ObjectPrefix::Pack(lease.domain), &rng.array::<8>()).name,
        len: 4096,
        tail: PackTail { len: 512, hash: Hash(rng.array()) },
    };
    let mut packs: Vec<PackRow> = (0..count).map(pack).collect();
    packs.sort_unstable();
    let rows = (0..count as u32).map(|pack| ChunkRow { id: ChunkId(rng.array()), pack, offset: 16, len: 1024 });
    hand.segment(lease, &packs, rows.collect())
}

/// Uploads invalid packs and returns a nonexistent segment's name, which makes the leader read the packs themselves.
async fn store(hand: &Hand, lease: &Lease) -> anyhow::Result<Vec<ObjectName>> {
    let put = |_| async {
        let noise = Bytes::copy_from_slice(&hand.env.rng.array::<PACK_BYTES>());
        hand.put(lease, hand.name(lease, ObjectPrefix::Pack(lease.domain), &noise), &noise).await
    };
    stream::iter(0..PACKS).map(put).buffer_unordered(AT_ONCE).try_collect::<()>().await.context("a pack")?;
    Ok(vec![hand.name(lease, ObjectPrefix::Index(lease.domain), b"lost").name])
}

async fn commit(hand: &Hand, lease: &Lease, segments: Vec<ObjectName>) -> anyhow::Result<SnapshotId> {
    let mut body = hand.body(lease);
    body.segments = segments;
    let commit = CommitObject::sign(&body, &hand.profile.commit_signer());
    let key = hand.name(lease, ObjectPrefix::Snapshot(body.client), &commit);
    hand.put(lease, key, &Bytes::from(commit)).await.context("a commit")?;
    let call = wire::Commit { repository: lease.repository, commit: body.facts(key.name) };
    hand.ask(call).await.context("commit")
}

/// The honest member: backs up, waits until its segments are published, verifies and restores.
pub async fn work(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    person::join(&me, &token, "client").await?;
    let mut client = person::open(&me).await?;
    me.until(|script| script.committed).await;
    let mut rounds = 1..;
    person::back_up_until(&me, &mut client, &mut rounds, |_, _| true).await?;
    let repository = person::repository(&me, &client).await?;
    for _ in 0..BACKUPS {
        person::back_up_until(&me, &mut client, &mut rounds, |_, _| true).await?;
        loop {
            let view = me.retry(|| client.link().call(wire::GetView { repository })).await.context("survey")?;
            if view.own.is_empty() {
                ensure!(!view.shared.is_empty(), "nothing is published");
                me.script().suspects = Some(view.suspects.len());
                break;
            }
            me.pause().await;
        }
    }
    let snapshots = me.retry(|| client.snapshots()).await?;
    person::verify(&mut client, &snapshots, ReadData::All).await?;
    person::back_up_and_restore(&me, &mut client).await?;
    client.close().await?;
    me.script().restored = true;
    Ok(())
}
