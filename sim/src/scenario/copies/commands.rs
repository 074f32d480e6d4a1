//! The director's commands about copies, and the checks that end a play.

use std::time::Duration;

use actors_operator::{ExpectedMarker, RebuildExclusions, RecoveredCluster};
use anyhow::{Context, bail, ensure};
use control::copies::{CopyContents, Restorability};
use protocol::{
    failure::Code,
    names::ObjectPrefix,
    record::LocationSettings,
    replicated::CopyRequest,
    wire::{self, LocationStatus},
};

use super::{Director, SECOND_USB, Site, USB};
use crate::scenario::{
    pruning::directed::{admin::Admin, director::ADMIN},
    stage::{admin::is_idle, comeback, founding},
};

/// The requests of `storage copy run`: without a flag, with `--prune`, and with `--read`.
pub const ROUND: CopyRequest = CopyRequest { prune: false, read: false };
pub const SWEEP: CopyRequest = CopyRequest { prune: true, read: false };
pub const SCRUB: CopyRequest = CopyRequest { prune: false, read: true };

/// The pauses after runs that have failed, in seconds. An object counts as unreadable only after two minutes.
const RETRY_PAUSES_SECS: [u64; 6] = [1, 4, 15, 60, 60, 60];
/// The passes over all copies after which they must agree. An object needs two to get from one copy to another, and
/// its return may cause new index segments.
const PASSES_MAX: u32 = 5;
/// The time that the leader gets to examine the suspect objects, in seconds.
const SUSPECTS_CHECK_SECS: u64 = 20;

/// Returns a location's entry in `storage copy list`.
pub(super) async fn status(admin: &Admin, site: Site) -> anyhow::Result<LocationStatus> {
    loop {
        let storage = admin.me.decide(|| admin.operator.copies()).await?.pop().context("there is no storage")?;
        let name = site.storage(storage.repository).name;
        match storage.copies.into_iter().chain([storage.primary]).find(|location| location.name == name) {
            Some(location) => return Ok(location),
            // This orchestrator has not received the record yet.
            None => admin.me.pause().await,
        }
    }
}

