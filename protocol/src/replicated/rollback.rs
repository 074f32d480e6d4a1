//! The part of a client's report that concerns a cluster which has gone back in time.

use serde::{Deserialize, Serialize};

/// The settings that a client has lost, because the cluster went back to older policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyLoss {
    /// Their number.
    pub settings: u64,
    /// The revision of the policies in which the client first missed them.
    pub revision: u64,
}
