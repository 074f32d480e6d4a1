//! The page "My backups", which shows an ordinary user the state of the machine's backups.
//!
//! The user's own process serves it, and asks the agent over the local socket.

mod not_enrolled;

use actors_client::LocalLink;
use askama::Template;
use axum::{
    Router,
    http::StatusCode,
    response::{IntoResponse as _, Redirect, Response},
};
use control::health::verdict::LocalVerdict;
use env::Clock as _;
use node_host::{SystemClock, human, text::escape_controls};
use node_session::{
    error::CliError,
    local::{self, call_agent},
    render::{jobs::JobRow, local_status},
};
use protocol::{
    failure::{Code, Failure},
    local::{LocalRight, Request, Status},
    time::UnixMillis,
};
use serde::de::DeserializeOwned;

use super::{
    error::PageError,
    page::{MessageHtml, PageContext, render},
    routes::{get, post},
};

const PAUSE_HOURS: u64 = 4;

#[derive(Template)]
#[template(path = "my_backups/home.html")]
struct MyBackupsPage {
    page: PageContext,
    tone: &'static str,
    title: &'static str,
    subtitle: MessageHtml,
    /// `None` if the agent does not give the status.
    details: Option<BackupDetails>,
}

struct BackupDetails {
    problems: Vec<String>,
    facts: Vec<(&'static str, String)>,
    activity: String,
    is_running: bool,
    percent: Option<u64>,
    last_complete: Option<String>,
    folders: Vec<String>,
    /// Empty for a machine without named jobs.
    jobs: Vec<JobRow>,
    may_restore: bool,
    may_back_up: bool,
    may_pause: bool,
    may_resume: bool,
}

pub(super) fn router() -> Router {
    Router::new()
        .route("/my-backups", get(show))
        .route("/my-backups/run", post(|page: PageContext| send_and_return::<()>(page, Request::BackUp)))
        .route(
            "/my-backups/pause",
            post(|page: PageContext| send_and_return::<UnixMillis>(page, Request::Pause { secs: PAUSE_HOURS * 3600 })),
        )
        .route(
            "/my-backups/resume",
            post(|page: PageContext| send_and_return::<Option<UnixMillis>>(page, Request::Resume)),
        )
        .merge(not_enrolled::routes())
}

/// A connection for one request, so that a page which stays open holds none.
fn agent_link() -> LocalLink {
    LocalLink::new(node_host::local::dialer())
}

async fn show(page: PageContext) -> Result<Response, PageError> {
    if !local::is_system_enrolled() {
        return not_enrolled::page(page).await;
    }
    match local::status(&agent_link()).await {
        Ok(status) => render(&MyBackupsPage::of(page, &status, SystemClock::new().now())),
        Err(failure) => render(&MyBackupsPage::without_status(page, &failure)),
    }
}

/// Sends a request, and returns to the page, which shows its effect.
async fn send_and_return<T: DeserializeOwned>(page: PageContext, request: Request) -> Result<Response, PageError> {
    call_agent::<T>(&agent_link(), &request).await.map_err(|failure| PageError {
        status: StatusCode::CONFLICT,
        title: "That is not possible now",
        ..CliError::invalid(failure.message).into()
    })?;
    Ok(Redirect::to(&format!("{}/my-backups", page.base)).into_response())
}

impl MyBackupsPage {
    fn of(page: PageContext, status: &Status, now: UnixMillis) -> Self {
        let verdict = LocalVerdict::of(status, now);
        let is_busy = status.running.is_some() || status.is_requested;
        let is_usable = |right| status.rights.allows(right) && status.is_scheduled && status.paused_by_admin.is_none();
        let details = BackupDetails {
            problems: local_status::problems(&verdict, status),
            facts: local_status::facts(&verdict, now),
            activity: local_status::activity(status, now),
            is_running: (is_busy || status.restoring.is_some())
                && status.running.is_none_or(|backup| backup.waits.is_none()),
            percent: node_session::render::activity::percent(status.running, status.restoring),
            last_complete: status.last_complete.map(human::time),
            folders: status.folders.iter().map(|folder| escape_controls(folder).into_owned()).collect(),
            jobs: JobRow::all(&status.jobs(), status.paused_until(), now),
            may_restore: page.has_restore() && status.rights.allows(LocalRight::Restore),
            may_back_up: is_usable(LocalRight::Backup) && status.is_connected && !is_busy,
            may_pause: is_usable(LocalRight::Pause) && status.paused_by_user.is_none(),
            may_resume: is_usable(LocalRight::Pause) && status.paused_by_user.is_some(),
        };
        let subtitle = MessageHtml::new(&local_status::last_backup(&verdict, now));
        Self {
            page,
            tone: verdict.tone().name(),
            title: local_status::title(&verdict),
            subtitle,
            details: Some(details),
        }
    }

    /// The page for an agent that is not running, or that has refused to give its status.
    fn without_status(page: PageContext, failure: &Failure) -> Self {
        if failure.code == Code::Unavailable {
            let advice = format!(
                "Restart the computer. If that does not help, ask your admin to run {}.",
                node_session::advice::start_machine_agent_phrase()
            );
            let title = "The backup service is not running";
            return Self { page, tone: "critical", title, subtitle: MessageHtml::new(&advice), details: None };
        }
        let subtitle = PageError::from(CliError::invalid(&failure.message)).hint("Ask your admin.").prose();
        Self { page, tone: "neutral", title: "The state of backups is not available", subtitle, details: None }
    }
}
