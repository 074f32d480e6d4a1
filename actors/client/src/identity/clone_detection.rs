//! Clone detection: finds other machines that use this client's keys, such as a cloned disk or a restored data
//! directory whose original still runs.
//!
//! Invariant: each random mark is saved before it is sent, and is resent until it is acknowledged. So after any
//! interruption the original continues from the ledger's last marker, while a clone presents a stale one.

use env::Env;
use protocol::{
    ids::{LeaseId, MarkerId},
    limits,
    replicated::{Clones, Presence, SnapshotRecord},
    wire,
};

pub use crate::state::formats::CloneDetectionState;
use crate::{Client, ClientProfile, state};

/// Leases that a machine remembers as its own: ten years of daily backups.
const LEASES_MAX: usize = 4096;

impl CloneDetectionState {
    /// Reads the state.
    pub fn load(env: &Env) -> Self {
        state::PRESENCE.load(&*env.disk).unwrap_or_default()
    }

    /// The marker that identifies this machine in the ledger.
    pub fn marker(&self) -> Option<MarkerId> {
        self.last_marker.or(self.next_marker)
    }

    /// Whether this machine made a snapshot. Those older than the first recorded lease count as its own.
    pub fn made_snapshot(&self, snapshot: &SnapshotRecord) -> bool {
        self.had_lease(snapshot.commit.lease)
    }

    /// Whether a lease is among this machine's recorded ones, or older than the first of them.
    fn had_lease(&self, lease: LeaseId) -> bool {
        self.own_leases.first().is_none_or(|first| lease < *first) || self.own_leases.contains(&lease)
    }

    /// Resets the markers after this machine got new keys. Keeps the leases, so that its snapshots remain its own.
    pub async fn reset_markers(env: &Env) {
        let _ = Self::change(env, |state| (state.last_marker, state.next_marker) = (None, None)).await;
        let _ = env.disk.remove(state::SHARED.name);
    }

    /// Updates the file under its lock. Returns `None` on failure.
    async fn change<T>(env: &Env, change: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let _guard = state::PRESENCE_LOCK.take_soon(env).await.ok()?;
        let mut state = Self::load(env);
        let changed = change(&mut state);
        state::PRESENCE.write(&*env.disk, &state).ok()?;
        Some(changed)
    }
}

impl Client {
    /// Records this machine's presence under the name `host`, and returns the client's clones. Returns none on failure,
    /// which must not stop the caller's work.
    #[env::boxed]
    pub async fn record_presence(&self, host: &str) -> Clones {
        // Each run with borrowed keys starts without a marker, so it would pass for a copy of the one before.
        if ClientProfile::is_borrowed(&*self.env.disk) {
            return Clones::default();
        }
        let fresh = MarkerId(self.env.rng.array());
        let markers = CloneDetectionState::change(&self.env, |state| {
            (state.last_marker, *state.next_marker.get_or_insert(fresh))
        })
        .await;
        let Some((last, next)) = markers else { return Clones::default() };
        let presence = Presence { last, next, host: host_label(host) };
        let clones = match self.link.call(wire::RecordPresence { presence }).await {
            Ok(clones) => clones,
            Err(failure) => {
                tracing::debug!(%failure, "cannot check for clones of this client");
                return Clones::default();
            }
        };
        let advance_markers = |state: &mut CloneDetectionState| {
            // Another local command may have sent the same mark and already advanced.
            if state.next_marker == Some(next) {
                state.last_marker = Some(next);
                state.next_marker = None;
            }
        };
        // If this write fails, the same mark is sent again.
        let _ = CloneDetectionState::change(&self.env, advance_markers).await;
        if clones.are_concurrent && !self.has_clone() {
            let _ = self.env.disk.replace(state::SHARED.name, b"");
        }
        clones
    }

    /// Whether an active clone of this client was ever seen. A read error counts as yes, so that `latest` is never a
    /// clone's snapshot.
    pub(crate) fn has_clone(&self) -> bool {
        self.env.disk.exists(state::SHARED.name).unwrap_or(true)
    }

    /// Remembers a lease as this machine's.
    pub(crate) async fn record_lease(&self, lease: LeaseId) {
        let add_lease = |state: &mut CloneDetectionState| {
            state.own_leases.push(lease);
            state.own_leases.drain(..state.own_leases.len().saturating_sub(LEASES_MAX));
        };
        if CloneDetectionState::change(&self.env, add_lease).await.is_none() {
            tracing::debug!("cannot record a lease for clone detection");
        }
    }
}

/// Turns a host name into a label that the ledger accepts.
fn host_label(host: &str) -> String {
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
    fn leases_before_the_first_recorded_one_count_as_own() {
        let lease = |index| LeaseId { incarnation: 1, index };
        let memory = CloneDetectionState { own_leases: vec![lease(5), lease(8)], ..CloneDetectionState::default() };
        let had: Vec<u64> = (3..10).filter(|index| memory.had_lease(lease(*index))).collect();
        assert_eq!(had, [3, 4, 5, 8]);
        assert!(CloneDetectionState::default().had_lease(lease(9)));
    }
}
