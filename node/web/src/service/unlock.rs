//! Unlocking: the form for the passphrase, and the choice of the key that answers a request.

use std::sync::{Arc, PoisonError, atomic::Ordering::Relaxed};

use askama::Template;
use axum::{
    Extension, Router,
    body::Body,
    extract::{Request, State},
    http::{HeaderMap, Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Redirect, Response},
};
use env::run_blocking;
use node_host::passphrase::Passphrase;
use node_session::{
    command,
    error::CliError,
    home::{EncryptedKeyFile, KeyKind},
};
use protocol::failure::Code;

use super::{
    allowed,
    gate::{BrowserSessionId, LoginGate, read_form, return_path, wait_message},
    throttle::GuessSource,
    unlocked::{BufferedRequest, unlocked_for_at_most},
};
use crate::{
    error::PageError,
    fleet::FleetState,
    page::{BrowserSession, PageContext, render},
    restore,
    routes::{asset, get, post},
    security,
};

/// The limit that axum applies to a form.
const FORM_BYTES_MAX: usize = 2 << 20;

#[derive(Template)]
#[template(path = "service/unlock.html")]
struct UnlockPage<'a> {
    page: PageContext,
    /// The path to open afterwards.
    next: &'a str,
    /// The ticket of a form that waits for the passphrase, or nothing.
    ticket: &'a str,
    error: &'a str,
}

impl UnlockPage<'_> {
    fn respond(&self, status: StatusCode) -> Result<Response, PageError> {
        Ok((status, render(self)?).into_response())
    }
}

pub(super) fn router(gate: Arc<LoginGate>) -> Router {
    Router::new()
        .route("/unlock", get(show).merge(post(unlock)))
        .route("/lock", post(lock))
        .route("/assets/unlock.js", asset("text/javascript; charset=utf-8", include_str!("../../assets/unlock.js")))
        .with_state(gate)
}

/// Stands in for the pages of the granted folders, which exist only while a browser has unlocked them.
pub(super) fn locked_file_pages() -> Router {
    async fn refuse() -> PageError {
        CliError::denied("only an unlocked page shows files").into()
    }
    allowed::FILE_PAGES.iter().fold(Router::new(), |router, path| router.route(path, get(refuse).merge(post(refuse))))
}

impl LoginGate {
    fn unlock_cookie_name(&self) -> String {
        format!("{}-unlocked", self.cookie_name())
    }

    /// The path of the service's own page from which a request came.
    fn referring_path<'a>(&self, headers: &'a HeaderMap) -> &'a str {
        let origin = self.settings.url.to_string();
        let path = security::header_text(headers, "referer").and_then(|url| url.strip_prefix(origin.as_str()));
        return_path(path.filter(|path| !path.starts_with("/unlock")))
    }

    /// Redirects behind the origin, so that a path such as `//example.org` cannot lead to another site.
    fn redirect(&self, path: &str) -> Response {
        Redirect::to(&format!("{}{path}", self.settings.url)).into_response()
    }

    /// Answers a signed-in browser. It uses the admin key only if this browser has unlocked it and the request is on
    /// the allow-list, and asks for the passphrase if that would lift a refusal. Only this function and `unlock`, for a
    /// waiting form, choose the admin key.
    pub(super) async fn dispatch(
        &self,
        session_id: &str,
        notices: Arc<BrowserSession>,
        request: Request,
        next: Next,
    ) -> Result<Response, PageError> {
        let (parts, body) = request.into_parts();
        let body = axum::body::to_bytes(body, FORM_BYTES_MAX).await;
        let body = body.map_err(|_| PageError::invalid("the form is too long or incomplete"))?;
        let is_allowed = allowed::may_use_admin_key(&parts.method, parts.uri.path(), &body)
            || (self.fleet.is_household && allowed::is_for_household(&parts.method, parts.uri.path()));

        let cookies = security::cookie_values(&parts.headers, &self.unlock_cookie_name());
        let unlocked = self.unlocked_keys.find(session_id, &cookies);
        if let Some(unlocked) = unlocked.as_ref().filter(|_| !security::is_background(&parts.headers)) {
            unlocked.record_work();
        }
        if is_allowed && let Some(unlocked) = &unlocked {
            let response = unlocked.answer(BufferedRequest { parts: parts.clone(), body: body.clone() }).await;
            let is_withdrawn = response.status() == StatusCode::FORBIDDEN && !self.has_admin_key();
            if !is_withdrawn {
                return Ok(response);
            }
            // The cluster no longer lists the admin key, so all browsers are locked, and the other key answers.
            self.unlocked_keys.retain(|_| false);
            let request = Request::from_parts(parts, Body::from(body));
            return Ok(security::run_page(self.site.clone(), notices, request, next).await);
        }

        let session = unlocked.map_or(notices, |unlocked| unlocked.session);
        let request = Request::from_parts(parts.clone(), Body::from(body.clone()));
        let response = security::run_page(self.site.clone(), session.clone(), request, next).await;
        let would_unlocking_help = response.status() == StatusCode::FORBIDDEN && is_allowed && self.has_admin_key();
        if would_unlocking_help {
            let page = PageContext::new(self.site.clone(), session, "/unlock");
            return self.ask_for_passphrase(page, session_id, BufferedRequest { parts, body });
        }
        Ok(response)
    }

    fn has_admin_key(&self) -> bool {
        self.fleet.has_admin_key.load(Relaxed)
    }

    /// Answers a request that needs the admin key. A form is kept, so that the lock costs nobody their edits.
    fn ask_for_passphrase(
        &self,
        page: PageContext,
        session_id: &str,
        request: BufferedRequest,
    ) -> Result<Response, PageError> {
        self.settings.check_for_unlocking()?;
        if request.parts.method != Method::POST {
            let next = return_path(request.parts.uri.path_and_query().map(|path| path.as_str()));
            return UnlockPage { page, next, ticket: "", error: "" }.respond(StatusCode::FORBIDDEN);
        }
        let next = self.referring_path(&request.parts.headers).to_owned();
        let ticket = self.unlocked_keys.keep_form(session_id, request);
        UnlockPage { page, next: &next, ticket: &ticket, error: "" }.respond(StatusCode::FORBIDDEN)
    }

    /// Returns the encrypted key, or the reason why nobody should type its passphrase.
    async fn encrypted_key(&self) -> Result<EncryptedKeyFile, PageError> {
        let file = self.fleet.session.home.service_key()?;
        let is_admin = self.fleet.check_admin_key().await?;
        if is_admin && let Some(file) = file {
            self.settings.check_for_unlocking()?;
            return Ok(file);
        }
        let init = if self.fleet.is_household {
            command!("nuthatch web init {} --household", self.settings.url)
        } else {
            command!("nuthatch web init {} --role admin", self.settings.url)
        };
        let hint = format!("To give it one, run {init}.");
        Err(CliError::denied("this service has no admin key").hint(hint).into())
    }

    /// Returns the pages with the admin key, or `None` if the passphrase is wrong.
    async fn decrypt_admin_key(
        &self,
        file: EncryptedKeyFile,
        passphrase: Passphrase,
    ) -> Result<Option<FleetState>, PageError> {
        let hashing_guard = self.hashing_lock.clone().lock_owned().await;
        let opened = run_blocking(&*self.env.blocking, move || {
            // The turn ends with the computation, even if the browser has left.
            let _hashing_guard = hashing_guard;
            file.decrypt_seed(KeyKind::Service, &passphrase)
        });
        match opened.await {
            Ok(seed) => Ok(Some(self.fleet.with_admin_key(&seed)?)),
            Err(failure) if failure.code == Code::Denied => Ok(None),
            Err(failure) => Err(failure.into()),
        }
    }
}

