//! Reports a cluster that has gone back in time: a server with older records than this machine has seen, and the
//! settings that the machine has lost since. `control::policy::lost` compares the policies.
//!
//! Invariant: a report only raises a health issue of this machine, so a false one stops no other machine's backups.

use std::time::Duration;

use actors_net::{ClusterLink, KeepAlivePace, QuicEndpoint, TrustAnchors, link::ReconnectAdvice, wildcard_address_for};
use control::policy::lost::{FollowedPolicy, PolicyPosition};
use env::Env;
use protocol::{failure::Failure, wire};

use super::status_report;
use crate::{Client, REMEDY, configuration::FETCH_TIMEOUT, policy::SignedPolicy, state};

/// The least time between two reports of an outdated server. A backup that waits asks it again and again.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

pub(super) fn load(env: &Env) -> FollowedPolicy {
    state::FOLLOWED_POLICY.load(&*env.disk).unwrap_or_default()
}

/// Describes the lost settings for a person, if there are any.
pub(crate) fn describe(env: &Env) -> Option<String> {
    let commands = load(env).restoring_commands();
    if commands.is_empty() {
        return None;
    }
    Some(format!(
        "This machine backs up less since the server went back to older policies. An admin brings the lost settings \
         back with `{}`.",
        commands.join("`, `")
    ))
}

/// Changes the file. A failure is only logged, because a full disk must not fail a restore.
async fn change(env: &Env, change: impl FnOnce(&mut FollowedPolicy)) {
    if let Err(failure) = state::FOLLOWED_POLICY.change(env, change).await {
        tracing::debug!(%failure, "cannot save the last policy");
    }
}

impl Client {
    /// Records a policy that this machine has accepted.
    #[env::boxed]
    pub(crate) async fn record_followed_policy(&self, policy: &SignedPolicy) {
        let position = PolicyPosition { keyset: policy.keyset_number, revision: policy.index_number };
        change(&self.env, |followed| followed.follow(self.enrollment.client, position, &policy.layers)).await;
    }

    /// Tells an only orchestrator that this machine has refused its records as outdated. One of several may just lag.
    #[env::boxed]
    pub(crate) async fn report_outdated_server(&mut self) {
        let now = self.env.clock.monotonic();
        if self.outdated_server_reported_at.is_some_and(|at| now < at + REPORT_INTERVAL) {
            return;
        }
        self.outdated_server_reported_at = Some(now);
        if let Err(failure) = self.send_to_outdated_server().await {
            tracing::debug!(%failure, "cannot report that the orchestrator is out of date");
        }
    }

    /// The ordinary link refuses an older keyset. This one accepts it, and carries nothing but the report.
    async fn send_to_outdated_server(&self) -> Result<(), Failure> {
        let env = &self.env;
        let trust = TrustAnchors { keyset_floor: 0, ..self.link.trust() };
        if trust.addresses.len() != 1 {
            return Ok(());
        }
        let endpoint =
            QuicEndpoint::bind(env, &self.profile.identity(), wildcard_address_for(&trust.addresses), false)?;
        let advice = ReconnectAdvice { read_saved_trust: |_| None, ..REMEDY };
        let link = &ClusterLink::new(env, endpoint, trust, KeepAlivePace::Busy, advice);
        let sent = link.attempt_once(|peer| async move {
            if link.roster().len() != 1 {
                return Ok(());
            }
            change(env, |followed| followed.is_ahead_of_server = true).await;
            let mut report = Box::new(status_report(env, self.policy.as_deref()));
            report.is_ahead_of_server = true;
            peer.call(wire::RecordRuns { report }, FETCH_TIMEOUT).await
        });
        let sent = sent.await;
        link.close().await;
        sent
    }
}
