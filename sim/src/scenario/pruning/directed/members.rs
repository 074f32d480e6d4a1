//! The director's commands on the clients' machines.

use std::{collections::BTreeSet, convert::Infallible, sync::Arc};

use actors_client::{Client, RetryPolicy, SnapshotReader as _};
use actors_net::KeepAlivePace;
use anyhow::{Context, ensure};
use env::{Env, Files as _, files::Name};
use protocol::{
    format::commit::CommitFacts,
    ids::{AttemptId, ClientId, LeaseId, RepositoryId, SeriesId, SnapshotId},
    names::ObjectName,
    replicated::Lease,
    wire,
};
use repo::ReadData;

use super::director::{ADMIN, Director, Job, Script};
use crate::{
    env::{cache::MemoryCache, store::Hold},
    kernel::{
        fault::{Method, Node},
        rng::Stream,
    },
    scenario::stage::{
        MayRetry as _, Player,
        needs::{locations::is_corrupt_in_primary, object_key},
        person, tree,
    },
};

/// The length of an ordinary file. It is one chunk, and strangers share it. All packs of tree nodes are shorter.
pub const FILE_BYTES: u64 = 70_000;
/// A content number with this bit stands for a file of this length, which a backup cannot read in one batch.
pub const LARGE: u64 = 1 << 32;
const LARGE_BYTES: u64 = 12 << 20;
/// One with this bit stands for a file of this length. It is still a chunk, and two dozen of them are enough for a hold.
pub const SMALL: u64 = 1 << 33;
const SMALL_BYTES: u64 = 5_000;
/// Parts of the addresses at which a backup can be held.
pub const AT_COMMIT: &str = "/snapshot/";
pub const AT_PACK: &str = "/pack/";

/// A client that has joined.
#[derive(Debug, Clone, Copy)]
pub struct Member {
    pub node: Node,
    pub id: ClientId,
}

/// A snapshot that a backup has reported.
#[derive(Debug, Clone)]
pub struct Made {
    pub id: SnapshotId,
    pub facts: CommitFacts,
}

/// A backup whose upload is delayed.
pub struct HeldBackup {
    job: Job<Made>,
    pub hold: Hold,
    pub lease: LeaseId,
}

impl Director<'_> {
    /// Lets the next machine join.
    pub fn join(&mut self) -> anyhow::Result<Member> {
        let node = Node(ADMIN.0 + 1 + self.files.len() as u32);
        let token = self.token.clone();
        self.files.insert(node, BTreeSet::new());
        let job = self.start(node, "enroll", move |me| async move {
            Ok(person::join(&me, &token, &person::name_of(&me)).await?.1.client)
        });
        let member = Member { node, id: self.finish(job)? };
        self.members.push(member);
        Ok(member)
    }

    /// Returns the numbers of file contents that nobody has had yet.
    pub fn fresh<const N: usize>(&mut self) -> [u64; N] {
        std::array::from_fn(|_| {
            self.contents += 1;
            self.contents
        })
    }

    /// Gives a client exactly these files. Those that it has already stay untouched.
    pub fn write(&mut self, member: Member, contents: &[u64]) -> anyhow::Result<()> {
        let files = self.stage.world.files(member.node).context("a client has files")?;
        let wanted: BTreeSet<u64> = contents.iter().copied().collect();
        let had = self.files.insert(member.node, wanted.clone()).unwrap_or_default();
        for number in had.difference(&wanted) {
            files.directory(tree::SOURCE.as_ref())?.remove(Name::new(&format!("f{number}"))?)?;
        }
        for number in wanted.difference(&had) {
            files.write(format!("{}/f{number}", tree::SOURCE), &content(*number))?;
        }
        Ok(())
    }

    /// Backs up exactly these files, and waits until their index is published.
    pub fn back_up(&mut self, member: Member, contents: &[u64]) -> anyhow::Result<Made> {
        self.back_up_in_parts(member, contents, u64::MAX)
    }

    /// The same, with a partial snapshot after so many bytes.
    pub fn back_up_in_parts(&mut self, member: Member, contents: &[u64], part_bytes: u64) -> anyhow::Result<Made> {
        let job = self.start_backup(member, contents, part_bytes)?;
        self.finish_backup(job)
    }

    /// Starts a backup of these files, and lets it come to its first upload whose address has this part.
    pub fn hold_backup(&mut self, member: Member, contents: &[u64], part: &'static str) -> anyhow::Result<HeldBackup> {
        let hold = Hold { node: Some(member.node), method: Method::Put, part };
        self.hold(hold);
        let job = self.start_backup(member, contents, u64::MAX)?;
        let lease = object_key(&self.await_held(hold)?.1).context("a client stores objects")?.name.lease;
        Ok(HeldBackup { job, hold, lease })
    }

    /// Lets a held backup complete.
    pub fn resume(&mut self, backup: HeldBackup) -> anyhow::Result<Made> {
        self.release(backup.hold);
        self.finish_backup(backup.job)
    }

    fn start_backup(&mut self, member: Member, contents: &[u64], part_bytes: u64) -> anyhow::Result<Job<Made>> {
        self.write(member, contents)?;
        let repository = self.domain.repository;
        Ok(self.start(member.node, "snapshot create", move |me| async move {
            tokio::select! {
                biased;
                made = Box::pin(back_up(&me, repository, part_bytes)) => made,
                failed = Box::pin(close_leases(&me)) => failed.map(|never| match never {}),
            }
        }))
    }

    fn finish_backup(&mut self, job: Job<Made>) -> anyhow::Result<Made> {
        let made = self.finish(job)?;
        self.stage.world.check_storage();
        Ok(made)
    }

    /// Makes two snapshots with one file each, and forgets all but the second. Returns the content that has become
    /// garbage, and the one that is kept.
    pub fn make_garbage(&mut self, member: Member) -> anyhow::Result<[u64; 2]> {
        let [garbage, kept] = self.fresh();
        self.back_up(member, &[garbage])?;
        let newest = self.back_up(member, &[kept])?;
        self.forget_except(member, &[newest.id])?;
        Ok([garbage, kept])
    }

    /// Leaves one snapshot, whose only file lies in a pack that is half unused. Returns that snapshot.
    pub fn make_half_used_pack(&mut self, member: Member) -> anyhow::Result<Made> {
        let [garbage, kept] = self.fresh();
        self.back_up(member, &[garbage, kept])?;
        let newest = self.back_up(member, &[kept])?;
        self.forget_except(member, &[newest.id])?;
        Ok(newest)
    }

    /// Takes a lease and closes it at once. That also ends the lease of a backup that was killed.
    pub fn take_lease(&mut self, member: Member) -> anyhow::Result<Lease> {
        let repository = self.domain.repository;
        let job = self.start(member.node, "taking a lease", move |me| async move {
            let client = person::open(&me).await?;
            let attempt = AttemptId(me.env.rng.array());
            let grant = wire::Grant { repository, series: SeriesId([1; 16]), attempt, after: None };
            let lease: Lease = me.retry(|| client.link().call(grant.clone())).await?;
            me.retry(|| client.link().call(wire::Close { lease: lease.id })).await?;
            client.close().await?;
            Ok(lease)
        });
        self.finish(job)
    }

    /// Restores a snapshot with an empty cache. The check of the history compares the result with what was backed up.
    pub fn restore(&mut self, member: Member, id: SnapshotId) -> anyhow::Result<()> {
        let job = self.start(member.node, "I15: restore", move |me| restore(me, id));
        self.finish(job)
    }

    /// Verifies all snapshots of a client, and checks that no deleted object counts as damage. The exception is one that
    /// a promoted copy still holds with wrong bytes.
    pub fn verify(&mut self, member: Member) -> anyhow::Result<()> {
        let deleted = self.stage.world.store().disk(|disk| disk.deleted().to_vec());
        let deleted = deleted.iter().filter(|target| !is_corrupt_in_primary(self.stage.world, target));
        let deleted = deleted.filter_map(|target| Some(object_key(target)?.name)).collect();
        let repository = self.domain.repository;
        let job = self.start(member.node, "verify", move |me| verify(me, repository, deleted));
        self.finish(job)
    }
}

