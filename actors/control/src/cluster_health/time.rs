//! Health checks of the orchestrators' clocks and the cluster's time.

use protocol::{
    limits,
    time::UnixMillis,
    wire::{NodeStatus, TimeAhead},
};

use super::{ClusterIssues, ClusterView, IssueFormatters};
use crate::problem::cluster;

/// The clock skew that causes a warning, in milliseconds. Storages refuse tickets at 15 minutes.
const SKEW_MS_MAX: u64 = 60_000;

/// The median of the orchestrators' clocks. Between two, the one closer to the caller's clock `now` counts.
pub fn reference_clock(view: &ClusterView<'_>, now: UnixMillis) -> UnixMillis {
    let mut clocks: Vec<UnixMillis> = view.statuses().map(|(_, status)| status.clock).collect();
    match clocks[..] {
        [] => now,
        [one, other] if one.0.abs_diff(now.0) < other.0.abs_diff(now.0) => one,
        [_, other] => other,
        _ => {
            clocks.sort_unstable();
            clocks[clocks.len() / 2]
        }
    }
}

/// The status of the most up-to-date orchestrator and the misdated entries, if the cluster's time is ahead there.
pub fn find_time_ahead<'a>(view: &ClusterView<'a>) -> Option<(&'a NodeStatus, TimeAhead)> {
    let (_, status) = view.statuses().max_by_key(|(_, status)| status.applied)?;
    Some((status, status.time_ahead?))
}

/// Lists the entries with a wrong date, such as `31 snapshots, 2 clients`.
pub fn describe_misdated(ahead: &TimeAhead, wording: &IssueFormatters) -> String {
    let counts = [(ahead.snapshots, "snapshot"), (ahead.clients, "client"), (ahead.leases, "open lease")];
    let nonzero = counts.into_iter().filter(|(count, _)| *count > 0);
    let nonzero: Vec<String> = nonzero.map(|(count, noun)| (wording.counted)(count, noun)).collect();
    if nonzero.is_empty() { "0 snapshots, clients or leases".into() } else { nonzero.join(", ") }
}

/// Reports the clocks that are far from the median, including the caller's, and a cluster time that is ahead.
pub(super) fn check(view: &ClusterView<'_>, now: UnixMillis, wording: &IssueFormatters, issues: &mut ClusterIssues) {
    let reference = reference_clock(view, now);
    let skew = |clock: UnixMillis| clock.0.abs_diff(reference.0);
    let offset = |one: UnixMillis, other: UnixMillis| {
        format!("{} {}", (wording.span)(one.0.abs_diff(other.0)), if one > other { "ahead of" } else { "behind" })
    };
    for (node, status) in view.statuses().filter(|(_, status)| skew(status.clock) > SKEW_MS_MAX) {
        let redirects = skew(status.clock) > limits::CLOCKS_APART_MS_MAX;
        issues.add(cluster::wrong_clock(&node.name, &offset(status.clock, reference), redirects));
    }
    if skew(now) > SKEW_MS_MAX {
        issues.add(cluster::wrong_local_clock(&offset(now, reference), view.statuses().count()));
    }
    if let Some((status, ahead)) = find_time_ahead(view) {
        let time = (wording.time)(status.decided);
        issues.add(cluster::time_ahead(
            &time,
            &offset(status.decided, status.clock),
            &describe_misdated(&ahead, wording),
        ));
    }
}
