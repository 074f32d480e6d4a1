//! Tracks and limits the incoming connections of this node.
//!
//! Invariant: unauthenticated connections are bounded, never displace an authenticated one, and cannot lock out callers
//! from other networks (`control::network::slots`).

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use control::network::slots::ConnectionSlots;
use protocol::{ids::PublicKey, limits};
use quinn::{Connection, VarInt};

use super::peer::{CLOSE_DENIED, CLOSE_FULL};

/// The close reason for a revoked client.
const REVOKED_REASON: &[u8] =
    b"this client was revoked: ask an admin why. To enroll again, use a new token and another \
                         data directory, and keep this one";

/// The close reason for a removed admin or orchestrator.
const REMOVED_REASON: &[u8] =
    b"this key no longer belongs to an admin or orchestrator: a newer keyset does not list it";

/// A class of callers, which determines their resource limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallerRank {
    /// A revoked client, which is disconnected.
    Refused,
    /// A key that this node does not know.
    Unauthenticated,
    /// An enrolled client.
    Client,
    /// An orchestrator or an admin.
    Member,
}

impl CallerRank {
    /// The limit on concurrent calls.
    pub(super) const fn streams_max(self) -> u32 {
        match self {
            Self::Refused | Self::Unauthenticated => limits::STREAMS_PER_UNAUTHENTICATED_MAX,
            Self::Client => limits::STREAMS_PER_CLIENT_MAX,
            Self::Member => limits::STREAMS_PER_PEER_MAX,
        }
    }

    pub(super) const fn request_bytes_max(self) -> usize {
        match self {
            Self::Refused | Self::Unauthenticated | Self::Client => limits::REQUEST_BYTES_MAX,
            Self::Member => limits::FRAME_BYTES_MAX,
        }
    }

    /// The QUIC receive window.
    const fn window_bytes(self) -> u32 {
        match self {
            Self::Refused | Self::Unauthenticated | Self::Client => limits::WINDOW_BYTES_MIN,
            Self::Member => limits::WINDOW_BYTES_MAX,
        }
    }

    fn apply_limits(self, connection: &Connection) {
        connection.set_max_concurrent_bi_streams(VarInt::from_u32(self.streams_max()));
        connection.set_max_concurrent_uni_streams(VarInt::from_u32(self.streams_max()));
        connection.set_receive_window(VarInt::from_u32(self.window_bytes()));
    }
}

/// Classifies callers by their keys.
pub trait CallerRanker {
    /// The rank of a key. `None` means that it cannot be determined now, and connections keep their current rank.
    fn rank(&self, key: &PublicKey) -> Option<CallerRank>;
}

/// The connections that others have made to this node. Clones share them.
#[derive(Clone, Default)]
pub struct IncomingConnections(Arc<Mutex<ConnectionTable>>);

struct ConnectionTable {
    by_key: BTreeMap<PublicKey, Vec<RankedConnection>>,
    count: usize,
    /// The connections that were unauthenticated when they were accepted.
    unauthenticated: ConnectionSlots<(PublicKey, usize)>,
}

impl Default for ConnectionTable {
    fn default() -> Self {
        Self {
            by_key: BTreeMap::new(),
            count: 0,
            unauthenticated: ConnectionSlots::new(limits::UNAUTHENTICATED_PEERS_MAX),
        }
    }
}

struct RankedConnection {
    connection: Connection,
    rank: CallerRank,
}

/// Unregisters a connection when dropped.
pub(super) struct ConnectionSlot {
    connections: IncomingConnections,
    key: PublicKey,
    id: usize,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.connections.with_table(|table| table.remove(&self.key, self.id));
    }
}

