//! Rewrites that sleep, lose their lease and are killed while their originals are forgotten and pruned.
//!
//! Invariant: each listed replacement restores as its original without the removed file (I13, I15), and a repeated
//! rewrite gives each listed original exactly one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use actors_client::{ResourceLimits, RestoreRequest, RetryPolicy, SnapshotReader as _};
use anyhow::{Context, ensure};
use protocol::{
    ids::{LeaseId, SnapshotId},
    replicated::PruneAction,
};
use repo::{CancellationToken, RunProgress};

use super::{
    director::{Director, Episode, Job, Script},
    members::{AT_COMMIT, AT_PACK, Member, close_leases, content, open_without_cache},
    options, plan,
};
use crate::{
    env::store::Hold,
    history::{Outcome, What},
    kernel::fault::{Fault, Method},
    scenario::{
        Scenario,
        stage::{
            MayRetry as _, Player,
            admin::{THOROUGH, is_idle},
            needs::object_key,
            person, tree,
        },
    },
    world::World,
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "rewrite-races",
    about: "rewrites are held at chosen steps and killed while their originals are pruned",
    options,
    plan,
    panics: &[],
    play,
};

const EPISODES: &[(&str, Episode)] = &[
    ("the originals are purged under a lease", originals_are_purged_under_a_lease),
    ("a prune takes the nodes of later replacements", prune_takes_the_nodes_of_later_replacements),
    ("a rewrite loses its lease", rewrite_loses_its_lease),
    ("a rewrite is killed at an upload", rewrite_is_killed_at_an_upload),
    ("a rewrite is killed beside a prune", rewrite_is_killed_beside_a_prune),
];

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut director = Director::found(world, &SCENARIO, None)?;
    let member = director.join()?;
    director.play(member, EPISODES, 1)?;
    director.conclude()
}

/// Three snapshots that have the same secret, and each a file of its own.
pub(in crate::scenario) struct Originals {
    member: Member,
    pub secret: u64,
    /// The file that stays in each.
    files: BTreeMap<SnapshotId, u64>,
}

/// Originals with their replacements.
type Pairs = Vec<(SnapshotId, SnapshotId)>;

/// A rewrite whose upload is delayed.
struct HeldRewrite {
    job: Job<Pairs>,
    hold: Hold,
    lease: LeaseId,
}

/// The first replacement relies on an original that is forgotten and purged before its commit arrives.
fn originals_are_purged_under_a_lease(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let originals = Originals::back_up(director, member)?;
    let rewrite = originals.hold_at_any_upload(director)?;
    director.forget_except(member, &[])?;
    director.prune_until_blocked()?;
    director.pass(5)?;
    resume(director, rewrite)?;
    director.await_pruning(is_idle)?;
    originals.check_replacements(director).map(drop)
}

/// The first pack has the nodes of all replacements. Those of the second and third are garbage until their commits.
fn prune_takes_the_nodes_of_later_replacements(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let originals = Originals::back_up(director, member)?;
    let rewrite = originals.hold(director, AT_COMMIT, 1)?;
    // Packs are candidates only once their segment is published.
    director.pass(20)?;
    director.prune_until_blocked()?;
    resume(director, rewrite)?;
    director.await_pruning(is_idle)?;
    originals.finish(director)
}

/// Its uploads are deleted before it wakes up.
fn rewrite_loses_its_lease(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let originals = Originals::back_up(director, member)?;
    let rewrite = originals.hold_at_any_upload(director)?;
    director.stage.script().close = Some(rewrite.lease);
    director.until("end of a lease", |script| script.close.is_none())?;
    director.prune()?;
    resume(director, rewrite)?;
    originals.finish(director)
}

/// The upload may still arrive. A commit that does stops the prune, until the rewrite has been repeated.
fn rewrite_is_killed_at_an_upload(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let originals = Originals::back_up(director, member)?;
    let killed = originals.hold_at_any_upload(director)?;
    director.stage.world.strike(Fault::Kill(member.node));
    director.pass(1)?;
    if director.stream.chance(500_000) {
        director.release(killed.hold);
    } else {
        director.stage.world.store().gate().discard(killed.hold);
    }
    director.take_lease(member)?;
    director.try_prune(THOROUGH)?;
    originals.repeat(director)?;
    originals.finish(director)
}

