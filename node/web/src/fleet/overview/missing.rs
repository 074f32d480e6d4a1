//! The safeguards that a cluster still lacks, each with the buttons or the command that add it.

use control::health::verdict::HealthGrade;
use node_admin::missing::{self, ClusterSafeguard, SafeguardFacts};
use node_session::storage::pruning::lacks_schedule;
use protocol::{
    replicated::IssueKind,
    wire::{ClientStatus, PruningStatus, StorageHealth},
};

use crate::{
    command::CommandLine,
    fleet::{
        cluster::health::ClusterHealth,
        machine::{
            actions::{MachineAction, name_in_commands},
            standing::JudgedMachine,
        },
        storage::{freeing, sheet},
        widgets::{machine_advice, machine_needs_sudo, safe_text, with_query},
    },
    page::{MessageHtml, PageContext},
};

/// The most machines that get a button of their own. The next ones follow as these are done.
const BUTTONS_MAX: usize = 3;

const SHEET_STEP_OF_SERVICE: &str =
    "The sheet is not confirmed, or lacks a copy. Run this on the server, and follow its last paragraph.";

/// One missing safeguard, and how to add it.
pub(super) struct SafeguardRow {
    pub(super) name: &'static str,
    pub(super) step: MessageHtml,
    /// The address and the label of each page that adds it.
    pub(super) links: Vec<(String, String)>,
    pub(super) buttons: Vec<SafeguardButton>,
    /// The commands, if the role of this page cannot act.
    pub(super) commands: Vec<CommandLine>,
}

/// A form with one button.
pub(super) struct SafeguardButton {
    /// The path to which it is sent, after the prefix.
    pub(super) path: String,
    pub(super) action: &'static str,
    pub(super) label: String,
}

/// Lists the storages that only grow, because their weekly prunes are off.
pub(super) fn find_unpruned(
    page: &PageContext,
    clients: &[ClientStatus],
    cluster: &ClusterHealth,
    pruning: &PruningStatus,
) -> Vec<SafeguardRow> {
    let unpruned = pruning.storages.iter().filter(|storage| lacks_schedule(pruning, storage, &cluster.records));
    let storages = unpruned.filter_map(|storage| cluster.storage(storage.repository));
    storages.map(|storage| SafeguardRow::of_pruning(page, cluster, storage, clients)).collect()
}

