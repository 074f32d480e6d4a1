//! Describes a storage from the ledger and the last answers of its locations: its space, its prune runs and its copies.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use protocol::{
    ids::RepositoryId,
    limits::REPAIRS_RECENT_SECS,
    record::{Slot, Storage},
    replicated::{CopyShortfall, HealthIssue, IssueKind, Severity},
    time::UnixMillis,
    wire::{LocationStatus, StorageCopies, StorageHealth},
};

use super::{
    limits,
    locations::{Findings, LocationCase},
    space,
};
use crate::{
    Ledger, RecordSet,
    advice::Cure,
    copies,
    health::{issues, table::new_issue},
    units::duration_text,
};

/// The number of stopped prune runs that are reported for a storage. They usually have one cause.
const PRUNES_MAX: usize = 8;
/// The time after which a failing copy raises an alert. It outlasts a short outage.
const COPY_FAILURE_GRACE_SECS: u64 = 3600;

/// The state of every storage, the most troubled first.
pub fn describe_storages(
    (records, ledger): (&RecordSet, &Ledger),
    findings: &BTreeMap<(RepositoryId, Slot), Findings>,
    now: UnixMillis,
) -> Vec<StorageHealth> {
    let all = copies::status(records, ledger);
    let mut storages: Vec<StorageHealth> =
        all.iter().map(|it| describe((records, ledger), it, findings, now)).collect();
    storages.sort_by_key(|it| Reverse((it.is_full, it.issues.iter().map(|(_, issue)| issue.severity).max())));
    storages
}

fn describe(
    (records, ledger): (&RecordSet, &Ledger),
    locations: &StorageCopies,
    findings: &BTreeMap<(RepositoryId, Slot), Findings>,
    now: UnixMillis,
) -> StorageHealth {
    let repository = locations.repository;
    let record = records.storage(&repository);
    let history = ledger.usage_history(&repository, now);
    let stored = history.last().map_or(0, |sample| sample.stored);
    let growth = space::growth_per_day(&history, &ledger.first_backup_bytes(&repository));
    let mut storage = StorageHealth {
        repository,
        name: locations.name.clone(),
        stored,
        space: None,
        is_full: false,
        copies: Vec::new(),
        issues: stopped_prunes((records, ledger), locations),
        more: Default::default(),
    };

    storage.issues.extend(record.into_iter().flat_map(|record| limits::of_storage((records, ledger), record)));

    for status in std::iter::once(&locations.primary).chain(&locations.copies) {
        let Some(location) = &record.and_then(|record| record.location(status.slot)) else { continue };
        let findings = &findings.get(&(repository, status.slot)).cloned().unwrap_or_default();
        let is_primary = status.slot == locations.primary.slot;
        let stated = record.and_then(|record| record.capacity()).filter(|_| is_primary);
        let space = space::of(findings.reading, stated, stored, growth);
        let state = &status.state;
        if is_primary {
            storage.space = space;
            storage.is_full = findings.reading.is_full;
        } else {
            let round = state.round.filter(|_| !findings.has_lost_round(state));
            storage.copies.push((status.name.clone(), round.and(copies::complete_as_of(state))));
            if let Some(shortfall) = round.and(state.shortfall()).filter(|it| it.snapshots > 0 || it.is_exhausted) {
                storage.add_shortfall(&status.name, shortfall);
            }
        }
        let case = LocationCase { storage: &locations.name, location, is_primary, state, findings, space, stored };
        storage.issues.extend(case.issues());
    }

    for (about, issue) in copy_issues(locations, record, now) {
        // A location has one alert of each kind.
        match storage.issues.iter_mut().find(|(known, found)| *known == about && found.kind == issue.kind) {
            None => storage.issues.push((about, issue)),
            // The issue of an emptied copy already explains why its rounds fail.
            Some(_) if issue.kind == IssueKind::CopyFailing => {}
            Some((_, found)) => found.text += &format!(" {}", issue.text),
        }
    }
    storage
}

