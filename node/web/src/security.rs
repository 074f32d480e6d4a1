//! The security layer: one-time links, sessions, checks of `Host` and `Origin`, and the response headers.
//!
//! A request needs both the session's cookie and a secret path prefix. Browsers send a cookie to every port of a
//! host, so the cookie is scoped to the prefix: a server of another local user cannot name a path that receives it.
//! No response reveals the prefix to a caller without a session.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use actors_operator::{act_for, acting_person};
use askama::Template;
use axum::{
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
    middleware::Next,
    response::{Html, IntoResponse as _, Redirect, Response},
};
use data_encoding::BASE64URL_NOPAD;
use env::Rng;
use node_host::OsRandom;
use node_session::command;
use tokio::time::Instant;

use super::{
    error::PageError,
    page::{BrowserSession, PageContext, SiteConfig},
};

/// An unused link expires, because it stays in terminal scrollback and logs.
const LINK_LIFETIME: Duration = Duration::from_secs(15 * 60);
/// The most unused links, and the most sessions. One person needs few; the oldest makes room for a new one.
const SECRETS_KEPT_MAX: usize = 32;
const LINK_PREFIX: &str = "/open/";
const COOKIE_NAME: &str = "nuthatch";

const SECURITY_HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    // With `no-referrer`, browsers would send `Origin: null` with our own forms.
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// Returns 192 random bits, in characters that are safe in URLs and cookies.
pub(super) fn new_secret() -> String {
    let rng: &dyn Rng = &OsRandom;
    BASE64URL_NOPAD.encode(&rng.array::<24>())
}

/// Secrets are compared by their hashes, whose equality takes constant time.
pub(super) fn digest(secret: &str) -> blake3::Hash {
    blake3::hash(secret.as_bytes())
}

/// The links and sessions of one server.
pub(super) struct LinkGate {
    pub(super) site: Arc<SiteConfig>,
    secrets: Mutex<GateSecrets>,
}

#[derive(Default)]
struct GateSecrets {
    /// Unused links, with their expiry.
    links: VecDeque<(blake3::Hash, Instant)>,
    sessions: VecDeque<(blake3::Hash, Arc<BrowserSession>)>,
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T) {
    if queue.len() == SECRETS_KEPT_MAX {
        queue.pop_front();
    }
    queue.push_back(item);
}

impl LinkGate {
    pub(super) fn new(site: SiteConfig) -> Self {
        Self { site: Arc::new(site), secrets: Mutex::default() }
    }

    fn secrets(&self) -> MutexGuard<'_, GateSecrets> {
        self.secrets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the path of a new one-time link.
    pub(super) fn new_link(&self) -> String {
        let secret = new_secret();
        push_bounded(&mut self.secrets().links, (digest(&secret), Instant::now() + LINK_LIFETIME));
        format!("{LINK_PREFIX}{secret}")
    }

    /// Invalidates all links and sessions.
    pub(super) fn close(&self) {
        *self.secrets() = GateSecrets::default();
    }

    /// Uses up a link, and returns the cookie value of a new session.
    fn redeem_link(&self, link: &str) -> Option<String> {
        let mut secrets = self.secrets();
        let wanted = digest(link);
        let index = secrets.links.iter().position(|(link, expiry)| *link == wanted && Instant::now() < *expiry)?;
        secrets.links.remove(index);
        let cookie = new_secret();
        push_bounded(&mut secrets.sessions, (digest(&cookie), Arc::default()));
        Some(cookie)
    }

    /// Returns the session of a request that has both the prefix and a valid cookie.
    fn find_session(&self, path: &str, headers: &HeaderMap) -> Option<Arc<BrowserSession>> {
        if digest(path.get(..self.site.base.len())?) != digest(&self.site.base) {
            return None;
        }
        let offered: Vec<blake3::Hash> =
            cookie_values(headers, COOKIE_NAME).iter().map(|cookie| digest(cookie)).collect();
        self.secrets().sessions.iter().find(|(cookie, _)| offered.contains(cookie)).map(|(_, session)| session.clone())
    }

    /// Answers a one-time link.
    fn open_link(&self, link: &str) -> Result<Response, PageError> {
        let cookie = self.redeem_link(link).ok_or_else(|| signed_out("This link has been used or has expired"))?;
        let base = &self.site.base;
        // `Strict` would withhold the cookie if the link was clicked in a web terminal. `check_source` is stricter.
        let cookie = format!("{COOKIE_NAME}={cookie}; Path={base}/; HttpOnly; SameSite=Lax");
        Ok(([(header::SET_COOKIE, cookie)], Redirect::to(&format!("{base}/"))).into_response())
    }
}

