//! Adding, testing and removing alert targets.
//!
//! Invariant: no response has a password, a token or the path of a webhook's address. The commands name files instead.

use std::{sync::Arc, time::Duration};

use askama::Template;
use axum::{
    Form,
    extract::State,
    response::{IntoResponse as _, Response},
};
use node_admin::alert::{AlertTestOutcome, remove_target, save_target};
use node_host::notify::{self, services::SERVICES};
use node_session::{error::CliError, options::value_parsers};
use protocol::{
    failure::Code,
    record::{Channel, Matcher, Target},
    replicated::Severity,
};
use serde::Deserialize;
use tokio::sync::oneshot;

use crate::{
    command::CommandLine,
    error::PageError,
    fleet::{FleetState, SharedFleet, widgets::safe_text, with_page_timeout},
    page::{ActionNotice, MessageHtml, PageContext, render},
};

/// The time for a new target to reach the other orchestrators.
const GOSSIP_DELAY: Duration = Duration::from_secs(3);

/// The fields of the form, as they were typed.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AlertTargetForm {
    /// `command` shows the command instead of adding the target.
    action: String,
    name: String,
    /// `webhook`, or else mail.
    channel: String,
    to: String,
    from: String,
    server: String,
    user: String,
    password: String,
    service: String,
    url: String,
    token: String,
    weekly_report: Option<String>,
    allow_http: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct TargetNameForm {
    name: String,
}

#[derive(Template)]
#[template(path = "fleet/alert_target.html")]
struct AlertTargetPage {
    page: PageContext,
    form: AlertTargetForm,
    services: [&'static str; SERVICES.len()],
    /// The command for an admin, once the form has been filled in by somebody else.
    command: Option<CommandLine>,
    error: Option<PageError>,
}

impl AlertTargetPage {
    fn new(page: PageContext, form: AlertTargetForm) -> Self {
        Self { page, form, services: SERVICES.map(|service| service.name), command: None, error: None }
    }
}

impl AlertTargetForm {
    fn is_webhook(&self) -> bool {
        self.channel == "webhook"
    }

    fn is_service(&self, name: &str) -> bool {
        self.service == name
    }

    fn name(&self) -> Result<String, PageError> {
        value_parsers::label(self.name.trim()).map_err(|why| PageError::invalid(format!("Name: {why}")))
    }

    fn recipients(&self) -> Vec<String> {
        self.to.split(',').map(str::trim).filter(|address| !address.is_empty()).map(str::to_owned).collect()
    }

    fn channel(&self) -> Result<Channel, PageError> {
        if self.is_webhook() {
            let service = SERVICES.iter().find(|service| service.name == self.service);
            let template = service.ok_or_else(|| PageError::invalid("choose a service"))?.template.to_owned();
            let token = Some(self.token.trim()).filter(|token| !token.is_empty());
            let headers = Vec::from_iter(token.map(|token| ("Authorization".to_owned(), format!("Bearer {token}"))));
            return Ok(Channel::Webhook { url: self.url.trim().into(), headers, template });
        }
        let to = self.recipients();
        if to.is_empty() {
            return Err(PageError::invalid("give the address that receives the alerts"));
        }
        let login = Some(self.user.trim()).filter(|user| !user.is_empty());
        let login = login.map(|user| (user.to_owned(), self.password.clone()));
        Ok(Channel::Mail { server: self.server.trim().into(), login, from: self.from.trim().into(), to })
    }

