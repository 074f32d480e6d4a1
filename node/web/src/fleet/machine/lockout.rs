//! The page for a machine that is stolen or infected: the preview of its lockout, and the button.

use std::time::Duration;

use askama::Template;
use axum::{
    Form,
    extract::{Path, Query, State},
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use node_admin::client::lockout::{Lockout, ReplacementRoute, resolve_good_until};
use node_session::selection::moment::TypedMoment;
use protocol::time::UnixMillis;
use serde::Deserialize;

use super::chosen::ChosenMachine;
use crate::{
    command::CommandLine,
    error::PageError,
    fleet::{
        FleetState, SharedFleet,
        widgets::{machine_advice, machine_needs_sudo},
        with_page_timeout, with_timeout,
    },
    page::{ActionNotice, MessageHtml, NoticeToken, PageContext, render},
};

/// A preview waits while the orchestrators compare the snapshots.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Template)]
#[template(path = "fleet/lockout.html")]
struct LockoutPage {
    page: PageContext,
    machine: ChosenMachine,
    /// Whether it is the server of a household, whose page cannot be trusted then.
    is_server: bool,
    /// The time as it was typed.
    typed_time: String,
    /// The same time in a form that means the same when the button is pressed.
    exact_time: String,
    /// Empty if there is no preview.
    steps: Vec<String>,
    warnings: Vec<MessageHtml>,
    command: CommandLine,
    error: Option<PageError>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct LockoutForm {
    /// The time at which the machine was last good, or nothing.
    at: String,
    /// The number of the key certificate that the preview was about.
    certificate: String,
}

impl LockoutForm {
    fn good_until(&self, now: UnixMillis) -> Result<Option<UnixMillis>, PageError> {
        if self.at.trim().is_empty() {
            return Ok(None);
        }
        let typed = TypedMoment::parse(&self.at).map_err(|why| PageError::invalid(format!("Time: {why}")))?;
        Ok(resolve_good_until(Some(typed), now)?)
    }
}

fn lockout_command(page: &PageContext, machine: &ChosenMachine, good_until: Option<UnixMillis>) -> CommandLine {
    let mut command = page.operator_command("client revoke").arg(&machine.command_arg).flag("--compromised");
    if let Some(time) = good_until {
        command = command.option("--at", time.to_string());
    }
    command.flag("--yes")
}

/// A service shows a recovery token only to a household, and only for a machine that has accepted the recovery key.
fn route_for(page: &PageContext, machine: &ChosenMachine) -> ReplacementRoute {
    let route = ReplacementRoute::of(&machine.client);
    let may_show_token = !page.is_service() || (page.is_household() && route == ReplacementRoute::RecoveryKey);
    if route.creates_token() && !may_show_token { ReplacementRoute::TokenFromTerminal } else { route }
}

impl LockoutPage {
    async fn add_preview(&mut self, fleet: &FleetState, form: &LockoutForm) -> Result<(), PageError> {
        let good_until = form.good_until(fleet.now())?;
        let route = route_for(&self.page, &self.machine);
        let lockout =
            with_page_timeout(Lockout::prepare(&fleet.session, &self.machine.client, good_until, route)).await?;
        let preview = with_timeout(PREVIEW_TIMEOUT, lockout.preview(&fleet.session)).await?;

        self.steps = preview.steps;
        let needs_sudo = machine_needs_sudo(&self.machine.client.health.clone().unwrap_or_default());
        self.warnings =
            preview.warnings.iter().map(|warning| MessageHtml::new(&machine_advice(warning, needs_sudo))).collect();
        self.exact_time = good_until.map(|time| time.to_string()).unwrap_or_default();
        self.command = lockout_command(&self.page, &self.machine, good_until);
        Ok(())
    }
}

pub(crate) async fn preview(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Query(form): Query<LockoutForm>,
) -> Result<Response, PageError> {
    let machine = ChosenMachine::find(&fleet, &name_or_id).await?;
    let command = lockout_command(&page, &machine, None);
    fleet.require_admin_for("lock a machine out", &command).await?;
    let mut view = LockoutPage {
        is_server: machine.is_households_server(&fleet).await,
        typed_time: form.at.clone(),
        exact_time: String::new(),
        steps: Vec::new(),
        warnings: Vec::new(),
        error: None,
        command,
        page,
        machine,
    };
    if !view.is_server {
        view.error = Box::pin(view.add_preview(&fleet, &form)).await.err();
    }
    let status = view.error.as_ref().map_or(StatusCode::OK, |error| error.status);
    Ok((status, render(&view)?).into_response())
}

pub(crate) async fn submit(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Form(form): Form<LockoutForm>,
) -> Result<Response, PageError> {
    let machine = ChosenMachine::find(&fleet, &name_or_id).await?;
    let good_until = form.good_until(fleet.now())?;
    let command = lockout_command(&page, &machine, good_until);
    fleet.require_admin_for("lock a machine out", &command).await?;
    if machine.is_households_server(&fleet).await {
        return Err(PageError::invalid("nothing was changed, because no other machine can take over the server"));
    }
    // A form that is sent again after the recovery would lock the replacement out.
    if form.certificate != machine.client.enrollment.certificate_number.to_string() {
        return Err(PageError::invalid("nothing was changed, because the machine has got new keys since the preview")
            .hint("If no replacement of yours has taken over, open the preview again."));
    }

    let lockout = Lockout::prepare(&fleet.session, &machine.client, good_until, route_for(&page, &machine)).await?;
    let outcome = lockout.apply(&fleet.session, "").await?;
    let notice = ActionNotice {
        token: outcome.recovery_token.map(NoticeToken::Recovery),
        notes: outcome.notes.iter().map(|note| MessageHtml::new(note)).collect(),
        ..ActionNotice::new(outcome.summary.join(" "), command)
    };
    Ok(page.redirect_with_notice(&machine.path(""), notice))
}
