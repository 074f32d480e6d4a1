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
use node_admin::alert::{Tested, remove_target, save_target};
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
    fleet::{Fleet, Shared, read, widgets::shown},
    page::{Notice, Page, Prose, render},
};

/// The time for a new target to reach the other orchestrators.
const GOSSIP_PAUSE: Duration = Duration::from_secs(3);

/// The fields of the form, as they were typed.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct TargetForm {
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
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Named {
    name: String,
}

#[derive(Template)]
#[template(path = "fleet/alert_target.html")]
struct TargetPage {
    page: Page,
    form: TargetForm,
    services: [&'static str; SERVICES.len()],
    /// The command for an admin, once the form has been filled in by somebody else.
    command: Option<CommandLine>,
    error: Option<PageError>,
}

impl TargetPage {
    fn new(page: Page, form: TargetForm) -> Self {
        Self { page, form, services: SERVICES.map(|service| service.name), command: None, error: None }
    }
}

impl TargetForm {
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
    fn command(&self, page: &Page) -> Result<CommandLine, PageError> {
        let name = self.name()?;
        let mut add = page.operator_command("alert add").arg(&name);
        if self.is_webhook() {
            add = add.option("--webhook-file", "url").option("--template", &self.service);
            if !self.token.trim().is_empty() || self.service == "matrix" {
                add = add.option("--header-file", "headers");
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

pub(crate) async fn show(page: Page) -> Result<Response, PageError> {
    page.unlock_for_household()?;
    let form = TargetForm { name: "admin".into(), service: "ntfy".into(), ..TargetForm::default() };
    render(&TargetPage::new(page, form))
}

pub(crate) async fn submit(
    State(fleet): Shared,
    page: Page,
    Form(form): Form<TargetForm>,
) -> Result<Response, PageError> {
    let error = if form.action == "command" {
        match form.command(&page) {
            Ok(command) => return render(&TargetPage { command: Some(command), ..TargetPage::new(page, form) }),
            Err(error) => error,
        }
    } else {
        fleet.require_admin("add alert targets", "alert add").await?;
        match Box::pin(add(&fleet, &page, &form)).await {
            Ok(notice) => return Ok(page.redirect("/alerts", notice)),
            Err(error) => error,
        }
    };
    Ok((error.status, render(&TargetPage { error: Some(error), ..TargetPage::new(page, form) })?).into_response())
}

/// Validates the form, then saves and tests the target. That runs in a task of its own, so that a target that fails the
/// test is removed even if the browser leaves.
async fn add(fleet: &Arc<Fleet>, page: &Page, form: &TargetForm) -> Result<Notice, PageError> {
    let session = &fleet.session;
    let name = form.name()?;
    let command = form.command(page)?;
    let channel = form.channel()?;
    let destination = notify::describe(&channel).map_err(PageError::invalid)?;
    if read(session.operator.targets()).await?.iter().any(|target| target.name == name) {
        return Err(PageError::invalid(format!("a target named {} exists already", shown(&name)))
            .hint("Choose another name, or first remove that target on the Alerts page."));
    }
    let matcher = Matcher { severity: Severity::Warning, ..Matcher::default() };
    let mut target = Target { name: name.clone(), channel: Some(channel), matcher, more: Default::default() };
    if form.weekly_report.is_some() {
        target.set_weekly_report();
    }

    let (sender, receiver) = oneshot::channel();
    let task_fleet = fleet.clone();
    fleet.tasks.spawn(async move { _ = sender.send(Box::pin(save_if_reachable(&task_fleet, &target)).await) });
    let notes = receiver.await.map_err(|_| CliError::internal("the task that adds the target has ended"))??;
    let text =
        shown(&format!("Added the alert target {name}: {destination}. Check that the test message has arrived."));
    Ok(Notice { notes, ..Notice::new(text, command) })
}

/// Saves a target and tests it. One that receives nothing is removed again, or it would pass for a safeguard.
async fn save_if_reachable(fleet: &Fleet, target: &Target) -> Result<Vec<Prose>, PageError> {
    save_target(&fleet.session, target).await?;
    let outcome = match test_new(fleet, &target.name).await {
        Ok(notes) => Ok(notes),
        Err(error) => Err(error.hint(match remove_target(&fleet.session, &target.name).await {
            Ok(()) => "The target was not kept. Correct the form, and type its secrets again.",
            Err(_) => "The target is saved all the same. Remove it on the Alerts page.",
        })),
    };
    fleet.forget_health();
    outcome
}

/// Sends a test message to a target that was just saved, and returns the warnings. If an orchestrator does not know the
/// target yet, the test is repeated once after a delay.
async fn test_new(fleet: &Fleet, name: &str) -> Result<Vec<Prose>, PageError> {
    let mut tested = Tested::send(&fleet.session, name).await?;
    if tested.results.iter().any(|(_, delivery)| delivery.as_ref().is_err_and(|failure| failure.code == Code::NotFound))
    {
        fleet.session.env().clock.sleep(GOSSIP_PAUSE).await;
        tested = Tested::send(&fleet.session, name).await?;
    }
    // The real alerts have had no time to arrive.
    notes(&Tested { waiting: None, ..tested })
}

/// The warnings after a test. Fails if no orchestrator has delivered its message.
fn notes(tested: &Tested) -> Result<Vec<Prose>, PageError> {
    let failures =
        tested.results.iter().filter_map(|(node, delivery)| Some((&node.name, &delivery.as_ref().err()?.message)));
    let failures: Vec<_> = failures.collect();
    let have_all_failed = failures.len() == tested.results.len();
    if have_all_failed && let Some((_, why)) = failures.first() {
        return Err(CliError::invalid(format!("the test message was not delivered: {why}")).into());
    }
    let failed = failures.iter().map(|(node, why)| format!("Warning: the orchestrator {node} could not send: {why}"));
    Ok(failed.chain(tested.warning()).map(|note| Prose::new(&note)).collect())
}

pub(crate) async fn test(State(fleet): Shared, page: Page, Form(form): Form<Named>) -> Result<Response, PageError> {
    let command = page.operator_command("alert test").arg(&form.name);
    fleet.require_admin_for("test alert targets", &command).await?;
    let notes = notes(&Box::pin(Tested::send(&fleet.session, &form.name)).await?)?;
    let text = format!("Sent a test message to {}.", shown(&form.name));
    Ok(page.redirect("/alerts", Notice { notes, ..Notice::new(text, command) }))
}

pub(crate) async fn remove(State(fleet): Shared, page: Page, Form(form): Form<Named>) -> Result<Response, PageError> {
    let command = page.operator_command("alert remove").arg(&form.name);
    fleet.require_admin_for("remove alert targets", &command).await?;
    Box::pin(remove_target(&fleet.session, &form.name)).await?;
    fleet.forget_health();
    Ok(page.done("/alerts", format!("Removed the alert target {}.", shown(&form.name)), command))
}