impl Director<'_> {
    /// `storage copy add`. It does not wait for the first round.
    pub(super) fn add_copy(&mut self, site: Site) -> anyhow::Result<()> {
        let copy = site.storage(self.domain.repository);
        let credential = site.credential();
        let is_disk = [USB, SECOND_USB].contains(&site);
        let settings = if is_disk { LocationSettings::removable() } else { LocationSettings::default() };
        self.admin("storage copy add", move |it| async move {
            it.me.decide(|| Box::pin(it.operator.add_copy(copy.clone(), &credential, settings.clone()))).await?;
            Ok(())
        })
    }

    /// Adds a copy, and waits until it is complete.
    pub(super) fn add_complete_copy(&mut self, site: Site) -> anyhow::Result<()> {
        self.add_copy(site)?;
        self.run_copy(site, ROUND)
    }

    /// Requests a run, and does not wait for it.
    pub(in crate::scenario) fn request_run(&mut self, site: Site, request: CopyRequest) -> anyhow::Result<()> {
        let repository = self.domain.repository;
        self.admin("requesting a run", move |it| async move {
            let slot = status(&it, site).await?.slot;
            it.me.decide(|| it.operator.call(wire::RunCopy { repository, slot, request })).await?;
            Ok(())
        })
    }

    /// `storage copy run`. Returns the reason why the run has failed, if it has.
    pub(super) fn try_run(&mut self, site: Site, request: CopyRequest) -> anyhow::Result<Option<String>> {
        let repository = self.domain.repository;
        self.admin("storage copy run", move |it| async move {
            let slot = status(&it, site).await?.slot;
            let ran = it.me.decide(|| it.operator.run_copy(repository, slot, request, |_| ())).await;
            it.me.note(format_args!("{request:?} in {}: {ran:?}", site.0));
            match ran {
                Err(failure) if failure.code == Code::Unavailable => Ok(Some(failure.message)),
                ran => Ok(ran.map(|_| None)?),
            }
        })
    }

    /// Repeats `storage copy run` until it succeeds.
    pub(super) fn run_copy(&mut self, site: Site, request: CopyRequest) -> anyhow::Result<()> {
        let mut pauses = RETRY_PAUSES_SECS.into_iter();
        while let Some(problem) = self.try_run(site, request)? {
            let Some(secs) = pauses.next() else { bail!("I22: the runs in {} keep failing: {problem}", site.0) };
            self.pass(secs)?;
        }
        Ok(())
    }

    /// Swaps a copy and the primary, without a round. Returns false if the command is still waiting after `timeout`.
    pub(super) fn try_promote(&mut self, site: Site, timeout: Duration) -> anyhow::Result<bool> {
        let repository = self.domain.repository;
        self.stage.world.store().disk(|disk| disk.locations.primaries.insert(site.root()));
        self.admin("storage copy promote", move |it| async move {
            let slot = status(&it, site).await?.slot;
            tokio::select! {
                biased;
                done = Box::pin(it.me.decide(|| it.operator.promote_copy(repository, slot))) => Ok(done.map(|()| true)?),
                () = it.me.env.clock.sleep(timeout) => Ok(false),
            }
        })
    }

    /// The same, and waits until it is done.
    pub(super) fn promote(&mut self, site: Site) -> anyhow::Result<()> {
        ensure!(self.try_promote(site, Duration::from_secs(120))?, "I14: the promotion of {} is stuck", site.0);
        self.set_primary(site);
        Ok(())
    }

    /// `storage add --refill`, which gives an empty primary its marker back.
    pub(super) fn refill(&mut self, site: Site) -> anyhow::Result<()> {
        let storage = site.storage(self.domain.repository);
        let credential = site.credential();
        self.admin("storage add --refill", move |it| async move {
            let add =
                || Box::pin(it.operator.add_storage(storage.clone(), &credential, ExpectedMarker::KnownOrNothing));
            Ok(it.me.decide(add).await.map(drop)?)
        })
    }

    /// Starts the orchestrators, whose disks must be empty, and rebuilds the cluster on them from a copy.
    pub(in crate::scenario) fn rebuild_from(&mut self, site: Site) -> anyhow::Result<()> {
        self.set_primary(site);
        self.switch_on();
        let home = self.home.clone();
        let storage = site.storage(self.domain.repository);
        let candidates: Vec<_> = self.orchestrators.clone().map(founding::candidate).collect();
        let job = self.start(ADMIN, "cluster rebuild", move |me| async move {
            let root = home.root();
            let credential = site.credential();
            let without = RebuildExclusions::default();
            let rebuild = || async {
                let remains =
                    RecoveredCluster::read(&me.env, &storage, &credential, &root, &without, &home.trust).await?;
                remains.rebuild(&me.env, &candidates, &root, (home.admin_seed, "operator"), &home.trust).await
            };
            Ok(Box::pin(me.decide(rebuild)).await?.trust)
        });
        self.home.trust = self.finish(job)?;
        Ok(())
    }

    /// The number of suspect objects that `cluster status` shows.
    pub(super) fn count_suspects(&mut self) -> anyhow::Result<u64> {
        self.admin("cluster status", |it| async move {
            // Listing the copies makes the orchestrator catch up with the log.
            it.me.decide(|| it.operator.copies()).await?;
            let nodes = it.me.decide(|| it.operator.status()).await?;
            let answers = nodes.into_iter().filter_map(|(_, status)| status.ok());
            Ok(answers.max_by_key(|status| status.applied).context("no orchestrator answers")?.suspect_objects)
        })
    }

    /// The number of damaged objects that a copy's last round had to omit.
    pub(super) fn count_omitted(&mut self, site: Site) -> anyhow::Result<u64> {
        self.admin("storage copy list", move |it| async move {
            Ok(status(&it, site).await?.state.round.context("no round is complete")?.damaged)
        })
    }

    /// I21: a copy has the commit of every snapshot that its status covers. `needs` has checked their data.
    pub(super) fn check_status(&mut self, site: Site) -> anyhow::Result<()> {
        let members = self.members.clone();
        let covered = self.admin("storage copy list", move |it| async move {
            let holdings = CopyContents::of(&status(&it, site).await?.state);
            let mut covered = Vec::new();
            for member in members {
                for snapshot in it.me.decide(|| it.operator.snapshots(member.id)).await? {
                    let commit = ObjectPrefix::Snapshot(member.id).object(snapshot.commit.object);
                    if holdings.restorability(&snapshot, snapshot.at) == Restorability::Yes {
                        covered.push(commit.to_string());
                    }
                }
            }
            Ok(covered)
        })?;
        let intact = self.intact(site);
        let harmed = self.stage.world.store().disk(|disk| disk.locations.harmed.clone());
        for path in covered {
            let is_excused = harmed.iter().any(|target| target.ends_with(&path));
            ensure!(is_excused || intact.contains_key(&path), "I21: the status of {} covers the absent {path}", site.0);
        }
        Ok(())
    }

    /// I22: runs rounds, and scrubs where there is damage, until the locations agree. The primary comes first.
    pub(super) fn converge(&mut self, sites: &[Site]) -> anyhow::Result<()> {
        for _ in 0..PASSES_MAX {
            if self.check_converged(sites).is_ok() {
                break;
            }
            for (position, site) in sites.iter().copied().enumerate() {
                // A run may fail until another location has been repaired.
                if self.has_damage(site) {
                    self.try_run(site, SCRUB)?;
                } else if position > 0 {
                    self.try_run(site, ROUND)?;
                }
            }
        }
        self.check_converged(sites)
    }

    /// Ends the faults and the run. The locations must come to agree, the clients must find the primary intact, and
    /// each location alone must restore every snapshot. The primary comes first.
    pub(super) fn conclude_with(&mut self, sites: &[Site]) -> anyhow::Result<()> {
        self.stage.world.store().calm(self.stage.world.wall_ms());
        for site in sites {
            self.set_outage(*site, None);
        }
        self.converge(sites)?;
        self.await_pruning(is_idle)?;
        if self.count_suspects()? > 0 {
            // After a round, the leader examines the suspect objects again.
            sites[1..].iter().try_for_each(|site| self.try_run(*site, ROUND).map(drop))?;
            self.pass(SUSPECTS_CHECK_SECS)?;
        }
        self.members.clone().into_iter().try_for_each(|member| self.verify(member))?;
        self.converge(sites)?;
        self.restore_from_each(sites)
    }

    /// Ends the run, and restores every snapshot from each of these locations alone.
    pub(in crate::scenario) fn restore_from_each(&mut self, sites: &[Site]) -> anyhow::Result<()> {
        let locations: Vec<_> = sites.iter().map(|site| site.storage(self.domain.repository)).collect();
        comeback::invariant_each_location_restores(self.stage.world, &locations)
    }
}
