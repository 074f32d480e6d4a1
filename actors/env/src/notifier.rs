//! The interface for delivering alerts.

use async_trait::async_trait;
use protocol::{record::Channel, replicated::Alert};

/// One message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// An id that stays the same when the message is sent again.
    pub id: String,
    /// The name of the cluster.
    pub cluster: String,
    /// The alerts that were raised or resolved, most severe first. Empty in a heartbeat.
    pub alerts: Vec<Alert>,
}

/// Sends messages.
#[async_trait]
pub trait Notifier: Send + Sync {
    /// Makes one delivery attempt. The error is a message for the user, without the channel's secrets.
    async fn send(&self, channel: &Channel, notice: &Notice) -> Result<(), String>;
}
