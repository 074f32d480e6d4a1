//! The waits of a rewrite. It says what it waits for, and does not wait long for space.

use std::{convert::Infallible, sync::Arc, time::Duration};

use protocol::failure::Failure;
use repo::{CancellationToken, RepoError, RunProgress};

use crate::{Client, backup::readiness::give_up_on_space};

/// The interval at which the reason for a wait is read. A shorter wait is not worth a message.
const LOG_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct RewriteWaits<'a> {
    client: &'a Client,
    /// The time to wait for an unreachable storage or cluster.
    pub timeout: Duration,
    /// Receives the reason of each wait.
    pub progress: Arc<RunProgress>,
}

impl<'a> RewriteWaits<'a> {
    pub fn new(client: &'a Client, timeout: Duration) -> Self {
        Self { client, timeout, progress: Arc::default() }
    }

    /// Repeats a call until an orchestrator answers or the timeout expires.
    pub async fn retry<T, A>(&self, call: impl Fn() -> A) -> Result<T, RepoError>
    where
        A: Future<Output = Result<T, Failure>>,
    {
        self.client.retry_until_timeout(self.timeout, &self.progress, &CancellationToken::new(), call).await
    }

    /// Awaits the work, and logs the start of each wait.
    pub async fn log_during<T>(&self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            done = work => done,
            never = self.log_waits() => match never {},
        }
    }

    async fn log_waits(&self) -> Infallible {
        let mut was_waiting = false;
        loop {
            self.client.env.clock.sleep(LOG_INTERVAL).await;
            let reason = self.progress.wait_reason();
            if !was_waiting && let Some(reason) = &reason {
                tracing::warn!("the rewrite is waiting: {reason}");
            }
            was_waiting = reason.is_some();
        }
    }

    /// Awaits the work under a lease, unless the storage stays full. The lease would delay the prune that frees space.
    pub async fn unless_full<T>(&self, work: impl Future<Output = Result<T, RepoError>>) -> Result<T, RepoError> {
        tokio::select! {
            biased;
            done = work => done,
            full = give_up_on_space(&*self.client.env.clock, &self.progress) => Err(RepoError::new(
                full.kind,
                "the storage is full, and a rewrite must store a little before anything can be erased: enlarge it, or \
                 run `nuthatch storage free` on the server, and then run this command again",
            )),
        }
    }
}
