//! The interface for delivering alerts.

use protocol::{
    record::{ServedPage, Target},
    replicated::Alert,
};

/// One message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// An id that stays the same when the message is sent again.
    pub id: String,
    /// The name of the cluster.
    pub cluster: String,
    /// The alerts that were raised or resolved, most severe first. Empty in a heartbeat and in a report.
    pub alerts: Vec<Alert>,
    /// The report that the message carries instead of alerts.
    pub report: Option<RenderedReport>,
    /// The cluster's page, if it has a web service.
    pub page: Option<ServedPage>,
}

impl Notice {
    /// A message with alerts.
    pub fn of_alerts(id: String, cluster: String, alerts: Vec<Alert>) -> Self {
        Self { id, cluster, alerts, report: None, page: None }
    }

    /// A message with a report.
    pub fn of_report(id: String, cluster: String, report: RenderedReport) -> Self {
        Self { id, cluster, alerts: Vec::new(), report: Some(report), page: None }
    }
}

/// A report, in the forms that the channels need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenderedReport {
    /// One sentence, without the cluster's name.
    pub title: String,
    /// Plain text for chats. Its last lines are left out if it exceeds the service's limit.
    pub summary: String,
    /// The whole report as plain text.
    pub text: String,
    /// The whole report as an HTML document.
    pub html: String,
}

/// Why a message was not delivered. The text is for the user, and lacks the channel's secrets.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The receiver has rejected this message, and may accept a shorter or different one.
    #[error("{0}")]
    Refused(String),
    /// Any other message would have failed too.
    #[error("{0}")]
    Failed(String),
    /// Some recipients have the message, and the server has rejected the others. Sending it again would duplicate it.
    #[error("{0}")]
    Partial(String),
}

impl From<String> for SendError {
    fn from(reason: String) -> Self {
        Self::Failed(reason)
    }
}

impl From<&str> for SendError {
    fn from(reason: &str) -> Self {
        Self::Failed(reason.into())
    }
}

/// Sends messages.
#[env::boxed]
pub trait Notifier: Send + Sync {
    /// Makes one delivery attempt.
    async fn send(&self, target: &Target, notice: &Notice) -> Result<(), SendError>;
}
