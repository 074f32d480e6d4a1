//! Shows what the machines that have not answered an order are doing.

use std::{collections::BTreeMap, time::Duration};

use node_host::text::safe;
use node_session::{session::OperatorSession, terminal::output::Output};
use protocol::{ids::ClientId, wire::OrderStatus};

use super::surroundings::Machines;

/// The first and the longest interval between two updates. Each lists all clients, and prints new lines.
const PAUSE_FIRST: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The number of machines in one update.
const SHOWN_MAX: usize = 5;

/// Prints the activities that have changed. Times are by the monotonic clock.
pub struct Display {
    due: Duration,
    pause: Duration,
    shown: BTreeMap<ClientId, String>,
}

impl Display {
    pub fn new(now: Duration) -> Self {
        Self { due: now + PAUSE_FIRST, pause: PAUSE_FIRST, shown: BTreeMap::new() }
    }

    /// Prints the activities of unanswered machines that have changed since the last update, if an update is due.
    pub async fn update(&mut self, session: &OperatorSession, status: &OrderStatus, output: Output) {
        let now = session.env().clock.monotonic();
        if now < self.due {
            return;
        }
        self.due = now + self.pause;
        self.pause = PAUSE_MAX.min(self.pause * 5 / 4);
        let current = Machines::fetch(session, true).await.activities();
        let unanswered = status.clients.iter().filter(|(.., answer)| answer.is_none());
        let changed = unanswered.filter_map(|(client, name, _)| {
            let activity = current.get(client).filter(|activity| self.shown.get(client) != Some(*activity))?;
            Some(format!("{}: {activity}", safe(name)))
        });
        for line in changed.take(SHOWN_MAX) {
            output.status(&line);
        }
        self.shown = current;
    }
}