/// The seed decides when the prune starts and when the process dies. The next rewrite meets the same prune.
fn rewrite_is_killed_beside_a_prune(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let originals = Originals::back_up(director, member)?;
    director.order(PruneAction::Run(THOROUGH))?;
    for _ in 0..2 {
        originals.start(director);
        let lifetime = Duration::from_millis(director.stream.below(2_500));
        director.stage.pass_until(director.stage.world.now() + lifetime)?;
        director.stage.world.strike(Fault::Kill(member.node));
        director.pass(1)?;
        director.order(PruneAction::Run(THOROUGH))?;
    }
    originals.repeat(director)?;
    director.take_lease(member)?;
    director.await_pruning(is_idle)?;
    originals.finish(director)
}

fn resume(director: &mut Director<'_>, rewrite: HeldRewrite) -> anyhow::Result<()> {
    director.release(rewrite.hold);
    director.finish(rewrite.job).map(drop)
}

impl Originals {
    pub fn back_up(director: &mut Director<'_>, member: Member) -> anyhow::Result<Self> {
        let [secret, own @ ..] = director.fresh::<4>();
        let mut files = BTreeMap::new();
        for file in own {
            files.insert(director.back_up(member, &[secret, file])?.id, file);
        }
        Ok(Self { member, secret, files })
    }

    fn start(&self, director: &mut Director<'_>) -> Job<Pairs> {
        start_rewrite(director, self.member, self.secret)
    }

    fn repeat(&self, director: &mut Director<'_>) -> anyhow::Result<()> {
        let job = self.start(director);
        director.finish(job).map(drop)
    }

    /// Starts a rewrite, lets so many uploads with this part in their address pass, and delays the next one.
    fn hold(&self, director: &mut Director<'_>, part: &'static str, passed: u64) -> anyhow::Result<HeldRewrite> {
        let hold = Hold { node: Some(self.member.node), method: Method::Put, part };
        director.hold(hold);
        let job = self.start(director);
        for _ in 0..passed {
            let (_, target) = director.await_held(hold)?;
            director.release(hold);
            // A new hold would catch the released request again, until that has arrived.
            let store = director.stage.world.store().clone();
            director.until("arrival of an upload", |_| store.object(&target).is_some())?;
            director.hold(hold);
        }
        let lease = object_key(&director.await_held(hold)?.1).context("a client stores objects")?.name.lease;
        Ok(HeldRewrite { job, hold, lease })
    }

    fn hold_at_any_upload(&self, director: &mut Director<'_>) -> anyhow::Result<HeldRewrite> {
        match director.stream.below(4) {
            3 => self.hold(director, AT_PACK, 0),
            passed => self.hold(director, AT_COMMIT, passed),
        }
    }

    /// Forgets the originals, prunes, and checks that each has left one replacement. A backup then builds on the last.
    fn finish(&self, director: &mut Director<'_>) -> anyhow::Result<()> {
        let records = director.review(self.member)?.snapshots.items.into_iter().map(|it| it.record.id);
        let replacements: Vec<SnapshotId> = records.filter(|id| !self.files.contains_key(id)).collect();
        director.forget_except(self.member, &replacements)?;
        director.prune()?;

        let replaced = self.check_replacements(director)?;
        ensure!(replaced.iter().eq(self.files.keys()), "these originals were replaced: {replaced:?}");
        let last = self.files.values().max().context("there are originals")?;
        let made = director.back_up(self.member, &[*last])?;
        director.restore(self.member, made.id)
    }

    /// Restores every listed snapshot, which must be a replacement. Returns the sorted ids of their originals.
    fn check_replacements(&self, director: &mut Director<'_>) -> anyhow::Result<Vec<SnapshotId>> {
        let listed = director.listed(self.member)?.into_iter().collect();
        let originals = self.check_versions(director, &listed)?;
        ensure!(!originals.is_empty(), "no replacement is listed");
        ensure!(originals.iter().all(|id| !listed.contains(id)), "an original is listed");
        Ok(originals)
    }

