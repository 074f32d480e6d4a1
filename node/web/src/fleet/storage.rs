//! The storage page: free space, copies, space over time, the savings of deduplication, use by machine, and pruning.

use std::cmp::Reverse;

use askama::Template;
use axum::{
    Form,
    extract::{Query, State},
    response::Response,
};
use node_admin::storage::prune::named;
use node_host::human;
use node_session::storage::pruning::activity;
use protocol::{
    replicated::{PruneAction, Usage},
    time::UnixMillis,
    wire::{DomainPruning, GetCopies, NamedUsage, StoragePruning},
};
use serde::Deserialize;

use super::{
    Shared,
    activity::SpaceChart,
    read,
    space::{CopyRow, Gauge},
    widgets::{Badge, Issue, Moment, Pager, shown, with_query},
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{Page, Prose, render},
};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Selection {
    /// The repository id. Default: the first storage.
    storage: String,
    page: String,
}

#[derive(Template)]
#[template(path = "fleet/storage.html")]
struct StoragePage {
    page: Page,
    name: String,
    repository: String,
    /// The id and the name of each other storage.
    others: Vec<(String, String)>,
    refresh_secs: u8,
    issues: Vec<Issue>,
    gauge: Option<Gauge>,
    commands: Vec<(&'static str, CommandLine)>,
    /// `None` if the orchestrators are too old to make copies.
    copies: Option<Vec<CopyRow>>,
    /// The label, the value and the caption of each figure.
    figures: Vec<(&'static str, String, String)>,
    measured: Moment,
    chart: Option<SpaceChart>,
    clients: Vec<ClientRow>,
    pager: Pager,
    has_retention: bool,
    is_scheduled: bool,
    domains: Vec<DomainRow>,
}

#[derive(Template)]
#[template(path = "fleet/no_storage.html")]
struct NoStorage {
    page: Page,
}

struct ClientRow {
    id: String,
    name: String,
    own: String,
    shared: String,
    quota: Option<String>,
    /// The lengths of the bar's two parts, in percent of the longest bar.
    own_width: String,
    total_width: String,
}

struct DomainRow {
    name: String,
    badge: Badge,
    notes: Vec<Prose>,
}

fn total(client: &NamedUsage) -> u64 {
    client.usage.own.saturating_add(client.usage.shared)
}

impl ClientRow {
    fn new(client: &NamedUsage, largest: u64) -> Self {
        let width = |bytes: u64| format!("{:.1}", bytes as f64 * 100.0 / largest.max(1) as f64);
        Self {
            id: client.client.to_string(),
            name: shown(&client.name),
            own: human::bytes(client.usage.own),
            shared: human::bytes(client.usage.shared),
            quota: client.quota.map(human::bytes),
            own_width: width(client.usage.own),
            total_width: width(total(client)),
        }
    }
}

impl DomainRow {
    fn new(domain: &DomainPruning) -> Self {
        let badge = match &domain.last {
            _ if domain.is_pruning => Badge::new("info", "running"),
            Some(last) if last.problem.is_some() => Badge::new("warning", "stopped"),
            Some(_) => Badge::new("good", "finished"),
            None => Badge::new("neutral", "never pruned"),
        };
        let last = domain.last.as_ref();
        let notes = [
            activity(domain).map(|(activity, count)| format!("Now {activity}{count}.")),
            domain.progress.as_ref().and_then(|it| it.error.as_ref()).map(|why| format!("It keeps failing: {why}.")),
            last.map(|last| {
                let purged = human::counted(last.totals.snapshots, "snapshot");
                let at = human::time(last.at);
                let freed = human::bytes(last.totals.bytes_freed());
                format!("The last run ended at {at}. It purged {purged} and freed {freed}.")
            }),
            last.and_then(|last| last.problem.as_ref()).map(|why| format!("It stopped early: {why}.")),
            domain.measure_error.as_ref().map(|why| format!("The last measurement failed: {why}.")),
            domain.usage.as_ref().and_then(|it| it.blocked.as_ref()).map(|why| format!("A prune would stop: {why}.")),
        ];
        Self { name: shown(&domain.name), badge, notes: notes.iter().flatten().map(|note| Prose::new(note)).collect() }
    }
}

/// Whether the measurements found no snapshot, and data has been stored since. Their zeros would then mislead.
fn is_before_first_backup(measured: &[&Usage], current: Option<u64>) -> bool {
    let has_snapshots =
        |usage: &&Usage| usage.snapshots > 0 || usage.snapshots_forgotten > 0 || usage.snapshots_due > 0;
    let stored = measured.iter().map(|usage| usage.stored).fold(0, u64::saturating_add);
    !measured.iter().any(has_snapshots) && current > Some(stored)
}

/// Sums the last measurements of all domains. `current` is today's estimate of the stored bytes.
fn figures(mut measured: Vec<&Usage>, current: Option<u64>) -> Vec<(&'static str, String, String)> {
    let mut absent = "Not measured yet";
    if is_before_first_backup(&measured, current) {
        measured.clear();
        absent = "Not measured since the first backup";
    }
    let sum = |figure: fn(&Usage) -> u64| measured.iter().copied().map(figure).reduce(u64::saturating_add);
    let figure = |label, bytes: Option<u64>, caption: String| match bytes {
        Some(bytes) => (label, human::bytes(bytes), caption),
        None => (label, "–".to_owned(), absent.to_owned()),
    };
    let live = sum(|it| it.live);
    let referenced = sum(|it| it.referenced).unwrap_or(0);
    let saved = live.map(|live| referenced.saturating_sub(live));
    let share = human::percent(saved.unwrap_or(0), referenced.max(1));
    let [snapshots, due] = [sum(|it| it.snapshots), sum(|it| it.snapshots_due)]
        .map(|count| human::counted(count.unwrap_or(0), "snapshot"));
    let mut figures = vec![
        figure("Stored", current.or(sum(|it| it.stored)), "Compressed and encrypted".into()),
        figure("Needed", live, format!("By {snapshots} when last measured")),
        figure("Saved by deduplication", saved, format!("{share} of {}", human::bytes(referenced))),
        figure("A prune would free", sum(|it| it.freeable), format!("{due} to purge")),
    ];
    let held = [
        ("Unfinished backups", sum(|it| it.pending), "Uploaded by backups that run, wait or were interrupted"),
        ("Forgotten snapshots", sum(|it| it.forgotten), "Kept while they can be undeleted"),
    ];
    let held = held.into_iter().filter(|(_, bytes, _)| *bytes > Some(0));
    figures.extend(held.map(|(label, bytes, caption)| figure(label, bytes, caption.into())));
    figures
}

fn measure_command(page: &Page, storage: &StoragePruning) -> CommandLine {
    page.operator_command("storage usage").arg(&storage.name)
}

pub(super) async fn show(
    State(fleet): Shared,
    page: Page,
    Query(selection): Query<Selection>,
) -> Result<Response, PageError> {
    let operator = &fleet.session.operator;
    let status = read(operator.pruning()).await?;
    let wanted = status.storages.iter().find(|storage| storage.repository.to_string() == selection.storage);
    let Some(storage) = wanted.or(status.storages.first()) else { return render(&NoStorage { page }) };
    let history = fleet.sample.with_usage(read(operator.usage_history(storage.repository)).await?);
    let mut clients = read(operator.usage(storage.repository)).await?;
    let copies = read(operator.call(GetCopies {})).await.unwrap_or_default();
    let copies = copies.iter().find(|it| it.repository == storage.repository);
    let cluster = fleet.health().await;
    let health = cluster.as_ref().and_then(|it| it.storages.iter().find(|it| it.repository == storage.repository));
    // A finding about a copy names it as `STORAGE/COPY`.
    let copy_prefix = format!("{}/", storage.name);
    let cluster_issues = cluster.iter().flat_map(|it| it.cluster_issues.problems().chain(it.cluster_issues.warnings()));
    let issues = cluster_issues.filter(|it| it.about == storage.name || it.about.starts_with(&copy_prefix));
    let is_busy = cluster.is_none()
        || storage.domains.iter().any(|domain| domain.is_measuring)
        || copies.is_some_and(|it| it.copies.iter().any(|copy| copy.state.progress.is_some()));

    clients.sort_by_key(|client| Reverse(total(client)));
    let repository = storage.repository.to_string();
    let largest = clients.first().map_or(0, total);
    let href = with_query(&format!("{}/storage", page.base), &[("storage", &repository)]);
    let pager = Pager::new(clients.len(), &selection.page, &href);
    let others = status.storages.iter().filter(|other| other.repository != storage.repository);
    let usages: Vec<&Usage> = storage.domains.iter().filter_map(|domain| domain.usage.as_ref()).collect();
    let measured: Option<UnixMillis> = usages.iter().map(|usage| usage.at).min();
    render(&StoragePage {
        name: shown(&storage.name),
        repository,
        others: others.map(|other| (other.repository.to_string(), shown(&other.name))).collect(),
        refresh_secs: if is_busy { 2 } else { 15 },
        issues: issues.map(Issue::of).chain(fleet.copy_jobs.late_outcome(fleet.now())).collect(),
        gauge: health.map(|health| Gauge::new(health, fleet.now())),
        commands: vec![
            ("Measure", measure_command(&page, storage)),
            ("Preview how to free space", page.operator_command("storage free").arg(&storage.name)),
            ("State the capacity of a bucket", measure_command(&page, storage).option("--capacity", "2TB")),
        ],
        copies: copies.map(|copies| CopyRow::all(copies, fleet.now())),
        figures: figures(usages, history.last().map(|sample| sample.stored)),
        measured: Moment::or(measured, fleet.now(), "never"),
        chart: SpaceChart::new(&history),
        clients: clients[pager.range.clone()].iter().map(|client| ClientRow::new(client, largest)).collect(),
        pager,
        has_retention: status.has_retention,
        is_scheduled: storage.schedule.is_some(),
        domains: storage.domains.iter().map(DomainRow::new).collect(),
        page,
    })
}

pub(super) async fn measure(
    State(fleet): Shared,
    page: Page,
    Form(form): Form<Selection>,
) -> Result<Response, PageError> {
    fleet.require_admin("start a measurement", "storage usage").await?;
    let storage = read(named(&fleet.session, Some(form.storage.as_str()))).await?;
    let action = PruneAction::Measure(storage.schedule.unwrap_or_default());
    Box::pin(fleet.session.operator.order_prune(storage.repository, action)).await?;
    let path = with_query("/storage", &[("storage", &storage.repository.to_string())]);
    let text = "Started a measurement. The figures below update when it ends.";
    Ok(page.done(&path, text, measure_command(&page, &storage)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_from_before_the_first_backup_is_not_shown_after_it() {
        let needed = |usage: &Usage, current| figures(vec![usage], Some(current)).swap_remove(1);
        let empty = Usage::default();
        assert_eq!(needed(&empty, 0).1, "0 B");
        assert_eq!(needed(&empty, 500), ("Needed", "–".into(), "Not measured since the first backup".into()));
        assert_eq!(needed(&Usage { snapshots: 1, stored: 300, live: 200, ..empty }, 500).1, "200 B");
    }
}
