//! Notices that the policy selects other files than those for which a backup is waiting for space.
//!
//! An admin frees space by excluding files. A backup that kept its old rules would fill the storage with them again.

use control::policy::Layers;
use protocol::replicated::Cause;

use super::{LEASE_CHECK_INTERVAL, Run};
use crate::policy::{self, Followed};

impl Run<'_> {
    /// Returns once the backup has waited for space, and the sources or exclusions differ from those of `before`.
    pub(super) async fn until_outdated(&self, before: &Followed) {
        let mut was_waiting = false;
        loop {
            self.client.env.clock.sleep(LEASE_CHECK_INTERVAL).await;
            let is_waiting = self.progress.waiting().is_some() && self.progress.wait_cause() == Cause::STORAGE_FULL;
            // The policy may have changed, and the space may have been freed, within one interval.
            if (is_waiting || was_waiting)
                && let Some(now) = self.news().await
            {
                let overrides = &self.request.overrides;
                if !select_same_files(&before.with(overrides), &now.followed.with(overrides)) {
                    return;
                }
            }
            was_waiting = is_waiting;
        }
    }
}

fn select_same_files(one: &Layers, other: &Layers) -> bool {
    let sources = |layers: &Layers| layers.resolve().values().sources;
    let rules = |layers: &Layers| policy::path_rules(layers, |resolved| resolved);
    sources(one) == sources(other) && rules(one) == rules(other)
}