/// The bytes of the file with this number.
pub(super) fn content(number: u64) -> Vec<u8> {
    let mut content = vec![0; content_len(number) as usize];
    Stream::new(number, "content", 0).fill(&mut content);
    content
}

fn content_len(number: u64) -> u64 {
    match number & (LARGE | SMALL) {
        LARGE => LARGE_BYTES,
        SMALL => SMALL_BYTES,
        _ => FILE_BYTES,
    }
}

async fn back_up(me: &Player<Script>, repository: RepositoryId, part_bytes: u64) -> anyhow::Result<Made> {
    let mut client = person::open(me).await?;
    let outcome = loop {
        match person::back_up(me, &mut client, RetryPolicy { part_bytes, ..RetryPolicy::default() }).await {
            Err(error) if error.may_retry() => me.pause().await,
            done => break done?,
        }
    };
    ensure!(outcome.problems.count == 0, "{:?}", outcome.problems);
    while !me.retry(|| client.link().call(wire::GetView { repository })).await?.own.is_empty() {
        me.pause().await;
    }
    client.close().await?;
    Ok(Made { id: outcome.snapshot_id, facts: outcome.commit_facts })
}

/// Closes each lease that the director names. Returns only with an error.
pub(super) async fn close_leases(me: &Player<Script>) -> anyhow::Result<Infallible> {
    loop {
        let lease = me.wait_for_value(|script| script.close).await;
        let client = Client::open(&me.env, KeepAlivePace::Busy)?;
        me.retry(|| client.link().call(wire::Close { lease })).await?;
        client.close().await?;
        me.script().close = None;
    }
}

pub(super) fn open_without_cache(me: &Player<Script>) -> anyhow::Result<Client> {
    Ok(Client::open(&Env { cache: Arc::<MemoryCache>::default(), ..me.env.clone() }, KeepAlivePace::Busy)?)
}

async fn restore(me: Player<Script>, id: SnapshotId) -> anyhow::Result<()> {
    let mut client = open_without_cache(&me)?;
    let snapshots = me.retry(|| client.snapshots()).await?;
    let snapshot = snapshots.iter().find(|it| it.id == id).with_context(|| format!("{id} is not listed"))?;
    while let Err(error) = person::restore(&me, &mut client, snapshot, &format!("/{}/{id}", me.info.life)).await {
        ensure!(error.may_retry(), "{error:#}");
        me.pause().await;
    }
    Ok(client.close().await?)
}

async fn verify(me: Player<Script>, repository: RepositoryId, deleted: BTreeSet<ObjectName>) -> anyhow::Result<()> {
    let mut client = open_without_cache(&me)?;
    let snapshots = me.retry(|| client.snapshots()).await?;
    while let Err(error) = person::verify(&mut client, &snapshots, ReadData::All).await {
        ensure!(error.may_retry(), "I15: {error:#}");
        me.pause().await;
    }
    let view = me.retry(|| client.link().call(wire::GetView { repository })).await?;
    let suspect = view.suspects.iter().find(|object| deleted.contains(&object.name));
    ensure!(suspect.is_none(), "I16: an object that a prune has deleted counts as damage: {suspect:?}");
    Ok(client.close().await?)
}
