//! Lets a mark or a rescue read the packs of a domain, and records the damage that it meets.

use std::ops::Range;

use bytes::Bytes;
use protocol::{failure::Failure, names::ObjectName, replicated::Suspect};

use super::store::{DomainStore, with_retries};
use crate::mark::PackSource;

#[env::boxed]
impl PackSource for DomainStore {
    async fn read_range(&self, pack: ObjectName, range: Range<u64>) -> Result<Option<Bytes>, Failure> {
        with_retries(&self.env, || self.read_range_or_scrub(self.pack_key(pack), range.clone())).await
    }

    async fn report_corrupt(&self, pack: ObjectName) {
        let key = self.pack_key(pack);
        if self.suspect_since(&key).is_some() {
            return;
        }
        // A pack that has vanished may have been pruned. The comparison with the index decides about those.
        if let Ok(Some((suspect, _))) = self.confirm_damage(key).await
            && !suspect.is_missing
        {
            self.try_mark_suspect(suspect).await;
        }
    }
}

impl DomainStore {
    /// Makes an object suspect, so that the leader repairs it from a copy. The mark goes on even if that fails.
    pub async fn try_mark_suspect(&self, suspect: Suspect) {
        if let Err(failure) = self.mark_suspect(&[suspect]).await {
            tracing::warn!(%failure, key = %suspect.key, "cannot record damage");
        }
    }
}
