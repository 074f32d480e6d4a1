//! Calls about the copies of a storage.

use serde::{Deserialize, Serialize};

use super::MintGets;
use crate::{
    ids::RepositoryId,
    names::ObjectName,
    record::{LocationSettings, Slot},
    replicated::{CopyRequest, LocationState},
    time::UnixMillis,
};

/// Asks for the locations of every storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetCopies {}

/// The locations of one storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageCopies {
    /// Its repository.
    pub repository: RepositoryId,
    /// Its name.
    pub name: String,
    /// The location to which clients write.
    pub primary: LocationStatus,
    /// The other locations.
    pub copies: Vec<LocationStatus>,
}

/// A location with its state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocationStatus {
    /// Its number.
    pub slot: Slot,
    /// Its name.
    pub name: String,
    /// Its endpoint, bucket and prefix.
    pub url: String,
    /// Its settings.
    pub settings: LocationSettings,
    /// The time at which it became the primary or a copy.
    pub since: UnixMillis,
    /// Its state in the ledger.
    pub state: LocationState,
}

/// Requests a run. It has ended when `LocationState::answered` reaches the number in the reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunCopy {
    /// The repository.
    pub repository: RepositoryId,
    /// The location. The primary has no rounds or sweeps, but can be read.
    pub slot: Slot,
    /// The work besides the round.
    pub request: CopyRequest,
}

/// Asks for tickets to read from a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MintCopyGets {
    /// The copy.
    pub slot: Slot,
    /// The repository and the objects.
    pub gets: MintGets,
}

/// Asks for the index segments in a copy that the caller may use. The ledger's view is ahead of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListCopySegments {
    /// The repository.
    pub repository: RepositoryId,
    /// The copy.
    pub slot: Slot,
    /// Only those that come after this one.
    pub after: Option<ObjectName>,
}