fn signed_out(title: &'static str) -> PageError {
    PageError::new(StatusCode::UNAUTHORIZED, title, "Each link opens one session, in one browser.").hint(format!(
        "Press Enter in the terminal where {} runs, and open the new link. If you came from the menu entry My \
         backups, choose it again.",
        command!("nuthatch web").as_written()
    ))
}

/// All values of a cookie. Servers on other ports can set cookies of the same name, so each must be tried.
pub(super) fn cookie_values(headers: &HeaderMap, name: &str) -> Vec<String> {
    let pairs = headers.get_all(header::COOKIE).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    let values = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().strip_prefix(name)?.strip_prefix('='));
    values.map(str::to_owned).collect()
}

/// A header's value, or `None` if it is absent. A value that is not visible ASCII reads as empty.
pub(super) fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Splits `HOST` or `HOST:PORT`.
pub(super) fn split_port(authority: &str) -> (&str, Option<u16>) {
    let split = authority.rsplit_once(':').and_then(|(host, port)| Some((host, Some(port.parse::<u16>().ok()?))));
    split.unwrap_or((authority, None))
}

pub(super) fn refused(message: &str) -> PageError {
    PageError::new(StatusCode::FORBIDDEN, "The request was refused", message)
}

/// Refuses DNS rebinding and requests that another origin started.
///
/// The port in `Host` is not checked, because an SSH tunnel may change it.
fn check_source(method: &Method, headers: &HeaderMap) -> Result<(), PageError> {
    let host = header_text(headers, "host").unwrap_or_default();
    if !matches!(split_port(host).0, "127.0.0.1" | "localhost" | "[::1]") {
        return Err(refused("This page is served only under the names 127.0.0.1 and localhost."));
    }
    check_origin(method, headers, &format!("http://{host}"))
}

/// Refuses requests that an origin other than `own_origin` started.
pub(super) fn check_origin(method: &Method, headers: &HeaderMap, own_origin: &str) -> Result<(), PageError> {
    let text = |name: &str| header_text(headers, name);
    let only_reads = matches!(*method, Method::GET | Method::HEAD);
    let has_own_origin = text("origin").map_or(only_reads, |origin| origin == own_origin);
    // Images, scripts and frames are requested without `Origin`. Other sites may only link to a page.
    let has_own_site = matches!(text("sec-fetch-site"), None | Some("same-origin" | "none"))
        || (only_reads && text("sec-fetch-dest") == Some("document"));
    if has_own_origin && has_own_site { Ok(()) } else { Err(refused("The request came from another web site.")) }
}

/// The middleware around every route.
pub(super) async fn guard(State(gate): State<Arc<LinkGate>>, request: Request, next: Next) -> Response {
    finish_response(admit(&gate, request, next).await)
}

/// Renders a refusal, and adds the security headers.
pub(super) fn finish_response(admitted: Result<Response, PageError>) -> Response {
    let mut response = admitted.unwrap_or_else(|error| error.render_signed_out());
    for (name, value) in SECURITY_HEADERS {
        // Appending keeps a handler's own content policy, and the browser enforces both.
        response.headers_mut().append(name, HeaderValue::from_static(value));
    }
    response
}

/// Checks the source of a request, and then serves an asset, redeems a one-time link, or runs a page for a valid
/// session.
async fn admit(gate: &LinkGate, request: Request, next: Next) -> Result<Response, PageError> {
    check_source(request.method(), request.headers())?;
    let path = request.uri().path().to_owned();
    if path.starts_with("/assets/") {
        return Ok(next.run(request).await);
    }
    if let Some(link) = path.strip_prefix(LINK_PREFIX)
        && request.method() == Method::GET
    {
        return gate.open_link(link);
    }
    let session =
        gate.find_session(&path, request.headers()).ok_or_else(|| signed_out("You need a link to sign in"))?;
    Ok(run_page(gate.site.clone(), session, request, next).await)
}

/// Whether a page's script has sent the request, and not a person.
pub(super) fn is_background(headers: &HeaderMap) -> bool {
    headers.contains_key("x-background")
}

