//! Deletes the data of purged snapshots from a storage's locations and their trash, for `snapshot erase`.

use std::path::PathBuf;

use control::prune::max_unused_option;
use node_host::human;
use node_session::{
    error::CliError, session::OperatorSession, settings::NodeSettings, terminal::output::CommandOutput,
};
use protocol::{
    ids::ClientId,
    record::{Location, LocationSettings, Storage},
    replicated::{CopyRequest, Enrollment, PruneOptions, Usage},
    time::UnixMillis,
    wire::{ClientStatus, StoragePruning},
};

use super::{
    copy::{change_settings, local_disk::LocalCopyDisk, run::follow_round, waive_delay},
    free::{PRUNE_RUNS_MAX, TrashUnneeded, measure_safely, trash::LocalTrash},
    locks, prune,
};
use crate::erase::{ErasureOptions, UnerasedLocation};

const SWEEP_REQUEST: CopyRequest = CopyRequest { prune: true, read: false };

/// The work on one storage and its copies.
pub(crate) struct StorageEraser<'a> {
    session: &'a OperatorSession,
    storage: &'a Storage,
    options: &'a ErasureOptions,
    home: PathBuf,
    /// The primary's trash, if it is on this machine.
    trash: Option<LocalTrash>,
    output: CommandOutput,
}

/// Repacks every pack with unused data at once. The preview has said that this is final.
fn prune_options() -> PruneOptions {
    PruneOptions { now: true, irreversible: true, ignore_unknown: false, max_unused: max_unused_option(Some(0)) }
}

/// How much of the unneeded data has left the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PruneCoverage {
    /// The client's data may remain, for this reason.
    Partly(&'static str),
    /// The client's data is gone, but that of another erasure may remain.
    ForClient,
    Everything,
}

impl PruneCoverage {
    /// The mark for the settings of an erased copy. It vouches for all earlier purges, including other clients'.
    fn erased_through(self, purged_at: UnixMillis) -> Option<UnixMillis> {
        (self == Self::Everything).then_some(purged_at)
    }
}

fn domain_usage(state: &StoragePruning, client: &Enrollment) -> Usage {
    let domain = state.domains.iter().find(|domain| domain.domain == client.domain);
    domain.and_then(|domain| domain.usage.clone()).unwrap_or_default()
}

/// The reason why a domain with this usage may still have a client's purged data. A fleet is never idle, so the uploads
/// of other machines' running backups do not count.
fn erasure_obstacle(usage: &Usage, only_others_run: bool) -> Option<&'static str> {
    if usage.unreadable > 0 {
        Some("A damaged pack cannot be read, and may hold the data. See docs/emergencies/damage.md.")
    } else if usage.unused > 0 || usage.freeable > 0 {
        Some("Some unused data could not be deleted yet. Run this command again.")
    } else if usage.pending > 0 && !only_others_run {
        Some("A running or recent backup keeps some unused data. Run this command again when it has finished.")
    } else {
        None
    }
}

fn prune_coverage(state: &StoragePruning, client: &Enrollment, clients: &[ClientStatus]) -> PruneCoverage {
    let running = clients.iter().filter(|other| other.lease.is_some() && other.enrollment.domain == client.domain);
    let running: Vec<ClientId> = running.map(|other| other.enrollment.client).collect();
    let only_others_run = !running.is_empty() && !running.contains(&client.client);
    if let Some(reason) = erasure_obstacle(&domain_usage(state, client), only_others_run) {
        return PruneCoverage::Partly(reason);
    }
    let mut usages = state.domains.iter().filter_map(|domain| domain.usage.as_ref());
    let are_all_domains_pruned = usages.all(|usage| erasure_obstacle(usage, false).is_none());
    if are_all_domains_pruned { PruneCoverage::Everything } else { PruneCoverage::ForClient }
}

/// Whether a copy's sweep has ended without keeping a pruned pack, and its trash was emptied.
fn is_copy_erased(has_local_trash: bool, kept_packs: &Result<u64, CliError>) -> bool {
    has_local_trash && matches!(kept_packs, Ok(0))
}

