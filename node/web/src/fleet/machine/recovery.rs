//! The page for a machine that is lost, or whose recovery kit is. It creates the recovery token.

use askama::Template;
use axum::{
    Form,
    extract::{Path, State},
    response::Response,
};
use node_admin::token::recovery::{self, RecoveryTokenRequest};
use serde::Deserialize;

use super::{actions::ONE_DAY, chosen::ChosenMachine};
use crate::{
    command::CommandLine,
    error::PageError,
    fleet::{SharedFleet, with_page_timeout},
    page::{ActionNotice, MessageHtml, NoticeToken, PageContext, render},
};

const HOUSEHOLD_STEPS: &str = "Install Nuthatch on the new machine, run `sudo nuthatch recover` as the sheet says, and \
                               paste this line. On Windows, leave out sudo and use an administrator's terminal. The \
                               line works once, within a day. Never type the words on the server.";

#[derive(Template)]
#[template(path = "fleet/recovery.html")]
struct RecoveryPage {
    page: PageContext,
    machine: ChosenMachine,
    /// The last contact, and the signs that the person who asks may be a thief.
    facts: Vec<String>,
    /// Whether a key other than the machine's own kit can decrypt its backups.
    has_other_key: bool,
    /// Whether its kit is a way to replace it that is worth naming.
    offers_kit: bool,
    /// Whether it is the server of a household, which only the sheet brings back.
    is_server: bool,
    is_absent_server: bool,
    command: CommandLine,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct RecoveryTokenForm {
    read_only: Option<String>,
}

fn token_command(page: &PageContext, machine: &ChosenMachine, is_read_only: bool) -> CommandLine {
    // A read-only token refuses a name that a revoked machine had too.
    let client = if is_read_only { machine.id.short() } else { machine.command_arg.clone() };
    let command = page.operator_command("token create").option("--recover", client);
    if is_read_only { command.flag("--read-only") } else { command }
}

/// A machine that has declined the recovery key is private, so a household's page has no say over its keys.
fn may_be_replaced_by_household(machine: &ChosenMachine) -> bool {
    machine.has_recovery_key() && !machine.client.is_permanently_revoked()
}

pub(crate) async fn show(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
) -> Result<Response, PageError> {
    let all_clients = with_page_timeout(fleet.session.operator.clients_with_connections()).await?;
    let machine = ChosenMachine::among(&all_clients, &name_or_id)?;
    let is_server = machine.is_households_server(&fleet).await;
    let is_absent_server = machine.is_absent_server(&fleet).await;
    if may_be_replaced_by_household(&machine) && !is_server && !is_absent_server {
        page.require_household_unlock()?;
    }
    let custody = machine.client.custody.unwrap_or_default();
    let lockout = with_page_timeout(fleet.session.operator.lockout(machine.id)).await?;
    let is_kit_refused = machine.client.is_permanently_revoked()
        || lockout.is_some_and(|lockout| {
            lockout.refuses_kit && lockout.certificate == machine.client.enrollment.certificate_number
        });
    render(&RecoveryPage {
        offers_kit: !is_kit_refused && (custody.kit_kept || !machine.has_recovery_key()),
        is_server,
        is_absent_server,
        facts: recovery::facts_to_check(&machine.client, &all_clients),
        has_other_key: custody.escrow.is_some(),
        command: token_command(&page, &machine, machine.client.is_permanently_revoked()),
        page,
        machine,
    })
}

pub(crate) async fn create(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Form(form): Form<RecoveryTokenForm>,
) -> Result<Response, PageError> {
    let machine = ChosenMachine::find(&fleet, &name_or_id).await?;
    let is_read_only = form.read_only.is_some();
    let command = token_command(&page, &machine, is_read_only);
    fleet.require_admin_for("create recovery tokens", &command).await?;
    if page.is_service() && (is_read_only || !may_be_replaced_by_household(&machine)) {
        return Err(PageError::invalid("this page can only replace a machine that has accepted the recovery key")
            .hint(format!("An admin can create the token with `{}`.", command.text())));
    }

    let id = machine.id.to_string();
    let request = RecoveryTokenRequest { client: &id, is_read_only, lifetime: ONE_DAY, name: None };
    let created = Box::pin(recovery::create(&fleet.session, request)).await?;
    let notes = if page.is_household() {
        vec![MessageHtml::new(HOUSEHOLD_STEPS)]
    } else {
        created.notes.iter().flat_map(|note| note.lines()).map(MessageHtml::of_line).collect()
    };
    let notice = ActionNotice {
        token: Some(NoticeToken::Recovery(created.text)),
        notes,
        ..ActionNotice::new(format!("Created a recovery token for {}. It is shown only once.", machine.name), command)
    };
    Ok(page.redirect_with_notice(&machine.path(""), notice))
}