/// Runs the handler of an admitted request, and renders its error with the navigation.
pub(super) async fn run_page(
    site: Arc<SiteConfig>,
    session: Arc<BrowserSession>,
    mut request: Request,
    next: Next,
) -> Response {
    // A page that updates itself in the background must not use up the notice that the next page shows.
    let session = if is_background(request.headers()) { Arc::default() } else { session };
    let page = PageContext::new(site, session, request.uri().path());
    request.extensions_mut().insert(page.clone());
    let mut response = if request.method().is_safe() {
        next.run(request).await
    } else {
        // A handler is dropped with its connection, which a proxy may cut. A change must not stop halfway.
        #[allow(clippy::disallowed_methods, reason = "the task must outlive this future, so no group may own it")]
        let change = tokio::spawn(act_for(acting_person(), next.run(request)));
        change.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
    };
    match response.extensions_mut().remove::<PageError>() {
        Some(error) => error.render(page),
        None => response,
    }
}

#[derive(Template)]
#[template(path = "error.html")]
struct ErrorPage<'a> {
    page: PageContext,
    error: &'a PageError,
}

#[derive(Template)]
#[template(path = "signed_out.html")]
struct SignedOutPage<'a> {
    error: &'a PageError,
}

impl PageError {
    pub(super) fn render(&self, page: PageContext) -> Response {
        self.respond(ErrorPage { page, error: self }.render())
    }

    /// Renders the error without navigation, which would reveal the secret prefix.
    fn render_signed_out(&self) -> Response {
        self.respond(SignedOutPage { error: self }.render())
    }

    fn respond(&self, html: askama::Result<String>) -> Response {
        match html {
            Ok(html) => (self.status, Html(html)).into_response(),
            Err(_) => (self.status, self.message.clone()).into_response(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gate() -> LinkGate {
        LinkGate::new(SiteConfig { base: "/prefix".into(), has_restore: true, ..SiteConfig::default() })
    }

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let value = |text: &str| HeaderValue::from_bytes(text.as_bytes()).unwrap();
        pairs.iter().map(|(name, text)| (name.parse().unwrap(), value(text))).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_works_once_and_expires() {
        let gate = gate();
        let [first, second] = [(); 2].map(|()| gate.new_link().replace(LINK_PREFIX, ""));
        assert!(gate.redeem_link(&first).is_some());
        assert!(gate.redeem_link(&first).is_none());
        tokio::time::advance(LINK_LIFETIME).await;
        assert!(gate.redeem_link(&second).is_none());
    }

    #[tokio::test]
    async fn a_session_needs_the_prefix_and_the_cookie() {
        let gate = gate();
        let cookie = gate.redeem_link(&gate.new_link().replace(LINK_PREFIX, "")).unwrap();
        let valid = headers(&[("cookie", &format!("nuthatch=other; name=caf\u{e9}; nuthatch={cookie}"))]);
        assert!(gate.find_session("/prefix/fleet", &valid).is_some());
        assert!(gate.find_session("/other/fleet", &valid).is_none());
        assert!(gate.find_session("/prefix/fleet", &headers(&[("cookie", "nuthatch=other")])).is_none());
        gate.close();
        assert!(gate.find_session("/prefix/fleet", &valid).is_none());
    }

    #[test]
    fn only_loopback_names_and_the_own_origin_pass() {
        let passes = |method, pairs: &[(&'static str, &str)]| check_source(&method, &headers(pairs)).is_ok();
        for host in ["127.0.0.1:8600", "localhost:9000", "[::1]:1", "[::1]", "localhost"] {
            assert!(passes(Method::POST, &[("host", host), ("origin", &format!("http://{host}"))]), "{host}");
        }
        for host in ["example.test:8600", "127.0.0.1.example.test", "localhost:80@example.test", ""] {
            assert!(!passes(Method::GET, &[("host", host)]), "{host}");
        }
        let host = ("host", "127.0.0.1:8600");
        assert!(!passes(Method::POST, &[host]));
        assert!(!passes(Method::POST, &[host, ("origin", "null")]));
        assert!(!passes(Method::GET, &[host, ("origin", "http://127.0.0.1:8601")]));
        assert!(!passes(Method::GET, &[host, ("sec-fetch-site", "same-site"), ("sec-fetch-dest", "image")]));
        assert!(passes(Method::GET, &[host, ("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "document")]));
    }
}