fn stopped_prunes((records, ledger): (&RecordSet, &Ledger), storage: &StorageCopies) -> Vec<(String, HealthIssue)> {
    // A run that an admin started by hand reports to that admin.
    if ledger.prune_schedule(&storage.repository).1.is_none() {
        return Vec::new();
    }
    let domains = ledger.reuses().filter(|((repository, _), _)| *repository == storage.repository);
    let stopped = domains.filter_map(|((_, domain), reuse)| {
        let problem = reuse.pruning().last()?.problem.as_ref()?;
        let about = format!("{}/{}", storage.name, records.domain(domain)?.name);
        Some((about, issues::prune_stopped(&storage.name, problem)))
    });
    stopped.take(PRUNES_MAX).collect()
}

fn copy_issues(storage: &StorageCopies, record: Option<&Storage>, now: UnixMillis) -> Vec<(String, HealthIssue)> {
    let name = &storage.name;
    let mut found = Vec::new();
    let about = |location: &LocationStatus| format!("{name}/{}", location.name);
    if storage.copies.is_empty() {
        let text = format!("The storage {name} has no second copy. If it is lost, all backups in it are lost.");
        let advice = format!(
            "Add a disk with {add_disk}, or a bucket with {add_bucket}.",
            add_disk = Cure::AddDisk(name),
            add_bucket = Cure::AddBucket(name)
        );
        found.push((name.clone(), new_issue(IssueKind::NoCopy, text, advice)));
    }
    for copy in &storage.copies {
        let run = Cure::RunCopy(&copy.name);
        if copies::is_late(copy, now) {
            let advice = if copy.settings.is_disk() {
                format!("Plug its disk in, and run {run}.")
            } else {
                format!("{} shows its state, and {run} tries again.", Cure::ListCopies)
            };
            found.push((about(copy), new_issue(IssueKind::CopyLate, late_text(name, copy), advice)));
        }
        if copy.settings.has_write_cache() {
            let text = format!(
                "The copy {} of the storage {name} is on a mount with a write cache, so it may lack backups that it has \
                 confirmed.",
                copy.name
            );
            let advice = format!("Mount it with `rclone mount --vfs-cache-mode off`, and run {run}.");
            found.push((about(copy), new_issue(IssueKind::CopyFailing, text, advice)));
        }
        // A disk is expected to be offline.
        if let Some(error) = copy.state.error.as_ref().filter(|_| !copy.settings.is_removable) {
            let is_lasting = error.since.plus_secs(COPY_FAILURE_GRACE_SECS) <= now;
            let since = error.since.utc();
            let message = error.message.trim_end_matches('.');
            let text =
                format!("The copy {} of the storage {name} has been failing since {since}: {message}.", copy.name);
            let mut advice = format!("Once the cause is fixed, {run} tries again.");
            if let Some(location) = record.and_then(|record| record.location(copy.slot)) {
                advice +=
                    &format!(" If the copy's credential has changed, run {}.", Cure::AdoptCopy(&location.storage));
            }
            let severity = if is_lasting { Severity::Warning } else { Severity::Info };
            found.push((about(copy), HealthIssue { severity, ..new_issue(IssueKind::CopyFailing, text, advice) }));
        }
        if let Some(problem) = copy.state.sweep.as_ref().and_then(|sweep| sweep.problem.as_ref()) {
            let problem = problem.trim_end_matches('.');
            let text = format!("The copy {} of the storage {name} has failed its check: {problem}.", copy.name);
            let advice = format!("Once the cause is fixed, {} checks it again.", Cure::SweepCopy(&copy.name));
            found.push((about(copy), new_issue(IssueKind::CopyDamaged, text, advice)));
        }
        if let Some(shortfall) = copy.state.shortfall().filter(|shortfall| shortfall.snapshots > 0) {
            found.push((about(copy), incomplete(name, copy, &shortfall)));
        }
        if let Some(backups) = copy.state.returned_backups().filter(|it| now < it.at.plus_secs(REPAIRS_RECENT_SECS)) {
            let text = copies::returned::text(&copy.name, &backups);
            let advice = format!("{} This warning ends after a week.", copies::returned::ADVICE);
            found.push((about(copy), new_issue(IssueKind::Repaired, text, advice)));
        }
    }
    for location in std::iter::once(&storage.primary).chain(&storage.copies) {
        let Some(repairs) = copies::recent_repairs(location, now) else { continue };
        let objects = if repairs.recent == 1 { "object was" } else { "objects were" };
        let count = repairs.recent;
        let at = repairs.at.utc();
        let text =
            format!("{count} missing or damaged {objects} repaired in {}, most recently at {at}.", location.name);
        let advice =
            "Check that disk or bucket, because it may be failing. This warning ends after a week without repairs.";
        found.push((about(location), new_issue(IssueKind::Repaired, text, advice)));
    }
    found
}

