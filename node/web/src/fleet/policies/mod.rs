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
use control::policy::{Policies, PolicyLayers};
use node_admin::policy::{
    amendment::{PolicyDifference, compare_policies},
    history::{fetch_revision, list_revisions},
};
use node_host::human;
use node_session::{error::CliError, lookup::selectors::SelectorNames, render::policy_text};
use protocol::{record::Selector, time::UnixMillis, wire::ClientStatus};
use serde::Deserialize;

use super::{
    SharedFleet,
    widgets::{PagerQuery, RelativeTime, TablePager, safe_text, with_query},
    with_page_timeout,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{PageContext, render},
};

/// The most settings of one policy in the list. The editor shows all.
const SETTINGS_MAX: usize = 12;

#[derive(Template)]
#[template(path = "fleet/policies.html")]
struct PoliciesPage {
    page: PageContext,
    policies: Vec<PolicyRow>,
    pager: TablePager,
    command: CommandLine,
}

struct PolicyRow {
    who: String,
    href: String,
    machines: String,
    settings: Vec<String>,
}

/// Counts the machines that each policy applies to.
fn count_machines_per_policy(policies: &Policies, clients: &[ClientStatus]) -> BTreeMap<Selector, u64> {
    let mut counts = BTreeMap::new();
    for client in clients.iter().filter(|client| !client.is_permanently_revoked()) {
        for (selector, _) in PolicyLayers::of(policies, &client.enrollment).layers {
            *counts.entry(selector).or_default() += 1;
        }
    }
    counts
}

pub(super) async fn list(
    State(fleet): SharedFleet,
    page: PageContext,
    Query(paged): Query<PagerQuery>,
) -> Result<Response, PageError> {
    let names = SelectorNames::new(&fleet.session);
    let (_, mut stored) = with_page_timeout(fleet.session.operator.policies()).await?;
    // The cluster's policy is the place to start, so it is listed even if it is empty.
    stored.entry(Selector::Cluster).or_default();
    let counts = count_machines_per_policy(&stored, with_page_timeout(names.clients()).await?);
    let pager = TablePager::new(stored.len(), &paged.page, &format!("{}/policies", page.base));
    let mut policies = Vec::new();
    for (selector, layer) in stored.into_iter().skip(pager.range.start).take(pager.range.len()) {
        let who = names.format(&selector).await;
        let mut settings: Vec<String> = policy_text::lines(&layer).iter().map(|line| safe_text(line)).collect();
        if settings.len() > SETTINGS_MAX {
            let more = settings.split_off(SETTINGS_MAX - 1).len();
            settings.push(format!("and {more} more"));
        }
        policies.push(PolicyRow {
            href: with_query(&format!("{}/policies/edit", page.base), &[("who", &who)]),
            who: safe_text(&who),
            machines: human::counted(counts.get(&selector).copied().unwrap_or(0), "machine"),
            settings,
        });
    }
    render(&PoliciesPage { policies, pager, command: page.operator_command("policy list"), page })
}

/// The settings that a change removes and adds.
#[derive(Template)]
#[template(path = "fleet/diff.html")]
pub(super) struct PolicyDiffView {
    changes: Vec<PolicyDifference>,
}

impl PolicyDiffView {
    pub(super) fn new(mut changes: Vec<PolicyDifference>) -> Self {
        for PolicyDifference { who, removed, added } in &mut changes {
            *who = safe_text(who);
            for text in removed.iter_mut().chain(added) {
                *text = safe_text(text);
            }
        }
        Self { changes }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PolicyHistoryQuery {
    revision: String,
    page: String,
}

#[derive(Template)]
#[template(path = "fleet/history.html")]
struct PolicyHistoryPage {
    page: PageContext,
    revisions: Vec<RevisionRow>,
    pager: TablePager,
    selected: u64,
    /// The changes of the selected revision, or the reason why they are unknown.
    diff: Result<PolicyDiffView, PageError>,
    command: CommandLine,
    rollback: CommandLine,
}

struct RevisionRow {
    number: u64,
    href: String,
    at: RelativeTime,
    by: String,
    message: String,
    is_selected: bool,
}

/// The differences between the policy revision `number` and the one before it.
async fn changes_of(fleet: &super::FleetState, number: u64) -> Result<PolicyDiffView, CliError> {
    let (before, _) = fetch_revision(&fleet.session, number.saturating_sub(1)).await?;
    let (after, _) = fetch_revision(&fleet.session, number).await?;
    Ok(PolicyDiffView::new(compare_policies(&SelectorNames::new(&fleet.session), &before, &after).await))
}

pub(super) async fn history(
    State(fleet): SharedFleet,
    page: PageContext,
    Query(query): Query<PolicyHistoryQuery>,
) -> Result<Response, PageError> {
    let mut newest_first = with_page_timeout(list_revisions(&fleet.session)).await?;
    newest_first.reverse();
    let href = format!("{}/policies/history", page.base);
    let pager = TablePager::new(newest_first.len(), &query.page, &href);
    let listed = &newest_first[pager.range.clone()];
    let selected: u64 = query.revision.parse().unwrap_or(listed.first().map_or(0, |newest| newest.number));
    let diff = with_page_timeout(changes_of(&fleet, selected)).await;
    let revisions = listed.iter().map(|revision| RevisionRow {
        number: revision.number,
        href: with_query(&href, &[("revision", &revision.number.to_string()), ("page", &query.page)]),
        at: RelativeTime::new(UnixMillis(revision.at_ms), fleet.now()),
        by: safe_text(&revision.by),
        message: safe_text(&revision.message),
        is_selected: revision.number == selected,
    });
    let [previous, number] = [selected.saturating_sub(1), selected].map(|number| number.to_string());
    render(&PolicyHistoryPage {
        revisions: revisions.collect(),
        pager,
        selected,
        diff,
        command: page.operator_command("policy diff").arg(previous).arg(&number),
        rollback: page.operator_command("policy rollback").arg(&number).flag("--dry-run"),
        page,
    })
}
