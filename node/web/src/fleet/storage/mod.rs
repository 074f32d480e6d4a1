//! The storage page: use by machine, free space, copies, the savings of deduplication, space over time, and pruning.
//!
//! `usage`, `space` and `copies` have its parts. `freeing` makes space, `new_copy` adds a copy, and `sheet` prints the
//! recovery papers.

pub(super) mod copies;
pub(super) mod freeing;
pub(super) mod new_copy;
pub(super) mod sheet;
pub(super) mod space;
mod usage;

use askama::Template;
use axum::{
    Form,
    extract::{Query, State},
    response::Response,
};
use node_admin::storage::prune::fetch_pruning;
use node_host::human;
use node_session::storage::pruning::{activity, lacks_schedule};
use protocol::{
    replicated::{IssueKind, PruneAction, Usage},
    time::UnixMillis,
    wire::{DomainPruning, GetCopies, StoragePruning},
};
use serde::Deserialize;

use self::{copies::CopyRow, space::SpaceGauge, usage::UsageByMachine};
use super::{
    SharedFleet,
    charts::SpaceChart,
    cluster::health::ClusterHealth,
    widgets::{IssueView, RelativeTime, StatusBadge, safe_text, with_query},
    with_page_timeout,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{MessageHtml, PageContext, render},
};

// The labels of the figures that the page always shows.
const STORED: &str = "Stored";
const NEEDED: &str = "Needed";
const SAVED: &str = "Saved by deduplication";
const FREEABLE: &str = "A prune would free";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct StorageQuery {
    /// The repository id. Default: the first storage.
    storage: String,
    page: String,
}

