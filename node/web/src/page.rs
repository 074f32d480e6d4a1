//! The context that every page gets: the path prefix, the navigation, and the notice about the last action.
//!
//! A handler takes a [`PageContext`] as an argument, stores it in the field `page` of a template that extends `base.html`,
//! and returns [`render`] of that template.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use askama::Template;
use axum::{
    extract::FromRequestParts,
    http::{StatusCode, request::Parts},
    response::{Html, IntoResponse as _, Redirect, Response},
};
use node_host::human;
use node_session::error::CliError;
use protocol::ids::ClientId;
use tokio::time::Instant;

use super::{command::CommandLine, error::PageError};

/// The role of the server's key. It only selects what is shown; the orchestrators enforce it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum KeyRole {
    Admin,
    Operator,
    #[default]
    Viewer,
    Owner,
}

/// The properties of a server that pages need.
#[derive(Default)]
pub(super) struct SiteConfig {
    /// The secret prefix of all pages, such as `/3q2-7w`. The service has none.
    pub(super) base: String,
    /// The cluster's name, if the fleet pages are served.
    pub(super) cluster: Option<String>,
    pub(super) has_restore: bool,
    /// The client whose own keys the Restore pages use.
    pub(super) own_client: Option<ClientId>,
    pub(super) has_my_backups: bool,
    pub(super) is_service: bool,
    /// Whether the service is a household's, which has one password and shows only what a household needs.
    pub(super) is_household: bool,
    /// Whether the admin's keys belong to root, although the server does not run as root.
    pub(super) needs_sudo: bool,
    /// Whether the server has only the enrollment pages.
    pub(super) is_enrollment: bool,
    /// The last known role.
    pub(super) access: Mutex<KeyRole>,
    /// Whether the cluster is known to have a single orchestrator, and so no quorum to watch.
    pub(super) has_one_orchestrator: AtomicBool,
    /// Whether the service is known to have an admin key that a passphrase unlocks.
    pub(super) has_admin_key: Arc<AtomicBool>,
    /// The operator's directory, if commands need `--home`.
    pub(super) home: Option<PathBuf>,
    /// The data directory, if commands need `--data-dir`.
    pub(super) data_dir: Option<PathBuf>,
    /// The options that name the keys, if the snapshots are another machine's.
    pub(super) kit_options: Vec<(&'static str, OsString)>,
}

/// The state of one browser.
#[derive(Default)]
pub(super) struct BrowserSession {
    notice: Mutex<Option<ActionNotice>>,
    /// The time at which the service locks again, if this browser has unlocked it.
    locks_at: Mutex<Option<Instant>>,
}

impl BrowserSession {
    pub(super) fn unlocked_until(locks_at: Instant) -> Self {
        Self { notice: Mutex::default(), locks_at: Mutex::new(Some(locks_at)) }
    }

    pub(super) fn locks_at(&self) -> Option<Instant> {
        *self.locks_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn postpone_lock(&self, locks_at: Instant) {
        *self.locks_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(locks_at);
    }
}

/// The result of an action, which the next page shows once.
pub(super) struct ActionNotice {
    pub(super) text: String,
    pub(super) command: CommandLine,
    /// A new token, which is kept only until it has been shown.
    pub(super) token: Option<NoticeToken>,
    /// Warnings and next steps.
    pub(super) notes: Vec<MessageHtml>,
    /// The effects of a policy change, as HTML.
    pub(super) effects: Option<String>,
}

/// The text of a token that was just created.
pub(super) enum NoticeToken {
    Enrollment(String),
    Recovery(String),
}

impl ActionNotice {
    pub(super) fn new(text: impl Into<String>, command: CommandLine) -> Self {
        Self { text: text.into(), command, token: None, notes: Vec::new(), effects: None }
    }
}

/// An entry of the navigation bar.
pub(super) struct NavigationTab {
    pub(super) href: String,
    pub(super) label: &'static str,
    pub(super) is_current: bool,
}

/// The context of one request.
#[derive(Clone)]
pub(super) struct PageContext {
    /// The prefix of every link and form action: `href="{{ page.base }}/restore"`.
    pub(super) base: String,
    site: Arc<SiteConfig>,
    session: Arc<BrowserSession>,
    /// The path after the prefix, such as `policies/history`.
    path: String,
}

impl PageContext {
    pub(super) fn new(site: Arc<SiteConfig>, session: Arc<BrowserSession>, path: &str) -> Self {
        let path = path.strip_prefix(site.base.as_str()).unwrap_or(path).trim_start_matches('/').to_owned();
        Self { base: site.base.clone(), site, session, path }
    }

