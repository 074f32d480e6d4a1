//! The buttons of a machine's page: orders, silences, tags, renaming and revocation.

use std::time::Duration;

use axum::{
    Form,
    extract::{Path, State},
    response::Response,
};
use control::policy::{FieldChange, Policies};
use node_admin::{
    client::rename,
    policy::{amendment::PendingAmendment, expiring::ExpiryConsent},
};
use node_host::human;
use node_session::{create::tokens, lookup::clients, options::value_parsers};
use protocol::{
    failure::Failure,
    limits,
    record::{Selector, Task},
    time::UnixMillis,
    wire::ClientStatus,
};
use serde::Deserialize;

use crate::{
    command::CommandLine,
    error::PageError,
    fleet::{
        FleetState, SharedFleet,
        policies::preview::{PolicyPreviewPage, redirect_after_save},
        widgets::safe_text,
        with_page_timeout,
    },
    page::{PageContext, render},
};

/// The defaults of `nuthatch order`: the lifetime of an order and of a pause, and the percentage that `verify` reads.
pub(crate) const ONE_DAY: Duration = Duration::from_secs(86_400);
const VERIFY_PERCENT: u8 = 1;

/// A button on the page.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MachineAction {
    Backup,
    Pause,
    PauseUntil,
    Resume,
    Verify,
    Diagnose,
    Silence,
    Unsilence,
    Tag,
    Untag,
    Rename,
    Revoke,
    RevokeKeys,
}

#[derive(Deserialize)]
pub(crate) struct MachineActionForm {
    action: MachineAction,
    #[serde(default)]
    tag: String,
    /// Whether to show what a change of tags would do, instead of saving it.
    #[serde(default)]
    preview: bool,
    /// The number of expiring snapshots that the preview of that change has shown.
    #[serde(default)]
    at_stake: u64,
    /// The machine's name, typed to confirm a revocation.
    #[serde(default)]
    confirm: String,
    /// The machine's new name.
    #[serde(default)]
    name: String,
    /// The date on which a pause ends.
    #[serde(default)]
    until: String,
}

impl MachineAction {
    /// The command that does the same as this button. Only `Tag` and `Untag` use `tag`.
    pub(crate) fn command(self, page: &PageContext, client: &str, tag: &str) -> CommandLine {
        let about = |command: &str| page.operator_command(command).arg(client);
        let order = |command: &str| page.operator_command(command).arg(format!("client:{client}"));
        match self {
            Self::Backup => order("order backup"),
            Self::Pause | Self::PauseUntil => order("order pause"),
            Self::Resume => order("order resume"),
            Self::Verify => order("order verify"),
            Self::Diagnose => order("order diagnose"),
            Self::Silence => about("alert silence").option("--for", "1w"),
            Self::Unsilence => about("alert unsilence"),
            Self::Tag => about("client tag").option("--add", tag),
            Self::Untag => about("client tag").option("--remove", tag),
            Self::Rename => about("client rename"),
            Self::Revoke => about("client revoke"),
            Self::RevokeKeys => about("client revoke").flag("--keys-only"),
        }
    }
}

/// The name that selects this client in a command, or its id if the name is ambiguous.
pub(crate) fn name_in_commands(all_clients: &[ClientStatus], client: &ClientStatus) -> String {
    let enrollment = &client.enrollment;
    match clients::find_among(all_clients, &enrollment.name) {
        Ok(resolved) if resolved.enrollment.client == enrollment.client => enrollment.name.clone(),
        _ => enrollment.client.to_string(),
    }
}

