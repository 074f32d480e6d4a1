//! Notices changes of the configuration that make a backup start again: a moved storage, new keys, and a policy that
//! selects other files than those for which the backup is waiting for space.
//!
//! An admin frees space by excluding files. A backup that kept its old rules would fill the storage with them again.

use control::policy::Layers;
use protocol::{replicated::Cause, wire};

use super::{Backup, LEASE_CHECK_INTERVAL};
use crate::{
    Configuration, Need,
    policy::{self, Followed},
};

impl Backup<'_> {
    /// Returns once the backup has waited for space, and the sources or exclusions differ from those of `before`.
    pub(super) async fn until_policy_changed(&self, before: &Followed) {
        let mut was_waiting = false;
        loop {
            self.client.env.clock.sleep(LEASE_CHECK_INTERVAL).await;
            let is_waiting = self.progress.waiting().is_some() && self.progress.wait_cause() == Cause::STORAGE_FULL;
            // The policy may have changed, and the space may have been freed, within one interval.
            if (is_waiting || was_waiting)
                && let Some(current) = self.current_configuration().await
            {
                let of_run = |policy: &Followed| policy.of_run(&self.request.job, &self.request.overrides);
                if !select_same_files(&of_run(before), &of_run(&current.followed)) {
                    return;
                }
            }
            was_waiting = is_waiting;
        }
    }

    /// Returns once the backup is stalled and the storage has moved.
    pub async fn until_storage_moved(&self) {
        loop {
            self.client.env.clock.sleep(LEASE_CHECK_INTERVAL).await;
            if self.progress.waiting().is_some()
                && self
                    .current_configuration()
                    .await
                    .is_some_and(|current| current.storage != self.configuration.storage)
            {
                return;
            }
        }
    }

    /// Whether the storage record or the index key has changed since the start. False if no orchestrator answers.
    pub async fn has_new_storage_or_keys(&self) -> bool {
        let before = &self.configuration;
        self.current_configuration()
            .await
            .is_some_and(|current| current.storage != before.storage || current.domain.index != before.domain.index)
    }

    async fn current_configuration(&self) -> Option<Configuration> {
        let signed = self.client.link.call(wire::Configure {}).await.ok()?;
        self.client.read_answer(signed, Need::Policy).ok().map(|(current, _)| current)
    }
}

fn select_same_files(one: &Layers, other: &Layers) -> bool {
    let sources = |layers: &Layers| layers.resolve().values().sources;
    let rules = |layers: &Layers| policy::path_rules(layers, |resolved| resolved);
    sources(one) == sources(other) && rules(one) == rules(other)
}