    pub(super) fn is_at(&self, path: &str) -> bool {
        self.path == path
    }

    /// The path of the first page.
    pub(super) fn start(&self) -> String {
        if self.site.is_enrollment {
            return format!("{}/enroll", self.base);
        }
        let section = if self.site.has_my_backups {
            "my-backups"
        } else if self.site.cluster.is_some() {
            "fleet"
        } else {
            "restore"
        };
        format!("{}/{section}", self.base)
    }

    pub(super) fn has_restore(&self) -> bool {
        self.site.has_restore
    }

    /// Whether the server has this machine's keys, and so shows its files.
    pub(super) fn is_own_machine(&self, client: ClientId) -> bool {
        self.site.own_client == Some(client)
    }

    /// Whether an ordinary user is served, who came from the menu and may never have seen a terminal.
    pub(super) fn has_my_backups(&self) -> bool {
        self.site.has_my_backups
    }

    /// The cluster's name, or nothing if only the restore pages are served.
    pub(super) fn cluster(&self) -> &str {
        self.site.cluster.as_deref().unwrap_or_default()
    }

    pub(super) fn is_service(&self) -> bool {
        self.site.is_service
    }

    /// The person whom the service's proxy has signed in.
    pub(super) fn person(&self) -> Option<String> {
        actors_operator::acting_person()
    }

    pub(super) fn is_household(&self) -> bool {
        self.site.is_household
    }

    /// Whether the page has the forms of an admin. If it is locked, a form asks for the passphrase when it is sent.
    pub(super) fn offers_changes(&self) -> bool {
        self.is_admin() || self.can_unlock()
    }

    /// Makes a household's locked page ask for the password, where other pages offer a command instead of their form.
    pub(super) fn require_household_unlock(&self) -> Result<(), PageError> {
        if self.is_household() && self.can_unlock() {
            return Err(CliError::denied("the page is locked").into());
        }
        Ok(())
    }

    /// Whether the passphrase would give this browser an admin's pages.
    pub(super) fn can_unlock(&self) -> bool {
        self.site.has_admin_key.load(Relaxed) && self.session.locks_at().is_none()
    }

    /// The seconds until the service locks again, if this browser has unlocked it.
    pub(super) fn unlocked_secs(&self) -> Option<u64> {
        self.session.locks_at().map(|locks_at| locks_at.saturating_duration_since(Instant::now()).as_secs())
    }

