//! Admits the service's requests. Without a session, only the assets and the login form are served.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use actors_operator::act_for;
use askama::Template;
use axum::{
    extract::{ConnectInfo, Request, State},
    http::{Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Redirect, Response},
};
use env::{Env, run_blocking};
use node_host::{human, passphrase::Passphrase};

use super::{
    login_file::{LoginFile, Logins, PasswordHash},
    sessions::browser_name,
    settings::WebServiceSettings,
    throttle::{GuessSource, GuessThrottle},
    unlocked::UnlockedKeys,
};
use crate::{
    error::PageError,
    fleet::FleetState,
    page::{BrowserSession, SiteConfig, render},
    security,
};

/// Room for the longest password and for the address to return to. Anyone can send this body.
const LOGIN_BYTES_MAX: usize = 16 << 10;
/// The last use of a session is written at most this often.
const USE_INTERVAL_SECS: u64 = 3600;
/// The server ends idle sessions sooner.
const COOKIE_SECS: u64 = 365 * 86_400;

/// The id of the session that sent a request.
#[derive(Clone)]
pub(super) struct BrowserSessionId(pub(super) String);

pub(super) struct LoginGate {
    /// The pages with the key that needs no passphrase.
    pub(super) fleet: Arc<FleetState>,
    pub(super) site: Arc<SiteConfig>,
    pub(super) settings: WebServiceSettings,
    pub(super) logins: LoginFile,
    pub(super) env: Env,
    pub(super) unlocked_keys: UnlockedKeys,
    pub(super) login_throttle: Mutex<GuessThrottle>,
    /// The stored hash that the proxy's password has matched, and a fast digest of that password.
    pub(super) proxy_password: tokio::sync::Mutex<Option<(PasswordHash, blake3::Hash)>>,
    /// The passphrase has a count of its own, or a login would reset it.
    pub(super) unlock_throttle: Mutex<GuessThrottle>,
    /// Each hash takes 64 MiB, so only one is computed at a time.
    pub(super) hashing_lock: Arc<tokio::sync::Mutex<()>>,
    /// The pending notices, by session id.
    notices: Mutex<BTreeMap<String, Arc<BrowserSession>>>,
}

#[derive(Template)]
#[template(path = "service/login.html")]
struct LoginPage<'a> {
    /// The path to open after the login.
    next: &'a str,
    error: &'a str,
}

fn login_form(status: StatusCode, next: &str, error: &str) -> Result<Response, PageError> {
    Ok((status, render(&LoginPage { next, error })?).into_response())
}

/// Creates the `SiteConfig` for one of the service's keys. Each key needs its own, because a site remembers the key's role.
pub(super) fn site_of(fleet: &FleetState) -> SiteConfig {
    SiteConfig {
        cluster: Some(fleet.cluster_name.clone()),
        is_service: true,
        is_household: fleet.is_household,
        needs_sudo: fleet.home == std::path::Path::new(super::SYSTEM_DIRECTORY),
        has_admin_key: fleet.has_admin_key.clone(),
        ..SiteConfig::default()
    }
}

/// Reads a form with a password or a passphrase.
pub(super) async fn read_form(request: Request) -> Result<BTreeMap<String, String>, PageError> {
    let body = axum::body::to_bytes(request.into_body(), LOGIN_BYTES_MAX).await;
    let body = body.map_err(|_| PageError::invalid("the form is too long or incomplete"))?;
    Ok(form_urlencoded::parse(&body).into_owned().collect())
}

/// The path to open after a login or an unlock: `wanted` if it is a plain absolute path, and otherwise `/`. Redirect to
/// it only with the origin in front, because `//example.org` passes this check.
pub(super) fn return_path(wanted: Option<&str>) -> &str {
    wanted.filter(|path| path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic())).unwrap_or("/")
}

/// The answer to a guess that came too early.
pub(super) fn wait_message(secrets: &str, wait: Duration) -> String {
    let wait = human::rough_duration((wait.as_secs() + 1) * 1000);
    format!("There were too many wrong {secrets}. Try again in {wait}.")
}

