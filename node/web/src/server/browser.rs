//! `web --open`: opens the page in the browser, and ends the process once nobody uses the page.
//!
//! Invariant: on Unix, the one-time link is never an argument of a program, which other users could read. The browser
//! gets a private file that redirects to it. Windows hides arguments from them, and may open such a file in an editor.

use std::{
    io::{self, Write as _},
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::{
    body::Body,
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use env::Clock as _;
use futures_util::StreamExt as _;
use node_host::{SystemClock, desktop, os};
use node_session::{command, error::CliError};
use tokio::time::Instant;

use super::WebServer;
use crate::security;

/// A page that is in view updates itself, so this long without a request means that it is closed or forgotten.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The time at which a signed-in browser last used the server.
#[derive(Clone, Default)]
pub(super) struct LastUse(Arc<Mutex<Option<Instant>>>);

impl LastUse {
    fn get(&self) -> Option<Instant> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }
}

/// The middleware that records each use. A download counts for as long as its bytes flow.
pub(super) async fn record_use(State(last_use): State<LastUse>, request: Request, next: Next) -> Response {
    last_use.record();
    let is_download = request.uri().path().contains("/download");
    let response = next.run(request).await;
    if !is_download {
        return response;
    }
    response.map(|body| Body::from_stream(body.into_data_stream().inspect(move |_| last_use.record())))
}

/// The file that leads the browser to the link. It is removed when this is dropped.
struct RedirectFile(PathBuf);

impl RedirectFile {
    /// Creates the file in the temporary directory. On Linux it tries the home directory first, because a browser in a
    /// Snap can read neither `/tmp` nor hidden directories.
    fn create(link: &str) -> io::Result<Self> {
        if cfg!(target_os = "linux")
            && let Some(home) = os::home_dir()
            && let Ok(file) = Self::create_in(home, link)
        {
            return Ok(file);
        }
        Self::create_in(std::env::temp_dir(), link)
    }

    fn create_in(directory: PathBuf, link: &str) -> io::Result<Self> {
        let path = directory.join(format!("nuthatch-{}.html", &security::new_secret()[..8]));
        let mut file = os::create_private_file(&path)?;
        let created = Self(path);
        let html = format!(
            "<!doctype html>\n<title>Nuthatch</title>\n<meta http-equiv=\"refresh\" content=\"0; url={link}\">\n\
             <a href=\"{link}\">Open Nuthatch</a>\n"
        );
        file.write_all(html.as_bytes())?;
        Ok(created)
    }
}

impl Drop for RedirectFile {
    fn drop(&mut self) {
        // A file that stays is harmless, because its link is used up or its server has ended.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Opens the browser, and completes when the server is idle.
pub(crate) async fn open_until_idle(server: &WebServer) -> Result<(), CliError> {
    let cannot_open = |error: io::Error| {
        CliError::internal(format!("cannot open the browser: {error}"))
            .hint(format!("Run {}, and open the link that it prints.", command!("nuthatch web")))
    };
    let clock = SystemClock::new();
    let began = Instant::now();
    let is_idle = || server.last_use.get().unwrap_or(began).elapsed() >= IDLE_TIMEOUT;

    let link = server.new_link();
    let file = cfg!(unix).then(|| RedirectFile::create(&link)).transpose().map_err(cannot_open)?;
    let page = file.as_ref().map_or(link.as_ref(), |file| file.0.as_os_str());
    let first_use = async {
        while server.last_use.get().is_none() && !is_idle() {
            clock.sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        Err(error) = desktop::open_in_browser(page) => return Err(cannot_open(error)),
        () = first_use => {}
    }
    drop(file);

    while !is_idle() {
        // The server must not end while a restore runs, even if its page is closed.
        if server.restore.as_ref().is_some_and(|restore| restore.is_restoring()) {
            server.last_use.record();
        }
        clock.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