    /// Restores these originals or replacements. Only the originals may have the secret. Returns their sorted ids.
    pub fn check_versions(
        &self,
        director: &mut Director<'_>,
        ids: &BTreeSet<SnapshotId>,
    ) -> anyhow::Result<Vec<SnapshotId>> {
        let wanted = ids.clone();
        let mut recorded = BTreeSet::new();
        for event in director.stage.world.history() {
            if let What::Backup { snapshot: Some(snapshot), .. } = event.what {
                recorded.insert(snapshot);
            }
        }
        let job = director.start(self.member.node, "I15: restore", move |me| restore_versions(me, wanted, recorded));
        let mut restored = director.finish(job)?;
        restored.sort();
        ensure!(restored.len() == ids.len(), "some of these snapshots are not listed: {ids:?}");

        let machine = director.stage.world.files(self.member.node).context("a client has files")?;
        for (original, directory) in &restored {
            let file = self.files.get(original).context("a replacement names its original")?;
            let found = machine.read(format!("{directory}/f{file}"))?;
            ensure!(found == content(*file), "I15: the version of {original} has other contents");
            let has_secret = machine.read(format!("{directory}/f{}", self.secret)).is_ok();
            ensure!(has_secret == ids.contains(original), "only the original {original} itself must have the secret");
        }
        Ok(restored.into_iter().map(|(original, _)| original).collect())
    }
}

/// Starts `snapshot rewrite` for the file with this content.
pub(in crate::scenario) fn start_rewrite(director: &mut Director<'_>, member: Member, secret: u64) -> Job<Pairs> {
    director.start(member.node, "snapshot rewrite", move |me| async move {
        tokio::select! {
            biased;
            done = Box::pin(rewrite(&me, secret)) => done,
            failed = Box::pin(close_leases(&me)) => failed.map(|never| match never {}),
        }
    })
}

async fn rewrite(me: &Player<Script>, secret: u64) -> anyhow::Result<Pairs> {
    let mut client = person::open(me).await?;
    let paths = [format!("{}/f{secret}", tree::SOURCE).into()];
    let retry_policy = RetryPolicy::default();
    let rewritten = loop {
        let attempt = match client.plan_rewrite(&paths, &[]).await {
            Ok(plan) => Box::pin(client.rewrite(plan, &retry_policy, &|_| {})).await,
            Err(error) => Err(error),
        };
        match attempt {
            Err(error) if error.may_retry() => me.pause().await,
            done => break done?,
        }
    };
    let plan = rewritten.plan;
    ensure!(plan.listed_pairs().len() == plan.affected.len(), "a rewrite has left work: {:?}", plan.affected);
    client.close().await?;
    Ok(plan.unpurged_pairs().iter().map(|(original, replacement)| (original.id, replacement.id)).collect())
}

/// Returns the original of each of these listed snapshots, and the directory that has its restored files.
/// The history has the `recorded` snapshots already.
async fn restore_versions(
    me: Player<Script>,
    ids: BTreeSet<SnapshotId>,
    recorded: BTreeSet<String>,
) -> anyhow::Result<Vec<(SnapshotId, String)>> {
    let mut client = open_without_cache(&me)?;
    let mut restored = Vec::new();
    for snapshot in me.retry(|| client.snapshots()).await?.into_iter().filter(|snapshot| ids.contains(&snapshot.id)) {
        let target = format!("/{}/{}", me.info.life, snapshot.id);
        let request = RestoreRequest {
            snapshot: snapshot.clone(),
            path: None,
            target: target.clone().into(),
            options: repo::RestoreOptions { overwrite: repo::OverwritePolicy::Always, ..Default::default() },
            limits: ResourceLimits::default(),
        };
        let original = loop {
            let outcome =
                client.restore(request.clone(), Arc::new(RunProgress::default()), CancellationToken::new()).await;
            let shown = client.show(&snapshot).await;
            match outcome.and_then(|outcome| Ok((outcome.problems, shown?))) {
                Ok((problems, shown)) => {
                    ensure!(problems.count == 0, "I15: {problems:?}");
                    break shown.manifest.original.map_or(snapshot.id, |original| original.id);
                }
                Err(error) if error.may_retry() => me.pause().await,
                Err(error) => return Err(error.into()),
            }
        };
        let directory = format!("{target}{}", tree::SOURCE);
        // The shared checks then treat it as any backup, which must also restore from the storage alone.
        if !recorded.contains(&snapshot.id.to_string()) {
            me.info.recorder.note(What::Backup {
                client: snapshot.client.to_string(),
                outcome: Outcome::Done,
                snapshot: Some(snapshot.id.to_string()),
                digest: me.info.recorder.digest(&*me.env.files, directory.as_ref())?,
            });
        }
        restored.push((original, directory));
    }
    client.close().await?;
    Ok(restored)
}
