//! Finds the client that a lost server was: by the cluster's record, by `--client`, or by asking.
//!
//! Invariant: a name alone decides nothing. A machine chooses its own name, and the files of the client that is found
//! here are written into the server's folders.

use std::path::{Path, PathBuf};

use actors_client::folder_grant::check_folder;
use actors_operator::RecoveredCluster;
use control::policy::{Policies, PolicyLayers};
use node_admin::policy::server_grant;
use node_host::{human, text::escape_controls};
use node_session::{
    command,
    error::CliError,
    session::OperatorSession,
    terminal::{input, output::print_stderr},
};
use protocol::{
    ids::ClientId,
    replicated::{Custody, Enrollment},
};

use crate::cli::commands::setup::{
    prompt::{PromptError, is_refusal, until_valid},
    state::{FormerClient, ReturnStage},
    this_machine,
};

/// The most machines that a question lists.
const LISTED_MAX: usize = 20;

type Machine = (Enrollment, Option<Custody>);

/// The machines of a cluster, one of which may have been its server.
pub struct KnownMachines {
    machines: Vec<Machine>,
    policies: Policies,
    /// The names of the orchestrators. `setup` names both the orchestrator and its client after the host.
    hosts: Vec<String>,
    /// The machines that are known to be running.
    connected: Vec<ClientId>,
}

impl KnownMachines {
    pub fn of_lost_cluster(remains: &RecoveredCluster) -> Self {
        let hosts = remains.keyset.1.orchestrators.iter().map(|node| node.name.clone()).collect();
        // Unreadable policies must not prevent the rebuild. Without them, root is asked.
        Self {
            machines: remains.clients(),
            policies: remains.policies().unwrap_or_default(),
            hosts,
            connected: Vec::new(),
        }
    }

    pub async fn of_running_cluster(session: &OperatorSession) -> Result<Self, CliError> {
        let clients = session.operator.clients().await?;
        let usable = clients.iter().filter(|client| !client.is_permanently_revoked());
        Ok(Self {
            connected: clients
                .iter()
                .filter(|client| client.connected)
                .map(|client| client.enrollment.client)
                .collect(),
            machines: usable.map(|client| (client.enrollment.clone(), client.custody)).collect(),
            policies: session.operator.policies().await?.1,
            hosts: session.operator.keyset().await?.1.orchestrators.into_iter().map(|node| node.name).collect(),
        })
    }

    pub fn has_record(&self) -> bool {
        server_grant::find(&self.policies).is_some()
    }

    /// The client that the cluster has recorded as its server's. Any admin can change that record and the names, so it
    /// counts only for the machine that has enrolled first, and that alone has the name of the server's host.
    pub fn recorded(&self) -> Option<FormerClient> {
        let (server, _) = server_grant::find(&self.policies)?;
        let likely = self.likely().filter(|likely| likely.client == server)?;
        let is_first = self.machines.iter().all(|(enrollment, _)| enrollment.at >= likely.at);
        self.named(&likely.name).ok().filter(|_| is_first)
    }

    /// The first machine that has enrolled with the name of the server's host.
    pub fn likely(&self) -> Option<&Enrollment> {
        let enrollments = self.machines.iter().map(|(enrollment, _)| enrollment);
        enrollments.filter(|enrollment| self.hosts.contains(&enrollment.name)).min_by_key(|enrollment| enrollment.at)
    }

    pub fn is_empty(&self) -> bool {
        self.machines.is_empty()
    }

    /// The machine with this name, or with this start of an id.
    pub fn named(&self, wanted: &str) -> Result<FormerClient, CliError> {
        let is_meant = |(enrollment, _): &&Machine| {
            let id = enrollment.client;
            enrollment.name == wanted || wanted.starts_with(&id.short()) && id.to_string().starts_with(wanted)
        };
        match self.machines.iter().filter(is_meant).collect::<Vec<_>>()[..] {
            [(only, _)] if self.connected.contains(&only.client) => Err(connected_error(&only.name)),
            [only] => Ok(self.describe(only)),
            [] => Err(CliError::not_found(format!("the cluster has no machine {wanted:?}")).hint(self.listing())),
            _ => {
                Err(CliError::usage(format!("several machines are named {wanted:?}, so give an id"))
                    .hint(self.listing()))
            }
        }
    }

    /// Asks which machine it was.
    pub async fn ask(&self) -> Result<Option<FormerClient>, CliError> {
        print_stderr(&self.listing());
        let proposed = match self.likely() {
            Some(likely) if self.named(&likely.name).is_ok() => likely.name.clone(),
            Some(likely) => likely.client.short(),
            None => "none".into(),
        };
        until_valid(true, async || {
            let question = "Which of them was the server itself? Type none if it backed up no folders of its own.";
            let answer = input::ask(question, Some(&escape_controls(&proposed))).map_err(PromptError::Fatal)?;
            let answer = if ["y", "yes"].contains(&answer.to_lowercase().as_str()) { &proposed } else { &answer };
            if is_refusal(answer) { Ok(None) } else { Ok(Some(self.named(answer)?)) }
        })
        .await
    }

    fn listing(&self) -> String {
        let mut text = "The cluster has these machines:".to_owned();
        for (enrollment, _) in self.machines.iter().take(LISTED_MAX) {
            let name = escape_controls(&enrollment.name);
            text += &format!("\n  {name} ({}), enrolled {}", enrollment.client.short(), human::time(enrollment.at));
        }
        if self.machines.len() > LISTED_MAX {
            text += &format!("\n  and {} more", self.machines.len() - LISTED_MAX);
        }
        text
    }

    /// Without a recorded grant, it proposes the machine's sources, as the first setup did.
    fn describe(&self, (enrollment, custody): &Machine) -> FormerClient {
        let mut proposed_grant = match server_grant::find(&self.policies) {
            Some((server, folders)) if server == enrollment.client => folders,
            _ => {
                let sources = PolicyLayers::of(&self.policies, enrollment).resolve().texts("sources");
                // The default sources have the users' homes, of which the first setup proposed none.
                let is_default = sources == this_machine::default_sources();
                let sources = if is_default { vec!["/srv".to_owned()] } else { sources };
                sources.into_iter().map(PathBuf::from).collect()
            }
        };
        proposed_grant.retain(|folder| check_future_grant(folder).is_ok());
        FormerClient {
            id: enrollment.client.to_string(),
            name: enrollment.name.clone(),
            enrolled: enrollment.at,
            recovery_key: custody.and_then(|custody| custody.escrow).map(|key| key.to_string()),
            proposed_grant,
            confirmed_grant: None,
            is_moved_by_hand: false,
            jobs_left_out: Vec::new(),
            stage: ReturnStage::Skipped,
        }
    }
}

/// The refusal to take over a machine that is running.
pub fn connected_error(name: &str) -> CliError {
    CliError::invalid(format!("{name:?} is connected, so it is not the lost server. It keeps its keys"))
        .hint(format!("Name the lost server with {}.", command!("nuthatch setup --kit-file - --client NAME")))
}

/// Checks a folder for the page that does not exist yet. It is checked again, by its real path, once it is restored.
pub fn check_future_grant(folder: &Path) -> Result<PathBuf, CliError> {
    check_folder(&protocol::path::from_host(folder), None).map_err(CliError::usage)?;
    Ok(folder.components().collect())
}
