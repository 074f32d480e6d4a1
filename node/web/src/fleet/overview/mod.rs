//! The fleet page: a headline, and a table of machines that the server searches, filters, sorts and pages.
//!
//! `missing` lists the safeguards that the cluster still lacks.

mod missing;
#[cfg(test)]
mod tests;

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use askama::Template;
use axum::{
    extract::{Query, State},
    response::{IntoResponse as _, Response},
};
use control::health::verdict::{HealthGrade, LastGoodBackup, MachineVerdict};
use node_host::human;
use protocol::{replicated::IssueKind, time::UnixMillis, wire::ClientStatus};
use serde::Deserialize;

use self::missing::SafeguardRow;
use super::{
    SharedFleet,
    cluster::health::ClusterHealth,
    machine::{
        refresh_secs,
        standing::{JudgedMachine, MachineSummaryView, fleet_headline},
    },
    storage::space::StorageCards,
    widgets::{IssueView, TablePager, safe_text, with_query},
    with_page_timeout,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{PageContext, SiteConfig, render},
};

/// The most tags in the menu. The search finds the others.
const TAGS_MAX: usize = 200;
/// A phone shows this many machines without the search and the filters, which would push them down.
const SHORT_LIST_MAX: usize = 8;
/// The most machines that are listed as not back. The table has the others.
const NOT_BACK_MAX: usize = 10;

/// A choice of machines that the page offers.
#[derive(Clone, Copy)]
struct MachineCategory {
    /// The value of the parameter `show`.
    show: &'static str,
    label: &'static str,
    contains: fn(&MachineVerdict) -> bool,
}

