//! The page that lists the signed-in browsers, and signs them out.

use std::sync::Arc;

use askama::Template;
use axum::{
    Extension, Form, Router,
    extract::State,
    response::{Redirect, Response},
};
use serde::Deserialize;

use super::{
    gate::{BrowserSessionId, LoginGate},
    proxy_login,
};
use crate::{
    command::CommandLine,
    error::PageError,
    fleet::widgets::RelativeTime,
    page::{PageContext, render},
    routes::{get, post},
};

#[derive(Template)]
#[template(path = "service/sessions.html")]
struct SessionsPage {
    page: PageContext,
    rows: Vec<SessionRow>,
    command: CommandLine,
}

struct SessionRow {
    id: String,
    browser: String,
    address: String,
    created: RelativeTime,
    used: RelativeTime,
    is_own: bool,
}

#[derive(Deserialize)]
struct SignOutForm {
    /// Default: the session that sends the form.
    session: Option<String>,
}

pub(super) fn router(gate: Arc<LoginGate>) -> Router {
    Router::new()
        .route("/login", get(|| async { Redirect::to("/") }))
        .route("/sessions", get(list).merge(post(sign_out)))
        .with_state(gate)
}

/// Summarizes a `User-Agent` header. Browsers also name their ancestors in it, so the order matters.
pub(super) fn browser_name(agent: &str) -> String {
    let browsers = [("Edg", "Edge"), ("Firefox", "Firefox"), ("Chrom", "Chrome"), ("Safari", "Safari")];
    let browser = browsers.into_iter().find(|(mark, _)| agent.contains(mark)).map_or("Unknown", |(_, name)| name);
    match ["Android", "iPhone", "iPad", "Windows", "Mac", "Linux"].into_iter().find(|name| agent.contains(name)) {
        Some(system) => format!("{browser} on {system}"),
        None => browser.into(),
    }
}

async fn list(
    State(gate): State<Arc<LoginGate>>,
    Extension(own): Extension<BrowserSessionId>,
    page: PageContext,
) -> Result<Response, PageError> {
    let now = gate.env.clock.now();
    let rows = gate.logins.read()?.live_sessions(now).into_iter().map(|session| SessionRow {
        id: session.id().to_owned(),
        address: session.address.to_string(),
        created: RelativeTime::new(session.created, now),
        used: RelativeTime::new(session.used, now),
        is_own: session.id() == own.0,
        browser: session.label(),
    });
    render(&SessionsPage { page, rows: rows.collect(), command: CommandLine::new("web sessions") })
}

async fn sign_out(
    State(gate): State<Arc<LoginGate>>,
    Extension(own): Extension<BrowserSessionId>,
    page: PageContext,
    Form(form): Form<SignOutForm>,
) -> Result<Response, PageError> {
    let id = form.session.unwrap_or_else(|| own.0.clone());
    gate.logins.update(&*gate.env.clock, |logins| logins.sessions.retain(|session| session.id() != id)).await?;
    let command = CommandLine::new("web sessions").option("--revoke", &id);
    // After the proxy's sign-out, no request may follow that would drop the unlocked key.
    gate.unlocked_keys.retain(|session_id| session_id != id);
    if gate.settings.proxy_login {
        let path = if id == own.0 { proxy_login::SIGN_OUT_PATH } else { "/sessions" };
        return Ok(page.redirect_with_result(path, "That person's page is locked.", command));
    }
    Ok(page.redirect_with_result(if id == own.0 { "/" } else { "/sessions" }, "The browser is signed out.", command))
}
