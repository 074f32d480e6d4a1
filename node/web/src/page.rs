//! The context that every page gets: the path prefix, the navigation, and the notice about the last action.
//!
//! A handler takes a [`Page`] as an argument, stores it in the field `page` of a template that extends `base.html`,
//! and returns [`render`] of that template.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use askama::Template;
use axum::{
    extract::FromRequestParts,
    http::{StatusCode, request::Parts},
    response::{Html, IntoResponse as _, Redirect, Response},
};
use node_session::error::CliError;

use super::{command::CommandLine, error::PageError};

/// The properties of a server that pages need.
pub(super) struct Site {
    /// The secret prefix of all pages, such as `/3q2-7w`.
    pub(super) base: String,
    /// The cluster's name, if the fleet pages are served.
    pub(super) cluster: Option<String>,
    pub(super) has_restore: bool,
    /// The operator's directory, if commands need `--home`.
    pub(super) home: Option<PathBuf>,
    /// The data directory, if commands need `--data-dir`.
    pub(super) data_dir: Option<PathBuf>,
}

/// The state of one browser.
#[derive(Default)]
pub(super) struct Session {
    notice: Mutex<Option<Notice>>,
}

/// The result of an action, which the next page shows once.
pub(super) struct Notice {
    pub(super) text: String,
    pub(super) command: CommandLine,
}

/// An entry of the navigation bar.
pub(super) struct Tab {
    pub(super) href: String,
    pub(super) label: &'static str,
    pub(super) is_current: bool,
}

/// The context of one request.
#[derive(Clone)]
pub(super) struct Page {
    /// The prefix of every link and form action: `href="{{ page.base }}/restore"`.
    pub(super) base: String,
    site: Arc<Site>,
    session: Arc<Session>,
    /// The path after the prefix, such as `storage/alerts`.
    path: String,
}

impl Page {
    pub(super) fn new(site: Arc<Site>, session: Arc<Session>, path: &str) -> Self {
        let path = path.splitn(3, '/').nth(2).unwrap_or_default().to_owned();
        Self { base: site.base.clone(), site, session, path }
    }

    pub(super) fn is_at(&self, path: &str) -> bool {
        self.path == path
    }

    /// The path of the first page.
    pub(super) fn start(&self) -> String {
        format!("{}/{}", self.base, if self.site.cluster.is_some() { "fleet" } else { "restore" })
    }

    /// The cluster's name, or nothing if only the restore pages are served.
    pub(super) fn cluster(&self) -> &str {
        self.site.cluster.as_deref().unwrap_or_default()
    }

    pub(super) fn tabs(&self) -> Vec<Tab> {
        let fleet = ["Fleet", "Storage", "Policies", "Tokens"].into_iter().filter(|_| self.site.cluster.is_some());
        let tab = |label: &'static str| {
            let section = label.to_lowercase();
            Tab { href: format!("{}/{section}", self.base), label, is_current: self.path.starts_with(&section) }
        };
        fleet.chain(self.site.has_restore.then_some("Restore")).map(tab).collect()
    }

    /// Starts the command line of an operator's command, such as `order backup`.
    pub(super) fn operator_command(&self, command: &str) -> CommandLine {
        CommandLine::new(command).located("--home", self.site.home.as_deref())
    }

    /// Starts the command line of a client's command, such as `restore`.
    pub(super) fn client_command(&self, command: &str) -> CommandLine {
        CommandLine::new(command).located("--data-dir", self.site.data_dir.as_deref())
    }

    /// Ends an action: redirects to `path`, which follows the prefix, and shows there what was done.
    pub(super) fn done(&self, path: &str, text: impl Into<String>, command: CommandLine) -> Response {
        let notice = Notice { text: text.into(), command };
        *self.session.notice.lock().unwrap_or_else(PoisonError::into_inner) = Some(notice);
        Redirect::to(&format!("{}{path}", self.base)).into_response()
    }

    pub(super) fn take_notice(&self) -> Option<Notice> {
        self.session.notice.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Page {
    type Rejection = StatusCode;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, StatusCode> {
        parts.extensions.get::<Self>().cloned().ok_or(StatusCode::UNAUTHORIZED)
    }
}

/// Renders a template as the response.
pub(super) fn render(template: &impl Template) -> Result<Response, PageError> {
    let html =
        template.render().map_err(|error| CliError::new("internal", format!("cannot render the page: {error}")))?;
    Ok(Html(html).into_response())
}

/// A message in which `backticks` mark commands. Templates insert it with `|safe`; it escapes its own text.
#[derive(Template)]
#[template(
    ext = "html",
    source = "{% for (text, code) in parts %}{{ text }}{% if !code.is_empty() %}<code>{{ code }}</code>{% endif %}{% endfor %}"
)]
pub(super) struct Prose {
    parts: Vec<(String, String)>,
}

impl Prose {
    pub(super) fn new(text: &str) -> Self {
        let text = node_host::text::printable(text.trim());
        let pieces: Vec<&str> = text.split('`').collect();
        let part = |pair: &[&str]| (pair[0].to_owned(), pair.get(1).copied().unwrap_or_default().to_owned());
        Self { parts: pieces.chunks(2).map(part).collect() }
    }
}
