//! The safeguards that a cluster still lacks, each with the buttons or the command that add it.

use control::health::verdict::Grade;
use node_admin::missing::{self, Facts, Safeguard};
use protocol::{replicated::IssueKind, wire::ClientStatus};

use super::{
    health::ClusterHealth,
    machine_actions::{Action, command_name},
    sheet,
    standing::Machine,
    widgets::{shown, with_query},
};
use crate::{
    command::CommandLine,
    page::{Page, Prose},
};

/// The most machines that get a button of their own. The next ones follow as these are done.
const BUTTONS_MAX: usize = 3;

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
    let storages = cluster.map_or(&[][..], |cluster| &cluster.storages[..]);
    let has_alert_target = cluster.and_then(|cluster| cluster.has_alert_target);
    let lacks_sheet = cluster.is_some_and(|cluster| cluster.lacks_sheet);
    let link = |path: &str, label: &str| (format!("{}{path}", page.base), label.to_owned());

    let present = |found: missing::Missing| {
        let step = match found.safeguard {
            Safeguard::Kit | Safeguard::Check => found.step.as_str(),
            Safeguard::Sheet => "If this computer is lost, the cluster can be rebuilt only with the sheet.",
            Safeguard::Copy => "If the storage is lost, so are its backups.",
            Safeguard::AlertTarget => "Nobody hears of a backup that fails or is late.",
        };
        let (links, checks, commands) = Default::default();
        let mut line = Missing { name: found.safeguard.name(), step: Prose::new(step), links, checks, commands };
        match found.safeguard {
            Safeguard::Kit => {
                let lacks_kit = |it: &&Machine<'_>| it.health.issues.iter().any(|issue| issue.kind == IssueKind::NoKit);
                let mut lacking = machines.iter().filter(lacks_kit).map(|it| &it.client.enrollment);
                if let Some(own) = lacking.find(|enrollment| page.is_own_machine(enrollment.client)) {
                    let label = format!("Print the kit of {}", shown(&own.name));
                    line.links.push(link(&format!("/fleet/{}/kit", own.client), &label));
                }
            }
            Safeguard::Sheet if page.is_admin() => line.links.push(link("/storage/sheet", "Print the sheet")),
            Safeguard::Sheet => line.commands.push(sheet::print_command(page)),
            Safeguard::Copy => {
                for storage in storages.iter().filter(|storage| storage.copies.is_empty()) {
                    let path = with_query("/storage/copy", &[("storage", &storage.repository.to_string())]);
                    let of = if storages.len() > 1 { format!(" of {}", shown(&storage.name)) } else { String::new() };
                    line.links.push(link(&path, &format!("Add a copy{of}")));
                }
            }
            Safeguard::AlertTarget => line.links.push(link("/alerts/targets", "Add an alert target")),
            Safeguard::Check => {
                for client in unchecked(machines).take(BUTTONS_MAX) {
                    if page.may_order() {
                        line.checks.push((client.enrollment.client.to_string(), shown(&client.enrollment.name)));
                    } else {
                        line.commands.push(Action::Verify.command(page, &command_name(clients, client), ""));
                    }
                }
            }
        }
        line
    };
    missing::find(&Facts { clients, storages, has_alert_target, lacks_sheet }).into_iter().map(present).collect()
}

/// The machines that have a snapshot to check, and have never passed a check.
fn unchecked<'a>(machines: &'a [Machine<'a>]) -> impl Iterator<Item = &'a ClientStatus> {
    let judged = machines.iter().filter(|it| !matches!(it.verdict.grade, Grade::Revoked | Grade::Unknown));
    judged.map(|it| it.client).filter(|client| client.newest.is_some() && client.last_passed_check().is_none())
}