impl IncomingConnections {
    fn with_table<R>(&self, access: impl FnOnce(&mut ConnectionTable) -> R) -> R {
        access(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Registers a connection, or closes it if a limit is reached or its key is revoked.
    pub(super) fn add(
        &self,
        key: PublicKey,
        connection: &Connection,
        ranks: &dyn CallerRanker,
        now: Duration,
    ) -> Option<ConnectionSlot> {
        let id = connection.stable_id();
        let is_full = self.with_table(|table| {
            let is_full = table.count >= limits::CONNECTIONS_MAX;
            if !is_full {
                table.add(key, connection.clone());
            }
            is_full
        });
        if is_full {
            connection.close(CLOSE_FULL, b"this orchestrator has reached its connection limit");
            return None;
        }
        let slot = ConnectionSlot { connections: self.clone(), key, id };
        // Rank it after registering it, so that a concurrent revocation finds it.
        let rank = ranks.rank(&key).unwrap_or(CallerRank::Unauthenticated);
        self.with_table(|table| table.set_rank(&key, id, rank));
        if rank == CallerRank::Unauthenticated {
            self.with_table(|table| table.add_unauthenticated(key, connection, ranks, now));
        }
        connection.close_reason().is_none().then_some(slot)
    }

    /// Keys with an open connection, and the bytes each has sent over it.
    pub fn bytes_by_connection(&self) -> Vec<(PublicKey, u64)> {
        self.with_table(|table| {
            let each = |(key, entries): (&PublicKey, &Vec<RankedConnection>)| -> Vec<(PublicKey, u64)> {
                entries.iter().map(|entry| (*key, entry.connection.stats().udp_rx.bytes)).collect()
            };
            table.by_key.iter().flat_map(each).collect()
        })
    }

    /// The bytes that a key has sent over its open connections.
    pub fn bytes_from(&self, key: &PublicKey) -> u64 {
        self.with_table(|table| {
            table.by_key.get(key).into_iter().flatten().map(|entry| entry.connection.stats().udp_rx.bytes).sum()
        })
    }

    /// The remote address of a key's newest open connection.
    pub fn remote_address_of(&self, key: &PublicKey) -> Option<SocketAddr> {
        self.with_table(|table| {
            let newest = table.by_key.get(key)?.iter().rfind(|entry| entry.connection.close_reason().is_none());
            newest.map(|entry| crate::canonical_address(entry.connection.remote_address()))
        })
    }

    /// Ranks every key again, closing unauthorized connections and updating the limits of the others.
    pub fn rank_again(&self, ranks: &dyn CallerRanker) {
        let keys: Vec<PublicKey> = self.with_table(|table| table.by_key.keys().copied().collect());
        for key in keys {
            let Some(rank) = ranks.rank(&key) else { continue };
            self.with_table(|table| {
                for entry in table.by_key.get_mut(&key).into_iter().flatten() {
                    entry.apply_rank(rank);
                }
            });
        }
    }
}

impl ConnectionTable {
    fn add(&mut self, key: PublicKey, connection: Connection) {
        let entries = self.by_key.entry(key).or_default();
        if entries.len() >= limits::CONNECTIONS_PER_KEY_MAX
            && let Some(oldest) = entries.first()
        {
            oldest.connection.close(CLOSE_FULL, b"too many newer connections use the same key");
        }
        entries.push(RankedConnection { connection, rank: CallerRank::Unauthenticated });
        self.count += 1;
    }

    fn set_rank(&mut self, key: &PublicKey, id: usize, rank: CallerRank) {
        let entries = self.by_key.get_mut(key).into_iter().flatten();
        for entry in entries.filter(|entry| entry.connection.stable_id() == id) {
            entry.apply_rank(rank);
        }
    }

    /// Counts an unauthenticated connection, and evicts one if there are too many.
    fn add_unauthenticated(
        &mut self,
        key: PublicKey,
        connection: &Connection,
        ranks: &dyn CallerRanker,
        now: Duration,
    ) {
        if self.unauthenticated.is_full() {
            // Free the slots of callers that have enrolled since.
            self.unauthenticated.retain(|(key, _)| matches!(ranks.rank(key), Some(CallerRank::Unauthenticated) | None));
        }
        let newcomer = (key, connection.stable_id());
        let from = connection.remote_address().ip();
        let evicted = match self.unauthenticated.acquire(newcomer, from, now) {
            Some(slot) => slot.evicted,
            // No slot can be freed for it, so the new connection itself is closed.
            None => Some(newcomer),
        };
        let Some((key, id)) = evicted else { return };
        let entries = self.by_key.get(&key).into_iter().flatten();
        for entry in entries.filter(|entry| entry.connection.stable_id() == id) {
            entry.connection.close(CLOSE_FULL, b"too many unauthenticated connections: try again");
        }
    }

    fn remove(&mut self, key: &PublicKey, id: usize) {
        if let Some(entries) = self.by_key.get_mut(key) {
            let before = entries.len();
            entries.retain(|entry| entry.connection.stable_id() != id);
            self.count -= before - entries.len();
            if entries.is_empty() {
                self.by_key.remove(key);
            }
        }
        self.unauthenticated.retain(|(_, other_id)| *other_id != id);
    }
}

impl RankedConnection {
    /// Applies a new rank to the connection. It is closed if its key is revoked or no longer known, and otherwise gets
    /// the limits of that rank.
    fn apply_rank(&mut self, rank: CallerRank) {
        if rank == CallerRank::Refused {
            self.connection.close(CLOSE_DENIED, REVOKED_REASON);
        } else if self.rank == CallerRank::Member && rank == CallerRank::Unauthenticated {
            self.connection.close(CLOSE_DENIED, REMOVED_REASON);
        } else if self.rank == CallerRank::Client && rank == CallerRank::Unauthenticated {
            // Force a reconnect, because unauthenticated connections are only counted on accept.
            self.connection.close(CLOSE_FULL, b"this key no longer belongs to a client or a share");
        } else if rank != self.rank {
            rank.apply_limits(&self.connection);
        }
        self.rank = rank;
    }
}
