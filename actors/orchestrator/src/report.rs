//! Gathers the report about a period, for `GetReport` and for the weekly message.

use std::collections::BTreeMap;

use control::report::{self, ReportCollector};
use protocol::{
    failure::Failure,
    replicated::Condition,
    wire::{FleetReport, GetReport, StorageHealth, StorageReport},
};

use crate::{context::Context, health};

/// One page of a report.
pub async fn page(context: &Context, call: &GetReport) -> Result<FleetReport, Failure> {
    let period = call.period;
    if period.from >= period.until {
        return Err(Failure::invalid("the period of a report must end after it starts"));
    }
    context.log.catch_up().await?;
    let is_first = call.after.is_none();
    let storages = if is_first { health::storages::describe(context) } else { Vec::new() };
    let issues = if is_first { cluster_issues(context) } else { Vec::new() };
    let judge = health::judge_with_copies(context);
    let now = context.now();

    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let storage = |health: StorageHealth| StorageReport {
        growth: report::storage_growth(&ledger, &health.repository, period, now),
        health,
        more: Default::default(),
    };
    Ok(FleetReport {
        cluster: records.keyset().map(|(_, keyset)| keyset.name.clone()).unwrap_or_default(),
        period,
        at: now,
        machines: ReportCollector::new(&records, &ledger, judge, period, now).page(call.after),
        storages: storages.into_iter().map(storage).collect(),
        issues,
        more: Default::default(),
    })
}

/// The cluster's issues that have lasted long enough for an alert.
fn cluster_issues(context: &Context) -> Vec<Condition> {
    let open: BTreeMap<_, _> = {
        let ledger = context.log.ledger().read();
        let open =
            ledger.alerts_after(None).filter(|(_, alert)| alert.condition.client.is_none() && alert.over.is_none());
        open.map(|(key, alert)| (*key, alert.condition.clone())).collect()
    };
    context.health.issues.read().conditions_to_alert(&open, context.env.clock.monotonic())
}
