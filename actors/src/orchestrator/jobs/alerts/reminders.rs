//! An orchestrator that does not lead tells of machines that stay unprotected.
//!
//! Invariant: it believes the leader nothing that it can see for itself: not that somebody was told, nor that a
//! snapshot was made. So no one orchestrator has backups skipped unnoticed, whatever it does to the log.

use std::{collections::BTreeMap, time::Duration};

use control::alerts::{self, Reminders};
use env::store::StoreError;
use probe::Plant;
use protocol::{
    codec,
    decided::{Alert, Concern, Condition, Severity},
    format::commit::CommitObject,
    ids::{ClientId, Hash, Sha256},
    limits,
    names::Place,
};

use super::{NOTICE_MAX, PATIENCE, Watch};

/// Between two looks, at least; and so many times as long as judging everybody took.
const INTERVAL: Duration = Duration::from_secs(20);
const REST_FACTOR: u32 = 200;
/// How long one look reads commits: the rest have their turn in the next.
const READING: Duration = Duration::from_secs(5);

/// What it remembers, until it is restarted.
#[derive(Default)]
pub struct State {
    reminders: Reminders,
    next_look: Duration,
    /// When a client's newest commit is read next, and whether the last one read was not the client's.
    commits: BTreeMap<ClientId, (Duration, bool)>,
}

impl Watch {
    /// Takes a look, if it is time for one.
    pub(super) async fn remind(&mut self) {
        let (clock, now) = (self.context.env.clock.clone(), self.context.now());
        let began = clock.monotonic();
        if began < self.reminders.next_look || probe::planted(Plant::LeaderBelieved) {
            return;
        }
        let (mut commits, mut holding, mut unread) =
            (std::mem::take(&mut self.reminders.commits), Vec::new(), Vec::new());
        self.each_client(now, |records, case, health| {
            let (client, wait) = (case.enrollment.client, Reminders::wait(health.overdue_secs));
            let (due, is_unfounded) = *commits.entry(client).or_insert((began + wait, false));
            unread.extend((due <= began && health.newest.is_some()).then_some((client, wait)));
            let critical = health.concerns.into_iter().filter(|concern| concern.severity == Severity::Critical);
            let concerns = critical.chain(is_unfounded.then(unfounded));
            holding.extend(concerns.map(|concern| (case.condition(records, concern), wait)));
        })
        .await;
        let judged = clock.monotonic();
        for (client, wait) in unread.into_iter().take_while(|_| clock.monotonic() < judged + READING) {
            let known = commits.entry(client).or_default();
            *known = (began + wait, self.is_unfounded(&client).await.unwrap_or(known.1));
        }
        self.reminders.commits = commits;

        let rank = self.context.peers.others().iter().filter(|node| node.id() < self.context.me).count();
        self.reminders.reminders.note(holding, rank, began);
        for (target, channel) in self.targets() {
            let owed: Vec<Condition> =
                self.reminders.reminders.owed(&target, began).take(NOTICE_MAX).cloned().collect();
            if owed.is_empty() {
                continue;
            }
            let alerts: Vec<Alert> = alerts::as_noted(&self.context.log.ledger().read(), &owed, now);
            let id = format!("{:.32}", Hash::of(&codec::encode(&(self.context.me, &alerts))).to_string());
            match self.send(&channel, id, alerts).await {
                Ok(()) => self.reminders.reminders.told(&target, &owed),
                Err(why) => tracing::warn!(to = target.name, why, "a reminder has not arrived, and is sent again"),
            }
        }
        self.reminders.next_look = clock.monotonic() + INTERVAL.max((judged - began) * REST_FACTOR);
    }

    /// Whether the storage lacks the commit that the ledger has as a client's newest. None if it does not say.
    async fn is_unfounded(&self, client: &ClientId) -> Option<bool> {
        let (snapshot, keys) = {
            let ledger = self.context.log.ledger().read();
            (ledger.snapshot_newest(client)?.clone(), ledger.commit_keys(client))
        };
        let (store, facts) = (self.context.secrets.store(&snapshot.repository).ok()?, snapshot.commit);
        let path = Place::Snapshot(*client).object(facts.object).to_string();
        let bytes = match tokio::time::timeout(PATIENCE, store.get(&path, limits::COMMIT_BYTES_MAX)).await.ok()? {
            Err(StoreError::NotFound { .. } | StoreError::TooLong { .. }) => return Some(true),
            bytes => bytes.ok()?,
        };
        match CommitObject::open(&bytes, &keys) {
            Ok(body) => {
                Some(Sha256::of(&bytes) != facts.object.hash || (body.lease, body.complete) != (facts.lease, true))
            }
            Err(_) => Some(true),
        }
    }
}

fn unfounded() -> Concern {
    Concern {
        kind: "damaged".into(),
        severity: Severity::Critical,
        text: "The ledger has a newest snapshot of it, and the storage has none such that the machine has signed."
            .into(),
        advice: "Try `nuthatch verify` on the machine. If the storage has lost nothing, an orchestrator lies.".into(),
    }
}
