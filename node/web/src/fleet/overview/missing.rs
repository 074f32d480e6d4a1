//! The safeguards that a cluster still lacks, each with the buttons or the command that add it.

use control::health::verdict::Grade;
use node_admin::missing::{self, Facts, Safeguard};
use protocol::{
    replicated::IssueKind,
    wire::{ClientStatus, StorageHealth},
};

use crate::{
    command::CommandLine,
    fleet::{
        cluster::health::ClusterHealth,
        machine::{
            actions::{Action, command_name},
            standing::Machine,
        },
        storage::sheet,
        widgets::{shown, with_query},
    },
    page::{Page, Prose},
};

/// The most machines that get a button of their own. The next ones follow as these are done.
const BUTTONS_MAX: usize = 3;

const SHEET_STEP_OF_SERVICE: &str =
    "The sheet is not confirmed, or lacks a copy. Run this on the server, and follow its last paragraph.";

/// One missing safeguard, and how to add it.
pub(super) struct Missing {
    pub(super) name: &'static str,
    pub(super) step: Prose,
    /// The address and the label of each page that adds it.
    pub(super) links: Vec<(String, String)>,
    /// The id and the name of each machine that a button orders to check its backup.
    pub(super) checks: Vec<(String, String)>,
    /// The commands, if the role of this page cannot act.
    pub(super) commands: Vec<CommandLine>,
}

/// Lists what is missing. `cluster` is `None` while it is being checked.
pub(super) fn find(
    page: &Page,
    clients: &[ClientStatus],
    machines: &[Machine<'_>],
    cluster: Option<&ClusterHealth>,
) -> Vec<Missing> {
    let facts = Facts {
        clients,
        storages: cluster.map(|cluster| cluster.storages.as_slice()).unwrap_or_default(),
        has_alert_target: cluster.and_then(|cluster| cluster.has_alert_target),
        lacks_sheet: cluster.is_some_and(|cluster| cluster.lacks_sheet),
    };

    let mut rows = Vec::new();
    for missing_safeguard in missing::find(&facts) {
        let mut row = Missing::new(&missing_safeguard);
        match missing_safeguard.safeguard {
            Safeguard::Kit => row.add_kit_link(page, machines),
            // The service has no root key to print.
            Safeguard::Sheet if page.is_service() => {
                row.step = Prose::new(SHEET_STEP_OF_SERVICE);
                row.commands.push(page.operator_command("sheet"));
            }
            Safeguard::Sheet if page.is_admin() => row.add_link(page, "/storage/sheet", "Print the sheet"),
            Safeguard::Sheet => row.commands.push(sheet::print_command(page)),
            Safeguard::Copy => row.add_copy_links(page, facts.storages),
            Safeguard::AlertTarget => row.add_link(page, "/alerts/targets", "Add an alert target"),
            Safeguard::Check => row.add_checks(page, clients, machines),
        }
        rows.push(row);
    }
    rows
}

impl Missing {
    fn new(missing_safeguard: &missing::Missing) -> Self {
        let step = match missing_safeguard.safeguard {
            Safeguard::Kit | Safeguard::Check => missing_safeguard.step.as_str(),
            Safeguard::Sheet => "If this computer is lost, the cluster can be rebuilt only with the sheet.",
            Safeguard::Copy => "If the storage is lost, so are its backups.",
            Safeguard::AlertTarget => "Nobody hears of a backup that fails or is late.",
        };
        Self {
            name: missing_safeguard.safeguard.name(),
            step: Prose::new(step),
            links: Vec::new(),
            checks: Vec::new(),
            commands: Vec::new(),
        }
    }

    fn add_link(&mut self, page: &Page, path: &str, label: &str) {
        self.links.push((format!("{}{path}", page.base), label.to_owned()));
    }

    /// Links to the recovery kit of the machine that serves the page, if that kit is not saved yet. The page cannot
    /// print another machine's kit.
    fn add_kit_link(&mut self, page: &Page, machines: &[Machine<'_>]) {
        let Some(own) = machines.iter().find(|machine| page.is_own_machine(machine.client.enrollment.client)) else {
            return;
        };
        if own.health.issues.iter().any(|issue| issue.kind == IssueKind::NoKit) {
            let enrollment = &own.client.enrollment;
            let label = format!("Print the kit of {}", shown(&enrollment.name));
            self.add_link(page, &format!("/fleet/{}/kit", enrollment.client), &label);
        }
    }

    fn add_copy_links(&mut self, page: &Page, storages: &[StorageHealth]) {
        for storage in storages.iter().filter(|storage| storage.copies.is_empty()) {
            let path = with_query("/storage/copy", &[("storage", &storage.repository.to_string())]);
            let label = if storages.len() > 1 {
                format!("Add a copy of {}", shown(&storage.name))
            } else {
                "Add a copy".into()
            };
            self.add_link(page, &path, &label);
        }
    }

    /// Offers a button for the first few unchecked machines, or a command if this page may not give orders.
    fn add_checks(&mut self, page: &Page, clients: &[ClientStatus], machines: &[Machine<'_>]) {
        for client in unchecked(machines).take(BUTTONS_MAX) {
            if page.may_order() {
                self.checks.push((client.enrollment.client.to_string(), shown(&client.enrollment.name)));
            } else {
                self.commands.push(Action::Verify.command(page, &command_name(clients, client), ""));
            }
        }
    }
}

/// The machines that have a snapshot to check, and have never passed a check.
fn unchecked<'a>(machines: &'a [Machine<'a>]) -> impl Iterator<Item = &'a ClientStatus> {
    let judged = machines.iter().filter(|machine| !matches!(machine.verdict.grade, Grade::Revoked | Grade::Unknown));
    judged
        .map(|machine| machine.client)
        .filter(|client| client.newest.is_some() && client.last_passed_check().is_none())
}
