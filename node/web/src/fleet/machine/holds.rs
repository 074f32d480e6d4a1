//! The preview and the release of a hold.
//!
//! A hold keeps a snapshot from expiring while newer ones lack its data.

use std::time::Duration;

use askama::Template;
use axum::{
    Form,
    extract::{Path, Query, State},
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use control::snapshots::JobNames;
use node_admin::client::holds::{self, RELEASE_CONSEQUENCE};
use serde::Deserialize;

use super::chosen::ChosenMachine;
use crate::{
    command::CommandLine,
    error::PageError,
    fleet::{FleetState, SharedFleet, policies::preview::MachineExpiry, with_timeout},
    page::{MessageHtml, PageContext, render},
};

/// A review waits while the orchestrators compare the snapshots.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Template)]
#[template(path = "fleet/release.html")]
struct HoldReleasePage {
    page: PageContext,
    machine: ChosenMachine,
    /// As in `HoldReleaseForm`.
    snapshot: Option<String>,
    warning: Option<MessageHtml>,
    /// The number of holds in words, and the lease through which they are released.
    release: Option<(String, String)>,
    jobs_not_back: Option<String>,
    expiring: MachineExpiry,
    consequence: &'static str,
    command: CommandLine,
    error: Option<PageError>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct HoldReleaseForm {
    /// The newest lease that the preview covered.
    through: String,
    /// The snapshot whose series is released. Without one, all series are.
    snapshot: Option<String>,
}

/// The command that previews a release in the series of a snapshot, or else in all series.
pub(crate) fn release_command(page: &PageContext, machine: &ChosenMachine, snapshot: Option<&str>) -> CommandLine {
    // As a positional argument, a name with `=` would be read as a policy field.
    let command = page.operator_command("snapshot release-holds").option("--client", &machine.command_arg);
    match snapshot {
        Some(id) => command.option("--snapshot", id),
        None => command,
    }
}

impl HoldReleasePage {
    fn new(
        page: PageContext,
        machine: ChosenMachine,
        snapshot: Option<&str>,
        preview: &holds::HoldReleasePreview,
    ) -> Self {
        let names = JobNames::of_client(&machine.client);
        Self {
            jobs_not_back: preview.release.as_ref().and_then(|release| release.jobs_not_back(&names)),
            warning: preview.warning.as_deref().map(MessageHtml::new),
            release: preview
                .release
                .as_ref()
                .map(|release| (release.count_text.clone(), release.through_lease.to_string())),
            expiring: MachineExpiry::new(&machine.client.enrollment.name, &preview.review),
            consequence: RELEASE_CONSEQUENCE,
            command: release_command(&page, &machine, snapshot).flag("--yes"),
            snapshot: snapshot.map(String::from),
            error: None,
            page,
            machine,
        }
    }
}

async fn fetch_preview(
    fleet: &FleetState,
    page: &PageContext,
    machine: &ChosenMachine,
    snapshot: Option<&str>,
) -> Result<holds::HoldReleasePreview, PageError> {
    fleet.require_admin_for("release holds", &release_command(page, machine, snapshot)).await?;
    with_timeout(REVIEW_TIMEOUT, Box::pin(holds::HoldReleasePreview::fetch(&fleet.session, machine.id, snapshot))).await
}

pub(crate) async fn preview_release(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Query(form): Query<HoldReleaseForm>,
) -> Result<Response, PageError> {
    let machine = ChosenMachine::find(&fleet, &name_or_id).await?;
    let snapshot = form.snapshot.as_deref();
    let preview = fetch_preview(&fleet, &page, &machine, snapshot).await?;
    render(&HoldReleasePage::new(page, machine, snapshot, &preview))
}

/// Releases the holds that the admin has previewed. If they have changed since, it shows a new preview instead.
pub(crate) async fn release(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Form(form): Form<HoldReleaseForm>,
) -> Result<Response, PageError> {
    let machine = ChosenMachine::find(&fleet, &name_or_id).await?;
    let snapshot = form.snapshot.as_deref();
    let preview = fetch_preview(&fleet, &page, &machine, snapshot).await?;
    // A later backup may have begun a hold that the admin has not seen.
    if let Some(release) = preview.release.as_ref().filter(|release| release.through_lease.to_string() == form.through)
    {
        let text = Box::pin(release.apply(&fleet.session, &JobNames::of_client(&machine.client))).await?;
        return Ok(page.redirect_with_result(
            &machine.path(""),
            text,
            release_command(&page, &machine, snapshot).flag("--yes"),
        ));
    }
    let error = PageError::invalid("nothing was released, because the snapshots have changed since the preview");
    let current = HoldReleasePage { error: Some(error), ..HoldReleasePage::new(page, machine, snapshot, &preview) };
    Ok((StatusCode::CONFLICT, render(&current)?).into_response())
}