/// Lists what is missing. `cluster` is `None` while it is being checked.
pub(super) fn find(
    page: &PageContext,
    clients: &[ClientStatus],
    machines: &[JudgedMachine<'_>],
    cluster: Option<&ClusterHealth>,
) -> Vec<SafeguardRow> {
    let facts = SafeguardFacts {
        clients,
        storages: cluster.map(|cluster| cluster.storages.as_slice()).unwrap_or_default(),
        has_alert_target: cluster.and_then(|cluster| cluster.has_alert_target),
        lacks_sheet: cluster.is_some_and(|cluster| cluster.lacks_sheet),
    };

    let mut rows = Vec::new();
    for missing_safeguard in missing::find(&facts) {
        let mut row = SafeguardRow::new(&missing_safeguard);
        match missing_safeguard.safeguard {
            ClusterSafeguard::Kit => {
                let mut unsaved = machines.iter().filter(|machine| lacks_kit(machine));
                let needs_sudo = unsaved.all(|machine| machine_needs_sudo(&machine.health));
                row.step = MessageHtml::new(&machine_advice(&missing_safeguard.step, needs_sudo));
                row.add_kit_link(page, machines);
            }
            // The service has no root key to print.
            ClusterSafeguard::Sheet if page.is_service() => {
                row.step = MessageHtml::new(SHEET_STEP_OF_SERVICE);
                row.commands.push(page.operator_command("sheet"));
            }
            ClusterSafeguard::Sheet if page.is_admin() => row.add_link(page, "/storage/sheet", "Print the sheet"),
            ClusterSafeguard::Sheet => row.commands.push(sheet::print_command(page)),
            ClusterSafeguard::Copy => row.add_copy_links(page, facts.storages),
            ClusterSafeguard::AlertTarget => row.add_link(page, "/alerts/targets", "Add an alert target"),
            ClusterSafeguard::Check => row.add_checks(page, clients, machines),
        }
        rows.push(row);
    }
    rows
}

impl SafeguardRow {
    fn new(missing_safeguard: &missing::MissingSafeguard) -> Self {
        let step = match missing_safeguard.safeguard {
            ClusterSafeguard::Kit | ClusterSafeguard::Check => missing_safeguard.step.as_str(),
            ClusterSafeguard::Sheet => "If this computer is lost, the cluster can be rebuilt only with the sheet.",
            ClusterSafeguard::Copy => "If the storage is lost, so are its backups.",
            ClusterSafeguard::AlertTarget => "Nobody hears of a backup that fails or is late.",
        };
        Self::without_buttons(missing_safeguard.safeguard.name(), step)
    }

    fn without_buttons(name: &'static str, step: &str) -> Self {
        Self { name, step: MessageHtml::new(step), links: Vec::new(), buttons: Vec::new(), commands: Vec::new() }
    }

    /// The row of a storage whose weekly prunes are off.
    fn of_pruning(
        page: &PageContext,
        cluster: &ClusterHealth,
        storage: &StorageHealth,
        clients: &[ClientStatus],
    ) -> Self {
        let name = safe_text(&storage.name).replace('`', "'");
        let mut step = format!("Pruning is off, so the storage {name} only grows.");
        let obstacle = freeing::prune_obstacle(cluster, storage, None, clients);
        if let Some(obstacle) = obstacle {
            step += &format!(" {}", obstacle.sentence());
        } else {
            step += " First pin the snapshots that must never expire.";
        }

        let mut row = Self::without_buttons("weekly pruning", &step);
        if obstacle.is_none() && page.offers_changes() {
            let path = freeing::path(Some(storage.repository));
            row.buttons.push(SafeguardButton { path, action: "enable", label: "Turn pruning on".into() });
        } else if obstacle.is_none_or(|obstacle| obstacle == freeing::PruneObstacle::UnknownDelay) {
            row.commands.push(freeing::enable_command(page, &storage.name));
        }
        row
    }

    fn add_link(&mut self, page: &PageContext, path: &str, label: &str) {
        self.links.push((format!("{}{path}", page.base), label.to_owned()));
    }

    /// Links to the recovery kit of the machine that serves the page, if that kit is not saved yet. The page cannot
    /// print another machine's kit.
    fn add_kit_link(&mut self, page: &PageContext, machines: &[JudgedMachine<'_>]) {
        let Some(own) = machines.iter().find(|machine| page.is_own_machine(machine.client.enrollment.client)) else {
            return;
        };
        if lacks_kit(own) {
            let enrollment = &own.client.enrollment;
            let label = format!("Print the kit of {}", safe_text(&enrollment.name));
            self.add_link(page, &format!("/fleet/{}/kit", enrollment.client), &label);
        }
    }

    fn add_copy_links(&mut self, page: &PageContext, storages: &[StorageHealth]) {
        for storage in storages.iter().filter(|storage| storage.copies.is_empty()) {
            let path = with_query("/storage/copy", &[("storage", &storage.repository.to_string())]);
            let label = if storages.len() > 1 {
                format!("Add a copy of {}", safe_text(&storage.name))
            } else {
                "Add a copy".into()
            };
            self.add_link(page, &path, &label);
        }
    }

    /// Offers a button for the first few unchecked machines, or a command if this page may not give orders.
    fn add_checks(&mut self, page: &PageContext, clients: &[ClientStatus], machines: &[JudgedMachine<'_>]) {
        for client in unchecked_machines(machines).take(BUTTONS_MAX) {
            if page.may_order() {
                self.buttons.push(SafeguardButton {
                    path: format!("/fleet/{}", client.enrollment.client),
                    action: "verify",
                    label: format!("Check {}", safe_text(&client.enrollment.name)),
                });
            } else {
                self.commands.push(MachineAction::Verify.command(page, &name_in_commands(clients, client), ""));
            }
        }
    }
}

fn lacks_kit(machine: &JudgedMachine<'_>) -> bool {
    machine.health.issues.iter().any(|issue| issue.kind == IssueKind::NoKit)
}

/// The machines that have a snapshot to check, and have never passed a check.
fn unchecked_machines<'a>(machines: &'a [JudgedMachine<'a>]) -> impl Iterator<Item = &'a ClientStatus> {
    let judged =
        machines.iter().filter(|machine| !matches!(machine.verdict.grade, HealthGrade::Revoked | HealthGrade::Unknown));
    judged
        .map(|machine| machine.client)
        .filter(|client| client.newest.is_some() && !client.revoked && missing::awaits_check(client))
}
