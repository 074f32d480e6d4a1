//! The tokens page, which lists, creates and revokes enrollment tokens.

use std::cmp::Reverse;

use askama::Template;
use axum::{
    Form,
    extract::{Query, State},
    response::{IntoResponse as _, Response},
};
use node_admin::token;
use node_host::human;
use node_session::{
    create::tokens::{NewToken, called, loopback_warning},
    lookup::domain::domains,
    options::value_parsers,
    settings::units,
};
use protocol::{limits::TOKEN_USES_MAX, record::Domain, time::UnixMillis, wire::TokenStatus};
use serde::Deserialize;

use super::{
    Fleet, Shared, read,
    widgets::{Badge, Moment, Paged, Pager, shown},
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{self, Notice, Page, render},
};

/// The fields of the form, as they were typed.
#[derive(Deserialize)]
#[serde(default)]
pub(super) struct TokenForm {
    name: String,
    domain: String,
    uses: String,
    expires: String,
    tags: String,
}

impl Default for TokenForm {
    fn default() -> Self {
        Self {
            name: String::new(),
            domain: String::new(),
            uses: "1".into(),
            expires: "24h".into(),
            tags: String::new(),
        }
    }
}

#[derive(Deserialize)]
pub(super) struct RevokeForm {
    token: String,
}

#[derive(Template)]
#[template(path = "fleet/tokens.html")]
struct TokensPage {
    page: Page,
    is_admin: bool,
    domains: Vec<Choice>,
    form: TokenForm,
    error: Option<PageError>,
    tokens: Vec<TokenRow>,
    pager: Pager,
    command: CommandLine,
}

struct Choice {
    name: String,
    is_selected: bool,
}

struct TokenRow {
    id: String,
    short_id: String,
    name: String,
    domain: String,
    used: String,
    expires: Moment,
    badge: Badge,
    refused: Option<String>,
    is_usable: bool,
}

impl TokenRow {
    fn new(token: &TokenStatus, domains: &[Domain], now: UnixMillis) -> Self {
        let state = token::state(token, now);
        let domain = domains.iter().find(|domain| domain.id == token.domain);
        Self {
            id: token.token.to_string(),
            short_id: token.token.short(),
            name: shown(&token.name),
            domain: domain.map_or_else(|| token.domain.short(), |domain| shown(&domain.name)),
            used: format!("{} of {}", human::count(token.redeemed.into()), human::count(token.uses.into())),
            expires: Moment::new(token.expires, now),
            badge: if state == "good" { Badge::new("good", "usable") } else { Badge::new("neutral", state) },
            refused: token.refused.as_ref().map(|refused| human::counted(refused.count, "time")),
            is_usable: state == "good",
        }
    }
}

impl TokensPage {
    async fn load(fleet: &Fleet, page: Page, form: TokenForm, page_number: &str) -> Result<Self, PageError> {
        let mut tokens = read(fleet.session.operator.tokens()).await?;
        let domains = read(domains(&fleet.session)).await?;
        let is_admin = fleet.is_admin().await?;
        let now = fleet.now();
        tokens.sort_by_key(|token| (token::state(token, now) != "good", Reverse(token.expires)));
        let pager = Pager::new(tokens.len(), page_number, &format!("{}/tokens", page.base));
        let choice = |domain: &Domain| Choice { name: domain.name.clone(), is_selected: domain.name == form.domain };
        Ok(Self {
            is_admin,
            domains: domains.iter().map(choice).collect(),
            error: None,
            tokens: tokens[pager.range.clone()].iter().map(|token| TokenRow::new(token, &domains, now)).collect(),
            command: page.operator_command("token list"),
            pager,
            form,
            page,
        })
    }
}

pub(super) async fn list(State(fleet): Shared, page: Page, Query(paged): Query<Paged>) -> Result<Response, PageError> {
    page.unlock_for_household()?;
    render(&TokensPage::load(&fleet, page, TokenForm::default(), &paged.page).await?)
}

/// Validates the form and creates the enrollment token. Returns the notice that shows it once.
async fn issue(fleet: &Fleet, page: &Page, form: &TokenForm) -> Result<Notice, PageError> {
    let invalid = |field: &str, why: String| PageError::invalid(format!("{field}: {why}"));
    let name = if form.name.trim().is_empty() { "token" } else { form.name.trim() };
    let name = value_parsers::label(name).map_err(|why| invalid("Name", why))?;
    let uses = form.uses.trim().parse::<u32>().ok().filter(|uses| (1..=TOKEN_USES_MAX).contains(uses));
    let uses = uses.ok_or_else(|| invalid("Machines", format!("give a number from 1 to {TOKEN_USES_MAX}")))?;
    let lasts = units::lifetime(form.expires.trim()).map_err(|why| invalid("Valid for", why))?;
    let tags = form.tags.split(',').map(str::trim).filter(|tag| !tag.is_empty()).map(value_parsers::label);
    let tags = tags.collect::<Result<Vec<_>, _>>().map_err(|why| invalid("Tags", why))?;

    let new_token = NewToken { domain: &form.domain, uses, lasts, tags: &tags, name: &name };
    let (token, expires_ms) = Box::pin(new_token.make(&fleet.session)).await?;
    let command = page.operator_command("token create").option("--name", &name).option("--domain", &form.domain);
    let command = command.option("--uses", uses.to_string()).option("--expires", form.expires.trim());
    let machines = human::counted(uses.into(), "machine");
    let until = human::time(UnixMillis(expires_ms));
    let mut text = format!("The token can enroll {machines} until {until}. It is shown only once.");
    text.extend(loopback_warning(&fleet.session).map(|warning| format!(" {warning}")));
    let command = tags.iter().fold(command, |command, tag| command.option("--tag", tag));
    Ok(Notice { token: Some(page::NoticeToken::Enrollment(token.to_text())), ..Notice::new(text, command) })
}

pub(super) async fn create(
    State(fleet): Shared,
    page: Page,
    Form(form): Form<TokenForm>,
) -> Result<Response, PageError> {
    fleet.require_admin("create tokens", "token create").await?;
    match issue(&fleet, &page, &form).await {
        // After the redirect, reloading the page does not send the form again.
        Ok(notice) => Ok(page.redirect("/tokens", notice)),
        Err(error) => {
            let listing = TokensPage::load(&fleet, page, form, "").await?;
            Ok((error.status, render(&TokensPage { error: Some(error), ..listing })?).into_response())
        }
    }
}

pub(super) async fn revoke(
    State(fleet): Shared,
    page: Page,
    Form(form): Form<RevokeForm>,
) -> Result<Response, PageError> {
    fleet.require_admin("revoke tokens", "token revoke").await?;
    let tokens = read(fleet.session.operator.tokens()).await?;
    let token = tokens.iter().find(|token| token.token.to_string() == form.token);
    let token = token.ok_or_else(|| PageError::not_found("there is no such token"))?;
    if !token.revoked {
        fleet.session.operator.revoke_token(token.token, "").await?;
    }
    let text = format!("Revoked {}. Machines that enrolled with it are not affected.", called(token));
    Ok(page.done("/tokens", text, page.operator_command("token revoke").arg(token.token.short()).flag("--yes")))
}