/// Withdraws the waiver, and advances the copy's mark to `mark` unless it is later already.
fn settings_after_erasure(settings: LocationSettings, mark: Option<UnixMillis>) -> LocationSettings {
    LocationSettings { waived_until: None, erased_through: settings.erased_through.max(mark), ..settings }
}

/// The possible remains in a copy after an attempt to erase it. A failure does not count if an earlier run has erased
/// the copy, because one of two disks in rotation is always away.
fn remainder_in_copy(
    settings: &LocationSettings,
    purged_at: UnixMillis,
    attempt: Result<Option<UnerasedLocation>, UnerasedLocation>,
) -> Option<UnerasedLocation> {
    let was_erased = settings.erased_through >= Some(purged_at);
    match attempt {
        Ok(remainder) => remainder,
        Err(_) if was_erased => None,
        Err(remainder) => Some(remainder),
    }
}

impl<'a> StorageEraser<'a> {
    /// Finds the primary's trash, so that a lack of rights fails the command before it changes anything.
    pub async fn new(
        session: &'a OperatorSession,
        storage: &'a Storage,
        options: &'a ErasureOptions,
        home: PathBuf,
        output: CommandOutput,
    ) -> Result<Self, CliError> {
        for config in &options.config {
            NodeSettings::load(config)?;
        }
        let mut eraser = Self { session, storage, options, home, trash: None, output };
        let primary = storage.primary();
        let disk = LocalCopyDisk::find(session, &eraser.home, &primary).await?;
        eraser.trash = eraser.find_trash(&primary, &disk)?;
        Ok(eraser)
    }

    fn find_trash(&self, location: &Location, disk: &LocalCopyDisk) -> Result<Option<LocalTrash>, CliError> {
        let mut configs = self.options.config.iter();
        match configs.find_map(|config| LocalTrash::find(location, Some(config), &self.home).ok().flatten()) {
            Some(trash) => Ok(Some(trash)),
            None => LocalTrash::find(location, disk.config(), &self.home),
        }
    }

    /// Runs a round of a copy.
    pub async fn update_copy(&self, copy: &Location) -> Result<(), CliError> {
        let mut disk = LocalCopyDisk::find(self.session, &self.home, copy).await?;
        let round = follow_round(self.session, copy, CopyRequest::default(), self.output);
        disk.serve(self.session, Box::pin(round)).await.map(drop)
    }

    /// Measures the storage. Fails if a prune would stop, or deleted data may be needed again.
    pub async fn measure(&self) -> Result<(StoragePruning, TrashUnneeded), CliError> {
        let stops_at_damage = !self.options.irreversible;
        measure_safely(self.session, self.storage.repository, prune_options(), stops_at_damage, self.output).await
    }

    /// Prunes until the client's domain has no unused data, without waiting for the `skipped` copies.
    pub async fn prune(
        &self,
        measured: StoragePruning,
        trash_unneeded: TrashUnneeded,
        client: &Enrollment,
        skipped: &[Location],
    ) -> Result<PruneCoverage, CliError> {
        for copy in skipped {
            waive_delay(self.session, copy).await?;
        }
        let pruned = self.prune_until_done(measured, trash_unneeded, client).await;
        // The waivers are withdrawn even if the prune has failed.
        for copy in skipped {
            change_settings(self.session, copy, |settings| LocationSettings { waived_until: None, ..settings }).await?;
        }
        let state = pruned?;

        let clients = self.session.operator.clients().await?;
        Ok(prune_coverage(&state, client, &clients))
    }

    /// Prunes and empties the trash in turn, because a full disk can repack only into the space that it has freed.
    async fn prune_until_done(
        &self,
        mut state: StoragePruning,
        trash_unneeded: TrashUnneeded,
        client: &Enrollment,
    ) -> Result<StoragePruning, CliError> {
        for _ in 0..PRUNE_RUNS_MAX {
            let after = prune::run_once(self.session, state.repository, prune_options(), self.output).await?;
            let has_deleted = prune::work_between(&state, &after).objects > 0;
            state = after;
            let finished = prune::check_finished(&state, 0);
            if let Some(trash) = &self.trash
                && (has_deleted || finished.is_ok())
            {
                trash.empty(trash_unneeded).await?;
            }

            let usage = domain_usage(&state, client);
            let is_done = finished.is_ok() && usage.unused == 0 && usage.freeable == 0;
            if is_done || !has_deleted {
                return finished.map(|()| state);
            }
        }
        Err(CliError::retry(format!("unused data remains after {PRUNE_RUNS_MAX} prunes"))
            .hint("Run this command again."))
    }

