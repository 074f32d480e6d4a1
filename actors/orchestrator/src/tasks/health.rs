//! Runs the checks of `nuthatch status` on every orchestrator, so that alerts and metrics show the same findings.

use std::time::Duration;

use control::cluster_health::{self, ClusterView, IssueFormatters, OrchestratorAnswers, time};
use futures_util::future::join_all;
use protocol::{
    failure::Failure,
    record::{Orchestrator, Payload},
    wire::{self, Call},
};

use crate::{
    context::Context,
    health::{
        self, progress, status,
        storages::{self, RefreshScope},
    },
    rounds,
};

/// The delay between two rounds of checks. A full storage must be alerted within a minute.
const INTERVAL: Duration = Duration::from_secs(10);
/// The interval at which the progress of backups is passed on.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the task.
pub async fn run(context: Context) {
    tokio::join!(Box::pin(check_regularly(&context)), Box::pin(watch_copies(&context)), share_progress(&context));
}

/// Copies have a loop of their own, so that one that does not answer delays no check of a primary.
async fn watch_copies(context: &Context) {
    loop {
        storages::refresh(context, RefreshScope::Copies).await;
        rounds::wait(&*context.env.clock, INTERVAL).await;
    }
}

async fn share_progress(context: &Context) {
    loop {
        rounds::wait(&*context.env.clock, PROGRESS_INTERVAL).await;
        progress::forward_to_peers(context).await;
    }
}

async fn check_regularly(context: &Context) {
    storages::refresh(context, RefreshScope::Primaries).await;
    loop {
        rounds::wait(&*context.env.clock, INTERVAL).await;
        storages::refresh(context, RefreshScope::Primaries).await;
        let log = &context.log;
        // A leader has no cluster time without a quorum either, so the quorum is confirmed before the clocks are
        // blamed.
        let clocks_disagree = log.is_leader()
            && log.agreed_time().is_none()
            && log.catch_up().await.is_ok()
            && log.agreed_time().is_none();
        context.health.clocks_disagree.write(|shared| *shared = clocks_disagree);
        health::update_backlog(context);
        check_cluster(context).await;
    }
}

/// Asks all orchestrators for their state, runs the cluster's health checks, and updates this node's list of issues.
async fn check_cluster(context: &Context) {
    let (record, roster) = {
        let records = context.records.set().read();
        (records.keyset_record().cloned(), records.roster())
    };
    let Some(record) = record else { return };
    let Payload::Keyset(keyset) = record.payload() else { return };
    let diagnostics = status::last_diagnostics(context).await;
    let own = status::node_status(context);
    let inspection = status::inspect(context);
    let active = Some(context.log.ledger().read().cluster_version());
    let versions = wire::SupportedVersions { levels: context.cluster_versions, active, statement: None };
    let (statuses, inspections, supported_versions, examinations) = tokio::join!(
        ask_each(context, &roster, wire::Status {}, &own),
        ask_each(context, &roster, wire::Inspect {}, &inspection),
        ask_each(context, &roster, wire::GetVersions {}, &versions),
        ask_each(context, &roster, wire::GetDiagnostics {}, &diagnostics),
    );
    let nodes: Vec<_> = roster.into_iter().zip(statuses).collect();
    let view = ClusterView::new(&record, keyset, &nodes, own.voters.iter().copied().collect());
    let answers = OrchestratorAnswers { inspections, supported_versions, diagnostics: examinations };
    let wording = IssueFormatters::ALERT;
    // This node's clock is among those in the view, so it needs no check as the caller's.
    let mut issues = cluster_health::check_cluster(&view, &answers, time::reference_clock(&view, own.clock), &wording);
    {
        let records = context.records.set().read();
        let storages: Vec<_> = records.storages().cloned().collect();
        let domains: Vec<_> = records.domains().filter(|domain| !domain.is_removed).cloned().collect();
        issues.check_configuration(&storages, &domains);
    }
    let now = context.env.clock.monotonic();
    context.health.issues.write(|shared| shared.update(&issues, &keyset.name, now));
}

/// The answer of each orchestrator, in the order of the roster. This node's answer is `own`.
async fn ask_each<C>(
    context: &Context,
    roster: &[Orchestrator],
    call: C,
    own: &C::Reply,
) -> Vec<Result<C::Reply, Failure>>
where
    C: Call<Reply: Clone + Sync>,
{
    let mut calls = Vec::new();
    for node in roster {
        let node = node.id();
        let call = call.clone();
        calls.push(async move {
            if node == context.me { Ok(own.clone()) } else { context.peers.call(node, call, PEER_TIMEOUT).await }
        });
    }
    join_all(calls).await
}
