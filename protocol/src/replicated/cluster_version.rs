//! Cluster versions (levels) of the log, which let orchestrators of different releases work together.
//!
//! Invariant: a level permanently defines the allowed contents of the log and of Raft snapshots. The log begins at the
//! first level, and rises once every orchestrator in the roster has signed that it supports the next level. It never
//! falls, so a program that does not support it must be upgraded.
//!
//! `control::ledger::replay_rules` has the rules of the earlier levels, and `WIRE.md` lists them all.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    crypto::sign::{self, Signed, Signer},
    ids::ClusterId,
};

/// The level at which a log begins.
pub const FIRST: u8 = 1;
/// The oldest level at which a cluster takes backups and changes. A log at a lower one is only replayed and raised.
pub const OLDEST_SERVED: u8 = 12;
/// The level from which every orchestrator keeps the last consistent version of each torn path.
pub const TORN_SNAPSHOTS: u8 = 13;

/// The inclusive range of cluster versions that a program supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterVersions {
    /// The lowest.
    pub first: u8,
    /// The highest.
    pub last: u8,
}

impl ClusterVersions {
    /// Those of this program.
    pub const OWN: Self = Self { first: FIRST, last: TORN_SNAPSHOTS };

    /// Whether this level is one of them.
    pub const fn supports(&self, level: u8) -> bool {
        self.first <= level && level <= self.last
    }
}

impl fmt::Display for ClusterVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            return write!(f, "version {}", self.first);
        }
        write!(f, "versions {} to {}", self.first, self.last)
    }
}

/// An orchestrator's statement of the versions it supports, signed by its key (`sign::CLUSTER_VERSIONS`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statement {
    /// The cluster that the statement is for.
    pub cluster: ClusterId,
    /// The supported versions.
    pub levels: ClusterVersions,
    /// Extensions added by later releases.
    pub more: Extensions,
}

impl Statement {
    const WHAT: &str = "statement of supported cluster versions";

    /// Signs it with the orchestrator's key.
    pub fn sign(&self, node: &Signer) -> Signed {
        Signed::new(node, sign::CLUSTER_VERSIONS, codec::encode(self))
    }

    /// Verifies and decodes a statement for this cluster. The caller must check who signed it.
    pub fn verify(signed: &Signed, cluster: &ClusterId) -> Result<Self, DecodeError> {
        signed.verify(Self::WHAT, sign::CLUSTER_VERSIONS)?;
        let statement: Self = codec::decode(Self::WHAT, &signed.body)?;
        statement.more.check_critical(Self::WHAT, &[])?;
        if statement.cluster != *cluster {
            return Err(DecodeError::Forged { what: Self::WHAT, reason: "it was signed for another cluster" });
        }
        Ok(statement)
    }
}
