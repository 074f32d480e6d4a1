//! The two answers to a hold: restoring from the held snapshot, and releasing the hold.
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
use node_admin::{
    client::holds::{self, CONSEQUENCE},
    order::parse_restore_source,
};
use node_session::{command, error::CliError};
use protocol::replicated::SnapshotRecord;
use serde::Deserialize;

use super::{
    Fleet, Shared, chosen::Chosen, machine_actions::ONE_DAY, policy_preview::Expiring, read, read_within,
    widgets::Moment,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{Page, Prose, render},
};

/// A review waits while the orchestrators compare the snapshots.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Template)]
#[template(path = "fleet/release.html")]
struct ReleasePage {
    page: Page,
    machine: Chosen,
    /// As in `ReleaseForm`.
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
pub(super) struct ReleaseForm {
    /// The newest lease that the preview covered.
    through: String,
    /// The snapshot whose series is released. Without one, all series are.
    snapshot: Option<String>,
}

/// The command that previews a release in the series of a snapshot, or else in all series.
pub(super) fn release_command(page: &Page, machine: &Chosen, snapshot: Option<&str>) -> CommandLine {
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

pub(super) async fn preview_release(
    State(fleet): Shared,
    page: Page,
    Path(wanted): Path<String>,
    Query(form): Query<ReleaseForm>,
) -> Result<Response, PageError> {
    let machine = Chosen::find(&fleet, &wanted).await?;
    let snapshot = form.snapshot.as_deref();
    let preview = review(&fleet, &page, &machine, snapshot).await?;
    render(&ReleasePage::new(page, machine, snapshot, &preview))
}

/// Releases the holds that the admin has previewed. If they have changed since, it shows a new preview instead.
pub(super) async fn release(
    State(fleet): Shared,
    page: Page,
    Path(wanted): Path<String>,
    Form(form): Form<ReleaseForm>,
) -> Result<Response, PageError> {
    let machine = Chosen::find(&fleet, &wanted).await?;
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

#[derive(Template)]
#[template(path = "fleet/order_restore.html")]
struct RestorePage {
    page: Page,
    machine: Chosen,
    snapshot: String,
    taken: Moment,
    path: String,
    may_order: bool,
    /// The command that restores the whole snapshot on the machine itself.
    command: CommandLine,
    error: Option<PageError>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RestoreForm {
    /// The snapshot's full id.
    snapshot: String,
    path: String,
}

/// Whether this page may order a machine to restore. The web service never may, although its role could: its password
/// is shared, and a restore writes files on the machine.
fn may_order_restore(page: &Page) -> bool {
    page.may_order() && !page.is_service()
}

impl RestorePage {
    async fn load(fleet: &Fleet, page: Page, wanted: &str, form: &RestoreForm) -> Result<Self, PageError> {
        let machine = Chosen::find(fleet, wanted).await?;
        let snapshots: Vec<SnapshotRecord> = read(fleet.session.operator.snapshots(machine.id)).await?;
        let snapshot = snapshots.iter().find(|snapshot| snapshot.id.to_string() == form.snapshot);
        let snapshot = snapshot.ok_or_else(|| PageError::not_found("this machine has no such snapshot"))?;
        Ok(Self {
            snapshot: form.snapshot.clone(),
            taken: Moment::new(snapshot.taken_at(), fleet.now()),
            path: form.path.clone(),
            may_order: may_order_restore(&page),
            command: CommandLine::new("restore").arg(snapshot.id.short()).arg("restored"),
            error: None,
            page,
            machine,
        })
    }

    async fn order(&self, fleet: &Fleet) -> Result<Response, PageError> {
        let address = format!("{}:{}", self.snapshot, self.path.trim());
        let source = parse_restore_source(address.as_ref())?;
        fleet.session.operator.order_restore(self.machine.id, &source, ONE_DAY).await?;
        let text = format!("Ordered {} to restore. Recent orders shows where the files are.", self.machine.name);
        let command = self.page.operator_command("order restore").arg(&self.machine.word).arg(address);
        Ok(self.page.done(&self.machine.path(""), text, command))
    }
}

pub(super) async fn offer_restore(
    State(fleet): Shared,
    page: Page,
    Path(wanted): Path<String>,
    Query(form): Query<RestoreForm>,
) -> Result<Response, PageError> {
    // A link must not fill in a path that the user did not type.
    let form = RestoreForm { path: String::new(), ..form };
    render(&RestorePage::load(&fleet, page, &wanted, &form).await?)
}

pub(super) async fn order_restore(
    State(fleet): Shared,
    page: Page,
    Path(wanted): Path<String>,
    Form(form): Form<RestoreForm>,
) -> Result<Response, PageError> {
    if !may_order_restore(&page) {
        let refusal = CliError::denied("this page cannot order a restore");
        return Err(refusal.hint(format!("An admin can do it with {}.", command!("nuthatch order restore"))).into());
    }
    let offer = RestorePage::load(&fleet, page, &wanted, &form).await?;
    match offer.order(&fleet).await {
        Ok(response) => Ok(response),
        Err(error) => Ok((error.status, render(&RestorePage { error: Some(error), ..offer })?).into_response()),
    }
}
