//! Describes a storage from the ledger and the last answers of its locations: its space, its prune runs and its copies.
//!
//! A round is one run that transfers objects between the primary and a copy.

use std::{cmp::Reverse, collections::BTreeMap};

use protocol::{
    ids::RepositoryId,
    limits::REPAIRS_RECENT_SECS,
    record::{LocationSettings, Slot, Storage},
    replicated::{CopyShortfall, HealthIssue, IssueKind, Severity},
    time::UnixMillis,
    wire::{LocationStatus, StorageCopies, StorageHealth},
};

use super::{
    erasures, limits,
    locations::{LocationFacts, LocationFindings},
    space,
};
use crate::{
    Ledger, RecordSet,
    advice::sentences::{self, OutageCause},
    copies,
    health::issues,
    problem::{self, ProblemText, copies::MissingDataSource},
    prune::CANCELLED_BY_ADMIN,
};

/// The number of stopped prune runs that are reported for a storage. They usually have one cause.
const PRUNES_MAX: usize = 8;
/// The time after which a failing copy raises an alert. It outlasts a short outage.
const COPY_FAILURE_GRACE_SECS: u64 = 3600;
/// The longer grace for a remote. Without systemd, its storage may run only during a daily `storage copy run`.
const REMOTE_FAILURE_GRACE_SECS: u64 = 26 * 3600;

/// The state of every storage, the most troubled first.
pub fn describe_storages(
    (records, ledger): (&RecordSet, &Ledger),
    findings: &BTreeMap<(RepositoryId, Slot), LocationFindings>,
    now: UnixMillis,
) -> Vec<StorageHealth> {
    let statuses = copies::location_statuses(records, ledger);
    let mut storages: Vec<StorageHealth> =
        statuses.iter().map(|storage| describe_storage((records, ledger), storage, findings, now)).collect();
    storages.sort_by_key(|storage| {
        Reverse((storage.is_full, storage.issues.iter().map(|(_, issue)| issue.severity).max()))
    });
    storages
}

/// The state of one storage: the space of its primary, the completeness of its copies, and the issues of all locations.
fn describe_storage(
    (records, ledger): (&RecordSet, &Ledger),
    locations: &StorageCopies,
    findings: &BTreeMap<(RepositoryId, Slot), LocationFindings>,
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
        issues: stopped_prune_issues((records, ledger), locations),
        is_built_in: None,
        standby_copies: None,
        shortfalls: Default::default(),
        locks: Default::default(),
        answering_copies: None,
        more: Default::default(),
    };

    if let Some(record) = record {
        storage.issues.extend(limits::storage_issues((records, ledger), record));
    }

    for status in std::iter::once(&locations.primary).chain(&locations.copies) {
        let Some(location) = &record.and_then(|record| record.location(status.slot)) else { continue };
        let findings = &findings.get(&(repository, status.slot)).cloned().unwrap_or_default();
        let is_primary = status.slot == locations.primary.slot;
        let stated_capacity = if is_primary { record.and_then(|record| record.capacity) } else { None };
        let space = space::effective_space(findings.space, stated_capacity, stored, growth);
        let state = &status.state;
        if is_primary {
            storage.space = space;
            storage.is_full = findings.space.is_full;
        } else if state.round.is_some() && !findings.has_lost_round(state) {
            storage.copies.push((status.name.clone(), copies::complete_as_of(state)));
            if let Some(shortfall) = state.shortfall
                && (shortfall.snapshots > 0 || shortfall.is_exhausted)
            {
                storage.shortfalls.insert(status.name.clone(), shortfall);
            }
        } else {
            storage.copies.push((status.name.clone(), None));
            if let Some(issue) = issue_after_rebuild(ledger, status, now) {
                storage.issues.push((format!("{}/{}", locations.name, status.name), issue));
            }
        }
        let facts = LocationFacts {
            storage_name: &locations.name,
            location,
            is_primary,
            state,
            findings,
            space,
            stored_bytes: stored,
        };
        storage.issues.extend(facts.issues());
    }

    for (about, issue) in copy_issues(locations, record, now) {
        add_or_merge(&mut storage.issues, about, issue);
    }
    storage.issues.extend(erasures::unfinished_erasures((records, ledger), locations, now));
    storage
}