pub(crate) async fn handle_button(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Form(form): Form<MachineActionForm>,
) -> Result<Response, PageError> {
    let all_clients = with_page_timeout(fleet.session.operator.clients()).await?;
    let client = clients::find_among(&all_clients, &name_or_id)?;
    let mut command = form.action.command(&page, &name_in_commands(&all_clients, client), form.tag.trim());
    let tomorrow = fleet.now().plus_secs(ONE_DAY.as_secs());
    let text = match form.action {
        MachineAction::Backup => give_order(&fleet, client, Task::BackUp, "to back up").await,
        MachineAction::Pause => give_order(&fleet, client, Task::Pause(tomorrow), "to pause for one day").await,
        MachineAction::PauseUntil => {
            let now = fleet.now();
            let until = end_of_pause(&form.until, now)?;
            command = command.option("--for", format!("{}h", until.millis_since(now).div_ceil(3_600_000)));
            give_order(&fleet, client, Task::Pause(until), &format!("to pause until {}", human::time(until))).await
        }
        MachineAction::Resume => give_order(&fleet, client, Task::Resume, "to resume its schedule").await,
        MachineAction::Verify => {
            let ordered = format!("to check its snapshots, and to read about {VERIFY_PERCENT}% of the data");
            give_order(&fleet, client, Task::Verify(VERIFY_PERCENT), &ordered).await
        }
        MachineAction::Diagnose => give_order(&fleet, client, Task::Diagnose, "to report its recent errors").await,
        MachineAction::Silence | MachineAction::Unsilence => {
            set_silence(&fleet, client, form.action == MachineAction::Silence).await
        }
        MachineAction::Tag | MachineAction::Untag => {
            return Box::pin(change_tag(&fleet, page, client, &form, command)).await;
        }
        MachineAction::Rename => {
            command = command.arg(form.name.trim());
            Box::pin(change_name(&fleet, client, form.name.trim(), &command)).await
        }
        MachineAction::Revoke | MachineAction::RevokeKeys => {
            command = command.flag("--yes");
            Box::pin(revoke(&fleet, client, &form)).await
        }
    };
    Ok(page.redirect_with_result(&format!("/fleet/{}", client.enrollment.client), text?, command))
}

/// Gives the client an order that lasts one day, and returns the confirmation. `ordered` completes the sentence
/// "Ordered NAME".
async fn give_order(fleet: &FleetState, client: &ClientStatus, task: Task, ordered: &str) -> Result<String, PageError> {
    fleet.session.operator.order_task(Selector::Client(client.enrollment.client), task, ONE_DAY).await?;
    let name = safe_text(&client.enrollment.name);
    Ok(format!("Ordered {name} {ordered}. If it is offline, the order waits for up to one day."))
}

/// The first and the last date on which a pause can end.
pub(crate) fn pause_dates(now: UnixMillis) -> (String, String) {
    (human::date(now.plus_secs(ONE_DAY.as_secs())), human::date(now.plus_secs(limits::ORDER_SECS_MAX)))
}

/// The start of the typed date. Fails unless that is in the future and within the longest lifetime of an order.
fn end_of_pause(date: &str, now: UnixMillis) -> Result<UnixMillis, PageError> {
    let is_allowed = |until: &UnixMillis| now < *until && *until <= now.plus_secs(limits::ORDER_SECS_MAX);
    human::start_of_date(date.trim()).filter(is_allowed).ok_or_else(|| {
        let (first, last) = pause_dates(now);
        PageError::invalid("nothing was paused, because a pause must end within the next 30 days")
            .hint(format!("Choose a date from {first} to {last}."))
    })
}

async fn change_name(
    fleet: &FleetState,
    client: &ClientStatus,
    name: &str,
    command: &CommandLine,
) -> Result<String, PageError> {
    fleet.require_admin_for("rename machines", command).await?;
    let before = rename::rename(&fleet.session, &client.enrollment.client.to_string(), name).await?;
    Ok(safe_text(&format!("Renamed {} to {name}.", before.name)))
}

