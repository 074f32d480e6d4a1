//! The page behind a machine's Restore button. It leads to the files if this server can read them, and otherwise says
//! how to restore on the machine, or orders it to.

use actors_client::folder_grant::DEFAULT_RESTORE_DIR;
use askama::Template;
use axum::{
    Form,
    extract::{Path, Query, State},
    response::{IntoResponse as _, Redirect, Response},
};
use control::{
    orders::check_restore_path,
    snapshots::{Moment, has_earlier_good_state},
};
use node_admin::order::parse_restore_source;
use node_host::text::safe_path;
use node_session::{command, error::CliError};
use protocol::{
    codec::blob::Blob,
    path::{OsStr, OsStrExt as _, StoredPath},
    record::RestoreSource,
    replicated::Cause,
    wire::Health,
};
use serde::Deserialize;

use super::{actions::ONE_DAY, chosen::ChosenMachine};
use crate::{
    command::CommandLine,
    error::PageError,
    fleet::{
        FleetState, SharedFleet,
        widgets::{RelativeTime, machine_advice, machine_needs_sudo, with_query},
        with_page_timeout,
    },
    page::{MessageHtml, PageContext, render},
    restore::decode_path,
};

#[derive(Template)]
#[template(path = "fleet/order_restore.html")]
struct OrderRestorePage {
    page: PageContext,
    machine: ChosenMachine,
    form: OrderRestoreForm,
    /// The age of the snapshot, if the form names one.
    taken: Option<RelativeTime>,
    has_snapshots: bool,
    /// Whether the form names no snapshot, and the newest ones are from after a loss.
    is_after_loss: bool,
    /// Whether a hold keeps files that later backups have lost or replaced.
    has_hold: bool,
    /// Whether the chosen snapshot is one of those later backups.
    is_chosen_after_loss: bool,
    is_absent_server: bool,
    may_order: bool,
    /// The step that would make the machine carry an order out, if it would refuse one now.
    obstacle: Option<MessageHtml>,
    /// The command that restores the whole snapshot on the machine itself.
    command: CommandLine,
    needs_sudo: bool,
    is_not_back: bool,
    /// The moment that the Restore pages have shown, if it may have files of other snapshots than the named one.
    browsed_moment: Option<Moment>,
    error: Option<PageError>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct OrderRestoreForm {
    /// The snapshot's full id, or nothing for the latest.
    snapshot: String,
    /// The answer to the question after an alarm: `last-good` or `now`.
    at: String,
    /// The path as it was typed.
    path: String,
    /// The path as the Restore pages encode it, if the order comes from there.
    browsed: String,
}

/// Whether this page may order a machine to restore. A service needs more than its role, because its password is
/// shared and a restore writes files on the machine: it must be a household's, and be unlocked.
fn may_order_restore(page: &PageContext) -> bool {
    if page.is_service() { page.is_household() && page.offers_changes() } else { page.may_order() }
}

/// Completes the sentence "To order a restore from here," for a machine that has not said that it would obey.
fn obstacle(health: &Health) -> Option<&'static str> {
    let Some((_, report)) = &health.report else { return Some("wait until the machine has reported.") };
    Some(match report.restore_order_refusal {
        Some(None) => return None,
        Some(Some(Cause::NOT_SELF_TESTED)) => "run `nuthatch self-test` on the machine.",
        Some(Some(_)) => {
            "set `restore_dir` under `[client]` in the machine's `client.toml`, and restart Nuthatch there."
        }
        None => "upgrade Nuthatch on the machine.",
    })
}

impl OrderRestoreForm {
    fn source(&self) -> Result<RestoreSource, PageError> {
        let snapshot = if self.snapshot.is_empty() { "latest" } else { &self.snapshot };
        if self.browsed.is_empty() {
            return Ok(parse_restore_source(format!("{snapshot}:{}", self.path.trim()).as_ref())?);
        }
        let path = decode_path(&self.browsed)?;
        check_restore_path(&path).map_err(PageError::invalid)?;
        Ok(RestoreSource { snapshot: snapshot.into(), path: Blob(path.as_os_str().as_bytes().to_vec()) })
    }
}

