//! The interface for delivering alerts.

use async_trait::async_trait;
use protocol::{record::Channel, replicated::Alert};

/// One message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// The same if the same is told again.
    pub id: String,
    /// The name of the cluster.
    pub cluster: String,
    /// What has begun or is over, the worst first. None in a heartbeat.
    pub alerts: Vec<Alert>,
}

/// Sends messages.
#[async_trait]
pub trait Notifier: Send + Sync {
    /// One attempt. What went wrong, for a person, without the channel's secrets.
    async fn send(&self, channel: &Channel, notice: &Notice) -> Result<(), String>;
}
