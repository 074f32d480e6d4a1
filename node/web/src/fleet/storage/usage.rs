//! The space that each machine uses, and its recent growth.

use std::{cmp::Reverse, collections::BTreeMap};

use askama::Template;
use node_host::human;
use protocol::{
    ids::{ClientId, RepositoryId},
    replicated::IssueKind,
    time::UnixMillis,
    wire::ReportPeriod,
};

use crate::{
    error::PageError,
    fleet::{
        FleetState,
        widgets::{TablePager, safe_text},
        with_page_timeout,
    },
    page::PageContext,
};

/// The period over which growth is summed.
const GROWTH_DAYS: u64 = 7;
/// The most paused machines that are named.
const PAUSED_MAX: usize = 3;

#[derive(Default)]
struct MachineUsage {
    name: String,
    bytes: u64,
    /// The part of `bytes` that other machines need too.
    shared: u64,
    added: u64,
    quota: Option<u64>,
    /// Whether it is paused. Nobody knows what a backup had uploaded when a pause stopped it.
    is_paused: bool,
}

pub(super) struct MachineUsageRow {
    pub(super) id: String,
    pub(super) name: String,
    size: String,
    shared: String,
    pub(super) added: String,
    quota: Option<String>,
    /// The lengths of the bar's two parts, in percent of the longest bar.
    own_width: String,
    total_width: String,
}

#[derive(Template)]
#[template(path = "fleet/usage.html")]
pub(super) struct UsageByMachine {
    base: String,
    rows: Vec<MachineUsageRow>,
    pager: TablePager,
    /// The machine that has added the most, if any has added something and no paused one may have added more.
    pub(super) fastest_growing: Option<MachineUsageRow>,
    /// The first paused machines.
    pub(super) paused: Vec<MachineUsageRow>,
}

impl MachineUsageRow {
    fn new((client, usage): &(ClientId, MachineUsage), largest: u64) -> Self {
        let width = |bytes: u64| format!("{:.1}", bytes as f64 * 100.0 / largest.max(1) as f64);
        Self {
            id: client.to_string(),
            name: safe_text(&usage.name),
            size: human::bytes(usage.bytes),
            shared: human::bytes(usage.shared),
            added: human::bytes(usage.added),
            quota: usage.quota.map(human::bytes),
            own_width: width(usage.bytes.saturating_sub(usage.shared)),
            total_width: width(usage.bytes),
        }
    }
}

/// Joins the last measurement with the report about the last days. The report does not separate the storages, so
/// its sizes replace the measured ones only for the only storage.
async fn fetch_usage(
    fleet: &FleetState,
    repository: RepositoryId,
    is_only_storage: bool,
) -> Result<BTreeMap<ClientId, MachineUsage>, PageError> {
    let operator = &fleet.session.operator;
    let mut machines = BTreeMap::new();
    for measured in with_page_timeout(operator.usage(repository)).await? {
        let shared = measured.usage.shared;
        let bytes = measured.usage.own.saturating_add(shared);
        let usage =
            MachineUsage { name: measured.name, bytes, shared, quota: measured.quota, ..MachineUsage::default() };
        machines.insert(measured.client, usage);
    }

    let until = fleet.now().plus_secs(1);
    let from = UnixMillis(until.0.saturating_sub(GROWTH_DAYS * 86_400_000));
    for reported in with_page_timeout(operator.report(ReportPeriod { from, until })).await?.machines.items {
        // A backup that fills the disk never finishes, so its uploads count too.
        let health = reported.health.unwrap_or_default();
        let running = health.running;
        let is_paused = !health.is_locked_out && health.issues.iter().any(|issue| issue.kind == IssueKind::Paused);
        let added = reported.bytes_added.max(running.map_or(0, |backup| backup.uploaded));
        if is_only_storage && (reported.bytes > 0 || added > 0 || is_paused) {
            let usage = machines.entry(reported.client).or_default();
            usage.name = reported.name;
            usage.bytes = reported.bytes;
        }
        machines.entry(reported.client).and_modify(|usage| {
            usage.added = added;
            usage.is_paused = is_paused;
        });
    }
    Ok(machines)
}

impl UsageByMachine {
    /// `requested_page` and `href` are as for a `TablePager`.
    pub(super) async fn fetch(
        fleet: &FleetState,
        page: &PageContext,
        repository: RepositoryId,
        is_only_storage: bool,
        (requested_page, href): (&str, &str),
    ) -> Result<Self, PageError> {
        let mut machines = Vec::from_iter(fetch_usage(fleet, repository, is_only_storage).await?);
        machines.sort_by_key(|(_, usage)| Reverse(usage.bytes));
        let largest = machines.first().map_or(0, |(_, usage)| usage.bytes);
        let pager = TablePager::new(machines.len(), requested_page, href);
        let paused = machines.iter().filter(|(_, usage)| usage.is_paused);
        let growing = machines.iter().filter(|(_, usage)| usage.added > 0).max_by_key(|(_, usage)| usage.added);
        let growing = growing.filter(|(fastest, _)| paused.clone().all(|(client, _)| client == fastest));
        let row = |machine| MachineUsageRow::new(machine, largest);
        Ok(Self {
            base: page.base.clone(),
            rows: machines[pager.range.clone()].iter().map(row).collect(),
            fastest_growing: growing.map(row),
            paused: paused.take(PAUSED_MAX).map(row).collect(),
            pager,
        })
    }
}
