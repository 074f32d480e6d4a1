//! The machine that the address of a page names.

use actors_client::LocalLink;
use node_admin::{client::lockout::unsaved_kit_warning, policy::server_grant};
use node_session::lookup::clients;
use protocol::{
    ids::{ClientId, SnapshotId},
    local::{
        Request,
        files::{FileRequest, KnownSnapshots, OwnExcerpt},
    },
    wire::ClientStatus,
};

use super::actions::name_in_commands;
use crate::{
    error::PageError,
    fleet::{
        FleetState,
        widgets::{machine_advice, machine_needs_sudo, safe_text, with_query},
        with_page_timeout,
    },
    page::MessageHtml,
};

/// A machine, with its names for pages and for commands.
pub(crate) struct ChosenMachine {
    pub(crate) client: ClientStatus,
    pub(crate) id: ClientId,
    pub(crate) name: String,
    /// The argument that selects it in a command.
    pub(crate) command_arg: String,
}

impl ChosenMachine {
    pub(crate) async fn find(fleet: &FleetState, name_or_id: &str) -> Result<Self, PageError> {
        Self::among(&with_page_timeout(fleet.session.operator.clients()).await?, name_or_id)
    }

    /// Selects the machine that `name_or_id` names from a list of all clients.
    pub(crate) fn among(all_clients: &[ClientStatus], name_or_id: &str) -> Result<Self, PageError> {
        let client = clients::find_among(all_clients, name_or_id)?;
        let enrollment = &client.enrollment;
        let command_arg = name_in_commands(all_clients, client);
        Ok(Self { id: enrollment.client, name: safe_text(&enrollment.name), command_arg, client: client.clone() })
    }

    /// Whether a household's service runs on this machine, which the agent beside it tells by its newest snapshot.
    pub(crate) async fn is_households_server(&self, fleet: &FleetState) -> bool {
        if !fleet.is_household {
            return false;
        }
        let agent = LocalLink::new(node_host::local::dialer());
        let request = Request::Files(FileRequest::KnownSnapshots);
        let agent_snapshots = with_page_timeout(agent.call::<KnownSnapshots>(&request)).await;
        agent_snapshots.is_ok_and(|agent_snapshots| {
            agent_snapshots.list.records.last().is_some_and(|newest| newest.client == self.id)
        })
    }

    /// Whether the agent beside a household's service says that a snapshot has none of the page's folders.
    pub(crate) async fn withholds_snapshot(id: SnapshotId) -> bool {
        let agent = LocalLink::new(node_host::local::dialer());
        let request = Request::Files(FileRequest::Excerpt(id));
        let answer = with_page_timeout(agent.call::<Option<OwnExcerpt>>(&request)).await;
        answer.is_ok_and(|own| own.is_none_or(|own| own.excerpt.path.0 != repo::GRANTED_EXCERPT_PATH.as_bytes()))
    }

    /// Whether it was a household's server, and no agent acts as it now. That is its state after a rebuild which has not
    /// brought its folders back.
    pub(crate) async fn is_absent_server(&self, fleet: &FleetState) -> bool {
        if !fleet.is_household || self.client.connected || self.client.is_permanently_revoked() {
            return false;
        }
        let operator = &fleet.session.operator;
        let Ok((_, policies)) = with_page_timeout(operator.policies()).await else { return false };
        let is_server = match server_grant::find(&policies) {
            Some((server, _)) => server == self.id,
            // Release 0.7.0 has named both the orchestrator and the client after the host.
            None => with_page_timeout(operator.keyset()).await.is_ok_and(|(_, keyset)| {
                keyset.orchestrators.iter().any(|orchestrator| orchestrator.name == self.client.enrollment.name)
            }),
        };
        is_server && !self.is_households_server(fleet).await
    }

    /// Whether the machine has accepted its domain's recovery key, so that the fifteen words can replace it.
    pub(crate) fn has_recovery_key(&self) -> bool {
        let has_accepted = self.client.custody.is_some_and(|custody| custody.escrow.is_some());
        has_accepted && self.client.health.as_ref().is_some_and(|health| health.has_recovery_key)
    }

    /// The warning that the machine may have the only keys to its backups.
    pub(crate) fn kit_warning(&self) -> Option<MessageHtml> {
        let needs_sudo = machine_needs_sudo(&self.client.health.clone().unwrap_or_default());
        Some(MessageHtml::new(&machine_advice(&unsaved_kit_warning(&self.client)?, needs_sudo)))
    }

    /// The path of the machine's page with `suffix` appended, without the site's prefix.
    pub(crate) fn path(&self, suffix: &str) -> String {
        format!("/fleet/{}{suffix}", self.id)
    }

    /// The path of the full editor for its policy, after the prefix.
    pub(crate) fn editor_path(&self) -> String {
        with_query("/policies/edit", &[("who", &format!("client:{}", self.command_arg))])
    }
}