#[derive(Template)]
#[template(path = "fleet/storage.html")]
struct StoragePage {
    page: PageContext,
    name: String,
    repository: String,
    /// The id and the name of each other storage.
    others: Vec<(String, String)>,
    refresh_secs: u8,
    issues: Vec<IssueView>,
    gauge: Option<SpaceGauge>,
    commands: Vec<(&'static str, CommandLine)>,
    /// `None` if the copies could not be listed.
    copies: Option<Vec<CopyRow>>,
    /// The label, the value and the caption of each figure.
    figures: Vec<(&'static str, String, String)>,
    measured: RelativeTime,
    chart: Option<SpaceChart>,
    usage: UsageByMachine,
    /// The command that updates a disk, if one is unplugged.
    unplugged_command: Option<CommandLine>,
    /// Whether the fleet page has a row that turns pruning on.
    lacks_schedule: bool,
    /// The reason why that row has no button.
    prune_obstacle: Option<freeing::PruneObstacle>,
    has_retention: bool,
    is_scheduled: bool,
    domains: Vec<DomainPruningRow>,
}

#[derive(Template)]
#[template(path = "fleet/no_storage.html")]
struct NoStoragePage {
    page: PageContext,
}

struct DomainPruningRow {
    name: String,
    badge: StatusBadge,
    notes: Vec<MessageHtml>,
}

impl DomainPruningRow {
    fn new(domain: &DomainPruning) -> Self {
        let badge = match &domain.last {
            _ if domain.is_pruning => StatusBadge::new("info", "running"),
            Some(last) if last.problem.is_some() => StatusBadge::new("warning", "stopped"),
            Some(_) => StatusBadge::new("good", "finished"),
            None => StatusBadge::new("neutral", "never pruned"),
        };
        let notes = pruning_notes(domain).iter().map(|note| MessageHtml::new(note)).collect();
        Self { name: safe_text(&domain.name), badge, notes }
    }
}

/// The sentences about a domain's present prune, its last one and its last measurement.
fn pruning_notes(domain: &DomainPruning) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some((activity, count)) = activity(domain) {
        notes.push(format!("Now {activity}{count}."));
    }
    if let Some(why) = domain.progress.as_ref().and_then(|progress| progress.error.as_ref()) {
        notes.push(format!("It keeps failing: {why}."));
    }
    if let Some(last) = &domain.last {
        let at = human::time(last.at);
        let purged = human::counted(last.totals.snapshots, "snapshot");
        let freed = human::bytes(last.totals.bytes_freed());
        notes.push(format!("The last run ended at {at}. It purged {purged} and freed {freed}."));
        if let Some(why) = &last.problem {
            notes.push(format!("It stopped early: {why}."));
        }
    }
    if let Some(why) = &domain.measure_error {
        notes.push(format!("The last measurement failed: {why}."));
    }
    if let Some(why) = domain.usage.as_ref().and_then(|usage| usage.blocked.as_ref()) {
        notes.push(format!("A prune would stop: {why}."));
    }
    notes
}

/// Whether the measurements found no snapshot, and data has been stored since. Their zeros would then mislead.
fn is_before_first_backup(measured: &[&Usage], current_bytes: Option<u64>) -> bool {
    let has_snapshots =
        |usage: &&Usage| usage.snapshots > 0 || usage.snapshots_forgotten > 0 || usage.snapshots_due > 0;
    let stored = measured.iter().map(|usage| usage.stored).fold(0, u64::saturating_add);
    !measured.iter().any(has_snapshots) && current_bytes > Some(stored)
}

/// Sums the last measurements of all domains. `current_bytes` is today's estimate of the stored bytes.
fn usage_figures(measured: Vec<&Usage>, current_bytes: Option<u64>) -> Vec<(&'static str, String, String)> {
    if is_before_first_backup(&measured, current_bytes) {
        return unmeasured_figures(current_bytes, "Not measured since the first backup");
    }
    if measured.is_empty() {
        return unmeasured_figures(current_bytes, "Not measured yet");
    }

    let sum = |figure: fn(&Usage) -> u64| measured.iter().copied().map(figure).fold(0, u64::saturating_add);
    let stored = current_bytes.unwrap_or(sum(|usage| usage.stored));
    let live = sum(|usage| usage.live);
    let referenced = sum(|usage| usage.referenced);
    let saved = referenced.saturating_sub(live);
    let saved_share = human::percent(saved, referenced.max(1));
    let snapshots = human::counted(sum(|usage| usage.snapshots), "snapshot");
    let due = human::counted(sum(|usage| usage.snapshots_due), "snapshot");
    let mut figures = vec![
        stored_figure(stored),
        (NEEDED, human::bytes(live), format!("By {snapshots} when last measured")),
        (SAVED, human::bytes(saved), format!("{saved_share} of {}", human::bytes(referenced))),
        (FREEABLE, human::bytes(sum(|usage| usage.freeable)), format!("{due} to purge")),
    ];

    let pending = sum(|usage| usage.pending);
    if pending > 0 {
        let caption = "Uploaded by backups that run, wait or were interrupted";
        figures.push(("Unfinished backups", human::bytes(pending), caption.into()));
    }
    let forgotten = sum(|usage| usage.forgotten);
    if forgotten > 0 {
        figures.push(("Forgotten snapshots", human::bytes(forgotten), "Kept while they can be undeleted".into()));
    }
    figures
}

/// The figures to show without a usable measurement: the estimate of the stored bytes if there is one, and dashes with
/// `reason` for the others.
fn unmeasured_figures(current_bytes: Option<u64>, reason: &str) -> Vec<(&'static str, String, String)> {
    let unknown = |label| (label, "–".to_owned(), reason.to_owned());
    let stored = current_bytes.map_or_else(|| unknown(STORED), stored_figure);
    vec![stored, unknown(NEEDED), unknown(SAVED), unknown(FREEABLE)]
}

fn stored_figure(bytes: u64) -> (&'static str, String, String) {
    (STORED, human::bytes(bytes), "Compressed and encrypted".into())
}

fn measure_command(page: &PageContext, storage: &StoragePruning) -> CommandLine {
    page.operator_command("storage usage").arg(&storage.name)
}

fn equivalent_commands(page: &PageContext, storage: &StoragePruning) -> Vec<(&'static str, CommandLine)> {
    vec![
        ("Measure", measure_command(page, storage)),
        ("Preview how to free space", page.operator_command("storage free").arg(&storage.name)),
        ("State the capacity of a bucket", measure_command(page, storage).option("--capacity", "2TB")),
    ]
}

/// The cluster's problems and warnings that are about one storage or its copies.
fn issues_about(page: &PageContext, storage_name: &str, cluster: &ClusterHealth) -> Vec<IssueView> {
    // A finding about a copy names it as `STORAGE/COPY`.
    let copy_prefix = format!("{storage_name}/");
    let unchecked_copies = cluster.cluster_issues.notes().filter(|note| note.kind == IssueKind::CopyLate);
    let issues = cluster.cluster_issues.problems().chain(cluster.cluster_issues.warnings()).chain(unchecked_copies);
    issues
        .filter(|issue| issue.about == storage_name || issue.about.starts_with(&copy_prefix))
        .map(|issue| cluster.issue_view(page, issue))
        .collect()
}

pub(super) async fn show(
    State(fleet): SharedFleet,
    page: PageContext,
    Query(selection): Query<StorageQuery>,
) -> Result<Response, PageError> {
    let operator = &fleet.session.operator;
    let status = with_page_timeout(operator.pruning_status()).await?;
    let wanted = status.storages.iter().find(|storage| storage.repository.to_string() == selection.storage);
    let Some(storage) = wanted.or(status.storages.first()) else { return render(&NoStoragePage { page }) };
    let history =
        fleet.sample_history.prepend_usage(with_page_timeout(operator.usage_history(storage.repository)).await?);
    let all_copies = with_page_timeout(operator.call(GetCopies {})).await.unwrap_or_default();
    let copies = all_copies.iter().find(|copies| copies.repository == storage.repository);
    let cluster = fleet.health().await;

    let mut issues = Vec::new();
    let mut health = None;
    if let Some(cluster) = &cluster {
        issues = issues_about(&page, &storage.name, cluster);
        health = cluster.storage(storage.repository);
    }
    issues.extend(fleet.copy_tasks.late_outcome(fleet.now()));
    let is_measuring = storage.domains.iter().any(|domain| domain.is_measuring);
    let is_copying = copies.is_some_and(|copies| copies.copies.iter().any(copies::is_updating));
    let is_busy = cluster.is_none() || is_measuring || is_copying;

    let repository = storage.repository.to_string();
    let href = with_query(&format!("{}/storage", page.base), &[("storage", &repository)]);
    let is_only = status.storages.len() == 1;
    let usage = UsageByMachine::fetch(&fleet, &page, storage.repository, is_only, (&selection.page, &href)).await?;
    let copies = copies.map(|copies| CopyRow::all(copies, health, fleet.now()));
    // The issue of a late copy has its own command, which differs after a rebuild.
    let found =
        cluster.iter().flat_map(|cluster| cluster.cluster_issues.warnings().chain(cluster.cluster_issues.notes()));
    let late: Vec<String> =
        found.filter(|issue| issue.kind == IssueKind::CopyLate).map(|issue| issue.about.clone()).collect();
    let is_late = |copy: &CopyRow| late.contains(&format!("{}/{}", storage.name, copy.name_in_form));
    let unplugged: Vec<&CopyRow> =
        copies.iter().flatten().filter(|copy| copy.unplugged.is_some() && !is_late(copy)).collect();
    let unplugged_command = match unplugged[..] {
        [] => None,
        [only] => Some(page.operator_command("storage copy run").arg(&only.name_in_form)),
        _ => Some(page.operator_command("storage copy run").arg("NAME")),
    };

    let lacks_schedule = cluster.as_ref().is_some_and(|cluster| lacks_schedule(&status, storage, &cluster.records));
    let mut prune_obstacle = None;
    if let (true, Some(cluster), Some(health)) = (lacks_schedule, &cluster, health) {
        prune_obstacle = freeing::prune_obstacle(cluster, health, None, &with_page_timeout(operator.clients()).await?);
    }

    let others = status.storages.iter().filter(|other| other.repository != storage.repository);
    let usages: Vec<&Usage> = storage.domains.iter().filter_map(|domain| domain.usage.as_ref()).collect();
    let measured: Option<UnixMillis> = usages.iter().map(|usage| usage.at).min();
    render(&StoragePage {
        name: safe_text(&storage.name),
        repository,
        others: others.map(|other| (other.repository.to_string(), safe_text(&other.name))).collect(),
        refresh_secs: if is_busy { 2 } else { 15 },
        issues,
        gauge: health.map(|health| SpaceGauge::new(health, fleet.now())),
        commands: equivalent_commands(&page, storage),
        copies,
        figures: usage_figures(usages, history.last().map(|sample| sample.stored)),
        measured: RelativeTime::or_placeholder(measured, fleet.now(), "never"),
        chart: SpaceChart::new(&history),
        usage,
        unplugged_command,
        lacks_schedule,
        prune_obstacle,
        has_retention: status.has_retention,
        is_scheduled: storage.schedule.is_some(),
        domains: storage.domains.iter().map(DomainPruningRow::new).collect(),
        page,
    })
}

pub(super) async fn measure(
    State(fleet): SharedFleet,
    page: PageContext,
    Form(form): Form<StorageQuery>,
) -> Result<Response, PageError> {
    fleet.require_admin("start a measurement", "storage usage").await?;
    let storage = with_page_timeout(fetch_pruning(&fleet.session, Some(form.storage.as_str()))).await?;
    let action = PruneAction::Measure(storage.schedule.unwrap_or_default());
    fleet.session.operator.order_prune(storage.repository, action).await?;
    let path = with_query("/storage", &[("storage", &storage.repository.to_string())]);
    let text = "Started a measurement. The figures below update when it ends.";
    Ok(page.redirect_with_result(&path, text, measure_command(&page, &storage)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_from_before_the_first_backup_is_not_shown_after_it() {
        let needed = |usage: &Usage, current| usage_figures(vec![usage], Some(current)).swap_remove(1);
        let empty = Usage::default();
        assert_eq!(needed(&empty, 0).1, "0 B");
        assert_eq!(needed(&empty, 500), ("Needed", "–".into(), "Not measured since the first backup".into()));
        assert_eq!(needed(&Usage { snapshots: 1, stored: 300, live: 200, ..empty }, 500).1, "200 B");
    }
}
