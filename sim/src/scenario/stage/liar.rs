//! A dishonest member. Its pack tables and its index segment claim chunks that others have or will have, but the packs
//! hold other data. Its snapshot needs chunks that nobody has stored.

use std::time::Duration;

use actors_client::RetryPolicy;
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use protocol::{
    codec::blob::Blob,
    crypto::sign::{self, Signed},
    format::{
        chunk::Under,
        commit::{CommitFacts, CommitObject},
        index::{ChunkRow, PackRow},
        keys::{self, KeeperKey},
        pack::PackWriter,
    },
    ids::{AttemptId, ChunkId, ClientId, Hash, LeaseId, MarkerId, RepositoryId, SeriesId, Sha256, SnapshotId, TokenId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    record::SignedRecord,
    replicated::{Command, Lease, Presence},
    wire,
};
use repo::{ChunkCutter, ChunkEncryptor};

use super::{MayRetry as _, ORCHESTRATORS, Player, hand::Hand, person};
use crate::points::sometimes;

/// The interval at which it polls its attestation.
const PAUSE: Duration = Duration::from_secs(2);
/// One in `LOOPS_OF` dishonest members also sends a burst of up to `LOOP_MAX` requests.
const LOOPS_OF: u32 = 3;
const LOOP_MAX: u32 = control::access::rate_limit::BURST_MAX + 100;
/// The pause between rounds of invalid requests.
const BREATH: Duration = Duration::from_millis(1500);

/// A pack that the liar's segment names under a lease that the liar never held.
pub const FOREIGN_PACK: ObjectName = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([9; 32]) };

/// Enrolls, and commits a pack of zeros that claims to hold the chunks of `contents`.
pub async fn lie<S>(me: &Player<S>, token: &str, contents: &[Vec<u8>]) -> anyhow::Result<Hand> {
    person::join(me, token, "liar").await?;
    let hand = Hand::open(&me.env).await?;
    let repository = hand.storage.repository;
    let attempt = AttemptId(me.env.rng.array());
    let grant = wire::Grant { repository, series: SeriesId([9; 16]), attempt, after: None };
    let lease: Lease = hand.ask(grant).await.context("grant")?;

    let mut pack = PackWriter::new(0);
    for (id, len) in contents.iter().map(|content| chunks(&hand, content)).collect::<Result<Vec<_>, _>>()?.concat() {
        pack.push(id, &vec![0; len]);
    }
    let pack = pack.finish(&hand.welcome.index);
    let key = hand.name(&lease, ObjectPrefix::Pack(lease.domain), &pack.bytes);
    let row = PackRow { name: key.name, len: pack.bytes.len() as u32, tail: pack.tail };
    hand.put(&lease, key, &Bytes::from(pack.bytes)).await.context("a false pack")?;

    let rows = pack.rows.iter().map(|row| ChunkRow { id: row.id, pack: 1, offset: row.offset, len: row.len });
    let foreign = ChunkRow { id: ChunkId(me.env.rng.array()), pack: 0, offset: 0, len: 100 };
    let packs = [PackRow { name: FOREIGN_PACK, ..row }, row];
    let segment = hand.segment(&lease, &packs, rows.chain([foreign]).collect());
    let key = hand.name(&lease, ObjectPrefix::Index(lease.domain), &segment);
    hand.put(&lease, key, &Bytes::from(segment)).await.context("a segment of it")?;

    let mut body = hand.body(&lease);
    body.segments.push(key.name);
    body.nodes.push(ChunkId(me.env.rng.array()));
    let commit = CommitObject::sign(&body, &hand.profile.commit_signer());
    let key = hand.name(&lease, ObjectPrefix::Snapshot(body.client), &commit);
    hand.put(&lease, key, &Bytes::from(commit)).await.context("a commit")?;
    hand.ask(wire::Commit { repository, commit: body.facts(key.name) }).await.context("commit")?;
    Ok(hand)
}

