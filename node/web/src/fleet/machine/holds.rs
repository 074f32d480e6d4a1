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
use node_admin::client::holds::{self, CONSEQUENCE};
use serde::Deserialize;

use super::chosen::Chosen;
use crate::{
    command::CommandLine,
    error::PageError,
    fleet::{Fleet, Shared, policies::preview::Expiring, read_within},
    page::{Page, Prose, render},
};

/// A review waits while the orchestrators compare the snapshots.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Template)]
#[template(path = "fleet/release.html")]
struct ReleasePage {
    page: Page,
    machine: Chosen,
    /// As in `HoldReleaseForm`.
    snapshot: Option<String>,
    warning: Option<Prose>,
    /// The number of holds in words, and the lease through which they are released.
    release: Option<(String, String)>,
    expiring: Expiring,
    consequence: &'static str,
    command: CommandLine,
    error: Option<PageError>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReleaseForm {
    /// The newest lease that the preview covered.
    through: String,
    /// The snapshot whose series is released. Without one, all series are.
    snapshot: Option<String>,
}

/// The command that previews a release in the series of a snapshot, or else in all series.
pub(crate) fn release_command(page: &Page, machine: &Chosen, snapshot: Option<&str>) -> CommandLine {
    // As a positional argument, a name with `=` would be read as a policy field.
    let command = page.operator_command("snapshot release-holds").option("--client", &machine.word);
    match snapshot {
        Some(id) => command.option("--snapshot", id),
        None => command,
    }
}

impl ReleasePage {
    fn new(page: Page, machine: Chosen, snapshot: Option<&str>, preview: &holds::Preview) -> Self {
        Self {
            warning: preview.warning.as_deref().map(Prose::new),
            release: preview.release.as_ref().map(|release| (release.holds.clone(), release.through.to_string())),
            expiring: Expiring::new(&machine.client.enrollment.name, &preview.review),
            consequence: CONSEQUENCE,
            command: release_command(&page, &machine, snapshot).flag("--yes"),
            snapshot: snapshot.map(String::from),
            error: None,
            page,
            machine,
        }
    }
}

async fn review(
    fleet: &Fleet,
    page: &Page,
    machine: &Chosen,
    snapshot: Option<&str>,
) -> Result<holds::Preview, PageError> {
    fleet.require_admin_for("release holds", &release_command(page, machine, snapshot)).await?;
    read_within(REVIEW_TIMEOUT, Box::pin(holds::Preview::fetch(&fleet.session, machine.id, snapshot))).await
}

pub(crate) async fn preview_release(
    State(fleet): Shared,
    page: Page,
    Path(name_or_id): Path<String>,
    Query(form): Query<ReleaseForm>,
) -> Result<Response, PageError> {
    let machine = Chosen::find(&fleet, &name_or_id).await?;
    let snapshot = form.snapshot.as_deref();
    let preview = review(&fleet, &page, &machine, snapshot).await?;
    render(&ReleasePage::new(page, machine, snapshot, &preview))
}

/// Releases the holds that the admin has previewed. If they have changed since, it shows a new preview instead.
pub(crate) async fn release(
    State(fleet): Shared,
    page: Page,
    Path(name_or_id): Path<String>,
    Form(form): Form<ReleaseForm>,
) -> Result<Response, PageError> {
    let machine = Chosen::find(&fleet, &name_or_id).await?;
    let snapshot = form.snapshot.as_deref();
    let preview = review(&fleet, &page, &machine, snapshot).await?;
    // A later backup may have begun a hold that the admin has not seen.
    if let Some(release) = preview.release.as_ref().filter(|release| release.through.to_string() == form.through) {
        let text = Box::pin(release.apply(&fleet.session)).await?;
        return Ok(page.done(&machine.path(""), text, release_command(&page, &machine, snapshot).flag("--yes")));
    }
    let error = PageError::invalid("nothing was released, because the snapshots have changed since the preview");
    let current = ReleasePage { error: Some(error), ..ReleasePage::new(page, machine, snapshot, &preview) };
    Ok((StatusCode::CONFLICT, render(&current)?).into_response())
}
