//! The pages of `enroll --web`: they take the token, show the recovery kit and check the copy of it.
//!
//! The process has the rights to enroll, so it serves nothing else and ends with the last page. The machine's state
//! selects the page, so a reload or a second visit never enrolls twice.

pub(crate) mod steps;

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use actors_net::tasks::TaskGroup;
use askama::Template;
use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::StatusCode,
    response::{IntoResponse as _, Redirect, Response},
};
use node_host::{host_name, os};
use node_session::{advice, error::CliError};
use repo::CancellationToken;
use tokio::time::{Instant, timeout, timeout_at};

use self::steps::EnrolledMachine;
use crate::{
    error::PageError,
    loopback::{self, listen},
    page::{PageContext, SiteConfig, render},
    routes::{asset, get, post},
    security::{self, LinkGate},
};

/// The time after which an unused page ends. Copying the kit by hand takes a few minutes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The time that the browser gets to load the last page's stylesheet.
const LAST_PAGE_TIME: Duration = Duration::from_secs(2);

struct EnrollState {
    data_dir: PathBuf,
    last_used: Mutex<Instant>,
    finished: CancellationToken,
}

impl EnrollState {
    fn record_use(&self) {
        *self.last_used.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    fn idle_deadline(&self) -> Instant {
        *self.last_used.lock().unwrap_or_else(PoisonError::into_inner) + IDLE_TIMEOUT
    }
}

/// The server of the enrollment pages.
pub struct EnrollServer {
    link: String,
    shared: Arc<EnrollState>,
    _tasks: TaskGroup,
}

impl EnrollServer {
    /// Starts to serve on a free port of 127.0.0.1.
    pub async fn start(data_dir: PathBuf) -> Result<Self, CliError> {
        let (listener, port) = listen(0).await?;
        let state = Arc::new(EnrollState {
            data_dir,
            last_used: Mutex::new(Instant::now()),
            finished: CancellationToken::new(),
        });
        let pages = Router::new()
            .route("/enroll", get(show_current_step).merge(post(enroll)))
            .route("/enroll/check", get(check_form).merge(post(check)))
            .route("/enroll/start", post(start_service))
            .route("/enroll/finish", post(finish))
            .route("/enroll/style.css", asset("text/css; charset=utf-8", include_str!("../../assets/enroll.css")))
            .with_state(state.clone());
        let site =
            SiteConfig { base: format!("/{}", security::new_secret()), is_enrollment: true, ..SiteConfig::default() };
        let gate = Arc::new(LinkGate::new(site));
        let link = format!("http://127.0.0.1:{port}{}", gate.new_link());
        Ok(Self { link, shared: state, _tasks: loopback::serve(listener, gate, pages) })
    }

    /// The one-time link.
    pub fn link(&self) -> &str {
        &self.link
    }