/// Waits until the orchestrators, which cannot decrypt the snapshot, attest that it needs chunks never stored.
pub async fn is_found_out(hand: &Hand) -> anyhow::Result<()> {
    loop {
        let found = hand.ask(wire::ListAttests { after: None, lacking: true }).await.context("attests")?;
        if found.items.iter().flat_map(|one| &one.attest.lacking).any(|incomplete| incomplete.never_stored) {
            return Ok(());
        }
        hand.env.clock.sleep(PAUSE).await;
    }
}

/// Checks that the real client commits nothing after `pester` registered a false keeper key in its name, and that the
/// remedy in its error message works.
pub async fn backs_up_only_with_its_keeper_key<S>(me: &Player<S>) -> anyhow::Result<()> {
    let mut client = person::open(me).await?;
    let refusal = loop {
        match person::back_up(me, &mut client, RetryPolicy::default()).await {
            Ok(outcome) => bail!("snapshot {} was committed without its keeper key", outcome.snapshot_id),
            Err(error) if error.may_retry() => me.pause().await,
            Err(error) => break error,
        }
    };
    ensure!(refusal.message.contains("nuthatch key rotate"), "{}", refusal.full_message());
    let words = client.profile().current_keys().kit_words().context("the kit is still on the machine")?;
    client.close().await?;
    person::take_over(me, &words, 2).await?;
    let mut client = person::open(me).await?;
    person::back_up_until(me, &mut client, &mut (0..), |_, _| true).await?;
    Ok(client.close().await?)
}

/// Chunks and encrypts a file as an honest member would. Returns each chunk's id and stored length.
fn chunks(hand: &Hand, mut content: &[u8]) -> anyhow::Result<Vec<(ChunkId, usize)>> {
    let generation = hand.welcome.generations.last().context("the domain has a secret")?;
    let key = keys::chunk_key(generation);
    let gear = keys::gear_table(&generation.secret);
    let cutter = ChunkCutter::new(&hand.domain.chunker, &gear)?;
    let mut sealer = ChunkEncryptor::new(hand.domain.codec)?;
    let mut chunks = Vec::new();
    while let Some(len) = cutter.first_chunk_len(content, 0, true).filter(|_| !content.is_empty()) {
        let mut sealed = Vec::new();
        let under = Under::Generation(generation.number);
        let plain = &content[..len];
        let reference = sealer.encrypt_chunk((&key, under), key.message_key(plain), plain, &mut sealed);
        chunks.push((reference.id, sealed.len()));
        content = &content[len..];
    }
    Ok(chunks)
}

/// Sends false and unauthorized requests of every kind until `is_over` holds.
pub async fn pester<S>(me: &Player<S>, hand: &Hand, other: ClientId, is_over: impl Fn(&S) -> bool) {
    // Register a false keeper key. A client has only one, so its snapshots could then not be attested.
    let _ = hand.ask(wire::StoreKeeperKey { keeper: KeeperKey([9; 32]) }).await;
    if hand.below(LOOPS_OF) == 0 {
        ask_in_a_loop(hand).await;
    }
    let repository = hand.storage.repository;
    while !is_over(&me.script()) {
        let attempt = AttemptId(me.env.rng.array());
        let grant = wire::Grant { repository, series: SeriesId(me.env.rng.array()), attempt, after: None };
        let number = hand.below(ORCHESTRATORS);
        let lease = hand.ask_one(number, grant).await.ok();
        for request in untruths(hand, lease.as_ref(), other) {
            hand.throw(request).await;
        }
        hand.env.clock.sleep(BREATH).await;
    }
}

/// Repeats a request that writes to the Raft log until the rate limit refuses it.
async fn ask_in_a_loop(hand: &Hand) {
    let number = hand.below(ORCHESTRATORS);
    let lease = LeaseId { incarnation: 1, index: 1 };
    for _ in 0..LOOP_MAX {
        match hand.ask_one(number, wire::Close { lease }).await {
            Err(failure) if failure.message.contains("sent too many requests") => {
                return sometimes("a client that asks in a loop has to wait");
            }
            _ => {}
        }
    }
}

