//! Decisions of an admin about one client: a silence of its alerts, retention for its imports, and released holds.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::Extensions,
    ids::{ClientId, LeaseId},
    time::UnixMillis,
};

/// Holds back the alerts about one client for a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// The client.
    pub client: ClientId,
    /// The end of the silence. A record with 0 ends an earlier silence.
    pub until: UnixMillis,
    /// The reason, for people. It may be empty.
    pub reason: String,
    /// Extension fields.
    pub more: Extensions,
}

/// Lets the retention policy apply to the imported snapshots that an admin has previewed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedImports {
    /// The client.
    pub client: ClientId,
    /// The lease of the last import in the preview. Imports under later leases are not accepted.
    pub through: LeaseId,
    /// Extension fields.
    pub more: Extensions,
}

/// Releases the holds that an admin has previewed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasedHolds {
    /// The client.
    pub client: ClientId,
    /// The lease of the last snapshot in the preview. Holds that later snapshots cause are not released.
    pub through: LeaseId,
    /// Fields that later versions add.
    pub more: Extensions,
}
