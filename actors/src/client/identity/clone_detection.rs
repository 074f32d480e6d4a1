//! Clone detection: finds other machines that use this client's keys, such as a cloned disk or a restored data
//! directory whose original still runs.
//!
//! Invariant: a mark is on disk before it is shown to an orchestrator, and stays the next one
//! until that has answered. So whatever is interrupted, the original goes on from the last mark
//! that the log knows, and a copy does not.

use std::time::Duration;

use env::{Env, disk::Guard};
use protocol::{
    ids::{LeaseId, MarkId},
    limits,
    replicated::{Clones, Presence, SnapshotRecord},
    wire,
};
use serde::{Deserialize, Serialize};

use crate::{client::Client, small_file};

/// It is there as soon as a client has worked.
pub const FILE: &str = "presence";
/// It is there once another machine was seen at work as the same client: from then on what that one made is not taken for
/// this one's, also when it has become a client of its own.
const SHARED: &str = "shared";
/// Leases that a machine remembers as its own: ten years of daily backups.
const LEASES_MAX: usize = 4096;
/// Another command of this machine has the file for a moment.
const LOCK_TRIES: u32 = 50;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// What a machine remembers of itself, which no copy of its disk knows.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Memory {
    /// The last mark that was answered.
    last: Option<MarkId>,
    /// The one that is shown next, or was shown without an answer.
    next: Option<MarkId>,
    /// The leases under which this machine has backed up, oldest first.
    leases: Vec<LeaseId>,
}

impl Memory {
    /// What is remembered; nothing, if that cannot be read.
    pub fn load(env: &Env) -> Self {
        small_file::read(&*env.disk, FILE).ok().flatten().unwrap_or_default()
    }

    /// The mark by which the log knows this machine.
    pub fn mark(&self) -> Option<MarkId> {
        self.last.or(self.next)
    }

    /// Whether this machine made a snapshot; also if it was made before there was anything to
    /// remember, when the machines were still one.
    pub fn made(&self, snapshot: &SnapshotRecord) -> bool {
        self.had(snapshot.commit.lease)
    }

    fn had(&self, lease: LeaseId) -> bool {
        self.leases.first().is_none_or(|first| lease < *first) || self.leases.contains(&lease)
    }

    /// A client that nobody has heard of yet has no mark. What this machine made stays its own.
    pub async fn begin_anew(env: &Env) {
        let _ = Self::change(env, |memory| (memory.last, memory.next) = (None, None)).await;
        let _ = env.disk.remove(SHARED);
    }

    /// Changes what is remembered. None if that did not work.
    async fn change<T>(env: &Env, change: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let _guard = lock(env).await?;
        let mut memory = Self::load(env);
        let changed = change(&mut memory);
        small_file::write(&*env.disk, FILE, &memory).ok()?;
        Some(changed)
    }
}

async fn lock(env: &Env) -> Option<Box<dyn Guard>> {
    for _ in 0..LOCK_TRIES {
        match env.disk.lock(FILE) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => env.clock.sleep(LOCK_PAUSE).await,
            locked => return locked.ok(),
        }
    }
    None
}

impl Client {
    /// Says that this machine, called `host`, works as the client, and finds out who else does.
    /// Nobody, if that cannot be told: it is no reason not to go on.
    pub async fn appear(&self, host: &str) -> Clones {
        let fresh = MarkId(self.env.rng.array());
        let marks = Memory::change(&self.env, |memory| (memory.last, *memory.next.get_or_insert(fresh))).await;
        let Some((last, next)) = marks else { return Clones::default() };
        let presence = Presence { last, next, host: name(host) };
        let company = match self.link.call(wire::RecordPresence { presence }).await {
            Ok(company) => company,
            Err(failure) => {
                tracing::debug!(%failure, "cannot check for clones of this client");
                return Clones::default();
            }
        };
        let answered = |memory: &mut Memory| {
            // Another command of this machine may have shown the same one, and gone on.
            if memory.next == Some(next) {
                (memory.last, memory.next) = (Some(next), None);
            }
        };
        // If this is lost, the same mark is shown once more.
        let _ = Memory::change(&self.env, answered).await;
        if company.at_work && !self.is_shared() {
            let _ = self.env.disk.replace(SHARED, b"");
        }
        company
    }

    /// Whether another machine was ever seen at work as this client.
    pub(in crate::client) fn is_shared(&self) -> bool {
        self.env.disk.exists(SHARED).unwrap_or(false)
    }

    /// Remembers a lease as this machine's.
    pub(in crate::client) async fn remember(&self, lease: LeaseId) {
        let note = |memory: &mut Memory| {
            memory.leases.push(lease);
            memory.leases.drain(..memory.leases.len().saturating_sub(LEASES_MAX));
        };
        if Memory::change(&self.env, note).await.is_none() {
            tracing::debug!("cannot record a lease for clone detection");
        }
    }
}

/// A machine's name as the log takes it.
fn name(host: &str) -> String {
    let mut name: String = host.chars().filter(|letter| !letter.is_control()).collect();
    while name.len() > limits::LABEL_BYTES_MAX {
        name.pop();
    }
    if name.is_empty() { "client".into() } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_before_there_was_a_memory_is_this_machines_too() {
        let lease = |index| LeaseId { incarnation: 1, index };
        let memory = Memory { leases: vec![lease(5), lease(8)], ..Memory::default() };
        let had: Vec<u64> = (3..10).filter(|index| memory.had(lease(*index))).collect();
        assert_eq!(had, [3, 4, 5, 8]);
        assert!(Memory::default().had(lease(9)));
    }
}
