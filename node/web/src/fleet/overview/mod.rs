//! The fleet page: a headline, and a table of machines that the server searches, filters, sorts and pages.
//!
//! `missing` lists the safeguards that the cluster still lacks.

mod missing;

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use askama::Template;
use axum::{
    extract::{Query, State},
    response::{IntoResponse as _, Response},
};
use control::health::verdict::{FleetCoverage, HealthGrade, LastGoodBackup, MachineVerdict};
use node_host::human;
use protocol::{replicated::IssueKind, time::UnixMillis, wire::ClientStatus};
use serde::Deserialize;

use self::missing::SafeguardRow;
use super::{
    SharedFleet,
    cluster::health::{self, ClusterHealth},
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
                machines.sort_by_cached_key(|machine| Reverse(machine.client.activity().map(|activity| activity.bytes)))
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
        let coverage = FleetCoverage::count(machines.iter().map(|machine| machine.verdict.clone()));
        let (headline, tone) = fleet_headline(coverage, cluster_issues);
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
        let storages = cluster.map(|cluster| cluster.storages.as_slice()).unwrap_or_default();
        Self {
            refresh_secs: refresh_secs(cluster.is_none() || has_running_backup, clients.len()),
            issues: cluster_issues.map(health::serious_issues).unwrap_or_default(),
            notes: cluster.map(cluster_notes).unwrap_or_default(),
            totals: snapshot_totals(clients, now),
            is_empty: clients.is_empty(),
            command: page.operator_command("token create"),
            storages: storages.iter().map(|storage| StorageCards::new(storage, now)).collect(),
            is_short: rows.len() == clients.len() && rows.len() <= SHORT_LIST_MAX,
            has_copies: rows.iter().any(|row| row.newest_copied.is_some()),
            page,
            selection,
            headline,
            tone,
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
    let (clients, cluster) = tokio::join!(with_page_timeout(fleet.session.operator.clients()), fleet.health());
    match clients.map(|clients| fleet.sample_history.add_activity(clients)) {
        Ok(clients) => render(&OverviewPage::new(page, selection, &clients, cluster.as_deref(), fleet.now())),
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

#[cfg(test)]
mod tests {
    use control::cluster_health::ClusterIssue;
    use protocol::{
        format::kit::KitKeys,
        ids::{ClientId, DomainId, EncryptionKey, PublicKey, RepositoryId, TokenId},
        replicated::{ClientKeys, Enrollment, HealthIssue, PassedCheck, Severity},
        wire::{Health, StorageHealth},
    };

    use super::*;

    const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

    fn client(name: &str, newest: Option<UnixMillis>, issue: Option<(&str, Severity)>) -> ClientStatus {
        let key = PublicKey([1; 32]);
        let sealing = EncryptionKey([2; 32]);
        let enrollment = Enrollment {
            client: ClientId([name.as_bytes()[0]; ClientId::LEN]),
            keys: ClientKeys { tls: key, commit: key, sealing },
            kit: KitKeys { opening: sealing, signing: key },
            certificate_number: 1,
            name: name.into(),
            token: TokenId([3; TokenId::LEN]),
            domain: DomainId([4; DomainId::LEN]),
            tags: Vec::new(),
            at: NOW,
            former: None,
            more: Default::default(),
        };

        let mut status = ClientStatus {
            enrollment,
            revoked: false,
            connected: false,
            snapshots: 0,
            newest,
            lease: None,
            machines: Vec::new(),
            more: Default::default(),
        };
        let issue = issue.map(|(kind, severity)| HealthIssue {
            kind: kind.into(),
            severity,
            text: String::new(),
            advice: String::new(),
        });
        let health = Health { newest, issues: Vec::from_iter(issue), ..Health::default() };
        status.more.set(ClientStatus::HEALTH, &health);
        status
    }

    fn overview(clients: &[ClientStatus], cluster: Option<&ClusterHealth>) -> OverviewPage {
        OverviewPage::new(
            PageContext::new(Arc::default(), Arc::default(), "/fleet"),
            OverviewQuery::default(),
            clients,
            cluster,
            NOW,
        )
    }

    #[test]
    fn every_kind_of_issue_is_shown_and_a_critical_one_is_never_green() {
        let good = [client("a", Some(NOW), None)];
        assert_eq!(overview(&good, None).tone, "neutral");
        for kind in IssueKind::ALL {
            for severity in [Severity::Info, Severity::Warning, Severity::Critical] {
                let issue =
                    HealthIssue { kind: kind.clone(), severity, text: "The cause.".into(), advice: "The cure.".into() };
                let cluster = ClusterHealth {
                    cluster_issues: [ClusterIssue::of("", issue)].into_iter().collect(),
                    ..ClusterHealth::default()
                };
                let page = overview(&good, Some(&cluster));
                let html = page.render().unwrap();
                assert!(html.contains("The cause.") && html.contains("The cure."), "{kind}");
                assert!(severity != Severity::Critical || page.tone == "critical", "{kind}");
            }
            let failing = [client("a", Some(NOW), Some((kind.name(), Severity::Critical)))];
            let page = overview(&failing, Some(&ClusterHealth::default()));
            let word = if kind == IssueKind::NoKit { "no recovery kit" } else { kind.name() };
            let badge = format!("badge critical\">{}<", crate::fleet::widgets::to_label(word));
            assert!(page.tone == "critical" && page.render().unwrap().contains(&badge), "{kind}");
        }
    }

    #[test]
    fn the_headline_accounts_for_every_machine() {
        let sentence = |clients: &[&ClientStatus]| {
            let page = overview(&Vec::from_iter(clients.iter().copied().cloned()), Some(&ClusterHealth::default()));
            (page.headline, page.tone)
        };
        let good = client("a", Some(NOW), None);
        let new = client("b", None, None);
        let late = client("c", Some(NOW), Some(("late", Severity::Critical)));
        let warned = client("d", Some(NOW), Some(("no_kit", Severity::Warning)));
        assert_eq!(sentence(&[&good, &good]), ("Both machines are protected".into(), "good"));
        assert_eq!(sentence(&[&good, &warned]), ("Both machines are protected; 1 has a warning".into(), "warning"));
        assert_eq!(
            sentence(&[&good, &warned, &late, &late, &new]),
            ("2 of 5 machines are protected; 2 are late; 1 has no backup yet".into(), "critical")
        );
    }

    #[test]
    fn the_page_lists_once_what_is_missing_until_it_is_there() {
        let storage = StorageHealth {
            repository: RepositoryId([1; RepositoryId::LEN]),
            name: "main".into(),
            stored: 0,
            space: None,
            is_full: false,
            copies: Vec::new(),
            issues: Vec::new(),
            more: Default::default(),
        };
        let mut cluster =
            ClusterHealth { storages: vec![storage], has_alert_target: Some(false), ..ClusterHealth::default() };
        let fresh = ["<b>", "b", "c", "d", "e"].map(|name| client(name, Some(NOW), Some(("no_kit", Severity::Info))));
        let html = overview(&fresh, Some(&cluster)).render().unwrap();
        let names = ["Still missing", "a second copy", "a saved recovery kit", "an alert target", "a passed check"];
        let names = names.map(|name| format!(">{name}<"));
        assert!(names.iter().all(|name| html.matches(name).count() == 1), "{html}");
        assert!(names.map(|name| html.find(&name)).is_sorted() && html.matches("Add a copy").count() == 1, "{html}");
        assert!(html.contains("href=\"/alerts/targets\"") && html.contains("href=\"/storage/copy?storage="), "{html}");
        assert!(html.contains("nuthatch order verify client:b") && !html.contains("value=\"verify\""), "{html}");
        assert!(html.contains("b, c and 2 others") && !html.contains("<b>"), "{html}");

        cluster.storages[0].copies.push(("usb".into(), Some(NOW)));
        cluster.has_alert_target = Some(true);
        let mut ready = client("a", Some(NOW), None);
        ready.set_passed_checks(&[PassedCheck { at: NOW, scope: None }]);
        assert!(!overview(&[ready], Some(&cluster)).render().unwrap().contains("Still missing"));
    }

    #[test]
    fn a_large_fleet_is_paged_with_problems_first_and_searched_as_a_whole() {
        let mut clients: Vec<_> =
            (0..500).map(|number| client(&format!("host-{number:03}"), Some(NOW), None)).collect();
        clients.push(client("zulu<b>", Some(NOW), Some(("late", Severity::Critical))));
        let html = fleet_html(&clients, "", NOW).unwrap();
        let (_, table) = html.split_once("<tbody>").unwrap();
        assert!(table.find("zulu").unwrap() < table.find("host-000").unwrap());
        assert!(html.contains("1–50 of 501") && !html.contains("host-049") && !html.contains("zulu<b>"));
        let found = fleet_html(&clients, "HOST 499", NOW).unwrap();
        assert!(found.contains("host-499") && found.contains("1–1 of 1"));
    }
}
