//! Follows the configuration while a backup runs. A new bandwidth limit applies in place. A moved storage, new keys and
//! a policy that selects other files make the backup start again, and the journal keeps its uploads.

use std::time::Duration;

use protocol::{failure::Code, ids::Hash, wire};

use super::{LEASE_CHECK_INTERVAL, LeasedBackup, policy_change::PolicyChange};
use crate::{ClientConfiguration, ConfigurationNeed, WATCH_TIMEOUT};

/// The delay before each request for a new policy. A short backup makes none.
const WATCH_DELAY: Duration = Duration::from_secs(3);

impl LeasedBackup<'_> {
    /// Applies new bandwidth limits, and returns once the policy selects other files.
    pub(super) async fn until_policy_changes_files(&self) {
        let request = &self.request;
        let original = self.configuration.policy.layers_for_run(&request.job, &request.overrides);
        let mut policy_number = self.configuration.policy.index_number;
        let mut seen_edition = self.client.seen_edition;
        loop {
            self.client.env.clock.sleep(WATCH_DELAY).await;
            let Some(current) = self.next_configuration(&mut seen_edition).await else { continue };
            // An orchestrator that lags must not bring an earlier policy back.
            if current.policy.index_number <= policy_number {
                continue;
            }
            policy_number = current.policy.index_number;

            let layers = current.policy.layers_for_run(&request.job, &request.overrides);
            self.throttle.set_limits(&layers.resolve().values());
            if PolicyChange::between(&original, &layers, request).is_some() {
                return;
            }
        }
    }

    /// Long-polls for a configuration whose hash differs from `seen_edition`, and updates it. Returns `None` if none
    /// arrives. If the orchestrator refuses the poll, it returns the current configuration after a delay.
    async fn next_configuration(&self, seen_edition: &mut Hash) -> Option<ClientConfiguration> {
        let known_edition = *seen_edition;
        let watch = self
            .client
            .link
            .attempt_once(|peer| async move { peer.call(wire::Watch { seen: known_edition }, WATCH_TIMEOUT).await });
        match watch.await {
            Ok(records) => {
                let (current, edition) = self.client.verify_configuration(records?, ConfigurationNeed::Policy).ok()?;
                *seen_edition = edition;
                Some(current)
            }
            Err(failure) if failure.code == Code::Retry => None,
            // Asking again at once would only get the same refusal.
            Err(_) => {
                self.client.env.clock.sleep(LEASE_CHECK_INTERVAL).await;
                self.current_configuration().await
            }
        }
    }

    /// Returns once the backup is stalled and the storage has moved.
    pub async fn until_storage_moved(&self) {
        loop {
            self.client.env.clock.sleep(LEASE_CHECK_INTERVAL).await;
            let is_waiting = self.progress.wait_reason().is_some();
            if is_waiting
                && let Some(current) = self.current_configuration().await
                && current.storage != self.configuration.storage
            {
                return;
            }
        }
    }

    /// Whether the storage record or the index key has changed since the start. False if no orchestrator answers.
    pub async fn has_new_storage_or_keys(&self) -> bool {
        let before = &self.configuration;
        let Some(current) = self.current_configuration().await else { return false };
        current.storage != before.storage || current.domain.index != before.domain.index
    }

    async fn current_configuration(&self) -> Option<ClientConfiguration> {
        let signed = self.client.link.call(wire::Configure {}).await.ok()?;
        self.client.verify_configuration(signed, ConfigurationNeed::Policy).ok().map(|(current, _)| current)
    }
}