/// Keeps the key out of core dumps, and away from the debuggers of the same user.
fn protect_memory() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable) {
        tracing::warn!("cannot turn off core dumps: {error}");
    }
}

async fn show(
    State(gate): State<Arc<LoginGate>>,
    page: PageContext,
    headers: HeaderMap,
) -> Result<Response, PageError> {
    gate.encrypted_key().await?;
    let next = gate.referring_path(&headers);
    if page.unlocked_secs().is_some() {
        return Ok(gate.redirect(next));
    }
    UnlockPage { page, next, ticket: "", error: "" }.respond(StatusCode::OK)
}

/// Handles the unlock form: throttles guesses, decrypts the admin key for this browser, and then runs the form that was
/// waiting for it, if there is one.
async fn unlock(
    State(gate): State<Arc<LoginGate>>,
    Extension(BrowserSessionId(session_id)): Extension<BrowserSessionId>,
    page: PageContext,
    request: Request,
) -> Result<Response, PageError> {
    let address = gate.browser_address(&request);
    let file = gate.encrypted_key().await?;
    protect_memory();
    let form = read_form(request).await?;
    let field = |name: &str| form.get(name).map(String::as_str);
    let next = return_path(field("next"));
    let ticket = field("ticket").unwrap_or_default();

    let secret = if page.is_household() { "password" } else { "passphrase" };
    let now = gate.env.clock.monotonic();
    let source = page.person().map_or(GuessSource::of_address(address), GuessSource::Person);
    let admitted = gate.unlock_throttle.lock().unwrap_or_else(PoisonError::into_inner).admit(&source, now);
    if let Err(wait) = admitted {
        let error = wait_message(&format!("{secret}s"), wait);
        return UnlockPage { page, next, ticket, error: &error }.respond(StatusCode::TOO_MANY_REQUESTS);
    }
    let passphrase = Passphrase::new(field("passphrase").unwrap_or_default());
    let Some(fleet) = gate.decrypt_admin_key(file, passphrase).await? else {
        tracing::warn!(person = page.person(), "wrong unlock passphrase from {address}");
        let error = format!("The {secret} is wrong.");
        return UnlockPage { page, next, ticket, error: &error }.respond(StatusCode::FORBIDDEN);
    };
    gate.unlock_throttle.lock().unwrap_or_else(PoisonError::into_inner).record_success(&source);
    tracing::info!(person = page.person(), "unlocked by the session {session_id} from {address}");

    let files = if fleet.is_household { Some(Box::pin(restore::RestorePagesState::of_grant()).await?) } else { None };
    let (unlocked, cookie) = gate.unlocked_keys.insert(&session_id, fleet, files);
    let response = match gate.unlocked_keys.take_form(&session_id, ticket) {
        Some(waiting) => unlocked.answer(waiting).await,
        None if ticket.is_empty() => gate.redirect(next),
        None => {
            let error = PageError::invalid("nothing was changed, because the form was sent already or is too old");
            let page = PageContext::new(gate.site.clone(), unlocked.session.clone(), "/unlock");
            error.hint("The page is unlocked now. Go back, and send the form again.").render(page)
        }
    };
    let secure = if gate.settings.url.is_https { "; Secure" } else { "" };
    let name = gate.unlock_cookie_name();
    let secs = unlocked_for_at_most().as_secs();
    let cookie = format!("{name}={cookie}; Path=/; Max-Age={secs}; HttpOnly; SameSite=Strict{secure}");
    Ok(([(header::SET_COOKIE, cookie)], response).into_response())
}

async fn lock(
    State(gate): State<Arc<LoginGate>>,
    Extension(BrowserSessionId(own_id)): Extension<BrowserSessionId>,
) -> Response {
    gate.unlocked_keys.retain(|session_id| session_id != own_id);
    gate.redirect("/")
}
