//! The backup that a user has asked for, on its way from the socket to the scheduler.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum UserBackupStage {
    #[default]
    Idle,
    Waiting,
    Running,
    /// It is running, and a user has paused since.
    Withdrawn,
}

/// A user's request for a backup. There is one at most, and a restart of the agent forgets it.
#[derive(Debug, Default)]
pub struct UserBackupRequest {
    stage: Mutex<UserBackupStage>,
    requested: Notify,
}

impl UserBackupRequest {
    fn stage(&self) -> MutexGuard<'_, UserBackupStage> {
        self.stage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn request(&self) {
        *self.stage() = UserBackupStage::Waiting;
        self.requested.notify_one();
    }

    pub(super) fn is_requested(&self) -> bool {
        matches!(*self.stage(), UserBackupStage::Waiting | UserBackupStage::Running)
    }

    pub(super) fn withdraw(&self) {
        let mut stage = self.stage();
        *stage = match *stage {
            UserBackupStage::Idle | UserBackupStage::Waiting => UserBackupStage::Idle,
            UserBackupStage::Running | UserBackupStage::Withdrawn => UserBackupStage::Withdrawn,
        };
    }

    /// Completes after a request.
    pub async fn until_requested(&self) {
        self.requested.notified().await;
    }

    /// Marks a waiting request as running. Returns whether there was one.
    pub fn start_if_waiting(&self) -> bool {
        let mut stage = self.stage();
        let is_waiting = *stage == UserBackupStage::Waiting;
        if is_waiting {
            *stage = UserBackupStage::Running;
        }
        is_waiting
    }

    /// Whether the running backup is a user's, and must stop.
    pub fn is_withdrawn(&self) -> bool {
        *self.stage() == UserBackupStage::Withdrawn
    }

    /// Marks the running backup as ended. A request that has arrived meanwhile keeps waiting.
    pub fn mark_ended(&self) {
        let mut stage = self.stage();
        if *stage != UserBackupStage::Waiting {
            *stage = UserBackupStage::Idle;
        }
    }
}
