//! The backup that a user has asked for, on its way from the socket to the scheduler.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    None,
    Waiting,
    Running,
    /// It is running, and a user has paused since.
    Withdrawn,
}

/// A user's request for a backup. There is one at most, and a restart of the agent forgets it.
#[derive(Debug, Default)]
pub struct UserBackup {
    stage: Mutex<Stage>,
    requested: Notify,
}

impl UserBackup {
    fn stage(&self) -> MutexGuard<'_, Stage> {
        self.stage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn request(&self) {
        *self.stage() = Stage::Waiting;
        self.requested.notify_one();
    }

    pub(super) fn is_requested(&self) -> bool {
        matches!(*self.stage(), Stage::Waiting | Stage::Running)
    }

    pub(super) fn withdraw(&self) {
        let mut stage = self.stage();
        *stage = match *stage {
            Stage::None | Stage::Waiting => Stage::None,
            Stage::Running | Stage::Withdrawn => Stage::Withdrawn,
        };
    }

    /// Completes after a request.
    pub async fn requested(&self) {
        self.requested.notified().await;
    }

    /// Marks a waiting request as running. Returns whether there was one.
    pub fn begin(&self) -> bool {
        let mut stage = self.stage();
        let is_waiting = *stage == Stage::Waiting;
        if is_waiting {
            *stage = Stage::Running;
        }
        is_waiting
    }

    /// Whether the running backup is a user's, and must stop.
    pub fn is_withdrawn(&self) -> bool {
        *self.stage() == Stage::Withdrawn
    }

    /// Marks the running backup as ended. A request that has arrived meanwhile keeps waiting.
    pub fn end(&self) {
        let mut stage = self.stage();
        if *stage != Stage::Waiting {
            *stage = Stage::None;
        }
    }
}
