//! The page for a storage that lacks space, and the buttons that prune.
//!
//! Invariant: no button ends a grace period, empties a trash or permits irreversible deletion, so a stolen password
//! cannot destroy a backup without delay. Those steps of `storage free` are only shown.

use askama::Template;
use axum::{
    Form,
    extract::{Query, State},
    response::{IntoResponse as _, Redirect, Response},
};
use control::prune::CANCELLED_BY_ADMIN;
use node_admin::storage::FreeSpacePreview;
use node_host::human;
use node_session::storage::pruning::is_archive;
use protocol::{
    ids::RepositoryId,
    replicated::{IssueKind, PruneAction, PruneOptions},
    wire::{ClientStatus, Health, StorageHealth, StoragePruning},
};
use serde::Deserialize;

use super::{DomainPruningRow, StorageQuery, space::SpaceGauge, usage::UsageByMachine};
use crate::{
    command::CommandLine,
    error::PageError,
    fleet::{
        FleetState, SharedFleet,
        cluster::health::ClusterHealth,
        widgets::{RelativeTime, safe_text, with_query},
        with_page_timeout,
    },
    page::{MessageHtml, PageContext, render},
};

/// An older measurement is no preview.
const MEASUREMENT_FRESH_SECS: u64 = 3600;

/// The reason why the page does not prune a storage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PruneObstacle {
    Archive,
    WrongfulDeletion,
    MachinesNotBack,
    /// A prune that does not wait can break a running restore.
    UnfinishedRecovery,
    /// The ledger gives every run the schedule's permission to delete for good.
    Irreversible,
    /// Only a test shows whether a bucket keeps deleted objects.
    UnknownDelay,
}

impl PruneObstacle {
    pub(crate) fn sentence(self) -> &'static str {
        match self {
            Self::Archive => "An archive storage is never pruned.",
            Self::WrongfulDeletion => "Pruning must wait until the problem with deleted data is solved.",
            Self::MachinesNotBack => "Pruning must wait until each machine is back, replaced or revoked.",
            Self::UnfinishedRecovery => "Pruning must wait until each machine has finished its recovery.",
            Self::Irreversible => "A prune of this storage may delete for good, so only a command starts one.",
            Self::UnknownDelay => "The command first tests whether the bucket keeps deleted data for a while.",
        }
    }
}

/// Finds the reason why a button may not prune. An admin who has scheduled prunes has judged the storage already.
pub(crate) fn prune_obstacle(
    cluster: &ClusterHealth,
    storage: &StorageHealth,
    schedule: Option<PruneOptions>,
    clients: &[ClientStatus],
) -> Option<PruneObstacle> {
    let is_recovering = |health: &Health| health.issues.iter().any(|issue| issue.kind == IssueKind::Recovering);
    if is_archive(&cluster.records, storage.repository) {
        Some(PruneObstacle::Archive)
    } else if cluster.has_wrongful_deletion {
        Some(PruneObstacle::WrongfulDeletion)
    } else if schedule.is_some_and(|schedule| schedule.irreversible) {
        Some(PruneObstacle::Irreversible)
    } else if clients.iter().filter_map(|client| client.health.as_ref()).any(is_recovering) {
        Some(PruneObstacle::UnfinishedRecovery)
    } else if schedule.is_some() {
        None
    } else if clients.iter().filter_map(|client| client.health.as_ref()).any(|health| health.is_awaited_since_rebuild) {
        Some(PruneObstacle::MachinesNotBack)
    } else if storage.is_built_in == Some(true) {
        None
    } else {
        Some(PruneObstacle::UnknownDelay)
    }
}

/// The path of the page after the prefix. Without a repository, it is about the first storage.
pub(crate) fn path(repository: Option<RepositoryId>) -> String {
    with_query("/storage/free", &[("storage", &repository.map(|id| id.to_string()).unwrap_or_default())])
}

/// The link to the page, for an issue that it solves.
pub(crate) fn link(
    page: &PageContext,
    issue: &IssueKind,
    repository: Option<RepositoryId>,
) -> Option<(String, &'static str)> {
    let lacks_space = matches!(issue, IssueKind::StorageFull | IssueKind::StorageLow);
    (lacks_space && page.sees_cluster()).then(|| (format!("{}{}", page.base, path(repository)), "Make space…"))
}

