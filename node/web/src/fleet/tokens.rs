//! The tokens page, which lists, creates and revokes enrollment tokens, and shows the machines that arrive with a new one.
//!
//! A household knows it as "Add a machine", and knows a token only as a line to paste.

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
    create::tokens::{TokenSettings, loopback_warning, name_with_id},
    lookup::domain::domains,
    options::value_parsers,
    settings::units,
};
use protocol::{
    ids::{ClientId, TokenId},
    limits::TOKEN_USES_MAX,
    record::Domain,
    time::UnixMillis,
    wire::{ClientStatus, TokenStatus},
};
use serde::Deserialize;

use super::{
    FleetState, SharedFleet,
    widgets::{RelativeTime, StatusBadge, TablePager, safe_text},
    with_page_timeout,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{self, ActionNotice, MessageHtml, PageContext, render},
};

/// The fields of the form, as they were typed.
#[derive(Deserialize)]
#[serde(default)]
pub(super) struct NewTokenForm {
    name: String,
    domain: String,
    uses: String,
    expires: String,
    tags: String,
}

impl Default for NewTokenForm {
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

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TokensQuery {
    page: String,
    /// The id of the token whose machines the page waits for.
    added: String,
}

#[derive(Deserialize)]
pub(super) struct RevokeTokenForm {
    token: String,
}

#[derive(Template)]
#[template(path = "fleet/tokens.html")]
struct TokensPage {
    page: PageContext,
    is_admin: bool,
    domains: Vec<DomainChoice>,
    form: NewTokenForm,
    error: Option<PageError>,
    tokens: Vec<TokenRow>,
    pager: TablePager,
    command: CommandLine,
    /// The text of the token that was just created, with the notice about it.
    new_line: Option<(String, ActionNotice)>,
    arrival: Option<Arrival>,
}

/// The last step of adding a machine.
struct Arrival {
    token: TokenId,
    /// Whether more machines can enroll with the token.
    is_usable: bool,
    machines: Vec<ArrivedMachine>,
}

struct ArrivedMachine {
    id: ClientId,
    name: String,
    first_backup: &'static str,
}

impl Arrival {
    async fn load(fleet: &FleetState, token: &TokenStatus) -> Result<Self, PageError> {
        let clients = with_page_timeout(fleet.session.operator.clients()).await?;
        let arrived = clients.iter().filter(|client| client.enrollment.token == token.token && !client.revoked);
        Ok(Self {
            token: token.token,
            is_usable: token::state_word(token, fleet.now()) == "good",
            machines: arrived.map(ArrivedMachine::new).collect(),
        })
    }
}

impl ArrivedMachine {
    fn new(client: &ClientStatus) -> Self {
        let first_backup = match (client.newest, client.lease) {
            (Some(_), _) => "Its first backup is complete.",
            (None, Some(_)) => "Its first backup is running.",
            (None, None) => "It has no backup yet.",
        };
        Self { id: client.enrollment.client, name: safe_text(&client.enrollment.name), first_backup }
    }
}

struct DomainChoice {
    name: String,
    is_selected: bool,
}

struct TokenRow {
    id: String,
    short_id: String,
    name: String,
    domain: String,
    used: String,
    expires: RelativeTime,
    badge: StatusBadge,
    refused: Option<String>,
    is_usable: bool,
}

impl TokenRow {
    fn new(token: &TokenStatus, domains: &[Domain], now: UnixMillis) -> Self {
        let state = token::state_word(token, now);
        let domain = domains.iter().find(|domain| domain.id == token.domain);
        Self {
            id: token.token.to_string(),
            short_id: token.token.short(),
            name: safe_text(&token.name),
            domain: domain.map_or_else(|| token.domain.short(), |domain| safe_text(&domain.name)),
            used: format!("{} of {}", human::count(token.redeemed.into()), human::count(token.uses.into())),
            expires: RelativeTime::new(token.expires, now),
            badge: if state == "good" {
                StatusBadge::new("good", "usable")
            } else {
                StatusBadge::new("neutral", state)
            },
            refused: token.refused.as_ref().map(|refused| human::counted(refused.count, "time")),
            is_usable: state == "good",
        }
    }
}

impl TokensPage {
    async fn load(
        fleet: &FleetState,
        page: PageContext,
        form: NewTokenForm,
        query: &TokensQuery,
    ) -> Result<Self, PageError> {
        let mut tokens = with_page_timeout(fleet.session.operator.tokens()).await?;
        let domains = with_page_timeout(domains(&fleet.session)).await?;
        let is_admin = fleet.is_admin().await?;
        let now = fleet.now();
        let arrival = match tokens.iter().find(|token| token.token.to_string() == query.added) {
            Some(token) => Some(Arrival::load(fleet, token).await?),
            None => None,
        };
        if page.is_household() {
            // A refusal may be the only sign that a line was stolen.
            let is_unused = |token: &TokenStatus| token::state_word(token, now) == "good";
            tokens.retain(|token| is_unused(token) || token.refused.is_some());
        }
        tokens.sort_by_key(|token| (token::state_word(token, now) != "good", Reverse(token.expires)));
        let pager = TablePager::new(tokens.len(), &query.page, &format!("{}/tokens", page.base));
        let choice =
            |domain: &Domain| DomainChoice { name: domain.name.clone(), is_selected: domain.name == form.domain };
        Ok(Self {
            is_admin,
            domains: domains.iter().map(choice).collect(),
            error: None,
            tokens: tokens[pager.range.clone()].iter().map(|token| TokenRow::new(token, &domains, now)).collect(),
            command: page.operator_command("token list"),
            new_line: page.take_enrollment(),
            arrival,
            pager,
            form,
            page,
        })
    }