/// The issue of a copy that is older than the rebuild of the ledger, and has had no round since.
fn issue_after_rebuild(ledger: &Ledger, copy: &LocationStatus, now: UnixMillis) -> Option<HealthIssue> {
    let has_begun_round = copy.state.round.is_some() || copy.state.progress.is_some();
    if has_begun_round || ledger.rebuilt_at()? < copy.since {
        return None;
    }
    let severity = if copies::is_late(copy, now) { Severity::Warning } else { Severity::Info };
    Some(problem::copies::unchecked_since_rebuild(&copy.name, &copy.settings, severity))
}

/// Adds an issue. A location has one alert of each kind, so a second issue of a kind only extends the text of the
/// first.
fn add_or_merge(issues: &mut Vec<(String, HealthIssue)>, about: String, issue: HealthIssue) {
    match issues.iter_mut().find(|(subject, first)| *subject == about && first.kind == issue.kind) {
        None => issues.push((about, issue)),
        // The issue of an emptied copy already explains why its rounds fail.
        Some(_) if issue.kind == IssueKind::CopyFailing => {}
        // The issue of a copy that is unchecked since a rebuild already explains why it is late.
        Some(_) if issue.kind == IssueKind::CopyLate => {}
        Some((_, first)) => {
            let second = ProblemText::from(&issue);
            first.text = ProblemText::from(&*first)
                .cause(second.headline)
                .explain(second.cause)
                .explain(second.explanation)
                .text();
        }
    }
}

/// An issue for each domain whose last prune run has stopped early, if the storage's prunes are scheduled.
fn stopped_prune_issues(
    (records, ledger): (&RecordSet, &Ledger),
    storage: &StorageCopies,
) -> Vec<(String, HealthIssue)> {
    // A run that an admin started by hand reports to that admin.
    let (_, schedule) = ledger.prune_schedule(&storage.repository);
    if schedule.is_none() {
        return Vec::new();
    }
    let domains = ledger.dedup_states().filter(|((repository, _), _)| *repository == storage.repository);
    let stopped = domains.filter_map(|((_, domain), dedup)| {
        let problem = dedup.pruning().last_report()?.problem.as_ref().filter(|why| *why != CANCELLED_BY_ADMIN)?;
        let about = format!("{}/{}", storage.name, records.domain(domain)?.name);
        Some((about, issues::prune_stopped(&storage.name, problem)))
    });
    stopped.take(PRUNES_MAX).collect()
}

/// The issues of a storage's copies, and recent repairs in any of its locations, each with the name of what it is
/// about.
fn copy_issues(storage: &StorageCopies, record: Option<&Storage>, now: UnixMillis) -> Vec<(String, HealthIssue)> {
    let name = &storage.name;
    let mut issues = Vec::new();
    let about = |location: &LocationStatus| format!("{name}/{}", location.name);
    if storage.copies.is_empty() {
        issues.push((name.clone(), problem::copies::none(name)));
    }
    for copy in &storage.copies {
        for issue in issues_of_copy(copy, record, now) {
            issues.push((about(copy), issue));
        }
    }
    for location in std::iter::once(&storage.primary).chain(&storage.copies) {
        let Some(repairs) = copies::recent_repairs(location, now) else { continue };
        let is_read_since = location.state.scrub.completed.is_some_and(|completed| completed >= repairs.at);
        let issue = problem::storages::repaired(&location.name, repairs.recent, repairs.at, is_read_since);
        issues.push((about(location), issue));
    }
    issues
}

/// The issues that the ledger's state of one copy shows.
fn issues_of_copy(copy: &LocationStatus, record: Option<&Storage>, now: UnixMillis) -> Vec<HealthIssue> {
    let mut issues = Vec::new();
    let error = copy.state.error.as_ref();
    if copies::is_late(copy, now) {
        let as_of = copy.state.round.map(|round| round.began);
        let message = error.map(|error| error.message.as_str());
        issues.push(problem::copies::late(&copy.name, &copy.settings, as_of, message));
    }
    if copy.settings.has_write_cache() {
        issues.push(problem::copies::write_cache(&copy.name));
    }
    // A disk is expected to be offline.
    if let Some(error) = error
        && !copy.settings.is_disk()
    {
        let is_remote = copy.settings.remote.is_some();
        let outage = sentences::classify_outage(&error.message);
        let is_unserved = is_remote && outage == OutageCause::ConnectFailed;
        // An age limit above the default means that rounds are rarer, and so is a node that runs only for them.
        let is_rarely_run = copy.settings.max_age_secs > LocationSettings::default().max_age_secs;
        let grace = if is_unserved && is_rarely_run {
            copy.settings.max_age_secs
        } else if is_remote {
            REMOTE_FAILURE_GRACE_SECS
        } else {
            COPY_FAILURE_GRACE_SECS
        };
        let is_lasting = error.since.plus_secs(grace) <= now;
        let severity = if is_lasting { Severity::Warning } else { Severity::Info };
        let location = record.and_then(|record| record.location(copy.slot));
        let message = &error.message;
        issues.push(match &location {
            Some(location) if is_unserved => problem::copies::unserved(location, error.since, message, severity),
            _ => problem::copies::failing(&copy.name, location.as_ref(), error.since, outage, message, severity),
        });
    }
    if let Some(error) = copy.state.sweep.as_ref().and_then(|sweep| sweep.problem.as_ref()) {
        issues.push(problem::copies::failed_check(&copy.name, error));
    }
    if let Some(shortfall) = copy.state.shortfall
        && shortfall.snapshots > 0
    {
        issues.push(incomplete_copy_issue(copy, &shortfall));
    }
    if let Some(backups) = copy.state.returned_backups.as_ref()
        && now < backups.at.plus_secs(REPAIRS_RECENT_SECS)
    {
        issues.push(problem::copies::returned_backups(&copy.name, backups));
    }
    issues
}