    fn access(&self) -> KeyRole {
        *self.site.access.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_access(&self, access: KeyRole) {
        *self.site.access.lock().unwrap_or_else(PoisonError::into_inner) = access;
    }

    pub(super) fn set_has_one_orchestrator(&self, has_one: bool) {
        self.site.has_one_orchestrator.store(has_one, Relaxed);
    }

    pub(super) fn is_admin(&self) -> bool {
        self.access() == KeyRole::Admin
    }

    pub(super) fn may_order(&self) -> bool {
        self.access() != KeyRole::Viewer
    }

    /// Whether the server has the fleet pages, and its role may see more than an owner's own machine.
    pub(super) fn sees_cluster(&self) -> bool {
        self.site.cluster.is_some() && self.access() != KeyRole::Owner
    }

    pub(super) fn tabs(&self) -> Vec<NavigationTab> {
        let shows_all_sections = self.sees_cluster() && !self.is_household();
        let sections = [
            ("fleet", "Machines", self.site.cluster.is_some()),
            ("alerts", "Alerts", self.sees_cluster()),
            ("report", "Report", shows_all_sections),
            ("storage", "Storage", self.sees_cluster()),
            ("policies", "Policies", shows_all_sections),
            ("tokens", "Tokens", shows_all_sections),
            ("orchestrators", "Orchestrators", self.sees_cluster() && !self.site.has_one_orchestrator.load(Relaxed)),
            ("audit", "Audit log", shows_all_sections && (self.is_admin() || self.session.locks_at().is_some())),
            ("my-backups", "My backups", self.site.has_my_backups),
            ("restore", "Restore", self.site.has_restore),
        ];
        let tab = |(section, label, _): (&str, &'static str, bool)| NavigationTab {
            href: format!("{}/{section}", self.base),
            label,
            is_current: self.path.starts_with(section),
        };
        sections.into_iter().filter(|(_, _, is_shown)| *is_shown).map(tab).collect()
    }

    /// Starts the command line of an operator's command, such as `order backup`.
    pub(super) fn operator_command(&self, command: &str) -> CommandLine {
        CommandLine::new(command).with_sudo(self.site.needs_sudo).location_option("--home", self.site.home.as_deref())
    }

    /// Starts the command line of a client's command, such as `restore`.
    pub(super) fn client_command(&self, command: &str) -> CommandLine {
        let line = CommandLine::new(command).location_option("--data-dir", self.site.data_dir.as_deref());
        let options = self.site.kit_options.iter();
        options.fold(line, |line, (flag, value)| line.location_option(flag, Some(Path::new(value))))
    }

    /// Whether the snapshots are those of another machine, which cannot be backed up from here.
    pub(super) fn is_read_by_kit(&self) -> bool {
        !self.site.kit_options.is_empty()
    }

    /// Ends an action: redirects to `path`, which follows the prefix, and shows there what was done.
    pub(super) fn redirect_with_result(&self, path: &str, text: impl Into<String>, command: CommandLine) -> Response {
        self.redirect_with_notice(path, ActionNotice::new(text, command))
    }

    /// Redirects to `path`, which lacks the site's prefix, and stores the notice for the next page to show.
    pub(super) fn redirect_with_notice(&self, path: &str, notice: ActionNotice) -> Response {
        *self.session.notice.lock().unwrap_or_else(PoisonError::into_inner) = Some(notice);
        Redirect::to(&format!("{}{path}", self.base)).into_response()
    }

    /// Takes the notice if it has a new enrollment token, which the page of that token shows among its steps.
    pub(super) fn take_enrollment(&self) -> Option<(String, ActionNotice)> {
        let mut pending = self.session.notice.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(NoticeToken::Enrollment(token)) = &pending.as_ref()?.token else { return None };
        Some((token.clone(), pending.take()?))
    }

    pub(super) fn take_notice(&self) -> Option<ActionNotice> {
        self.session.notice.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl<S: Send + Sync> FromRequestParts<S> for PageContext {
    type Rejection = StatusCode;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, StatusCode> {
        parts.extensions.get::<Self>().cloned().ok_or(StatusCode::UNAUTHORIZED)
    }
}

/// Renders a template as the response.
pub(super) fn render(template: &impl Template) -> Result<Response, PageError> {
    let html = template.render().map_err(|error| CliError::internal(format!("cannot render the page: {error}")))?;
    Ok(Html(html).into_response())
}

/// A command line that stays folded away until it is asked for.
#[derive(Template)]
#[template(
    ext = "html",
    source = r#"{% if is_shown %}<details class="cli"><summary>Show the command</summary>{{ command|safe }}</details>{% endif %}"#
)]
pub(super) struct FoldedCommand<'a> {
    command: &'a CommandLine,
    is_shown: bool,
}

impl CommandLine {
    /// The command as an alternative to a button or a form. A household's page leaves it out.
    pub(super) fn folded(&self, page: &PageContext) -> FoldedCommand<'_> {
        FoldedCommand { command: self, is_shown: !page.is_household() }
    }
}

/// A message in which `backticks` mark commands. Templates insert it with `|safe`; it escapes its own text.
#[derive(Template)]
#[template(
    ext = "html",
    source = "{% for (text, code) in parts %}{{ text }}{% if !code.is_empty() %}<code>{{ code }}</code>{% endif %}{% endfor %}"
)]
pub(super) struct MessageHtml {
    parts: Vec<(String, String)>,
}

impl MessageHtml {
    /// Converts a line that was written for a terminal. A `nuthatch` command after a colon is marked as code.
    pub(super) fn of_line(line: &str) -> Self {
        match line.split_once(": nuthatch ") {
            Some((text, arguments)) => Self::new(&format!("{text}: `nuthatch {arguments}`")),
            None => Self::new(line),
        }
    }

    /// Shows the times in the text in the zone of the rest of the page.
    pub(super) fn new(text: &str) -> Self {
        let localize = |(text, code): (String, String)| (human::with_local_times(&text), code);
        Self { parts: Self::in_utc(text).parts.into_iter().map(localize).collect() }
    }

    pub(super) fn in_utc(text: &str) -> Self {
        let text = node_session::advice::render_for_fleet(text.trim());
        let text = node_host::text::printable(&text);
        // The pieces alternate between plain text and code.
        let pieces: Vec<&str> = text.split('`').collect();
        let part = |pair: &[&str]| (pair[0].to_owned(), pair.get(1).copied().unwrap_or_default().to_owned());
        Self { parts: pieces.chunks(2).map(part).collect() }
    }
}

impl PageError {
    /// The message and the hint, for a template.
    pub(super) fn prose(&self) -> MessageHtml {
        MessageHtml::new(&format!("{} {}", self.message, self.hint))
    }
}