    /// Serves until the user has finished. Fails if the page is left unused before that.
    pub async fn run(self) -> Result<(), CliError> {
        while timeout_at(self.shared.idle_deadline(), self.shared.finished.cancelled()).await.is_err() {
            // A request during the wait has moved the deadline, so it is read again.
            if self.shared.idle_deadline() <= Instant::now() {
                return Err(CliError::cancelled("the page was left unused before its last step")
                    .hint("Run the command again to continue."));
            }
        }
        let _ = timeout(LAST_PAGE_TIME, std::future::pending::<()>()).await;
        Ok(())
    }
}

/// The answers of the first form. The token is never sent back to the browser.
struct EnrollAnswers {
    name: String,
    custody: String,
}

#[derive(Template)]
#[template(path = "enroll/token.html")]
struct EnrollTokenPage {
    page: PageContext,
    error: Option<PageError>,
    answers: EnrollAnswers,
}

#[derive(Template)]
#[template(path = "enroll/enrolled.html")]
struct EnrolledPage {
    page: PageContext,
    error: Option<PageError>,
    machine: EnrolledMachine,
    /// The command that starts the agent, where this page cannot.
    start_command: Option<String>,
}

#[derive(Template)]
#[template(path = "enroll/check.html")]
struct KitCheckPage {
    page: PageContext,
    error: Option<PageError>,
    words: String,
}

#[derive(Template)]
#[template(path = "enroll/finished.html")]
struct EnrollFinishedPage {
    is_windows: bool,
    machine: EnrolledMachine,
}

/// The trimmed value of a form field. It is empty if the form lacks the field.
fn form_field(body: &[u8], name: &str) -> String {
    let pair = form_urlencoded::parse(body).find(|(key, _)| key == name);
    pair.map(|(_, value)| value.trim().to_owned()).unwrap_or_default()
}

fn status_of(error: Option<&PageError>) -> StatusCode {
    error.map_or(StatusCode::OK, |error| error.status)
}

/// Shows the step that the machine has reached.
async fn show_step(
    state: &EnrollState,
    page: PageContext,
    error: Option<PageError>,
    answers: Option<EnrollAnswers>,
) -> Result<Response, PageError> {
    state.record_use();
    let status = status_of(error.as_ref());
    let html = match steps::load_enrolled(&state.data_dir).await? {
        Some(machine) => {
            let can_start = !cfg!(target_os = "linux") && state.data_dir == os::system_data_dir();
            let start_command = (!can_start).then(|| advice::start_agent_command(&state.data_dir));
            render(&EnrolledPage { page, error, machine, start_command })?
        }
        None => {
            let answers = answers.unwrap_or_else(|| EnrollAnswers { name: host_name(), custody: String::new() });
            render(&EnrollTokenPage { page, error, answers })?
        }
    };
    Ok((status, html).into_response())
}

/// Redirects to the start page, which shows the step that the machine has now reached.
fn redirect_to_start(page: &PageContext) -> Response {
    Redirect::to(&page.start()).into_response()
}

async fn show_current_step(State(state): State<Arc<EnrollState>>, page: PageContext) -> Result<Response, PageError> {
    show_step(&state, page, None, None).await
}

async fn enroll(State(state): State<Arc<EnrollState>>, page: PageContext, body: Bytes) -> Result<Response, PageError> {
    state.record_use();
    let answers = EnrollAnswers { name: form_field(&body, "name"), custody: form_field(&body, "custody") };
    match steps::enroll(&state.data_dir, &form_field(&body, "token"), &answers.name, &answers.custody).await {
        Ok(()) => Ok(redirect_to_start(&page)),
        Err(error) => show_step(&state, page, Some(error.into()), Some(answers)).await,
    }
}

async fn start_service(State(state): State<Arc<EnrollState>>, page: PageContext) -> Result<Response, PageError> {
    match steps::start_service().await {
        Ok(()) => Ok(redirect_to_start(&page)),
        Err(error) => show_step(&state, page, Some(error.into()), None).await,
    }
}

async fn check_form(State(state): State<Arc<EnrollState>>, page: PageContext) -> Result<Response, PageError> {
    state.record_use();
    render(&KitCheckPage { page, error: None, words: String::new() })
}

async fn check(State(state): State<Arc<EnrollState>>, page: PageContext, body: Bytes) -> Result<Response, PageError> {
    state.record_use();
    let words = form_field(&body, "words");
    let Err(error) = steps::check_kit(&state.data_dir, &words).await else { return Ok(redirect_to_start(&page)) };
    let error = Some(PageError::from(error));
    Ok((status_of(error.as_ref()), render(&KitCheckPage { page, error, words })?).into_response())
}

async fn finish(State(state): State<Arc<EnrollState>>, page: PageContext) -> Result<Response, PageError> {
    let Some(machine) = steps::load_enrolled(&state.data_dir).await? else { return Ok(redirect_to_start(&page)) };
    state.finished.cancel();
    render(&EnrollFinishedPage { is_windows: cfg!(windows), machine })
}