/// The issue of a copy that cannot restore some snapshots. Its wording depends on whether the primary has their data.
fn incomplete_copy_issue(copy: &LocationStatus, shortfall: &CopyShortfall) -> HealthIssue {
    let contents = copies::CopyContents::of(&copy.state);
    let is_exact = !contents.damage().has_unlisted_snapshots && contents.damage().unchecked.is_empty();
    let is_only_counted = copy.state.damage.is_none() && contents.damage().has_unlisted_snapshots;
    let source = if is_only_counted {
        MissingDataSource::Unknown
    } else if shortfall.curable == 0 {
        MissingDataSource::AlsoMissingInPrimary
    } else if copy.settings.is_disk() {
        MissingDataSource::OnDisk
    } else {
        MissingDataSource::Online
    };
    problem::copies::incomplete(&copy.name, shortfall.snapshots, is_exact, source)
}

#[cfg(test)]
mod tests {
    use protocol::replicated::{CopyError, CopyRepairs, LocationState};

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
        let remote = LocationSettings { remote: Some("sftp://box/backups".into()), ..LocationSettings::removable() };
        assert_eq!(issues(remote.clone(), 86_400), [(IssueKind::CopyFailing, Severity::Info)]);
        assert_eq!(issues(remote, 26 * 3600), [(IssueKind::CopyFailing, Severity::Warning)]);
    }

    #[test]
    fn a_repair_advises_a_full_read_until_one_has_ended() {
        let at = UnixMillis(1_800_000_000_000);
        let advises_read = |completed: Option<UnixMillis>| {
            let (name, url, settings, since) = Default::default();
            let primary = LocationStatus { slot: 0, name, url, settings, since, state: LocationState::default() };
            let mut copy = LocationStatus { slot: 1, name: "b2".into(), ..primary.clone() };
            copy.state.repairs = Some(CopyRepairs { at, recent: 333, total: 333 });
            copy.state.scrub.completed = completed;
            let repository = RepositoryId([1; 16]);
            let storage = StorageCopies { repository, name: "main".into(), primary, copies: vec![copy] };
            let found = copy_issues(&storage, None, at.plus_secs(60));
            let (_, issue) = found.iter().find(|(_, issue)| issue.kind == IssueKind::Repaired).unwrap();
            ProblemText::from(issue).next_step.contains("storage copy run b2 --read")
        };
        assert!(advises_read(None));
        assert!(advises_read(Some(UnixMillis(at.0 - 1))));
        assert!(!advises_read(Some(at.plus_secs(1))));
    }

    #[test]
    fn a_remote_with_weekly_rounds_raises_no_alert_while_it_is_idle() {
        let weekly = LocationSettings { max_age_secs: 10 * 86_400, ..LocationSettings::removable() };
        let settings = LocationSettings { remote: Some("sftp://box/backups".into()), ..weekly };
        let (name, url, since) = Default::default();
        let mut copy = LocationStatus { slot: 1, name, url, settings, since, state: LocationState::default() };
        for (message, severity) in [("cannot connect to nas:9301", Severity::Info), ("box is full", Severity::Warning)]
        {
            copy.state.error = Some(CopyError { since, message: message.into() });
            let issues = issues_of_copy(&copy, None, since.plus_secs(7 * 86_400));
            assert!(issues.len() == 1 && issues[0].severity == severity, "{issues:?}");
        }
    }
}
