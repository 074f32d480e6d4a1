//! The status report, which tells the orchestrators about this machine's runs in codes and counts.

use actors_net::AGENT;
use control::run_history;
use env::Env;
use protocol::{
    failure::Failure,
    replicated::{Cause, ClientReport, GuestBoot},
    wire,
};

use super::{JobLog, RunLog, check_log, cloud_only, history, load_upgrades, lost_policy, torn_files, user_pause};
use crate::{
    Client,
    policy::SignedPolicy,
    self_test,
    state::{self, formats::FoundSources},
};

/// The part of a report that the boots of guests may take. It holds 60 guests with names of 17 bytes.
const BOOTS_BYTES_MAX: usize = 2 << 10;

/// Builds the status report for the orchestrators from the run log and the current policy.
pub(crate) fn status_report(env: &Env, followed: Option<&SignedPolicy>) -> ClientReport {
    let (policy, not_understood) =
        followed.map_or((0, 0), |current| (current.index_number, current.layers.resolve().not_understood_count()));
    let log = RunLog::load(env);
    let checks = check_log::load(env);
    let last_policy = lost_policy::load(env);
    let report = ClientReport {
        agent: AGENT.into(),
        policy,
        not_understood: not_understood.try_into().unwrap_or(u32::MAX),
        next_run: log.outlook.next_run,
        waits: log.outlook.waits,
        paused: log.paused_until.max(user_pause(env)),
        backup: log.last_backup.as_ref().map(|last| last.run),
        check: log.last_check.as_ref().map(|last| last.run),
        answers: log.answers.clone(),
        failed_upgrade: load_upgrades(&*env.disk).failure().map(|(failed, _)| failed),
        // Orchestrators of 0.8.0 send no such order without it. Release 0.10.0 can delete the field.
        understands_restore_orders: true,
        system_code: env.files.system().code(),
        torn_files: torn_files::totals(env),
        route: actors_net::link::LastRoute::load(env).route(),
        cloud_only_count: cloud_only::largest_count(env),
        claimed_damaged_copy: checks.damaged_copy().map(String::from),
        lapsed_paths: cloud_only::largest_lapsed_count(env),
        jobs: JobLog::load(env).reports(env),
        running_orders: log.unanswered_orders.clone(),
        is_ahead_of_server: last_policy.is_ahead_of_server,
        policy_loss: last_policy.loss(),
        restore_order_refusal: Some(restore_order_refusal(env)),
        waiting_disks: FoundSources::load(env).undecided(followed.map(|current| &current.layers)),
        finished_recovery: state::FINISHED_RECOVERY.load(&*env.disk),
        claimed_boots: reported_boots(env),
        ..ClientReport::default()
    };
    let report = report
        .with_unfinished_recovery(state::RECOVERY_JOB.load(&*env.disk).flatten().map(|recovery| recovery.used))
        .with_passed_checks(&checks.passed_checks());
    run_history::add_to_report(report, history::records(env))
}

/// The boots that fit into a report. Failed ones come first.
fn reported_boots(env: &Env) -> Vec<GuestBoot> {
    let mut boots = state::BOOTS.load(&*env.disk).unwrap_or_default();
    boots.retain(GuestBoot::is_reportable);
    boots.sort_by_key(|boot| !boot.has_failed);
    let mut bytes_left = BOOTS_BYTES_MAX;
    let fits = |boot: &GuestBoot| {
        bytes_left = bytes_left.saturating_sub(protocol::codec::encode(boot).len());
        bytes_left > 0
    };
    boots.into_iter().take_while(fits).collect()
}

/// The reason why the agent would refuse an order to restore a path that is not granted to the page.
fn restore_order_refusal(env: &Env) -> Option<Cause> {
    if !state::HAS_RESTORE_DIR.load(&*env.disk).unwrap_or(false) {
        return Some(Cause::NO_RESTORE_DIRECTORY);
    }
    self_test::is_required(&*env.disk, &env.host.name(), env.files.system()).then_some(Cause::NOT_SELF_TESTED)
}

impl Client {
    /// Reports the run log to the orchestrators.
    #[env::boxed]
    pub async fn send_status_report(&self) -> Result<(), Failure> {
        self.link.call(wire::RecordRuns { report: Box::new(status_report(&self.env, self.policy.as_deref())) }).await
    }
}
