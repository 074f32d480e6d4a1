//! Runs `status --notify` for each user who is at a Windows machine.
//!
//! The service does this and not a scheduled task, because a task would open a console window every time.

use std::{convert::Infallible, path::Path, time::Duration};

use env::Clock as _;
use node_host::SystemClock;
use node_sys::windows::sessions;

/// The time in which an agent that has just started can catch up, before the first check.
const FIRST_DELAY: Duration = Duration::from_secs(10 * 60);
const INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Starts the checks every hour. Each one decides for itself whether to notify its user.
pub(super) async fn run(program: &Path) -> Infallible {
    let clock = SystemClock::new();
    clock.sleep(FIRST_DELAY).await;
    loop {
        let start = |session| sessions::start_in(session, program, "status --notify");
        // One session's failure must not cost the others their notification.
        let results = sessions::active().map(|active| active.into_iter().map(start).collect::<Vec<_>>());
        if let Err(error) = results.and_then(|results| results.into_iter().collect::<Result<(), _>>()) {
            tracing::warn!("cannot check whether a user must be notified of late backups: {error}");
        }
        clock.sleep(INTERVAL).await;
    }
}
