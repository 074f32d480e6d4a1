//! `token create --recover`: creates a recovery token, and shows what the admin should check before handing it over.

use std::time::Duration;

use actors_operator::NewRecoveryToken;
use node_host::{human, text::escape_controls};
use node_session::{
    command,
    create::tokens::checked_expiry,
    error::CliError,
    lookup::{clients, domain::domains},
    session::OperatorSession,
};
use protocol::wire::ClientStatus;

use super::create::CreatedToken;

/// The settings of a new recovery token.
pub struct RecoveryTokenRequest<'a> {
    /// The client's name or id prefix.
    pub client: &'a str,
    /// Whether the token only reads, and cannot replace the client's keys.
    pub is_read_only: bool,
    /// The time after which it expires.
    pub lifetime: Duration,
    /// Its name in lists, unless that is the default.
    pub name: Option<&'a str>,
}

/// Creates a recovery token.
#[env::boxed]
pub async fn create(session: &OperatorSession, request: RecoveryTokenRequest<'_>) -> Result<CreatedToken, CliError> {
    let all_clients = session.operator.clients_with_connections().await?;
    let client = if request.is_read_only {
        clients::find_unambiguous(&all_clients, request.client)?
    } else {
        clients::find_among(&all_clients, request.client)?
    };
    let enrollment = &client.enrollment;
    let domain = domains(session).await?.into_iter().find(|domain| domain.id == enrollment.domain);
    let domain = domain.ok_or_else(|| {
        CliError::not_found(format!("the domain of {} has been removed", escape_controls(&enrollment.name)))
            .hint("Its recovery kit can still read its snapshots from the storage, with --from-storage.")
    })?;
    let secrets = session.domain_secrets(&domain).await?;
    let expires = checked_expiry(session, request.lifetime).await?;
    let purpose = if request.is_read_only { "read" } else { "recover" };
    let name = request.name.map_or_else(|| format!("{purpose}-{}", enrollment.name), str::to_owned);

    let new_token = NewRecoveryToken { name: &name, client, may_replace: !request.is_read_only, expires };
    let token = session.operator.add_recovery_token(new_token, &secrets).await?;

    let mut notes = facts_to_check(client, &all_clients);
    notes.push("The machine that uses the token needs Nuthatch 0.4.0 or later.".to_owned());
    notes.push(instructions(client, request.is_read_only, &human::time(expires)));
    Ok(CreatedToken {
        id: token.0.id(),
        text: token.to_text(),
        name,
        domain: domain.name,
        expires_ms: expires.0,
        client: Some(enrollment.client),
        notes,
    })
}

/// The sentences that an admin should read before handing over a token: the last contact, and any warnings.
pub fn facts_to_check(client: &ClientStatus, all_clients: &[ClientStatus]) -> Vec<String> {
    let mut facts = vec![last_contact(client)];
    facts.extend(theft_warnings(client, all_clients));
    facts
}

fn last_contact(client: &ClientStatus) -> String {
    let reported = client.health.as_ref().and_then(|health| health.report.as_ref()).map(|(at, _)| *at);
    let last_seen = client.machines.iter().map(|machine| machine.seen).chain(reported).chain(client.newest).max();
    let contact = match last_seen {
        _ if client.connected => "is connected now".to_owned(),
        Some(at) => format!("was last seen at {}", human::time(at)),
        None => "has not been seen since it enrolled".to_owned(),
    };
    format!("{} ({}) {contact}.", escape_controls(&client.enrollment.name), client.enrollment.client.short())
}

/// The signs that the person who asks for the token may be a thief.
fn theft_warnings(client: &ClientStatus, all_clients: &[ClientStatus]) -> Vec<String> {
    let mut warnings = Vec::new();
    if client.is_permanently_revoked() {
        warnings.push("Note: it is revoked permanently.".to_owned());
    } else if client.revoked {
        warnings.push(
            "Warning: its keys are revoked. Whoever has the old machine can undo that with a token that is not \
             read-only."
                .to_owned(),
        );
    }
    if client.machines.len() > 1 {
        let machines = client.machines.iter();
        let machines = machines
            .map(|machine| format!("{} (last seen {})", escape_controls(&machine.host), human::time(machine.seen)));
        warnings.push(format!("Warning: several machines use its keys: {}.", machines.collect::<Vec<_>>().join(", ")));
    }
    let is_clone = |other: &&ClientStatus| {
        !other.revoked && other.enrollment.former.is_some_and(|former| former.client == client.enrollment.client)
    };
    warnings.extend(all_clients.iter().filter(is_clone).map(|clone| {
        let clone = &clone.enrollment;
        format!(
            "Warning: {} ({}) was cloned from it, and has a copy of its keys.",
            escape_controls(&clone.name),
            clone.client.short()
        )
    }));
    warnings
}

fn instructions(client: &ClientStatus, is_read_only: bool, expires: &str) -> String {
    let name = escape_controls(&client.enrollment.name);
    if is_read_only {
        return format!(
            "Until {expires}, the token lets the holder of its keys read the snapshots of {name}. Give it to a \
             reading command with --token-file, and the keys with --kit-file."
        );
    }
    let replacement = if client.custody.is_some_and(|custody| custody.escrow.is_some()) {
        let recover = command!("nuthatch recover --token-file FILE --to DIRECTORY").as_written().line();
        format!("If the machine is lost, on its replacement: {recover}")
    } else {
        "It uses no recovery key or escrow, so the token cannot replace the machine itself.".into()
    };
    format!(
        "Until {expires}, the token can give {name} new keys once. Hand it only to the machine's owner.\n\
         If only the kit is lost, on that machine: {}\n\
         {replacement}",
        command!("nuthatch key rotate --new-kit --token-file FILE").as_written().line()
    )
}
