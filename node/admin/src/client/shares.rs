//! A machine's shares, as an admin sees and ends them. Their paths are encrypted, so only the machine knows those.

use node_host::text;
use node_session::{
    error::CliError,
    lookup::{choose, clients},
    options::args::HomeArgs,
    session::OperatorSession,
    terminal::output::CommandOutput,
};
use protocol::{ids::PublicKey, limits::READ_TICKET_SECS, time::UnixMillis};
use schemars::JsonSchema;
use serde::Serialize;

#[derive(Serialize, JsonSchema)]
pub(super) struct ClientShareJson {
    id: String,
    expires_ms: u64,
}

impl From<(PublicKey, UnixMillis)> for ClientShareJson {
    fn from((guest, expires): (PublicKey, UnixMillis)) -> Self {
        Self { id: guest.to_string(), expires_ms: expires.0 }
    }
}

/// Ends the share of a machine that has this id prefix.
pub async fn end(home: &HomeArgs, client: &str, share: &str, output: CommandOutput) -> Result<(), CliError> {
    let (name, ended) = OperatorSession::with(home, async |session| {
        session.operator.require_share_control().await?;
        let client = clients::find(session, client).await?;
        let list_command = format!("nuthatch client show {}", client.enrollment.client.short());
        let shares = &client.shares;
        let ended = *choose::choose(shares, share, "share", &list_command, |_| "", |(guest, _)| guest.to_string())?;
        session.operator.end_share(client.enrollment.client, ended.0).await?;
        Ok((client.enrollment.name, ended))
    })
    .await?;
    output.result(ClientShareJson::from(ended), || {
        format!("Share {} of {} has ended.", ended.0.short(), text::escape_controls(&name))
    });
    output.note(&format!(
        "Its holder's access to the storage ends within {} minutes. Data that was already read cannot be taken back.",
        READ_TICKET_SECS / 60
    ));
    Ok(())
}
