//! The list of policies, and their history.
//!
//! Two pages change a policy, and both lead to `preview`. `editor` offers every field, with the help of `form` and
//! `controls`. `simple_form` offers the few choices of `simple_settings` for one machine.

mod controls;
pub(super) mod editor;
mod form;
pub(super) mod preview;
mod retention_words;
pub(super) mod simple_form;
pub(super) mod simple_settings;

use std::collections::BTreeMap;

use askama::Template;
use axum::{
    extract::{Query, State},
    response::Response,
};
use control::policy::{Layers, Policies};
use node_admin::policy::{
    amendment::{Difference, differences},
    history::{revision, revisions},
};
use node_host::human;
use node_session::{error::CliError, lookup::selectors::Names, render::policy_text};
use protocol::{record::Selector, time::UnixMillis, wire::ClientStatus};
use serde::Deserialize;

use super::{
    Shared, read,
    widgets::{Moment, Paged, Pager, shown, with_query},
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{Page, render},
};

/// The most settings of one policy in the list. The editor shows all.
const SETTINGS_MAX: usize = 12;

#[derive(Template)]
#[template(path = "fleet/policies.html")]
struct PoliciesPage {
    page: Page,
    policies: Vec<PolicyRow>,
    pager: Pager,
    command: CommandLine,
}

struct PolicyRow {
    who: String,
    href: String,
    machines: String,
    settings: Vec<String>,
}

/// Counts the machines that each policy applies to.
fn reach(policies: &Policies, clients: &[ClientStatus]) -> BTreeMap<Selector, u64> {
    let mut counts = BTreeMap::new();
    for client in clients.iter().filter(|client| !client.is_ended()) {
        for (selector, _) in Layers::of(policies, &client.enrollment).layers {
            *counts.entry(selector).or_default() += 1;
        }
    }
    counts
}

pub(super) async fn list(State(fleet): Shared, page: Page, Query(paged): Query<Paged>) -> Result<Response, PageError> {
    let names = Names::new(&fleet.session);
    let (_, mut stored) = read(fleet.session.operator.policies()).await?;
    // The cluster's policy is the place to start, so it is listed even if it is empty.
    stored.entry(Selector::Cluster).or_default();
    let counts = reach(&stored, read(names.clients()).await?);
    let pager = Pager::new(stored.len(), &paged.page, &format!("{}/policies", page.base));
    let mut policies = Vec::new();
    for (selector, layer) in stored.into_iter().skip(pager.range.start).take(pager.range.len()) {
        let who = names.show(&selector).await;
        let mut settings: Vec<String> = policy_text::lines(&layer).iter().map(|line| shown(line)).collect();
        if settings.len() > SETTINGS_MAX {
            let more = settings.split_off(SETTINGS_MAX - 1).len();
            settings.push(format!("and {more} more"));
        }
        policies.push(PolicyRow {
            href: with_query(&format!("{}/policies/edit", page.base), &[("who", &who)]),
            who: shown(&who),
            machines: human::counted(counts.get(&selector).copied().unwrap_or(0), "machine"),
            settings,
        });
    }
    render(&PoliciesPage { policies, pager, command: page.operator_command("policy list"), page })
}

/// The settings that a change removes and adds.
#[derive(Template)]
#[template(path = "fleet/diff.html")]
pub(super) struct Diff {
    changes: Vec<Difference>,
}

impl Diff {
    pub(super) fn new(mut changes: Vec<Difference>) -> Self {
        for Difference { who, removed, added } in &mut changes {
            *who = shown(who);
            for text in removed.iter_mut().chain(added) {
                *text = shown(text);
            }
        }
        Self { changes }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct HistoryQuery {
    revision: String,
    page: String,
}

#[derive(Template)]
#[template(path = "fleet/history.html")]
struct HistoryPage {
    page: Page,
    revisions: Vec<RevisionRow>,
    pager: Pager,
    selected: u64,
    /// The changes of the selected revision, or the reason why they are unknown.
    diff: Result<Diff, PageError>,
    command: CommandLine,
    rollback: CommandLine,
}

struct RevisionRow {
    number: u64,
    href: String,
    at: Moment,
    by: String,
    message: String,
    is_selected: bool,
}

/// The differences between the policy revision `number` and the one before it.
async fn changes_of(fleet: &super::Fleet, number: u64) -> Result<Diff, CliError> {
    let (before, _) = revision(&fleet.session, number.saturating_sub(1)).await?;
    let (after, _) = revision(&fleet.session, number).await?;
    Ok(Diff::new(differences(&Names::new(&fleet.session), &before, &after).await))
}

pub(super) async fn history(
    State(fleet): Shared,
    page: Page,
    Query(query): Query<HistoryQuery>,
) -> Result<Response, PageError> {
    let mut newest_first = read(revisions(&fleet.session)).await?;
    newest_first.reverse();
    let href = format!("{}/policies/history", page.base);
    let pager = Pager::new(newest_first.len(), &query.page, &href);
    let listed = &newest_first[pager.range.clone()];
    let selected: u64 = query.revision.parse().unwrap_or(listed.first().map_or(0, |newest| newest.number));
    let diff = read(changes_of(&fleet, selected)).await;
    let revisions = listed.iter().map(|revision| RevisionRow {
        number: revision.number,
        href: with_query(&href, &[("revision", &revision.number.to_string()), ("page", &query.page)]),
        at: Moment::new(UnixMillis(revision.at_ms), fleet.now()),
        by: shown(&revision.by),
        message: shown(&revision.message),
        is_selected: revision.number == selected,
    });
    let [previous, number] = [selected.saturating_sub(1), selected].map(|number| number.to_string());
    render(&HistoryPage {
        revisions: revisions.collect(),
        pager,
        selected,
        diff,
        command: page.operator_command("policy diff").arg(previous).arg(&number),
        rollback: page.operator_command("policy rollback").arg(&number).flag("--dry-run"),
        page,
    })
}
