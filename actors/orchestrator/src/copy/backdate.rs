//! Backdates a copy's last round when the primary regains a snapshot that the round could not copy.
//!
//! After a refill from the older of two disks, the newer one returns further snapshots. The older disk lacks them,
//! although they are from before its last round, and it may stay unplugged for weeks.

use std::collections::BTreeSet;

use protocol::{
    failure::Failure,
    names::{ObjectKey, ObjectPrefix},
    replicated::{CopyRound, CopyStep},
    time::UnixMillis,
};

use super::{Memory, Task};

impl Task {
    /// Sets the start of the last round back to the oldest snapshot that it omitted and that the primary has regained.
    pub async fn backdate_round(&self, memory: &Memory) -> Result<(), Failure> {
        let Some(round) = self.state()?.round.filter(|_| !self.own.is_primary) else { return Ok(()) };
        let suspects = self.suspects();
        let regained: BTreeSet<ObjectKey> =
            memory.omitted.iter().copied().filter(|key| !suspects.contains_key(key)).collect();
        match self.oldest_snapshot_among(&regained) {
            Some(began) if began < round.began => {
                self.step(CopyStep::Round(CopyRound { began, ..round })).await?;
                self.context.log.sync().await.map(drop)
            }
            _ => Ok(()),
        }
    }

    /// The time of the oldest listed snapshot whose commit is one of these objects.
    fn oldest_snapshot_among(&self, objects: &BTreeSet<ObjectKey>) -> Option<UnixMillis> {
        let ledger = self.context.log.ledger().read();
        let time_of = |key: &ObjectKey| {
            let ObjectPrefix::Snapshot(client) = key.prefix else { return None };
            let mut history = ledger.history_in(&client, &self.repository());
            let snapshot = history.find(|snapshot| snapshot.commit.object == key.name)?;
            (!ledger.is_forgotten(snapshot)).then(|| ledger.corrected(snapshot.at))
        };
        objects.iter().filter_map(time_of).min()
    }
}
