//! The `checks` file, which holds the machine's passed checks and the positions at which the next ones continue.
//!
//! Invariant: only the holder of the scheduler's lock writes the file. Losing it only makes checks read some data again.

use control::checks::{CheckLog, empty_scope};
use env::Env;
use protocol::{
    failure::Failure,
    ids::RepositoryId,
    replicated::{CheckScope, PassedCheck, ShareRead},
    time::UnixMillis,
    wire,
};
use repo::VerifyReport;

use crate::{Client, ConfigurationNeed, state};

/// Reads the file.
pub fn load(env: &Env) -> CheckLog {
    state::CHECKS.load(&*env.disk).unwrap_or_default()
}

pub(crate) async fn save(env: &Env, log: CheckLog) {
    if let Err(failure) = state::CHECKS.save(env, log).await {
        tracing::warn!(%failure, "cannot save the result of the check");
    }
}

/// The share of the primary's data that was read by the check that started at this time, if it has passed.
pub(crate) fn share_read(env: &Env, started: UnixMillis) -> Option<ShareRead> {
    let passed = load(env).passed_checks().into_iter().filter(|check| check.at == started);
    passed.filter_map(|check| check.scope).find(|scope| !scope.is_copy).map(|scope| scope.share())
}

impl Client {
    /// Records a passed `verify` as the machine's check, and reports it. It does nothing while an agent runs the checks.
    pub(crate) async fn record_manual_check(
        &mut self,
        repository: RepositoryId,
        report: &VerifyReport,
    ) -> Result<(), Failure> {
        let configuration = self.configure_for(ConfigurationNeed::Storage).await?;
        let storage = configuration.storage_of(&repository)?.clone();
        let primary = storage.primary();
        let scope =
            CheckScope { bytes_read: report.bytes_read, bytes_total: report.bytes, ..empty_scope(&primary, false) };

        let Some(guard) = state::SCHEDULER_LOCK.try_take(&*self.env.disk)? else { return Ok(()) };
        let mut log = load(&self.env);
        log.sync_with_storage(&storage);
        log.record_pass(primary.slot, PassedCheck { at: self.env.clock.now(), scope: Some(scope) });
        let passed_checks = log.passed_checks();
        state::CHECKS.save(&self.env, log).await?;
        drop(guard);

        // Another directory with the same keys may have made the last backup, and this one's report would hide its failure.
        let own_status = self.link.call(wire::ListClients { after: None }).await?;
        let health = own_status.items.into_iter().next().and_then(|client| client.health);
        if let Some((_, last_report)) = health.and_then(|health| health.report) {
            let report = Box::new(last_report.with_passed_checks(&passed_checks));
            return self.link.call(wire::RecordRuns { report }).await;
        }
        self.send_status_report().await
    }
}