/// The first category is the default.
const CATEGORIES: [MachineCategory; 6] = [
    MachineCategory { show: "", label: "All", contains: |verdict| verdict.grade != HealthGrade::Revoked },
    MachineCategory { show: "attention", label: "Needs attention", contains: |verdict| verdict.needs_attention() },
    MachineCategory { show: "late", label: "Late", contains: |verdict| verdict.grade == HealthGrade::Late },
    MachineCategory { show: "protected", label: "Protected", contains: |verdict| verdict.is_protected },
    MachineCategory {
        show: "new",
        label: "No backup yet",
        contains: |verdict| verdict.grade != HealthGrade::Revoked && verdict.last_good == LastGoodBackup::Never,
    },
    MachineCategory { show: "revoked", label: "Revoked", contains: |verdict| verdict.grade == HealthGrade::Revoked },
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct OverviewQuery {
    q: String,
    tag: String,
    show: String,
    sort: String,
    page: String,
}

#[derive(Template)]
#[template(path = "fleet/overview.html")]
struct OverviewPage {
    page: PageContext,
    selection: OverviewQuery,
    headline: String,
    tone: &'static str,
    totals: String,
    /// The first machines that have not come back since a rebuild, and the number of all.
    not_back: Vec<MachineSummaryView>,
    not_back_count: usize,
    missing: Vec<SafeguardRow>,
    refresh_secs: usize,
    issues: Vec<IssueView>,
    notes: Vec<IssueView>,
    storages: Vec<StorageCards>,
    has_copies: bool,
    is_empty: bool,
    /// Whether the table has all machines, and they are few.
    is_short: bool,
    filters: Vec<FilterLink>,
    tags: Vec<TagMenuEntry>,
    rows: Vec<MachineSummaryView>,
    pager: TablePager,
    command: CommandLine,
}

struct FilterLink {
    href: String,
    label: &'static str,
    count: String,
    is_current: bool,
}

struct TagMenuEntry {
    value: String,
    label: String,
    is_current: bool,
}

/// Shown in place of the table if the cluster does not answer.
#[derive(Template)]
#[template(path = "fleet/outage.html")]
struct OutagePage {
    page: PageContext,
    error: PageError,
}

impl OverviewQuery {
    fn href(&self, base: &str, show: &str, sort: &str) -> String {
        with_query(&format!("{base}/fleet"), &[("q", &self.q), ("tag", &self.tag), ("show", show), ("sort", sort)])
    }

    fn category(&self) -> MachineCategory {
        CATEGORIES.into_iter().find(|category| category.show == self.show).unwrap_or(CATEGORIES[0])
    }

    /// The links to the categories that have machines, and to the default and the current one.
    fn filters(&self, base: &str, machines: &[JudgedMachine<'_>]) -> Vec<FilterLink> {
        let mut filters = Vec::new();
        for MachineCategory { show, label, contains } in CATEGORIES {
            let count = machines.iter().filter(|machine| contains(&machine.verdict)).count() as u64;
            let is_current = show == self.category().show;
            if count > 0 || is_current || show.is_empty() {
                let href = self.href(base, show, &self.sort);
                filters.push(FilterLink { href, label, count: human::count(count), is_current });
            }
        }
        filters
    }

    fn tag_menu(&self, machines: &[JudgedMachine<'_>]) -> Vec<TagMenuEntry> {
        let tags: BTreeSet<&String> = machines.iter().flat_map(|machine| &machine.health.tags).collect();
        let entry =
            |tag: &String| TagMenuEntry { value: tag.clone(), label: safe_text(tag), is_current: *tag == self.tag };
        tags.into_iter().take(TAGS_MAX).map(entry).collect()
    }

    /// Keeps the machines that have the tag, and each word of the search in their name, their tags or their id.
    fn retain_matching(&self, machines: &mut Vec<JudgedMachine<'_>>) {
        let query = self.q.to_lowercase();
        machines.retain(|machine| {
            let enrollment = &machine.client.enrollment;
            let tags = &machine.health.tags;
            let matches_word = |word: &str| {
                tags.iter().chain([&enrollment.name]).any(|text| text.to_lowercase().contains(word))
                    || (word.len() >= 4 && enrollment.client.to_string().starts_with(word))
            };
            (self.tag.is_empty() || tags.contains(&self.tag)) && query.split_whitespace().all(matches_word)
        });
    }

    /// Sorts by the chosen column, or by health grade if there is none. Ties stay in the order of their names.
    fn sort(&self, machines: &mut [JudgedMachine<'_>]) {
        machines.sort_by_cached_key(|machine| machine.client.enrollment.name.to_lowercase());
        match self.sort.as_str() {
            "name" => {}
            "last" => machines.sort_by_key(|machine| machine.verdict.last_good.time()),
            "size" => {
                machines.sort_by_cached_key(|machine| Reverse(machine.client.activity.map(|activity| activity.bytes)))
            }
            _ => machines.sort_by_key(|machine| machine.verdict.grade),
        }
    }
}

/// The number of all snapshots, and the age of the newest.
fn snapshot_totals(clients: &[ClientStatus], now: UnixMillis) -> String {
    let snapshots = clients.iter().map(|client| client.snapshots).fold(0, u64::saturating_add);
    let mut totals = human::counted(snapshots, "snapshot");
    if let Some(newest) = clients.iter().filter_map(|client| client.newest).max() {
        totals += &format!(", the newest from {} ago", human::rough_duration(now.millis_since(newest)));
    }
    totals
}

fn cluster_notes(cluster: &ClusterHealth) -> Vec<IssueView> {
    // "Still missing" already says that a storage has no copy.
    let notes = cluster.cluster_issues.notes();
    notes.filter(|note| note.kind != IssueKind::NoCopy || cluster.storages.is_empty()).map(IssueView::of).collect()
}

impl OverviewPage {
    fn new(
        page: PageContext,
        selection: OverviewQuery,
        clients: &[ClientStatus],
        cluster: Option<&ClusterHealth>,
        now: UnixMillis,
    ) -> Self {
        let mut machines: Vec<JudgedMachine<'_>> = clients.iter().map(JudgedMachine::new).collect();
        let cluster_issues = cluster.map(|cluster| &cluster.cluster_issues);
        let (headline, tone) = fleet_headline(&machines, cluster_issues);
        let awaited =
            machines.iter().filter(|machine| machine.health.is_awaited_since_rebuild && !machine.verdict.is_locked_out);
        let not_back_count = awaited.clone().count();
        let not_back = awaited.take(NOT_BACK_MAX).map(|machine| machine.facts(now)).collect();
        let missing = missing::find(&page, clients, &machines, cluster);
        let tags = selection.tag_menu(&machines);

        // The filters count the machines that the search has found, in all categories.
        selection.retain_matching(&mut machines);
        let filters = selection.filters(&page.base, &machines);
        let category = selection.category();
        machines.retain(|machine| (category.contains)(&machine.verdict));
        selection.sort(&mut machines);

        let href = selection.href(&page.base, category.show, &selection.sort);
        let pager = TablePager::new(machines.len(), &selection.page, &href);
        let rows: Vec<MachineSummaryView> =
            machines[pager.range.clone()].iter().map(|machine| machine.facts(now)).collect();
        let has_running_backup = rows.iter().filter_map(|row| row.current.as_ref()).any(|backup| backup.is_running);
        Self {
            refresh_secs: refresh_secs(cluster.is_none() || has_running_backup, clients.len()),
            issues: cluster.map(|cluster| cluster.serious_issues(&page)).unwrap_or_default(),
            notes: cluster.map(cluster_notes).unwrap_or_default(),
            totals: snapshot_totals(clients, now),
            is_empty: clients.is_empty(),
            command: page.operator_command("token create"),
            storages: cluster.map(|cluster| StorageCards::all(cluster, now)).unwrap_or_default(),
            is_short: rows.len() == clients.len() && rows.len() <= SHORT_LIST_MAX,
            has_copies: rows.iter().any(|row| row.newest_copied.is_some()),
            page,
            selection,
            headline,
            tone,
            not_back,
            not_back_count,
            missing,
            filters,
            tags,
            rows,
            pager,
        }
    }

    fn sort_href(&self, sort: &str) -> String {
        self.selection.href(&self.page.base, &self.selection.show, sort)
    }

    fn is_sorted_by(&self, sort: &str) -> bool {
        self.selection.sort == sort
    }
}

pub(super) async fn show(
    State(fleet): SharedFleet,
    page: PageContext,
    Query(selection): Query<OverviewQuery>,
) -> Result<Response, PageError> {
    let operator = &fleet.session.operator;
    let (clients, pruning, cluster) = tokio::join!(
        with_page_timeout(operator.clients()),
        with_page_timeout(operator.pruning_status()),
        fleet.health()
    );
    match clients.map(|clients| fleet.sample_history.add_activity(clients)) {
        Ok(clients) => {
            let mut overview = OverviewPage::new(page, selection, &clients, cluster.as_deref(), fleet.now());
            // An owner may not see the pruning.
            if let (Some(cluster), Ok(pruning)) = (&cluster, &pruning) {
                overview.missing.extend(missing::find_unpruned(&overview.page, &clients, cluster, pruning));
            }
            render(&overview)
        }
        Err(error) if error.is_temporary() => Ok((error.status, render(&OutagePage { page, error })?).into_response()),
        Err(error) => Err(error),
    }
}

/// Renders the fleet page from the orchestrators' answer, for the benchmark.
pub fn fleet_html(clients: &[ClientStatus], search: &str, now: UnixMillis) -> askama::Result<String> {
    let site = SiteConfig { cluster: Some(String::new()), ..SiteConfig::default() };
    let page = PageContext::new(Arc::new(site), Arc::default(), "/fleet");
    OverviewPage::new(
        page,
        OverviewQuery { q: search.into(), ..OverviewQuery::default() },
        clients,
        Some(&ClusterHealth::default()),
        now,
    )
    .render()
}
