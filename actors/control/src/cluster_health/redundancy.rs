//! Finds what is still a single point of failure, and the copy that could replace a primary that is down.

use std::{collections::BTreeMap, fmt};

use protocol::{record::Storage, replicated::IssueKind, time::UnixMillis, wire::StorageHealth};

use super::{ClusterIssues, ClusterView, IssueFormatters, quorum};
use crate::{network::addresses, problem};

/// The issues of a copy that should not become the primary.
const DISQUALIFYING_ISSUES: [IssueKind; 3] = [IssueKind::CopyDamaged, IssueKind::StorageFull, IssueKind::Lifecycle];

/// A machine whose failure alone stops backups. It displays as a phrase with unescaped names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SinglePointOfFailure {
    /// A host with more voters than the cluster can lose.
    Orchestrators {
        /// The host of their addresses.
        host: String,
        /// The number of voters on it.
        count: usize,
    },
    /// A storage that one machine serves.
    Storage {
        /// The storage's name.
        name: String,
        /// The host of its endpoint.
        host: String,
    },
}

impl fmt::Display for SinglePointOfFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Orchestrators { host, count: 1 } => write!(f, "the orchestrator on {host}"),
            Self::Orchestrators { host, count } => write!(f, "the machine {host}, which runs {count} orchestrators"),
            Self::Storage { name, host } => write!(f, "the storage {name}, which only {host} serves"),
        }
    }
}

/// The single points of failure that addresses reveal. The redundancy of a bucket on another host is unknown.
pub fn single_points(view: &ClusterView<'_>, storages: &[Storage]) -> Vec<SinglePointOfFailure> {
    let mut voters_by_host: BTreeMap<&str, usize> = BTreeMap::new();
    for (node, _) in view.nodes.iter().filter(|(node, _)| view.voters.contains(&node.id())) {
        // A public address may be that of a router or an ingress, which tells nothing about the machine behind it.
        let signed = view.keyset.orchestrators.iter().filter(|signed| signed.key == node.key);
        let lists = [node].into_iter().chain(signed).map(|entry| entry.address.as_str());
        if let Some(address) = lists.flat_map(addresses::split_list).find(|address| !addresses::is_public(address)) {
            *voters_by_host.entry(host_of(address)).or_default() += 1;
        }
    }

    let states = view.storages();
    let mut points = Vec::new();
    for storage in storages {
        let host = host_of(&storage.endpoint);
        let is_built_in =
            states.iter().any(|state| state.repository == storage.repository && state.is_built_in == Some(true));
        if is_built_in || voters_by_host.contains_key(host) {
            points.push(SinglePointOfFailure::Storage { name: storage.name.clone(), host: host.into() });
        }
    }

    voters_by_host.retain(|_, count| *count > quorum::tolerated_failures(view.voters.len()));
    points.extend(
        voters_by_host
            .into_iter()
            .map(|(host, count)| SinglePointOfFailure::Orchestrators { host: host.into(), count }),
    );
    points
}

/// The host of a URL or of `host:port`.
fn host_of(address: &str) -> &str {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let authority = rest.split_once('/').map_or(rest, |(authority, _)| authority);
    match authority.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => authority,
    }
}

/// Adds the promotion of a healthy copy, and its price, to the advice for each storage that no orchestrator reaches.
pub(super) fn advise_promotion(view: &ClusterView<'_>, wording: &IssueFormatters, issues: &mut ClusterIssues) {
    if !issues.can_commit() {
        return;
    }
    let storages = view.storages();
    for issue in issues.iter_mut().filter(|issue| issue.kind == IssueKind::StorageUnreachable) {
        let Some(storage) = storages.iter().find(|storage| storage.name == issue.about) else { continue };
        let Some((copy, began)) = best_copy_to_promote(storage) else { continue };
        let is_incomplete = storage.incomplete_copy(copy).is_some();
        let as_of = (wording.time)(began);
        issue.reword(|unreachable| problem::storages::with_promotion(unreachable, copy, &as_of, is_incomplete));
    }
}

/// The best copy to promote, and the start of its last round.
fn best_copy_to_promote(storage: &StorageHealth) -> Option<(&str, UnixMillis)> {
    let standby = storage.standby_copies.clone().unwrap_or_default();
    let mut candidates = Vec::new();
    for (name, complete_as_of) in &storage.copies {
        if !standby.contains(name) || is_unfit_for_promotion(storage, name) {
            continue;
        }
        let shortfall = storage.incomplete_copy(name);
        let round_began = shortfall.as_ref().map(|shortfall| shortfall.began);
        let Some(began) = complete_as_of.or(round_began) else { continue };
        // A copy with damage of its own is the last choice.
        let has_all_of_primary = shortfall.is_none_or(|shortfall| shortfall.curable == 0);
        candidates.push((has_all_of_primary, began, name));
    }
    let (_, began, name) = candidates.into_iter().max()?;
    Some((name.as_str(), began))
}

/// Whether a copy has an issue that rules out its promotion. The rounds of every copy fail while the primary is down,
/// so neither that nor lateness counts.
fn is_unfit_for_promotion(storage: &StorageHealth, copy: &str) -> bool {
    let label = format!("{}/{copy}", storage.name);
    // A failing disk often damages some objects before it stops, so a copy without those is still worth promoting.
    let is_excused = |kind: &IssueKind| *kind == IssueKind::CopyDamaged && storage.incomplete_copy(copy).is_some();
    let mut issues = storage.issues.iter().filter(|(about, _)| *about == label);
    issues.any(|(_, issue)| DISQUALIFYING_ISSUES.contains(&issue.kind) && !is_excused(&issue.kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_taken_from_urls_and_addresses() {
        let hosts = ["https://nas:9300/a:1", "https://nas", "nas:7300", "[::1]:7300", "http://[::1]"].map(host_of);
        assert_eq!(hosts, ["nas", "nas", "nas", "[::1]", "[::1]"]);
    }
}