impl OrderRestorePage {
    async fn load(
        fleet: &FleetState,
        page: PageContext,
        machine: ChosenMachine,
        form: OrderRestoreForm,
    ) -> Result<Self, PageError> {
        let snapshots = with_page_timeout(fleet.session.operator.snapshots(machine.id)).await?;
        let snapshot = snapshots.iter().find(|snapshot| snapshot.id.to_string() == form.snapshot);
        if snapshot.is_none() && !form.snapshot.is_empty() {
            return Err(PageError::not_found("this machine has no such snapshot"));
        }
        let health = machine.client.health.clone().unwrap_or_default();
        let needs_sudo = machine_needs_sudo(&health);
        let has_hold = has_earlier_good_state(&snapshots);
        let good_snapshots = Moment::LastGood.snapshots(&snapshots);
        let is_after_loss = snapshot.is_none() && has_hold;
        let address = snapshot.map_or_else(|| "latest".into(), |snapshot| snapshot.id.short());
        let mut command = CommandLine::new("restore").with_sudo(needs_sudo).arg(address).arg("restored");
        if is_after_loss {
            command = command.option("--at", "last-good");
        }
        let obstacle = obstacle(&health);
        let browsed_moment = snapshot
            .filter(|chosen| !form.browsed.is_empty() && chosen.commit.complete)
            .filter(|chosen| snapshots.iter().any(|other| other.commit.series != chosen.commit.series))
            .map(|chosen| match Moment::ending_with(&snapshots, chosen) {
                Moment::Now => Moment::At(chosen.taken_at()),
                moment => moment,
            });
        Ok(Self {
            browsed_moment,
            is_after_loss,
            has_hold,
            is_chosen_after_loss: snapshot.is_some_and(|chosen| !good_snapshots.contains(&chosen)),
            taken: snapshot.map(|snapshot| RelativeTime::new(snapshot.taken_at(), fleet.now())),
            has_snapshots: !snapshots.is_empty(),
            is_absent_server: machine.is_absent_server(fleet).await,
            may_order: may_order_restore(&page) && !machine.client.revoked,
            obstacle: obstacle.map(|step| MessageHtml::new(&machine_advice(step, needs_sudo))),
            needs_sudo,
            is_not_back: health.is_awaited_since_rebuild,
            command,
            error: None,
            form,
            page,
            machine,
        })
    }

    async fn give_order(&self, fleet: &FleetState) -> Result<Response, PageError> {
        let mut source = self.form.source()?;
        let is_answer = |moment: &Moment| self.is_after_loss && moment.ordered_word() == self.form.at;
        let moment = [Moment::Now, Moment::LastGood].into_iter().find(is_answer).or(self.browsed_moment);
        let snapshot = if moment.is_some() { "latest" } else { &source.snapshot };
        let address = format!("{snapshot}:{}", safe_path(StoredPath::new(OsStr::from_bytes(&source.path.0))));
        let mut command = self.page.operator_command("order restore").arg(&self.machine.command_arg).arg(address);
        if let Some(moment) = moment {
            source.snapshot = moment.ordered_word();
            command = command.option(
                "--at",
                node_session::selection::moment::at_value(moment).unwrap_or_else(|| moment.ordered_word()),
            );
        } else if self.is_after_loss {
            return Err(PageError::invalid("nothing was ordered: choose the last good files or the newest ones"));
        }
        fleet.session.operator.order_restore(self.machine.id, &source, ONE_DAY).await?;
        let mut text = format!("Ordered {} to restore. Recent orders shows where the files are.", self.machine.name);
        if !self.form.browsed.is_empty() {
            text += &format!(" Unless you have set another, its restore_dir is {DEFAULT_RESTORE_DIR}.");
        }
        Ok(self.page.redirect_with_result(&self.machine.path(""), text, command))
    }
}

pub(crate) async fn show(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Query(form): Query<OrderRestoreForm>,
) -> Result<Response, PageError> {
    let machine = ChosenMachine::find(&fleet, &name_or_id).await?;
    let mut is_granted = page.offers_changes() && machine.is_households_server(&fleet).await;
    if is_granted && let Ok(id) = form.snapshot.parse() {
        is_granted = !ChosenMachine::withholds_snapshot(id).await;
    }
    if page.is_own_machine(machine.id) || is_granted {
        let files = with_query("/restore", &[("snapshot", &form.snapshot)]);
        return Ok(Redirect::to(&format!("{}{files}", page.base)).into_response());
    }
    // A link must not fill in a path that the user did not type.
    let form = OrderRestoreForm { snapshot: form.snapshot, ..OrderRestoreForm::default() };
    render(&OrderRestorePage::load(&fleet, page, machine, form).await?)
}

pub(crate) async fn submit(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Form(form): Form<OrderRestoreForm>,
) -> Result<Response, PageError> {
    if !may_order_restore(&page) {
        let refusal = CliError::denied("this page cannot order a restore");
        return Err(refusal.hint(format!("An admin can do it with {}.", command!("nuthatch order restore"))).into());
    }
    if page.is_service() {
        fleet.require_admin("order a restore", "order restore").await?;
    }
    let machine = ChosenMachine::find(&fleet, &name_or_id).await?;
    let restore_page = OrderRestorePage::load(&fleet, page, machine, form).await?;
    match restore_page.give_order(&fleet).await {
        Ok(response) => Ok(response),
        Err(error) => {
            Ok((error.status, render(&OrderRestorePage { error: Some(error), ..restore_page })?).into_response())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::page::{KeyRole, SiteConfig};

    #[test]
    fn a_service_orders_a_restore_only_for_a_household_that_has_an_admin_key() {
        for (is_service, is_household, role, expected) in [
            (false, false, KeyRole::Operator, true),
            (false, false, KeyRole::Viewer, false),
            (true, false, KeyRole::Operator, false),
            (true, false, KeyRole::Admin, false),
            (true, true, KeyRole::Operator, false),
            (true, true, KeyRole::Admin, true),
        ] {
            let site = SiteConfig { is_service, is_household, access: Mutex::new(role), ..SiteConfig::default() };
            let page = PageContext::new(Arc::new(site), Arc::default(), "/fleet");
            assert_eq!(may_order_restore(&page), expected, "{is_service} {is_household} {role:?}");
        }
    }
}