/// The middleware around every route.
pub(super) async fn guard(State(gate): State<Arc<LoginGate>>, request: Request, next: Next) -> Response {
    security::finish_response(gate.admit(request, next).await)
}

impl LoginGate {
    pub(super) fn new(fleet: Arc<FleetState>, settings: WebServiceSettings, logins: LoginFile) -> Self {
        Self {
            site: Arc::new(site_of(&fleet)),
            env: fleet.session.env().clone(),
            fleet,
            settings,
            logins,
            unlocked_keys: UnlockedKeys::default(),
            login_throttle: Mutex::default(),
            proxy_password: Default::default(),
            unlock_throttle: Mutex::default(),
            hashing_lock: Arc::default(),
            notices: Mutex::default(),
        }
    }

    /// The name of the session cookie. The prefix keeps other hosts from setting it, and the port keeps two services of
    /// one host apart.
    pub(super) fn cookie_name(&self) -> String {
        let url = &self.settings.url;
        format!("{}nuthatch-{}", if url.is_https { "__Host-" } else { "" }, url.port)
    }

    /// The browser's address. Behind a proxy, that is the last entry of `X-Forwarded-For`, the only one that the proxy
    /// itself has written. Otherwise it is the peer's address.
    pub(super) fn browser_address(&self, request: &Request) -> IpAddr {
        let peer = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|peer| peer.0.ip().to_canonical());
        if self.settings.behind_proxy
            && let Some(header) = request.headers().get_all("x-forwarded-for").iter().next_back()
            && let Some(last_entry) = header.to_str().ok().and_then(|list| list.rsplit(',').next())
            && let Ok(forwarded) = last_entry.trim().parse::<IpAddr>()
        {
            return forwarded;
        }
        peer.unwrap_or(Ipv4Addr::UNSPECIFIED.into())
    }

    fn check_source(&self, request: &Request) -> Result<(), PageError> {
        let url = &self.settings.url;
        // Proxies often leave the port out.
        let (host, _) = security::split_port(security::header_text(request.headers(), "host").unwrap_or_default());
        if !host.eq_ignore_ascii_case(&url.host) {
            let hint = if self.settings.behind_proxy { "The proxy must pass on the `Host` header." } else { "" };
            return Err(security::refused(&format!("This page is served only at `{url}`.")).hint(hint));
        }
        security::check_origin(request.method(), request.headers(), &url.to_string())
            .map_err(|error| error.hint(format!("The address of this page is `{url}`.")))
    }

    /// Checks the source of a request, and serves assets and logins to anyone. Any other request needs a current
    /// session, and gets the login form without one.
    async fn admit(&self, mut request: Request, next: Next) -> Result<Response, PageError> {
        // A probe has no session, and names the service by its IP address. The answer tells it nothing else.
        if request.uri().path() == "/healthz" {
            return Ok("ok\n".into_response());
        }
        self.check_source(&request)?;
        if request.uri().path().starts_with("/assets/") {
            return Ok(next.run(request).await);
        }
        let address = self.browser_address(&request);
        let mut person = None;
        if self.settings.proxy_login {
            person = Some(self.sign_in_by_proxy(request.headers(), address).await?);
        } else if request.uri().path() == "/login" && request.method() == Method::POST {
            return self.log_in(request).await;
        }
        let now = self.env.clock.now();
        let sessions = self.logins.read()?.live_sessions(now);
        // A session that has ended loses its unlocked admin key.
        self.unlocked_keys.retain(|id| sessions.iter().any(|session| session.id() == id));
        let cookies = security::cookie_values(request.headers(), &self.cookie_name());
        let session = sessions.iter().find(|session| match person {
            Some(_) => session.person == person,
            None => cookies.iter().any(|cookie| session.has_cookie(cookie)),
        });
        let Some(session) = session else {
            // The login ends with a redirect, which can repeat only a GET request.
            let return_to = match request.uri().path_and_query() {
                Some(path) if request.method() == Method::GET => path.as_str(),
                _ => "/",
            };
            return login_form(StatusCode::UNAUTHORIZED, return_to, "");
        };
        if now >= session.used.plus_secs(USE_INTERVAL_SECS) {
            self.record_use(session.id(), address).await;
        }
        let notices = {
            let mut by_session = self.notices.lock().unwrap_or_else(PoisonError::into_inner);
            by_session.retain(|id, _| sessions.iter().any(|session| session.id() == id));
            by_session.entry(session.id().to_owned()).or_default().clone()
        };
        request.extensions_mut().insert(BrowserSessionId(session.id().to_owned()));
        if let Some(person) = &person
            && request.method() == Method::POST
        {
            tracing::info!(person, "form sent to {}", request.uri().path());
        }
        act_for(person, self.dispatch(session.id(), notices, request, next)).await
    }

    async fn record_use(&self, id: &str, address: IpAddr) {
        let record = |logins: &mut Logins| {
            if let Some(session) = logins.sessions.iter_mut().find(|session| session.id() == id) {
                session.used = self.env.clock.now();
                session.address = address;
            }
        };
        if let Err(error) = self.logins.update(&*self.env.clock, record).await {
            tracing::warn!("cannot extend a session: {error}");
        }
    }

    /// Handles the login form: throttles guesses by address, checks the password, and sets the cookie of a new session.
    async fn log_in(&self, request: Request) -> Result<Response, PageError> {
        let address = self.browser_address(&request);
        let clock = &*self.env.clock;
        let browser = browser_name(security::header_text(request.headers(), "user-agent").unwrap_or_default());
        let form = read_form(request).await?;
        let next = return_path(form.get("next").map(String::as_str));

        let source = GuessSource::of_address(address);
        let admitted =
            self.login_throttle.lock().unwrap_or_else(PoisonError::into_inner).admit(&source, clock.monotonic());
        if let Err(wait) = admitted {
            return login_form(StatusCode::TOO_MANY_REQUESTS, next, &wait_message("passwords", wait));
        }
        let password = Passphrase::new(form.get("password").map_or("", String::as_str));
        let Some(cookie) = self.new_session(password, address, browser).await? else {
            tracing::warn!("wrong password from {address}");
            return login_form(StatusCode::UNAUTHORIZED, next, "The password is wrong.");
        };
        self.login_throttle.lock().unwrap_or_else(PoisonError::into_inner).record_success(&source);
        let name = self.cookie_name();
        let url = &self.settings.url;
        let secure = if url.is_https { "; Secure" } else { "" };
        let cookie = format!("{name}={cookie}; Path=/; Max-Age={COOKIE_SECS}; HttpOnly; SameSite=Lax{secure}");
        // With the origin in front, a path such as `//example.org` cannot lead to another site.
        Ok(([(header::SET_COOKIE, cookie)], Redirect::to(&format!("{url}{next}"))).into_response())
    }

    /// Returns the stored hash, or `None` if the password is wrong.
    pub(super) async fn check_password(&self, password: Passphrase) -> Result<Option<PasswordHash>, PageError> {
        let hashing_guard = self.hashing_lock.clone().lock_owned().await;
        let hash = self.logins.read()?.password;
        let checked = run_blocking(&*self.env.blocking, move || {
            // The turn ends with the computation, even if the browser has left.
            let _hashing_guard = hashing_guard;
            hash.matches(&password).map(|matches| matches.then_some(hash))
        });
        Ok(checked.await?)
    }

    /// Returns the cookie of a new session, or `None` if the password is wrong.
    async fn new_session(
        &self,
        password: Passphrase,
        address: IpAddr,
        browser: String,
    ) -> Result<Option<String>, PageError> {
        let Some(hash) = self.check_password(password).await? else { return Ok(None) };
        let add = |logins: &mut Logins| {
            // A change of the password during the check must end the new session too.
            let cookie = (logins.password == hash).then(security::new_secret)?;
            logins.add_session(&cookie, None, address, browser, self.env.clock.now());
            Some(cookie)
        };
        Ok(self.logins.update(&*self.env.clock, add).await?)
    }
}