pub(crate) fn enable_command(page: &PageContext, storage: &str) -> CommandLine {
    page.operator_command("storage prune").arg(storage).flag("--enable")
}

#[derive(Template)]
#[template(path = "fleet/free.html")]
struct FreeSpacePage {
    page: PageContext,
    name: String,
    repository: String,
    refresh_secs: u16,
    gauge: Option<SpaceGauge>,
    usage: UsageByMachine,
    state: FreeingState,
    /// The reason of each domain whose last prune has stopped early.
    stops: Vec<MessageHtml>,
    /// Whether deleted objects go into a trash on the storage's disk.
    has_trash: bool,
    command: CommandLine,
}

enum FreeingState {
    /// The health checks or a measurement are running.
    Measuring,
    Pruning(Vec<DomainPruningRow>),
    Unmeasured,
    Refused(PageError),
    Planned(PlanView),
}

struct PlanView {
    measured: RelativeTime,
    /// The size, the action and the loss of each step.
    steps: Vec<(String, String, String)>,
    /// The state of each unfinished backup, and the steps that give it up.
    unfinished: Vec<(String, Vec<String>)>,
    /// The size that the button frees.
    prunable: Option<String>,
    /// Whether the measurement has counted on repacking, which the button leaves out.
    counts_repacking: bool,
    /// Whether the forgotten snapshots were reviewed.
    is_surveyed: bool,
    obstacle: Option<PruneObstacle>,
}

/// Returns the storage with this repository id, or the first one if the id is empty, and whether it is the only one.
pub(super) async fn find_storage(fleet: &FleetState, wanted: &str) -> Result<(StoragePruning, bool), PageError> {
    let storages = with_page_timeout(fleet.session.operator.pruning_status()).await?.storages;
    let is_only = storages.len() == 1;
    let is_wanted = |storage: &StoragePruning| wanted.is_empty() || storage.repository.to_string() == wanted;
    let storage =
        storages.into_iter().find(is_wanted).ok_or_else(|| PageError::not_found("there is no such storage"))?;
    Ok((storage, is_only))
}

impl FreeingState {
    async fn fetch(
        fleet: &FleetState,
        storage: &StoragePruning,
        cluster: Option<&ClusterHealth>,
    ) -> Result<Self, PageError> {
        let domains = &storage.domains;
        let health = cluster.and_then(|cluster| cluster.storage(storage.repository));
        let is_measuring = domains.iter().any(|domain| domain.is_measuring);
        let Some((cluster, health)) = cluster.zip(health).filter(|_| !is_measuring) else {
            return Ok(Self::Measuring);
        };
        if domains.iter().any(|domain| domain.is_pruning) {
            return Ok(Self::Pruning(domains.iter().map(DomainPruningRow::new).collect()));
        }
        if let Some(why) = domains.iter().find_map(|domain| domain.measure_error.as_ref()) {
            return Ok(Self::Refused(PageError::invalid(format!("the last measurement failed: {why}"))));
        }
        let oldest = domains.iter().map(|domain| domain.usage.as_ref().map(|usage| usage.at)).min().flatten();
        let Some(measured) = oldest.filter(|at| fleet.now() < at.plus_secs(MEASUREMENT_FRESH_SECS)) else {
            return Ok(Self::Unmeasured);
        };

        // The survey of a large fleet takes longer than a page may wait, and the button does not need it.
        let surveyed = with_page_timeout(FreeSpacePreview::fetch(&fleet.session, storage)).await;
        let is_surveyed = surveyed.is_ok();
        let preview = match surveyed.or_else(|_| FreeSpacePreview::without_survey(storage)) {
            Ok(preview) => preview,
            Err(error) => return Ok(Self::Refused(error.into())),
        };
        let clients = with_page_timeout(fleet.session.operator.clients()).await?;
        let step_row = |(bytes, action, loss): (u64, String, String)| (human::bytes(bytes), action, loss);
        Ok(Self::Planned(PlanView {
            measured: RelativeTime::new(measured, fleet.now()),
            steps: preview.steps.into_iter().map(step_row).collect(),
            unfinished: preview.unfinished,
            prunable: preview.prunable.map(human::bytes),
            counts_repacking: preview.counts_repacking,
            is_surveyed,
            obstacle: prune_obstacle(cluster, health, storage.schedule, &clients),
        }))
    }
}

