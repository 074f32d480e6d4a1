//! The checks that whatever a location has can be restored (I24), and that the status of copies is true (I25).

use std::{collections::BTreeSet, sync::Arc};

use actors_client::{SnapshotReader as _, StorageReader};
use anyhow::{Context, bail, ensure};
use control::copies::{CopyContents, Restorability};
use env::Env;
use protocol::{ids::SnapshotId, record::StorageCredential};

use super::{
    Director, MAIN, Member, Site,
    commands::{ROUND, status},
};
use crate::{
    env::{cache::MemoryCache, store::Outage},
    history::What,
    scenario::stage::{comeback, needs::whole::whole_snapshots},
};

impl Director<'_> {
    /// The snapshots that these locations hold between them.
    pub(super) fn whole_in(&self, sites: &[Site]) -> BTreeSet<SnapshotId> {
        let roots: Vec<String> = sites.iter().map(|site| site.root()).collect();
        whole_snapshots(self.stage.world, &roots)
    }

    /// A member's snapshots that are not forgotten, oldest first.
    pub(in crate::scenario) fn listed(&mut self, member: Member) -> anyhow::Result<Vec<SnapshotId>> {
        let snapshots = self.review(member)?.snapshots.items.into_iter();
        let listed = snapshots.filter(|it| it.disposition.is_none_or(|disposition| disposition.forgotten().is_none()));
        Ok(listed.map(|it| it.record.id).collect())
    }

    pub(in crate::scenario) fn plug_in(&self, disk: Site) {
        self.set_outage(disk, None);
    }

    pub(in crate::scenario) fn unplug(&self, disk: Site) {
        self.set_outage(disk, Some(Outage::Offline));
    }

    /// Adds a disk as a copy, fills it and unplugs it.
    pub(in crate::scenario) fn add_disk(&mut self, disk: Site) -> anyhow::Result<()> {
        self.add_complete_copy(disk)?;
        self.unplug(disk);
        Ok(())
    }

    /// I24: every listed snapshot among these restores through the cluster.
    pub(super) fn check_restorable(&mut self, whole: &BTreeSet<SnapshotId>) -> anyhow::Result<()> {
        for member in self.members.clone() {
            for id in self.listed(member)?.into_iter().filter(|id| whole.contains(id)) {
                let restored = self.restore(member, id);
                restored.with_context(|| format!("I24: the whole snapshot {} does not restore", id.short()))?;
            }
        }
        Ok(())
    }

    /// Plugs a disk in for one `storage copy run`. I24: the primary then has every snapshot that was whole in the two,
    /// and none of them is reported as damaged.
    pub(super) fn visit(&mut self, disk: Site) -> anyhow::Result<()> {
        let whole = self.whole_in(&[MAIN, disk]);
        self.plug_in(disk);
        self.run_copy(disk, ROUND)?;
        self.unplug(disk);
        self.check_restorable(&whole)?;
        self.check_incomplete(disk)?;
        self.check_undamaged(&whole)
    }

    /// I24: none of these whole snapshots is reported as damaged.
    pub(super) fn check_undamaged(&mut self, whole: &BTreeSet<SnapshotId>) -> anyhow::Result<()> {
        let attests = self
            .admin("client list", |it| async move { Ok(it.me.decide(|| it.operator.clients_missing_data()).await?) })?;
        let mut incomplete = attests.iter().flat_map(|result| &result.attest.lacking);
        match incomplete.find(|found| whole.contains(&found.snapshot)) {
            Some(found) => bail!("I24: the whole snapshot {} is reported as damaged", found.snapshot.short()),
            None => Ok(()),
        }
    }

    /// The snapshot that `client list` shows as a member's newest copied one.
    pub(super) fn newest_copied(&mut self, member: Member) -> anyhow::Result<Option<SnapshotId>> {
        let clients =
            self.admin("client list", |it| async move { Ok(it.me.decide(|| it.operator.clients()).await?) })?;
        let client = clients.iter().find(|client| client.enrollment.client == member.id);
        let health = client.and_then(|client| client.health.as_ref()).context("a member has a health")?;
        let Some(at) = health.newest_copied.flatten() else { return Ok(None) };
        let snapshots = self.review(member)?.snapshots.items;
        let snapshot = snapshots.iter().find(|snapshot| snapshot.record.taken_at() == at);
        Ok(Some(snapshot.context("I25: the newest copied snapshot does not exist")?.record.id))
    }

    /// I25: each member's newest copied snapshot restores from one of these copies alone. They may be unplugged.
    pub(super) fn check_copied(&mut self, copies: &[Site]) -> anyhow::Result<()> {
        for member in self.members.clone() {
            let Some(id) = self.newest_copied(member)? else { continue };
            let copy = copies.iter().copied().find(|copy| self.whole_in(&[*copy]).contains(&id));
            let copy =
                copy.with_context(|| format!("I25: {} counts as copied, but no copy has it whole", id.short()))?;
            let restored = self.restore_from(copy, member, id);
            restored.with_context(|| format!("I25: {} does not restore from {} alone", id.short(), copy.0))?;
        }
        Ok(())
    }

    /// I25: a copy has every listed snapshot whole that it is said to restore.
    pub(super) fn check_age(&mut self, copy: Site) -> anyhow::Result<()> {
        let whole = self.whole_in(&[copy]);
        for (id, _) in self.answers(copy)?.into_iter().filter(|(_, answer)| *answer == Restorability::Yes) {
            ensure!(whole.contains(&id), "I25: {} is said to restore {}, which it lacks", copy.0, id.short());
        }
        Ok(())
    }

    /// I25: after a round, a copy has no listed snapshot whole that it is said to lack.
    fn check_incomplete(&mut self, copy: Site) -> anyhow::Result<()> {
        let whole = self.whole_in(&[copy]);
        for (id, _) in self.answers(copy)?.into_iter().filter(|(_, answer)| *answer == Restorability::Incomplete) {
            ensure!(!whole.contains(&id), "I25: {} is said to lack {}, which it has whole", copy.0, id.short());
        }
        Ok(())
    }

    /// The answer for each listed snapshot in a copy.
    fn answers(&mut self, copy: Site) -> anyhow::Result<Vec<(SnapshotId, Restorability)>> {
        let members = self.members.clone();
        self.admin("storage copy list", move |it| async move {
            let holdings = CopyContents::of(&status(&it, copy).await?.state);
            let mut answers = Vec::new();
            for member in members {
                let snapshots = it.me.decide(|| it.operator.snapshots(member.id)).await?;
                answers.extend(
                    snapshots.iter().map(|snapshot| (snapshot.id, holdings.restorability(snapshot, snapshot.at))),
                );
            }
            Ok(answers)
        })
    }

    /// Restores a snapshot without the cluster, as `--from-storage` does.
    fn restore_from(&mut self, site: Site, member: Member, id: SnapshotId) -> anyhow::Result<()> {
        let credential = StorageCredential::new("visitor", "the visitor's secret");
        self.stage.world.store().allow_reading(&credential);
        let storage = site.storage(self.domain.repository);
        let job = self.start(member.node, "restore --from-storage", move |me| async move {
            let env = Env { cache: Arc::<MemoryCache>::default(), ..me.env.clone() };
            let mut reader = me.retry(|| StorageReader::open(&env, &storage, &credential)).await?;
            let snapshots = reader.snapshots().await?;
            let snapshot = snapshots.iter().find(|snapshot| snapshot.id == id).context("it is not listed")?;
            let target = format!("/{}/{id}", me.info.life);
            comeback::restore_to(&env, &me.info, &mut reader, snapshot, target.into()).await
        });
        let restored = self.finish(job)?;
        let id = id.to_string();
        let is_identical = self.stage.world.history().into_iter().any(|event| {
            matches!(event.what, What::Backup { snapshot: Some(made), digest, .. } if made == id && digest == restored)
        });
        ensure!(is_identical, "it is not what was backed up");
        Ok(())
    }

    /// Ends the run. The snapshots that a location holds whole must restore from it alone, and the others are given up.
    pub(super) fn conclude_with_remains(&mut self, site: Site) -> anyhow::Result<()> {
        let whole: BTreeSet<String> = self.whole_in(&[site]).iter().map(ToString::to_string).collect();
        for event in self.stage.world.history() {
            if let What::Backup { snapshot: Some(snapshot), .. } = event.what
                && !whole.contains(&snapshot)
            {
                self.stage.world.record(What::Forget { snapshot });
            }
        }
        self.restore_from_each(&[site])
    }
}
