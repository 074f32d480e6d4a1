//! The stored state of an unfinished `recover --to`, which fixes the snapshots that every run of it reads.
//!
//! Invariant: the client's report names the recovery for as long as it is stored. That raises a health issue, and keeps
//! the snapshots from expiring.

use env::{Env, run_blocking};
use protocol::failure::Failure;

use crate::{
    Client,
    state::{RECOVERY_JOB, formats::UnfinishedRecovery},
};

impl UnfinishedRecovery {
    /// The unfinished recovery, if there is one.
    pub fn load(env: &Env) -> Option<Self> {
        RECOVERY_JOB.load(&*env.disk).flatten()
    }
}

impl Client {
    /// Stores the recovery, and reports it to the orchestrators.
    #[env::boxed]
    pub async fn save_unfinished_recovery(&self, recovery: UnfinishedRecovery) -> Result<(), Failure> {
        RECOVERY_JOB.save(&self.env, Some(recovery)).await?;
        self.send_status_report().await
    }

    /// Ends a recovery that has restored everything. Its report lets the next backup end an alarm.
    #[env::boxed]
    pub async fn finish_recovery(&self, recovery: UnfinishedRecovery) -> Result<(), Failure> {
        let restored = recovery.used.into_iter().take(protocol::limits::SHARES_MAX).collect();
        crate::state::FINISHED_RECOVERY.save(&self.env, (recovery.started, restored)).await?;
        self.end_unfinished_recovery().await
    }

    /// Ends the recovery, and reports that. It also forgets the progress in its destination.
    #[env::boxed]
    pub async fn end_unfinished_recovery(&self) -> Result<(), Failure> {
        RECOVERY_JOB.save(&self.env, None).await?;
        let disk = self.env.disk.clone();
        // A leftover only makes the next recovery keep existing files.
        let _ = run_blocking(&*self.env.blocking, move || disk.remove(crate::state::RECOVERY.name)).await;
        self.send_status_report().await
    }
}
