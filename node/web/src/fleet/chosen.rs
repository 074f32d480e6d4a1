//! The machine that the address of a page names.

use node_session::lookup::clients;
use protocol::{ids::ClientId, wire::ClientStatus};

use super::{
    Fleet,
    machine_actions::command_name,
    read,
    widgets::{shown, with_query},
};
use crate::error::PageError;

/// A machine, with its names for pages and for commands.
pub(super) struct Chosen {
    pub(super) client: ClientStatus,
    pub(super) id: ClientId,
    pub(super) name: String,
    /// The argument that selects it in a command.
    pub(super) word: String,
}

impl Chosen {
    pub(super) async fn find(fleet: &Fleet, wanted: &str) -> Result<Self, PageError> {
        Self::among(&read(fleet.session.operator.clients()).await?, wanted)
    }

    /// Selects the machine that `wanted` names from a list of all clients.
    pub(super) fn among(all: &[ClientStatus], wanted: &str) -> Result<Self, PageError> {
        let client = clients::among(all, wanted)?;
        let enrollment = &client.enrollment;
        let word = command_name(all, client);
        Ok(Self { id: enrollment.client, name: shown(&enrollment.name), word, client: client.clone() })
    }

    /// The path of the machine's page with `below` appended, without the site's prefix.
    pub(super) fn path(&self, below: &str) -> String {
        format!("/fleet/{}{below}", self.id)
    }

    /// The path of the full editor for its policy, after the prefix.
    pub(super) fn editor_path(&self) -> String {
        with_query("/policies/edit", &[("who", &format!("client:{}", self.word))])
    }
}