    /// Deletes from each copy what the primary has pruned. Returns the locations that may still have data of the
    /// snapshots that were purged up to `purged_at`.
    pub async fn erase_pruned(
        &self,
        pruned: PruneCoverage,
        trash_unneeded: TrashUnneeded,
        purged_at: UnixMillis,
        skipped: &[Location],
    ) -> Result<Vec<UnerasedLocation>, CliError> {
        let erased_through = pruned.erased_through(purged_at);
        let mut remainders = Vec::new();
        if self.trash.is_none() {
            remainders.push(self.unerased_in_old_versions(&self.storage.primary()).await?);
        }
        for copy in &self.storage.copies() {
            let erased = if skipped.contains(copy) {
                Err(UnerasedLocation::new(copy, "It was left out. Run this command again when it is available."))
            } else {
                Box::pin(self.erase_from_copy(copy, trash_unneeded, erased_through))
                    .await
                    .map_err(|error| UnerasedLocation::after_failure(copy, &error))
            };
            remainders.extend(remainder_in_copy(&copy.settings, purged_at, erased));
        }
        Ok(remainders)
    }

    async fn erase_from_copy(
        &self,
        copy: &Location,
        trash_unneeded: TrashUnneeded,
        erased_through: Option<UnixMillis>,
    ) -> Result<Option<UnerasedLocation>, CliError> {
        let session = self.session;
        let mut disk = LocalCopyDisk::find(session, &self.home, copy).await?;
        let trash = self.find_trash(copy, &disk)?;
        let work = async {
            waive_delay(session, copy).await?;
            // A sweep also runs after a failed round, and must not take an original whose replacement has not arrived.
            follow_round(session, copy, CopyRequest::default(), self.output).await?;
            let state = follow_round(session, copy, SWEEP_REQUEST, self.output).await?;
            if let Some(trash) = &trash {
                trash.empty(trash_unneeded).await?;
            }
            Ok(state.sweep.map_or(0, |sweep| sweep.kept))
        };
        let kept_packs = disk.serve(session, Box::pin(work)).await;

        let is_erased = is_copy_erased(trash.is_some(), &kept_packs);
        let mark = erased_through.filter(|_| is_erased);
        change_settings(session, copy, |settings| settings_after_erasure(settings, mark)).await?;
        disk.warn_of_write_cache(self.output);
        if kept_packs? > 0 {
            let reason =
                "It keeps pruned packs that its snapshots need because of damage. See docs/emergencies/damage.md.";
            return Ok(Some(UnerasedLocation::new(copy, reason)));
        }
        if is_erased { Ok(None) } else { self.unerased_in_old_versions(copy).await.map(Some) }
    }

    /// The remainder in a location whose deleted objects are out of this machine's reach.
    async fn unerased_in_old_versions(&self, location: &Location) -> Result<UnerasedLocation, CliError> {
        let Some(status) = locks::fetch_status(self.session, self.storage.repository, Some(location.slot)).await?
        else {
            return Ok(UnerasedLocation::new(
                location,
                "The data is deleted, but may stay in its trash or old versions. For a bucket, remove those at the \
                 provider. For a built-in storage, add --config FILE, or empty its trash on its machine.",
            ));
        };
        let until = locks::unlocked_by(&status, self.session.env().clock.now());
        let reason = format!(
            "The data is deleted, but Object Lock keeps its old versions until {} at the latest. Remove them at the \
             provider after that.",
            human::time(until)
        );
        Ok(UnerasedLocation { until_ms: Some(until.0), ..UnerasedLocation::new(location, reason) })
    }
}

#[cfg(test)]
mod tests {
    use protocol::ids::DomainId;