    fn has_refusal(&self) -> bool {
        self.tokens.iter().any(|token| token.refused.is_some())
    }

    /// Whether one button stands for the whole form. It asks for the password if the page has locked meanwhile.
    fn has_one_button(&self) -> bool {
        self.page.is_household() && self.page.offers_changes() && self.domains.len() == 1
    }
}

pub(super) async fn list(
    State(fleet): SharedFleet,
    page: PageContext,
    Query(query): Query<TokensQuery>,
) -> Result<Response, PageError> {
    // The lock may close while the page waits for a machine.
    if query.added.is_empty() {
        page.require_household_unlock()?;
    }
    render(&TokensPage::load(&fleet, page, NewTokenForm::default(), &query).await?)
}

/// Validates the form and creates the enrollment token. Returns its id, and the notice that shows it once.
async fn issue_token(
    fleet: &FleetState,
    page: &PageContext,
    form: &NewTokenForm,
) -> Result<(TokenId, ActionNotice), PageError> {
    let invalid = |field: &str, why: String| PageError::invalid(format!("{field}: {why}"));
    let name = if form.name.trim().is_empty() { "token" } else { form.name.trim() };
    let name = value_parsers::label(name).map_err(|why| invalid("Name", why))?;
    let uses = form.uses.trim().parse::<u32>().ok().filter(|uses| (1..=TOKEN_USES_MAX).contains(uses));
    let uses = uses.ok_or_else(|| invalid("Machines", format!("give a number from 1 to {TOKEN_USES_MAX}")))?;
    let lasts = units::lifetime(form.expires.trim()).map_err(|why| invalid("Valid for", why))?;
    let tags = form.tags.split(',').map(str::trim).filter(|tag| !tag.is_empty()).map(value_parsers::label);
    let tags = tags.collect::<Result<Vec<_>, _>>().map_err(|why| invalid("Tags", why))?;

    let new_token = TokenSettings { domain: &form.domain, uses, lifetime: lasts, tags: &tags, name: &name };
    let (token, expires_ms) = Box::pin(new_token.create(&fleet.session)).await?;
    let command = page.operator_command("token create").option("--name", &name).option("--domain", &form.domain);
    let command = command.option("--uses", uses.to_string()).option("--expires", form.expires.trim());
    let machines = human::counted(uses.into(), "machine");
    let until = human::time(UnixMillis(expires_ms));
    let text = format!("The line admits {machines} until {until}. It is shown only once.");
    let command = tags.iter().fold(command, |command, tag| command.option("--tag", tag));
    let notice = ActionNotice {
        token: Some(page::NoticeToken::Enrollment(token.to_text())),
        notes: loopback_warning(&fleet.session).map(MessageHtml::new).into_iter().collect(),
        ..ActionNotice::new(text, command)
    };
    Ok((token.id(), notice))
}

pub(super) async fn create(
    State(fleet): SharedFleet,
    page: PageContext,
    Form(form): Form<NewTokenForm>,
) -> Result<Response, PageError> {
    fleet.require_admin("create tokens", "token create").await?;
    match issue_token(&fleet, &page, &form).await {
        // After the redirect, reloading the page does not send the form again.
        Ok((id, notice)) => Ok(page.redirect_with_notice(&format!("/tokens?added={id}"), notice)),
        Err(error) => {
            let listing = TokensPage::load(&fleet, page, form, &TokensQuery::default()).await?;
            Ok((error.status, render(&TokensPage { error: Some(error), ..listing })?).into_response())
        }
    }
}

pub(super) async fn revoke(
    State(fleet): SharedFleet,
    page: PageContext,
    Form(form): Form<RevokeTokenForm>,
) -> Result<Response, PageError> {
    fleet.require_admin("revoke tokens", "token revoke").await?;
    let tokens = with_page_timeout(fleet.session.operator.tokens()).await?;
    let token = tokens.iter().find(|token| token.token.to_string() == form.token);
    let token = token.ok_or_else(|| PageError::not_found("there is no such token"))?;
    if !token.revoked {
        fleet.session.operator.revoke_token(token.token, "").await?;
    }
    let text = if page.is_household() {
        "The line no longer works.".into()
    } else {
        format!("Revoked {}. Machines that enrolled with it are not affected.", name_with_id(token))
    };
    Ok(page.redirect_with_result(
        "/tokens",
        text,
        page.operator_command("token revoke").arg(token.token.short()).flag("--yes"),
    ))
}
