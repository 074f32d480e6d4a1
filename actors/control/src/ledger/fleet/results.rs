//! The lasting results of a client's checks and orders.
//!
//! A report holds only a client's recent results, and a replaced machine starts without any.
//!
//! Invariant: the first answer to an order stays for as long as the order is listed. Like reports, results are not
//! part of a rebuild: orders end with it, and clients report their checks again.

use std::collections::BTreeMap;

use protocol::{
    ids::{ClientId, OrderId},
    replicated::{ClientReport, OrderAnswer, PassedCheck, Run},
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use crate::ledger::Ledger;

/// The results of one client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct ClientResults {
    /// The last passed check of each location, newest first.
    passed_checks: Vec<PassedCheck>,
    /// The answers to the orders that the ledger has.
    order_answers: BTreeMap<OrderId, Run>,
}

impl Ledger {
    /// Keeps the results in a report. It must be called before the report replaces the previous one.
    pub(super) fn store_results(&mut self, client: &ClientId, report: &ClientReport) {
        if !self.rules().keeps_results {
            return;
        }
        let Some(client_state) = self.clients.get(client) else { return };
        let previous = client_state.last_report.as_ref().map(|reported| &reported.report);
        let mut results = client_state.results.clone();

        // The previous report may be from before the ledger kept results.
        results.passed_checks = self.passed_checks(client);
        let checks = report.passed_checks();
        let is_new = previous.is_none_or(|previous| previous.passed_checks() != checks);
        if is_new && !checks.is_empty() {
            results.passed_checks = clamp_check_times(checks, self.cluster_clock.wall_time());
        }

        for answer in previous.into_iter().chain([report]).flat_map(|report| &report.answers) {
            results.order_answers.entry(answer.order).or_insert(answer.run);
        }
        results.order_answers.retain(|order, _| self.fleet.orders.contains_key(order));

        if let Ok(client_state) = self.enrolled_client_mut(client) {
            client_state.results = results;
        }
    }

    /// A client's last passed check of each location, newest first. If the ledger has kept none, as below cluster
    /// version 9, they are taken from the client's last report.
    pub fn passed_checks(&self, client: &ClientId) -> Vec<PassedCheck> {
        let Some(client_state) = self.clients.get(client) else { return Vec::new() };
        match &client_state.last_report {
            Some(reported) if client_state.results.passed_checks.is_empty() => {
                clamp_check_times(reported.report.passed_checks(), self.corrected_time(reported.received_at))
            }
            _ => client_state.results.passed_checks.clone(),
        }
    }

    /// A client's last passed check.
    pub fn last_passed_check(&self, client: &ClientId) -> Option<PassedCheck> {
        self.passed_checks(client).into_iter().next()
    }

    /// The time at which a client's first complete snapshot was committed, from which it has something to check.
    pub fn first_committed_at(&self, client: &ClientId) -> Option<UnixMillis> {
        let firsts =
            self.chains(client).filter_map(|chain| chain.snapshots.values().find(|snapshot| snapshot.commit.complete));
        firsts.map(|snapshot| self.corrected_time(snapshot.at)).min()
    }

    /// A client's answer to an order. It has its details only while the client still reports them.
    pub fn order_answer(&self, client: &ClientId, order: &OrderId) -> Option<OrderAnswer> {
        let client_state = self.clients.get(client)?;
        let mut reported = client_state.last_report.iter().flat_map(|reported| &reported.report.answers);
        let reported = reported.find(|answer| answer.order == *order);
        let run = client_state.results.order_answers.get(order).copied().or(reported.map(|answer| answer.run))?;
        let details = reported.filter(|answer| answer.run == run).and_then(|answer| answer.details.clone());
        Some(OrderAnswer { order: *order, run, details })
    }
}

/// Limits the times of checks, so that a client whose clock is ahead does not count as checked for ever.
fn clamp_check_times(mut checks: Vec<PassedCheck>, limit: UnixMillis) -> Vec<PassedCheck> {
    for check in checks.iter_mut() {
        check.at = check.at.min(limit);
    }
    checks
}