/// Builds client calls with invented arguments or another client's, and calls that clients may not make at all.
fn untruths(hand: &Hand, lease: Option<&Lease>, other: ClientId) -> Vec<wire::Request> {
    let rng = &hand.env.rng;
    let repository = hand.storage.repository;
    let domain = hand.domain.id;
    let invented = LeaseId { incarnation: 1, index: u64::from(hand.below(10_000)) };
    let id = lease.map_or(invented, |lease| lease.id);
    let name = || ObjectName { lease: id, hash: Sha256(rng.array()) };
    let shared = lease.iter().flat_map(|lease| &lease.view.shared);
    let shared =
        shared.map(|segment| ObjectPrefix::Index(domain).object(segment.name)).take(limits::REPORT_OBJECTS_MAX / 2);
    let mut lost: Vec<ObjectKey> = shared.collect();
    lost.resize_with(limits::REPORT_OBJECTS_MAX, || ObjectPrefix::Pack(domain).object(name()));
    let prefixes = [ObjectPrefix::Pack(domain), ObjectPrefix::Index(domain), ObjectPrefix::Snapshot(other)];
    let huge =
        prefixes.map(|prefix| wire::PutRequest { key: prefix.object(name()), len: limits::OBJECT_BYTES_MAX as u64 });
    let facts = CommitFacts {
        lease: id,
        object: name(),
        sequence: u64::MAX,
        previous: Some(SnapshotId(rng.array())),
        series: SeriesId(rng.array()),
        complete: true,
        segments: (0..hand.below(100)).map(|_| name()).collect(),
        bytes_stored: u64::MAX,
    };
    let signer = hand.profile.commit_signer();
    let noise = Signed::new(&signer, sign::RECORD, rng.array::<64>().to_vec());
    let record = SignedRecord { head: noise.clone(), body: Blob(rng.array::<64>().to_vec()) };
    let presence = Presence { last: None, next: MarkerId(rng.array()), host: "another".into() };
    vec![
        wire::Hello { agent: "liar".into() }.into(),
        wire::Adopt { keyset: record.clone(), root: signer.public(), proof: Hash(rng.array()) }.into(),
        wire::Redeem { redemption: noise.clone() }.into(),
        wire::GetEnrollmentSecret { token: TokenId(rng.array()) }.into(),
        wire::Acknowledge { token: TokenId(rng.array()) }.into(),
        wire::Configure {}.into(),
        wire::MintPuts { lease: id, repository, objects: huge.to_vec() }.into(),
        wire::MintGets { repository, objects: prefixes.map(|prefix| prefix.object(name())).to_vec() }.into(),
        wire::Commit { repository, commit: facts }.into(),
        wire::ListSnapshots { client: Some(other), after: None }.into(),
        wire::CheckStorage { repository }.into(),
        wire::GetView { repository: RepositoryId(rng.array()) }.into(),
        wire::Report { repository, objects: lost }.into(),
        wire::RecordPresence { presence }.into(),
        wire::Separate { separation: noise.clone() }.into(),
        wire::StoreKeeperKey { keeper: KeeperKey(rng.array()) }.into(),
        wire::ListAttests { after: Some((other, repository)), lacking: false }.into(),
        wire::Close { lease: invented }.into(),
        wire::DepositKeyRing { deposition: noise.clone() }.into(),
        wire::FindClient { proof: noise.clone() }.into(),
        wire::ReplaceKeys { succession: noise.clone() }.into(),
        wire::GetSecrets {}.into(),
        wire::PutShare { offer: noise.clone() }.into(),
        wire::ListShares {}.into(),
        wire::ListTenures { client: other, after: 0 }.into(),
        wire::Rotate { secrets: record.clone() }.into(),
        wire::Submit { records: vec![record.clone()] }.into(),
        wire::Push { records: vec![record] }.into(),
        wire::Propose { commands: vec![Command::CloseLease { client: other, lease: invented }] }.into(),
        wire::Raft { to: 0, message: rng.array::<64>().to_vec() }.into(),
        wire::BeginRebuild { charter: noise }.into(),
        wire::GetRecords::about(Vec::new()).into(),
    ]
}
