//! Lookup of clients by name or id.

use protocol::wire::ClientStatus;

use super::choose;
use crate::{error::CliError, session::OperatorSession};

const LIST: &str = "nuthatch client list";

/// Fetches the client with this name or id.
pub async fn find(session: &OperatorSession, wanted: &str) -> Result<ClientStatus, CliError> {
    among(&session.operator.clients().await?, wanted).cloned()
}

/// Returns the client with this name or id.
pub fn among<'a>(clients: &'a [ClientStatus], wanted: &str) -> Result<&'a ClientStatus, CliError> {
    // A name that was reused after a revocation refers to the current machine.
    let is_named = |client: &ClientStatus| client.enrollment.name == wanted;
    let is_there = clients.iter().any(|client| is_named(client) && !client.is_ended());
    let among: Vec<_> = clients.iter().filter(|client| !(is_there && is_named(client) && client.is_ended())).collect();
    choose::choose(&among, wanted, "client", LIST, |it| &it.enrollment.name, |it| it.enrollment.client.to_string())
        .copied()
}