    use super::*;
    use crate::testing::{NOW, client, lease, measured, storage};

    #[test]
    fn only_the_uploads_of_other_machines_may_stay_unused() {
        let pending = Usage { pending: 1, ..Usage::default() };
        assert_eq!([erasure_obstacle(&Usage::default(), false), erasure_obstacle(&pending, true)], [None, None]);
        assert!(erasure_obstacle(&pending, false).is_some());
        for usage in [
            Usage { unused: 1, ..Usage::default() },
            Usage { freeable: 1, ..Usage::default() },
            Usage { unreadable: 1, ..Usage::default() },
        ] {
            assert!(erasure_obstacle(&usage, true).is_some(), "{usage:?}");
        }
    }

    #[test]
    fn pending_uploads_are_harmless_only_while_other_machines_of_the_domain_run() {
        let running = |number| ClientStatus { lease: Some(lease(1)), ..client(number, "running") };
        let mut in_other_domain = running(3);
        in_other_domain.enrollment.domain = DomainId([2; 16]);
        let own = client(1, "own");
        let state = measured(vec![Usage { pending: 1, ..Usage::default() }]);
        let coverage = |clients: &[ClientStatus]| prune_coverage(&state, &own.enrollment, clients);

        assert_eq!(coverage(&[own.clone(), running(2)]), PruneCoverage::ForClient);
        for clients in [[own.clone(), client(2, "idle")], [running(2), running(1)], [own.clone(), in_other_domain]] {
            assert!(matches!(coverage(&clients), PruneCoverage::Partly(_)), "{clients:?}");
        }
    }

    #[test]
    fn a_copy_is_marked_only_after_every_domain_is_pruned() {
        let unused = Usage { unused: 1, ..Usage::default() };
        let mut own = client(1, "own").enrollment;
        own.domain = DomainId([2; 16]);
        let coverage = |usages| prune_coverage(&measured(usages), &own, &[]);

        assert_eq!(coverage(vec![Usage::default(); 2]).erased_through(NOW), Some(NOW));
        assert_eq!(coverage(vec![Usage::default(), Usage::default(), unused.clone()]), PruneCoverage::ForClient);
        assert_eq!(PruneCoverage::ForClient.erased_through(NOW), None);
        assert!(matches!(coverage(vec![Usage::default(), unused]), PruneCoverage::Partly(_)));
    }

    #[test]
    fn a_copy_is_erased_only_if_its_trash_is_here_and_no_pack_is_kept() {
        assert!(is_copy_erased(true, &Ok(0)));
        assert!(!is_copy_erased(false, &Ok(0)));
        assert!(!is_copy_erased(true, &Ok(1)));
        assert!(!is_copy_erased(true, &Err(CliError::retry("the disk is away"))));
    }

    #[test]
    fn the_waiver_always_ends_and_the_mark_never_goes_back() {
        let later = NOW.plus_secs(1);
        let waived =
            LocationSettings { waived_until: Some(later), erased_through: Some(NOW), ..LocationSettings::removable() };
        for (mark, expected) in [(None, NOW), (Some(UnixMillis(1)), NOW), (Some(later), later)] {
            let settings = settings_after_erasure(waived.clone(), mark);
            assert_eq!(settings.erased_through, Some(expected));
            assert!(!settings.has_waiver(NOW), "{mark:?}");
        }
    }

    #[test]
    fn an_absent_copy_is_reported_unless_it_was_erased_after_the_purge() {
        let remainder = || UnerasedLocation::new(&storage("usb").primary(), "It is away.");
        let unmarked = LocationSettings::removable();
        let marked = LocationSettings { erased_through: Some(NOW), ..unmarked.clone() };

        assert!(remainder_in_copy(&unmarked, NOW, Err(remainder())).is_some());
        assert!(remainder_in_copy(&marked, NOW.plus_secs(1), Err(remainder())).is_some());
        assert!(remainder_in_copy(&marked, NOW, Err(remainder())).is_none());
        assert!(remainder_in_copy(&marked, NOW, Ok(Some(remainder()))).is_some());
        assert!(remainder_in_copy(&unmarked, NOW, Ok(None)).is_none());
    }
}
