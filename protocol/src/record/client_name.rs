//! The name that an admin has given to a client.

use serde::{Deserialize, Serialize};

use crate::{codec::extensions::Extensions, ids::ClientId};

/// Replaces the name under which a client has enrolled, wherever orchestrators show it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientName {
    /// The client.
    pub client: ClientId,
    /// Its new name.
    pub name: String,
    /// Extension fields.
    pub more: Extensions,
}
