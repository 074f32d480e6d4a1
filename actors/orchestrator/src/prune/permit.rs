//! The permit that a run needs to purge snapshots or delete objects. Only its checks can make one.

use control::ledger::StrayCommits;
use protocol::{failure::Failure, replicated::PruneOptions};

use super::{check_may_delete, strays};
use crate::{context::Context, index::store::DomainStore};

/// Proof that the storage is fit for deletions, and has no unknown commit that an admin has not given up.
pub struct DeletionPermit {
    strays: StrayCommits,
}

impl DeletionPermit {
    /// Checks the storage. Each half of a run needs a permit of its own, because a day may pass between them.
    pub async fn obtain(context: &Context, store: &DomainStore, options: PruneOptions) -> Result<Self, Failure> {
        check_may_delete(context, &store.repository, options).await?;
        let strays = strays::find(context, store).await?;
        strays::check_known(context, &strays, options)?;
        Ok(Self { strays })
    }

    /// The stray commits, which the run gives up.
    pub fn strays(&self) -> &StrayCommits {
        &self.strays
    }
}
