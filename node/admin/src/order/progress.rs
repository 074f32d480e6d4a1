//! Shows what the machines that have not answered an order are doing.

use std::{collections::BTreeMap, time::Duration};

use node_host::text::escape_controls;
use node_session::{session::OperatorSession, terminal::output::CommandOutput};
use protocol::{ids::ClientId, wire::OrderStatus};

use super::surroundings::MachineStates;

/// The first and the longest interval between two updates. Each lists all clients, and prints new lines.
const INTERVAL_FIRST: Duration = Duration::from_secs(5);
const INTERVAL_MAX: Duration = Duration::from_secs(30);
const MACHINES_SHOWN_MAX: usize = 5;

/// Prints the activities that have changed. Times are by the monotonic clock.
pub struct ActivityPrinter {
    next_update_at: Duration,
    interval: Duration,
    last_activities: BTreeMap<ClientId, String>,
}

impl ActivityPrinter {
    pub fn new(now: Duration) -> Self {
        Self { next_update_at: now + INTERVAL_FIRST, interval: INTERVAL_FIRST, last_activities: BTreeMap::new() }
    }

    /// Prints the activities of unanswered machines that have changed since the last update, if an update is due.
    pub async fn update(&mut self, session: &OperatorSession, status: &OrderStatus, output: CommandOutput) {
        let now = session.env().clock.monotonic();
        if now < self.next_update_at {
            return;
        }
        self.next_update_at = now + self.interval;
        self.interval = INTERVAL_MAX.min(self.interval * 5 / 4);
        let current = MachineStates::fetch(session, true).await.activities();
        let unanswered = status.clients.iter().filter(|(.., answer)| answer.is_none());
        let changed = unanswered.filter_map(|(client, name, _)| {
            let activity =
                current.get(client).filter(|activity| self.last_activities.get(client) != Some(*activity))?;
            Some(format!("{}: {activity}", escape_controls(name)))
        });
        for line in changed.take(MACHINES_SHOWN_MAX) {
            output.status(&line);
        }
        self.last_activities = current;
    }
}
