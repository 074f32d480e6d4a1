//! The director's commands on the admin's machine, and its changes to the storage.

use std::{collections::BTreeMap, sync::Arc};

use actors_operator::Operator;
use anyhow::{Context, ensure};
use bytes::Bytes;
use protocol::{
    ids::SnapshotId,
    names::{ObjectKey, ObjectPrefix},
    record::Selector,
    replicated::{DispositionAction, PruneAction, PruneOptions},
    wire::{DomainPruning, SnapshotReview},
};

use super::{
    director::{ADMIN, Director, Script},
    members::Member,
};
use crate::{
    history::{Outcome, What},
    scenario::stage::{
        Player,
        admin::{self, THOROUGH},
        needs::object_key,
    },
};

/// The process of an admin's command.
pub struct Admin {
    pub me: Player<Script>,
    pub operator: Operator,
}

/// Objects that were taken out of the storage, by their addresses.
pub type Taken = BTreeMap<String, Bytes>;

impl Director<'_> {
    /// Runs a command as the admin.
    pub fn admin<T, P>(
        &mut self,
        what: &'static str,
        work: impl FnOnce(Arc<Admin>) -> P + Send + 'static,
    ) -> anyhow::Result<T>
    where
        T: Send + 'static,
        P: Future<Output = anyhow::Result<T>> + Send + 'static,
    {
        let home = self.home.clone();
        let job = self.start(ADMIN, what, move |me| async move {
            let admin = Arc::new(Admin { operator: home.operator(&me.env)?, me });
            let result = Box::pin(work(admin.clone())).await;
            admin.operator.close().await;
            result
        });
        self.finish(job)
    }

    /// Sets one field of a policy.
    pub fn set_policy(&mut self, who: Selector, change: String) -> anyhow::Result<()> {
        self.admin("policy set", move |it| async move {
            let changes = [change.as_str()];
            Ok(it.me.decide(|| admin::set_policy(&it.operator, &who, &changes)).await?)
        })
    }

    /// Returns all snapshots of a client with their marks.
    pub fn review(&mut self, member: Member) -> anyhow::Result<SnapshotReview> {
        self.admin("snapshot list --forgotten", move |it| async move {
            Ok(it.me.retry(|| it.operator.review_snapshots(member.id, None)).await?)
        })
    }

    /// Signs and sends the statement that follows those in `seen`. The same arguments give the same statement.
    pub fn change_disposition(
        &mut self,
        member: Member,
        seen: &SnapshotReview,
        action: DispositionAction,
        id: SnapshotId,
    ) -> anyhow::Result<()> {
        let seen = seen.clone();
        let ids = [id];
        self.admin("a statement about a snapshot", move |it| async move {
            Ok(it.me.decide(|| it.operator.change_dispositions((member.id, &seen), action, &ids)).await?)
        })
    }

    /// Forgets all snapshots of a client but these, without a grace period.
    pub fn forget_except(&mut self, member: Member, kept: &[SnapshotId]) -> anyhow::Result<()> {
        let kept = kept.to_vec();
        self.admin("snapshot forget --now", move |it| async move {
            Ok(admin::forget_now(&it.me, &it.operator, member.id, |one| !kept.contains(&one.record.id)).await?)
        })
    }

    /// Revokes a client. Its machine takes no further part, and its snapshots stay.
    pub fn revoke(&mut self, member: Member) -> anyhow::Result<()> {
        self.members.retain(|other| other.id != member.id);
        self.admin("client revoke", move |it| async move {
            it.me.decide(|| it.operator.revoke_client(member.id, "its machine is lost")).await?;
            it.me.info.recorder.note(What::Revoke { client: member.id.to_string(), outcome: Outcome::Done });
            Ok(())
        })
    }

    /// Gives an instruction about pruning, and does not wait for its effect.
    pub fn order(&mut self, action: PruneAction) -> anyhow::Result<()> {
        let repository = self.domain.repository;
        self.admin("storage prune", move |it| async move {
            Ok(it.me.decide(|| it.operator.order_prune(repository, action)).await?)
        })?;
        self.risk_trouble();
        Ok(())
    }

    /// Waits until the state of pruning is as `is_reached` wants it.
    pub fn await_pruning(&mut self, is_reached: fn(&DomainPruning) -> bool) -> anyhow::Result<DomainPruning> {
        self.admin("waiting for a prune", move |it| async move {
            admin::await_pruning(&it.me, &it.operator, is_reached).await
        })
    }

    /// Prunes once. Returns the reason why the run stopped early, if it did.
    pub fn try_prune(&mut self, options: PruneOptions) -> anyhow::Result<Option<String>> {
        self.order(PruneAction::Run(options))?;
        Ok(self.await_pruning(admin::is_idle)?.last.context("a run has ended")?.problem)
    }

    /// Prunes once, or goes on with the open batch, and expects no problem.
    pub fn prune(&mut self) -> anyhow::Result<()> {
        let problem = self.try_prune(THOROUGH)?;
        ensure!(problem.is_none(), "I14: a prune has stopped: {problem:?}");
        Ok(())
    }

    /// Prunes until the work is done, or a running backup holds it up.
    pub fn prune_until_blocked(&mut self) -> anyhow::Result<()> {
        self.order(PruneAction::Run(THOROUGH))?;
        self.await_pruning(|it| it.wait.is_some() || admin::is_idle(it)).map(drop)
    }

    /// Starts a run, and lets it come to the day that it waits after its fence.
    pub fn prune_to_fence(&mut self) -> anyhow::Result<()> {
        self.order(PruneAction::Run(PruneOptions { now: false, ..THOROUGH }))?;
        let state = self.await_pruning(|it| it.wait.is_some() || admin::is_idle(it))?;
        ensure!(state.wait.is_some(), "I14: a prune has ended without a batch: {:?}", state.last);
        Ok(())
    }

    /// The end of every play: nothing unneeded is left, and all clients verify their snapshots.
    pub fn conclude(&mut self) -> anyhow::Result<()> {
        let repository = self.domain.repository;
        self.admin("the last prunes", move |it| async move {
            admin::prune_everything(&it.me, &it.operator, repository).await
        })?;
        self.members.clone().into_iter().try_for_each(|member| self.verify(member))
    }

    /// Returns the addresses of the objects that `is_chosen` selects by key and length.
    pub fn objects(&self, is_chosen: impl Fn(&ObjectKey, u64) -> bool) -> Vec<String> {
        let objects = self.stage.world.store().objects().into_iter();
        objects
            .filter(|(target, len)| object_key(target).is_some_and(|key| is_chosen(&key, *len)))
            .map(|it| it.0)
            .collect()
    }

    /// Takes these objects out of the storage. There must be at least one.
    pub fn take_away(&self, is_chosen: impl Fn(&ObjectKey, u64) -> bool) -> anyhow::Result<Taken> {
        let world = &*self.stage.world;
        let mut taken = Taken::new();
        for target in self.objects(is_chosen) {
            world.note(format_args!("the storage loses {target}"));
            taken.extend(world.store().disk(|disk| disk.take_away(&target)).map(|bytes| (target, bytes)));
        }
        ensure!(!taken.is_empty(), "the storage has none of the objects that it is to lose");
        Ok(taken)
    }

    /// Lets the storage lose all published index segments for good.
    pub fn lose_published_segments(&self) -> anyhow::Result<()> {
        self.take_away(|key, _| matches!(key.prefix, ObjectPrefix::Index(_)) && key.name.lease.is_claim()).map(drop)
    }

    /// Puts objects back into the storage.
    pub fn put_back(&self, taken: Taken) {
        let world = &*self.stage.world;
        for (target, bytes) in taken {
            world.store().disk(|disk| disk.put(world.wall_ms(), &target, bytes));
        }
    }
}