/// Silences the client's alerts for a week if `begins`, and otherwise ends the silence. Returns the confirmation.
async fn set_silence(fleet: &FleetState, client: &ClientStatus, begins: bool) -> Result<String, PageError> {
    fleet.require_admin("silence alerts", "alert silence").await?;
    let until = begins.then(|| fleet.now().plus_secs(7 * ONE_DAY.as_secs()));
    fleet.session.operator.silence_alerts(client.enrollment.client, until, "").await?;
    let name = safe_text(&client.enrollment.name);
    Ok(match until {
        Some(until) => format!("Alerts about {name} are silenced until {}.", human::time(until)),
        None => format!("Alerts about {name} are sent again."),
    })
}

/// Adds or removes a tag in the client's own policy, or only previews that change if the form asks for it.
async fn change_tag(
    fleet: &FleetState,
    page: PageContext,
    client: &ClientStatus,
    form: &MachineActionForm,
    command: CommandLine,
) -> Result<Response, PageError> {
    fleet.require_admin("change tags", "client tag").await?;
    let tag = value_parsers::label(form.tag.trim()).map_err(|why| PageError::invalid(format!("Tag: {why}")))?;
    let adds = form.action == MachineAction::Tag;
    let sign = if adds { '+' } else { '-' };
    let changes = [FieldChange::parse(&format!("tags{sign}={tag}")).map_err(PageError::invalid)?];
    let change = |before: &Policies| -> Result<Policies, Failure> {
        let mut after = before.clone();
        FieldChange::apply_all(
            &changes,
            after.entry(Selector::Client(client.enrollment.client)).or_default(),
            None,
            None,
        );
        Ok(after)
    };

    let mut amendment = with_page_timeout(PendingAmendment::new(&fleet.session, "", form.preview)).await?;
    amendment.consent = ExpiryConsent::Previewed(form.at_stake);
    let outcome = amendment.apply(&change).await?;
    if form.preview {
        let action = if adds { "tag" } else { "untag" };
        let inputs = vec![("action".into(), action.into()), ("tag".into(), tag)];
        return render(&PolicyPreviewPage::of_tag(page, &client.enrollment, inputs, outcome, command));
    }
    let verb = if adds { "Added" } else { "Removed" };
    let text = safe_text(&format!("{verb} the tag {tag}, in policy revision {}.", outcome.revision));
    Ok(redirect_after_save(&page, &format!("/fleet/{}", client.enrollment.client), text, &outcome, command))
}

/// Revokes the client, or only its keys, if the user has typed its name. Returns the confirmation, which warns if the
/// client's enrollment token is still usable.
async fn revoke(fleet: &FleetState, client: &ClientStatus, form: &MachineActionForm) -> Result<String, PageError> {
    fleet.require_admin("revoke machines", "client revoke").await?;
    let operator = &fleet.session.operator;
    let name = safe_text(&client.enrollment.name);
    if form.confirm.trim() != name.trim() {
        return Err(PageError::invalid("nothing was revoked").hint(format!("Type the name {name} to confirm.")));
    }
    let token =
        with_page_timeout(operator.tokens()).await?.into_iter().find(|token| token.token == client.enrollment.token);
    let mut text = if form.action == MachineAction::RevokeKeys {
        operator.revoke_keys(&client.enrollment, "").await?;
        format!("Revoked the keys of {name}. Its recovery kit lets another machine take over.")
    } else {
        operator.revoke_client(client.enrollment.client, "").await?;
        format!("Revoked {name}. Keep its recovery kit, which can still restore its snapshots.")
    };
    if let Some(token) = token.filter(|token| tokens::uses_left(token, fleet.now()) > 0) {
        text += &format!(
            " Its token {} is still usable. Revoke it too if it may be on the machine.",
            tokens::name_with_id(&token)
        );
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_ends_on_one_of_the_offered_dates() {
        let now = UnixMillis(1_800_000_000_000);
        let (first, last) = pause_dates(now);
        for date in [first, last] {
            assert_eq!(human::date(end_of_pause(&date, now).unwrap()), date);
        }
        for date in ["", "soon", "2027-02-30", "1969-01-01", "2028-01-01", &human::date(now)] {
            assert!(end_of_pause(date, now).is_err(), "{date}");
        }
    }
}
