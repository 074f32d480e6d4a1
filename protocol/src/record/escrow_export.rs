//! An admin's statement that escrowed keys were exported. It exists for the audit trail.

use serde::{Deserialize, Serialize};

use crate::{codec::extensions::Extensions, ids::ClientId, time::UnixMillis};

/// An export of escrowed keys. Each one replaces the last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EscrowExport {
    /// The client, or `None` for all clients that use escrow.
    pub client: Option<ClientId>,
    /// The time by the admin's clock. It distinguishes another export from a record that was only signed again.
    pub at: UnixMillis,
    /// Extension fields.
    pub more: Extensions,
}