pub(crate) async fn show(
    State(fleet): SharedFleet,
    page: PageContext,
    Query(query): Query<StorageQuery>,
) -> Result<Response, PageError> {
    let (storage, is_only) = find_storage(&fleet, &query.storage).await?;
    let cluster = fleet.health().await;
    let health = cluster.as_ref().and_then(|cluster| cluster.storage(storage.repository));
    let href = format!("{}{}", page.base, path(Some(storage.repository)));
    let usage = UsageByMachine::fetch(&fleet, &page, storage.repository, is_only, (&query.page, &href)).await?;
    let state = Box::pin(FreeingState::fetch(&fleet, &storage, cluster.as_deref())).await?;
    let idle = storage.domains.iter().filter(|domain| !domain.is_pruning);
    let problems =
        idle.filter_map(|domain| domain.last.as_ref()?.problem.as_ref()).filter(|why| *why != CANCELLED_BY_ADMIN);
    let stops = problems.map(|why| MessageHtml::new(&format!("The last prune stopped early: {why}."))).collect();
    render(&FreeSpacePage {
        name: safe_text(&storage.name),
        repository: storage.repository.to_string(),
        // A plan reviews every machine's snapshots, so it is rarely made again.
        refresh_secs: if matches!(state, FreeingState::Measuring | FreeingState::Pruning(_)) { 2 } else { 300 },
        gauge: health.map(|health| SpaceGauge::new(health, fleet.now())),
        usage,
        state,
        stops,
        has_trash: health.is_some_and(|health| health.is_built_in == Some(true)),
        command: page.operator_command("storage free").arg(&storage.name),
        page,
    })
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum FreeingAction {
    Measure,
    Prune,
    /// Turns the weekly prunes on.
    Enable,
}

#[derive(Deserialize)]
pub(crate) struct FreeingForm {
    action: FreeingAction,
}

/// Checks again that a button may prune, and returns the storage's present state.
async fn check_may_prune(fleet: &FleetState, storage: &StoragePruning) -> Result<StorageHealth, PageError> {
    let cluster = Box::pin(ClusterHealth::check(fleet)).await;
    let clients = with_page_timeout(fleet.session.operator.clients()).await?;
    let unknown = || PageError::invalid("nothing was changed, because the storage could not be checked");
    let health = cluster.storage(storage.repository).ok_or_else(unknown)?;
    match prune_obstacle(&cluster, health, storage.schedule, &clients) {
        Some(obstacle) => Err(PageError::invalid("nothing was changed").hint(obstacle.sentence())),
        None => Ok(health.clone()),
    }
}

pub(crate) async fn submit(
    State(fleet): SharedFleet,
    page: PageContext,
    Query(query): Query<StorageQuery>,
    Form(form): Form<FreeingForm>,
) -> Result<Response, PageError> {
    fleet.require_admin("measure or prune a storage", "storage prune").await?;
    let operator = &fleet.session.operator;
    let (storage, _) = find_storage(&fleet, &query.storage).await?;
    let repository = storage.repository;
    let own_path = path(Some(repository));
    if form.action == FreeingAction::Measure {
        operator.order_prune(repository, PruneAction::Measure(FreeSpacePreview::OPTIONS)).await?;
        return Ok(Redirect::to(&format!("{}{own_path}", page.base)).into_response());
    }

    let health = check_may_prune(&fleet, &storage).await?;
    if form.action == FreeingAction::Enable {
        // A form that is sent again must not replace the options of a schedule.
        if storage.schedule.is_none() {
            operator.order_prune(repository, PruneAction::Enable(PruneOptions::default())).await?;
        }
        let text = format!("The storage {} is pruned every week from now on.", safe_text(&storage.name));
        return Ok(page.redirect_with_result("/fleet", text, enable_command(&page, &storage.name)));
    }

    let options = FreeSpacePreview::OPTIONS;
    operator.order_prune(repository, PruneAction::Run(options)).await?;
    let command = page.operator_command("storage prune").arg(&storage.name).flag("--now");
    let command = command.option("--max-unused", options.max_unused.to_string());
    let text = if health.is_built_in == Some(true) {
        "Started a prune. Its space returns in 14 days, or when storage free --yes empties the trash."
    } else {
        "Started a prune. Its space returns when the bucket removes the old versions."
    };
    Ok(page.redirect_with_result(&own_path, text, command))
}
