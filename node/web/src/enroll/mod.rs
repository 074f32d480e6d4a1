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

use actors_net::tasks::Tasks;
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

use self::steps::Enrolled;
use crate::{
    error::PageError,
    page::{Page, Site, render},
    routes::{get, post},
    security::{self, Gate},
    server::{application, asset, listen},
};

/// The time after which an unused page ends. Copying the kit by hand takes a few minutes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The time that the browser gets to load the last page's stylesheet.
const LAST_PAGE_TIME: Duration = Duration::from_secs(2);

struct Shared {
    data_dir: PathBuf,
    last_used: Mutex<Instant>,
    finished: CancellationToken,
}

impl Shared {
    fn touch(&self) {
        *self.last_used.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    fn deadline(&self) -> Instant {
        *self.last_used.lock().unwrap_or_else(PoisonError::into_inner) + IDLE_TIMEOUT
    }
}

/// The server of the enrollment pages.
pub struct EnrollServer {
    link: String,
    shared: Arc<Shared>,
    _tasks: Tasks,
}

impl EnrollServer {
    /// Starts to serve on a free port of 127.0.0.1.
    pub async fn start(data_dir: PathBuf) -> Result<Self, CliError> {
        let (listener, port) = listen(0).await?;
        let state =
            Arc::new(Shared { data_dir, last_used: Mutex::new(Instant::now()), finished: CancellationToken::new() });
        let pages = Router::new()
            .route("/enroll", get(current).merge(post(enroll)))
            .route("/enroll/check", get(check_form).merge(post(check)))
            .route("/enroll/start", post(start_service))
            .route("/enroll/finish", post(finish))
            .route("/enroll/style.css", asset("text/css; charset=utf-8", include_str!("../../assets/enroll.css")))
            .with_state(state.clone());
        let site = Site { base: format!("/{}", security::secret()), is_enrollment: true, ..Site::default() };
        let gate = Arc::new(Gate::new(site));
        let link = format!("http://127.0.0.1:{port}{}", gate.new_link());
        let app = application(gate, pages);
        let tasks = Tasks::new();
        tasks.spawn(async move {
            // axum retries failed accepts, so this does not return.
            let _ = axum::serve(listener, app).await;
        });
        Ok(Self { link, shared: state, _tasks: tasks })
    }

    /// The one-time link.
    pub fn link(&self) -> &str {
        &self.link
    }

    /// Serves until the user has finished. Fails if the page is left unused before that.
    pub async fn run(self) -> Result<(), CliError> {
        while timeout_at(self.shared.deadline(), self.shared.finished.cancelled()).await.is_err() {
            // A request during the wait has moved the deadline, so it is read again.
            if self.shared.deadline() <= Instant::now() {
                return Err(CliError::cancelled("the page was left unused before its last step")
                    .hint("Run the command again to continue."));
            }
        }
        let _ = timeout(LAST_PAGE_TIME, std::future::pending::<()>()).await;
        Ok(())
    }
}

/// The answers of the first form. The token is never sent back to the browser.
struct Answers {
    name: String,
    custody: String,
}

#[derive(Template)]
#[template(path = "enroll/token.html")]
struct TokenPage {
    page: Page,
    error: Option<PageError>,
    answers: Answers,
}

#[derive(Template)]
#[template(path = "enroll/enrolled.html")]
struct EnrolledPage {
    page: Page,
    error: Option<PageError>,
    machine: Enrolled,
    /// The command that starts the agent, where this page cannot.
    start_command: Option<String>,
}

#[derive(Template)]
#[template(path = "enroll/check.html")]
struct CheckPage {
    page: Page,
    error: Option<PageError>,
    words: String,
}

#[derive(Template)]
#[template(path = "enroll/finished.html")]
struct FinishedPage {
    is_windows: bool,
    machine: Enrolled,
}

/// The trimmed value of a form field. It is empty if the form lacks the field.
fn field(body: &[u8], name: &str) -> String {
    let pair = form_urlencoded::parse(body).find(|(key, _)| key == name);
    pair.map(|(_, value)| value.trim().to_owned()).unwrap_or_default()
}

fn status_of(error: Option<&PageError>) -> StatusCode {
    error.map_or(StatusCode::OK, |error| error.status)
}

/// Shows the step that the machine has reached.
async fn show(
    state: &Shared,
    page: Page,
    error: Option<PageError>,
    answers: Option<Answers>,
) -> Result<Response, PageError> {
    state.touch();
    let status = status_of(error.as_ref());
    let html = match steps::enrolled(&state.data_dir).await? {
        Some(machine) => {
            let can_start = !cfg!(target_os = "linux") && state.data_dir == os::system_data_dir();
            let start_command = (!can_start).then(|| advice::start_agent(&state.data_dir));
            render(&EnrolledPage { page, error, machine, start_command })?
        }
        None => {
            let answers = answers.unwrap_or_else(|| Answers { name: host_name(), custody: String::new() });
            render(&TokenPage { page, error, answers })?
        }
    };
    Ok((status, html).into_response())
}

/// Redirects to the start page, which shows the step that the machine has now reached.
fn go_on(page: &Page) -> Response {
    Redirect::to(&page.start()).into_response()
}

async fn current(State(state): State<Arc<Shared>>, page: Page) -> Result<Response, PageError> {
    show(&state, page, None, None).await
}

async fn enroll(State(state): State<Arc<Shared>>, page: Page, body: Bytes) -> Result<Response, PageError> {
    state.touch();
    let answers = Answers { name: field(&body, "name"), custody: field(&body, "custody") };
    match steps::enroll(&state.data_dir, &field(&body, "token"), &answers.name, &answers.custody).await {
        Ok(()) => Ok(go_on(&page)),
        Err(error) => show(&state, page, Some(error.into()), Some(answers)).await,
    }
}

async fn start_service(State(state): State<Arc<Shared>>, page: Page) -> Result<Response, PageError> {
    match steps::start_service().await {
        Ok(()) => Ok(go_on(&page)),
        Err(error) => show(&state, page, Some(error.into()), None).await,
    }
}

async fn check_form(State(state): State<Arc<Shared>>, page: Page) -> Result<Response, PageError> {
    state.touch();
    render(&CheckPage { page, error: None, words: String::new() })
}

async fn check(State(state): State<Arc<Shared>>, page: Page, body: Bytes) -> Result<Response, PageError> {
    state.touch();
    let words = field(&body, "words");
    let Err(error) = steps::check_kit(&state.data_dir, &words).await else { return Ok(go_on(&page)) };
    let error = Some(PageError::from(error));
    Ok((status_of(error.as_ref()), render(&CheckPage { page, error, words })?).into_response())
}

async fn finish(State(state): State<Arc<Shared>>, page: Page) -> Result<Response, PageError> {
    let Some(machine) = steps::enrolled(&state.data_dir).await? else { return Ok(go_on(&page)) };
    state.finished.cancel();
    render(&FinishedPage { is_windows: cfg!(windows), machine })
}