fn incomplete(storage: &str, copy: &LocationStatus, shortfall: &CopyShortfall) -> HealthIssue {
    let snapshots = if shortfall.snapshots == 1 { "snapshot" } else { "snapshots" };
    let holdings = copies::Holdings::of(&copy.state);
    let is_exact = !holdings.damage().has_unlisted_snapshots && holdings.damage().unchecked.is_empty();
    let bound = if is_exact { "" } else { "up to " };
    let text = format!(
        "The copy {} of the storage {storage} lacks data, and cannot restore {bound}{} {snapshots} from before its last \
         round.",
        copy.name, shortfall.snapshots
    );
    let run = Cure::RunCopy(&copy.name);
    let advice = if copy.state.damage().is_none() {
        format!("Once all orchestrators run 0.6.0, {run} finds out which ones.")
    } else if shortfall.curable == 0 {
        "The primary lacks that data too. Follow the advice for the machines whose snapshots are damaged. This warning \
         then ends, or asks for a round."
            .to_owned()
    } else if copy.settings.is_disk() {
        format!("The primary has data that it lacks. Plug its disk in, and run {run}.")
    } else {
        format!("The primary has data that it lacks. The next round sends it, and {run} starts one now.")
    };
    new_issue(IssueKind::CopyDamaged, text, advice)
}

fn late_text(storage: &str, copy: &LocationStatus) -> String {
    let state = match copy.state.round {
        Some(round) => format!("has no backups from after {}", round.began.utc()),
        None => "is not complete yet".to_owned(),
    };
    let limit = duration_text(Duration::from_secs(copy.settings.max_age_secs));
    let mut text = format!("The copy {} of the storage {storage} {state}; its age limit is {limit}.", copy.name);
    if let Some(error) = &copy.state.error {
        text += &format!(" The last attempt failed: {}.", error.message.trim_end_matches('.'));
    }
    text
}

#[cfg(test)]
mod tests {
    use protocol::{
        record::LocationSettings,
        replicated::{CopyError, LocationState},
    };

    use super::*;

    #[test]
    fn a_failing_copy_becomes_a_warning_unless_it_is_a_removable_disk() {
        let issues = |settings: LocationSettings, secs: u64| {
            let (name, url, since) = Default::default();
            let primary = LocationStatus { slot: 0, name, url, settings, since, state: LocationState::default() };
            let mut copy = LocationStatus { slot: 1, ..primary.clone() };
            copy.state.error = Some(CopyError { since, message: "b2 is full".into() });
            let repository = RepositoryId([1; 16]);
            let name = "main".into();
            let storage = StorageCopies { repository, name, primary, copies: vec![copy] };
            let found = copy_issues(&storage, None, since.plus_secs(secs)).into_iter();
            found.map(|(_, issue)| (issue.kind, issue.severity)).collect::<Vec<_>>()
        };
        assert_eq!(issues(LocationSettings::default(), 3599), [(IssueKind::CopyFailing, Severity::Info)]);
        assert_eq!(issues(LocationSettings::default(), 3600), [(IssueKind::CopyFailing, Severity::Warning)]);
        assert_eq!(issues(LocationSettings::removable(), 3600), []);
    }
}