    /// The commands that add and test the target.
    fn command(&self, page: &PageContext) -> Result<CommandLine, PageError> {
        let name = self.name()?;
        let mut add = page.operator_command("alert add").arg(&name);
        if self.is_webhook() {
            add = add.option("--webhook-file", "url").option("--template", &self.service);
            if !self.token.trim().is_empty() || self.service == "matrix" {
                add = add.option("--header-file", "headers");
            }
            if self.allow_http.is_some() {
                add = add.flag("--allow-http");
            }
        } else {
            notify::describe(&self.channel()?).map_err(PageError::invalid)?;
            add = self.recipients().iter().fold(add, |add, address| add.option("--mail", address));
            add = add.option("--from", self.from.trim()).option("--smtp", self.server.trim());
            if !self.user.trim().is_empty() {
                add = add.option("--user", self.user.trim()).option("--password-file", "password");
            }
        }
        if self.weekly_report.is_some() {
            add = add.flag("--weekly-report");
        }
        Ok(add.then(page.operator_command("alert test").arg(&name)))
    }
}

pub(crate) async fn show(page: PageContext) -> Result<Response, PageError> {
    page.require_household_unlock()?;
    let form = AlertTargetForm { name: "admin".into(), service: "ntfy".into(), ..AlertTargetForm::default() };
    render(&AlertTargetPage::new(page, form))
}

pub(crate) async fn submit(
    State(fleet): SharedFleet,
    page: PageContext,
    Form(form): Form<AlertTargetForm>,
) -> Result<Response, PageError> {
    let error = if form.action == "command" {
        match form.command(&page) {
            Ok(command) => {
                return render(&AlertTargetPage { command: Some(command), ..AlertTargetPage::new(page, form) });
            }
            Err(error) => error,
        }
    } else {
        fleet.require_admin("add alert targets", "alert add").await?;
        match Box::pin(add_target(&fleet, &page, &form)).await {
            Ok(notice) => return Ok(page.redirect_with_notice("/alerts", notice)),
            Err(error) => error,
        }
    };
    Ok((error.status, render(&AlertTargetPage { error: Some(error), ..AlertTargetPage::new(page, form) })?)
        .into_response())
}

/// Validates the form, then saves and tests the target. That runs in a task of its own, so that a target that fails the
/// test is removed even if the browser leaves.
async fn add_target(
    fleet: &Arc<FleetState>,
    page: &PageContext,
    form: &AlertTargetForm,
) -> Result<ActionNotice, PageError> {
    let session = &fleet.session;
    let name = form.name()?;
    let command = form.command(page)?;
    let channel = form.channel()?;
    let destination = notify::describe(&channel).map_err(PageError::invalid)?;
    if notify::exposes_secret(&channel) && form.allow_http.is_none() {
        return Err(PageError::invalid("plain HTTP would show the address and the token to anyone on the network")
            .hint("Use an https:// address. On a network that you trust, tick the box that allows plain HTTP."));
    }
    if with_page_timeout(session.operator.alert_targets()).await?.iter().any(|target| target.name == name) {
        return Err(PageError::invalid(format!("a target named {} exists already", safe_text(&name)))
            .hint("Choose another name, or first remove that target on the Alerts page."));
    }
    let matcher = Matcher { severity: Severity::Warning, ..Matcher::default() };
    let target = Target {
        name: name.clone(),
        channel: Some(channel),
        matcher,
        wants_weekly_report: form.weekly_report.is_some(),
        certificates: Vec::new(),
        more: Default::default(),
    };

    let (sender, receiver) = oneshot::channel();
    let task_fleet = fleet.clone();
    fleet.spawn_change(async move { _ = sender.send(Box::pin(save_if_reachable(&task_fleet, &target)).await) });
    let notes = receiver.await.map_err(|_| CliError::internal("the task that adds the target has ended"))??;
    let text =
        safe_text(&format!("Added the alert target {name}: {destination}. Check that the test message has arrived."));
    Ok(ActionNotice { notes, ..ActionNotice::new(text, command) })
}

/// Saves a target and tests it. One that receives nothing is removed again, or it would pass for a safeguard.
async fn save_if_reachable(fleet: &FleetState, target: &Target) -> Result<Vec<MessageHtml>, PageError> {
    save_target(&fleet.session, target).await?;
    let outcome = match test_new_target(fleet, &target.name).await {
        Ok(notes) => Ok(notes),
        Err(error) => Err(error.hint(match remove_target(&fleet.session, &target.name).await {
            Ok(()) => "The target was not kept. Correct the form, and type its secrets again.",
            Err(_) => "The target is saved all the same. Remove it on the Alerts page.",
        })),
    };
    fleet.invalidate_health();
    outcome
}

/// Sends a test message to a target that was just saved, and returns the warnings. If an orchestrator does not know the
/// target yet, the test is repeated once after a delay.
async fn test_new_target(fleet: &FleetState, name: &str) -> Result<Vec<MessageHtml>, PageError> {
    let mut tested = AlertTestOutcome::send(&fleet.session, name).await?;
    if tested
        .deliveries
        .iter()
        .any(|(_, delivery)| delivery.as_ref().is_err_and(|failure| failure.code == Code::NotFound))
    {
        fleet.session.env().clock.sleep(GOSSIP_DELAY).await;
        tested = AlertTestOutcome::send(&fleet.session, name).await?;
    }
    // The real alerts have had no time to arrive.
    test_warnings(&AlertTestOutcome { undelivered_alerts: None, ..tested })
}

/// The warnings after a test. Fails if no orchestrator has delivered its message.
fn test_warnings(tested: &AlertTestOutcome) -> Result<Vec<MessageHtml>, PageError> {
    let failures =
        tested.deliveries.iter().filter_map(|(node, delivery)| Some((&node.name, &delivery.as_ref().err()?.message)));
    let failures: Vec<_> = failures.collect();
    let have_all_failed = failures.len() == tested.deliveries.len();
    if have_all_failed && let Some((_, why)) = failures.first() {
        return Err(CliError::invalid(format!("the test message was not delivered: {why}")).into());
    }
    let failed = failures.iter().map(|(node, why)| format!("Warning: the orchestrator {node} could not send: {why}"));
    Ok(failed.chain(tested.warning()).map(|note| MessageHtml::new(&note)).collect())
}

pub(crate) async fn test(
    State(fleet): SharedFleet,
    page: PageContext,
    Form(form): Form<TargetNameForm>,
) -> Result<Response, PageError> {
    let command = page.operator_command("alert test").arg(&form.name);
    fleet.require_admin_for("test alert targets", &command).await?;
    let notes = test_warnings(&Box::pin(AlertTestOutcome::send(&fleet.session, &form.name)).await?)?;
    let text = format!("Sent a test message to {}.", safe_text(&form.name));
    Ok(page.redirect_with_notice("/alerts", ActionNotice { notes, ..ActionNotice::new(text, command) }))
}

pub(crate) async fn remove(
    State(fleet): SharedFleet,
    page: PageContext,
    Form(form): Form<TargetNameForm>,
) -> Result<Response, PageError> {
    let command = page.operator_command("alert remove").arg(&form.name);
    fleet.require_admin_for("remove alert targets", &command).await?;
    Box::pin(remove_target(&fleet.session, &form.name)).await?;
    fleet.invalidate_health();
    Ok(page.redirect_with_result("/alerts", format!("Removed the alert target {}.", safe_text(&form.name)), command))
}
