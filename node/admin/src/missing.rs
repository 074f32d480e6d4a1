//! The safeguards that a cluster still lacks. Backups work without them, so nothing else would point them out.
//!
//! `setup` and the fleet page both show this list.

use control::health::verdict::{HealthGrade, MachineVerdict};
use node_host::{human, text};
use node_session::{command, error::CliError, session::OperatorSession, sheet::ClusterSheet};
use protocol::{
    replicated::IssueKind,
    wire::{ClientStatus, StorageHealth},
};

/// The most machines that a step names. It counts the others.
const NAMED_MAX: usize = 3;

/// Something that a cluster should have besides its backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterSafeguard {
    /// A saved recovery kit for each machine.
    Kit,
    /// A confirmed copy of the root key.
    Sheet,
    /// A second location for each storage.
    Copy,
    /// Somebody who hears of failures.
    AlertTarget,
    /// A passed check of each machine.
    Check,
}

impl ClusterSafeguard {
    /// Its name in the list.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kit => "a saved recovery kit",
            Self::Sheet => "a printed recovery sheet",
            Self::Copy => "a second copy",
            Self::AlertTarget => "an alert target",
            Self::Check => "a passed check",
        }
    }

    /// The arguments of the command that begins to add it. A check follows by itself.
    pub fn command(self) -> Option<&'static str> {
        match self {
            Self::Kit => Some("key export"),
            Self::Sheet => Some("sheet --page sheet.html"),
            Self::Copy => Some("storage copy add usb --dir MOUNT_POINT"),
            Self::AlertTarget => Some("alert add --help"),
            Self::Check => None,
        }
    }
}

/// One missing safeguard.
pub struct MissingSafeguard {
    /// Its kind.
    pub safeguard: ClusterSafeguard,
    /// The sentences that say how to add it, with commands in backticks.
    pub step: String,
}

/// The state from which the list follows.
pub struct SafeguardFacts<'a> {
    /// All machines.
    pub clients: &'a [ClientStatus],
    /// The storages, or none while they are being checked.
    pub storages: &'a [StorageHealth],
    /// `None` if no orchestrator has said.
    pub has_alert_target: Option<bool>,
    /// Whether the operator's directory has a root key, and no confirmed sheet has it with all locations.
    pub lacks_sheet: bool,
}

/// Asks the cluster, and lists what is missing.
pub async fn gather(session: &OperatorSession) -> Result<Vec<MissingSafeguard>, CliError> {
    let roster = session.operator.roster().await?;
    let statuses = roster.nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
    Ok(find(&SafeguardFacts {
        has_alert_target: statuses.filter_map(|status| status.has_alert_target).max(),
        clients: &session.operator.clients().await?,
        storages: &crate::cluster::status::storage_health(&roster),
        lacks_sheet: ClusterSheet::is_missing(session).await?,
    }))
}

/// Lists what is missing. The copy comes first, because the kits and the sheet name its location.
pub fn find(facts: &SafeguardFacts<'_>) -> Vec<MissingSafeguard> {
    let is_judged = |client: &&ClientStatus| {
        !matches!(MachineVerdict::of_client(client).grade, HealthGrade::Revoked | HealthGrade::Unknown)
    };
    let machines_that = |matches: fn(&ClientStatus) -> bool| {
        let matching = facts.clients.iter().filter(is_judged).filter(|client| matches(client));
        name_list(matching.map(|client| client.enrollment.name.as_str()).collect())
    };
    let mut missing = Vec::new();
    let mut add = |safeguard, step: String| missing.push(MissingSafeguard { safeguard, step });

    let uncopied = facts.storages.iter().filter(|storage| storage.copies.is_empty());
    if let Some(names) = name_list(uncopied.map(|storage| storage.name.as_str()).collect()) {
        let step = format!(
            "To copy the storage {names} to a disk or a bucket, see {}.",
            command!("nuthatch storage copy add --help").as_written()
        );
        add(ClusterSafeguard::Copy, step);
    }
    if let Some(names) = machines_that(lacks_kit) {
        add(
            ClusterSafeguard::Kit,
            format!(
                "On {names}, run {}, then {}.",
                command!("nuthatch key export").as_written(),
                command!("nuthatch key check").as_written()
            ),
        );
    }
    if facts.lacks_sheet {
        let step = format!(
            "Without the root key, a lost server cannot be rebuilt. Run {}, print that page, and confirm it as it \
             says.",
            command!("nuthatch sheet --page sheet.html").as_written()
        );
        add(ClusterSafeguard::Sheet, step);
    }
    if facts.has_alert_target == Some(false) {
        let step = format!(
            "To hear of failed backups by email or chat, see {}.",
            command!("nuthatch alert add --help").as_written()
        );
        add(ClusterSafeguard::AlertTarget, step);
    }
    if let Some(names) = machines_that(awaits_check) {
        let step = format!("No check has proved yet that {names} can be restored. One follows the first backup.");
        add(ClusterSafeguard::Check, step);
    }
    missing
}

/// Whether a machine has passed no check. A rebuild loses the checks, so they are unknown until it has come back.
pub fn awaits_check(client: &ClientStatus) -> bool {
    let is_awaited = client.health.as_ref().is_some_and(|health| health.is_awaited_since_rebuild);
    client.last_passed_check().is_none() && !is_awaited
}

fn lacks_kit(client: &ClientStatus) -> bool {
    client.health.as_ref().is_some_and(|health| health.issues.iter().any(|issue| issue.kind == IssueKind::NoKit))
}

/// Returns "a, b and 3 others", or `None` if there are no names.
fn name_list(names: Vec<&str>) -> Option<String> {
    // A backtick in a name would mark it as a command.
    let mut parts: Vec<String> =
        names.iter().take(NAMED_MAX).map(|name| text::escape_controls(name).replace('`', "'")).collect();
    if names.len() > NAMED_MAX {
        parts.push(human::counted((names.len() - NAMED_MAX) as u64, "other"));
    }
    let last = parts.pop()?;
    Some(if parts.is_empty() { last } else { format!("{} and {last}", parts.join(", ")) })
}
