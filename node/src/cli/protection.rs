//! Showing who is protected. Orchestrators have judged that, and nothing here does.

use std::collections::BTreeMap;

use control::health::verdict;
use protocol::{
    decided::{Concern, Severity},
    time::UnixMillis,
    wire::{ClientStatus, Health},
};
use serde_json::{Value, json};

use crate::terminal::{human, text};

/// Concerns that are told of all clients together.
const TOLD_MAX: usize = 20;

/// What scripts are told of it.
pub fn object(health: Option<&Health>) -> Value {
    let report = health.and_then(|health| health.report.as_ref());
    let concern =
        |it: &Concern| json!({ "kind": it.kind, "severity": it.severity.name(), "text": it.text, "advice": it.advice });
    json!({
        "health": health.map(verdict),
        "concerns": health.iter().flat_map(|health| &health.concerns).map(concern).collect::<Vec<_>>(),
        "sure": health.and_then(sure),
        "snapshots_lacking": health.map(|health| health.lacking),
        "overdue_secs": health.and_then(|health| health.overdue_secs),
        "next_run_ms": health.and_then(next_run).map(|at| at.0),
        "reported_ms": report.map(|(at, _)| at.0),
        "policy": report.map(|(_, report)| report.policy),
        "agent": report.map(|(_, report)| &report.agent),
    })
}

/// How sure the newest snapshot is.
fn sure(health: &Health) -> Option<&'static str> {
    health.newest.map(|_| if health.is_present { "present" } else { "stored" })
}

fn next_run(health: &Health) -> Option<UnixMillis> {
    health.report.as_ref()?.1.next_run
}

/// Verdict, newest snapshot and next run, for a table.
pub fn cells(client: &ClientStatus, now: UnixMillis) -> [String; 3] {
    let Some(health) = client.health() else {
        return ["-".into(), client.newest.map_or_else(|| "-".into(), human::time), "-".into()];
    };
    let newest =
        health.newest.zip(sure(&health)).map(|(at, sure)| format!("{} ago, {sure}", human::roughly(now.since(at))));
    let next = next_run(&health)
        .map(|at| if at > now { format!("in {}", human::roughly(at.since(now))) } else { "due".into() });
    [Some(text::safe(verdict(&health)).into()), newest, next].map(|cell| cell.unwrap_or_else(|| "-".into()))
}

/// What is wrong, and what to do.
pub fn told(concern: &Concern) -> String {
    text::safe(format!("{} {}", concern.text, concern.advice).trim_end()).into()
}

/// A line for each thing that somebody should look at, the worst first.
pub fn notes(clients: &[ClientStatus]) -> Vec<String> {
    let mut all = Vec::new();
    for (client, health) in clients.iter().filter_map(|client| Some((client, client.health()?))) {
        let serious = health.concerns.iter().filter(|concern| concern.severity > Severity::Info);
        all.extend(
            serious.map(|concern| {
                (concern.severity, format!("{}: {}", text::safe(&client.enrollment.name), told(concern)))
            }),
        );
    }
    all.sort_by_key(|(severity, _)| std::cmp::Reverse(*severity));
    let more = all.len().saturating_sub(TOLD_MAX);
    let more = (more > 0)
        .then(|| format!("And {} more: `nuthatch client show NAME` says all of one.", human::count(more as u64)));
    all.into_iter().take(TOLD_MAX).map(|(_, line)| line).chain(more).collect()
}

/// How many clients there are of each verdict.
pub fn counts(clients: &[ClientStatus]) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for health in clients.iter().filter_map(ClientStatus::health) {
        *counts.entry(verdict(&health).to_owned()).or_default() += 1;
    }
    counts
}

/// The same in a line.
pub fn summary(counts: &BTreeMap<String, u64>) -> String {
    let each: Vec<String> =
        counts.iter().map(|(verdict, count)| format!("{} {}", human::count(*count), text::safe(verdict))).collect();
    if each.is_empty() { "No client is expected to back up.".into() } else { format!("Clients: {}.", each.join(", ")) }
}
