//! The two papers that a recovery needs: the administrator's sheet, and the kit of the machine that serves the page.
//!
//! Each is shown for printing, and counts as saved once something from the paper has been typed back.

use std::path::PathBuf;

use askama::Template;
use axum::{
    Form,
    extract::{Path, State},
    response::{IntoResponse as _, Response},
};
use node_session::{command, error::CliError, sheet::ClusterSheet};
use serde::Deserialize;

use crate::{
    command::CommandLine,
    enroll::steps,
    error::PageError,
    fleet::{FleetState, SharedFleet, machine::chosen::ChosenMachine, with_page_timeout},
    page::{PageContext, render},
};

#[derive(Template)]
#[template(path = "fleet/sheet.html")]
struct SheetPage {
    page: PageContext,
    title: &'static str,
    /// The question whose answer is on the paper, unless the paper has been confirmed.
    question: Option<&'static str>,
    /// The reason why this paper is not enough.
    warning: Option<&'static str>,
    /// The paper as escaped HTML.
    paper: String,
    command: CommandLine,
    error: Option<PageError>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct PaperConfirmation {
    answer: String,
}

impl SheetPage {
    async fn of_cluster(fleet: &FleetState, page: PageContext) -> Result<Self, PageError> {
        let command = print_command(&page);
        fleet.require_admin_for("print the recovery sheet", &command).await?;
        let paper = with_page_timeout(ClusterSheet::of(&fleet.session)).await?.page_body()?;
        let is_missing = with_page_timeout(ClusterSheet::is_missing(&fleet.session)).await?;
        let question = is_missing.then_some("Type the confirmation code from the paper");
        let lacks_key =
            "This computer does not have the root key, so the sheet lacks it. Print the sheet where the key is.";
        let warning = (!fleet.session.home.has_root_key()).then_some(lacks_key);
        Ok(Self { page, title: "Recovery sheet", question, warning, paper, command, error: None })
    }

    async fn of_machine(page: PageContext, data_dir: &std::path::Path) -> Result<Self, PageError> {
        let paper =
            Box::pin(steps::load_enrolled(data_dir)).await?.and_then(|machine| machine.kit).ok_or_else(|| {
                PageError::not_found("the recovery kit has been checked, and is no longer on this machine").hint(
                    format!(
                        "To print it again from your copy, run {}.",
                        command!("nuthatch key export --page kit.html").as_written()
                    ),
                )
            })?;
        let command = page.client_command("key export").option("--page", "kit.html");
        let question = Some("Type the fifteen words from the paper. The kit is then removed from this machine.");
        Ok(Self { page, title: "Recovery kit", question, warning: None, paper, command, error: None })
    }

    /// Renders the page again with an error, under that error's HTTP status.
    fn render_with_error(self, error: impl Into<PageError>) -> Result<Response, PageError> {
        let error = error.into();
        Ok((error.status, render(&Self { error: Some(error), ..self })?).into_response())
    }
}

/// The command that writes the sheet as a page to print.
pub(crate) fn print_command(page: &PageContext) -> CommandLine {
    page.operator_command("sheet").option("--page", "sheet.html")
}

pub(crate) async fn show(State(fleet): SharedFleet, page: PageContext) -> Result<Response, PageError> {
    render(&SheetPage::of_cluster(&fleet, page).await?)
}

pub(crate) async fn confirm(
    State(fleet): SharedFleet,
    page: PageContext,
    Form(form): Form<PaperConfirmation>,
) -> Result<Response, PageError> {
    let command = page.operator_command("sheet").option("--confirm", "CODE");
    fleet.require_admin_for("confirm the recovery sheet", &command).await?;
    if let Err(failure) = with_page_timeout(ClusterSheet::confirm(&fleet.session, &form.answer)).await {
        return SheetPage::of_cluster(&fleet, page).await?.render_with_error(failure);
    }
    fleet.invalidate_health();
    Ok(page.redirect_with_result("/fleet", "The recovery sheet is confirmed. Keep it away from the server.", command))
}

/// The data directory of the machine, if it is the one that serves the page.
async fn own_data_dir(fleet: &FleetState, page: &PageContext, name_or_id: &str) -> Result<PathBuf, PageError> {
    let machine = ChosenMachine::find(fleet, name_or_id).await?;
    if let Some(data_dir) = &fleet.data_dir
        && page.is_own_machine(machine.id)
    {
        return Ok(data_dir.clone());
    }
    let refusal = CliError::denied("only the machine itself has its recovery kit");
    Err(refusal.hint("Print it there with the command `key export`.").into())
}

pub(crate) async fn show_kit(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
) -> Result<Response, PageError> {
    let data_dir = own_data_dir(&fleet, &page, &name_or_id).await?;
    render(&SheetPage::of_machine(page, &data_dir).await?)
}

pub(crate) async fn check_kit(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Form(form): Form<PaperConfirmation>,
) -> Result<Response, PageError> {
    let data_dir = own_data_dir(&fleet, &page, &name_or_id).await?;
    if let Err(error) = steps::check_kit(&data_dir, &form.answer).await {
        return SheetPage::of_machine(page, &data_dir).await?.render_with_error(error);
    }
    let text = "The recovery kit is correct. It has been removed from this machine, so keep your copy safe.";
    Ok(page.redirect_with_result("/fleet", text, page.client_command("key check")))
}
