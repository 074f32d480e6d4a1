//! Health issues and alerts, with the targets that have been notified.

use serde::{Deserialize, Serialize};

use super::IssueKind;
use crate::{
    codec,
    ids::{ClientId, Hash},
    time::UnixMillis,
};

/// The severity of a health issue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Severity {
    /// Good to know.
    Info,
    /// Somebody should look.
    #[default]
    Warning,
    /// Something is not protected.
    Critical,
}

/// Something that is wrong with a client or the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthIssue {
    /// The check that found it.
    pub kind: IssueKind,
    /// The severity.
    pub severity: Severity,
    /// A description that stays the same while the issue lasts.
    pub text: String,
    /// The suggested remedy.
    pub advice: String,
}

/// A health issue, with the client, orchestrator or cluster that has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The client, if it is about one.
    pub client: Option<ClientId>,
    /// The name of the client, orchestrator or cluster.
    pub about: String,
    /// The client's tags.
    pub tags: Vec<String>,
    /// The targets that its policy names.
    pub notify: Vec<String>,
    /// The health issue.
    pub issue: HealthIssue,
}

/// Tracks a condition from its detection until all targets were notified of its resolution.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// The condition.
    pub condition: Condition,
    /// The entry of the log that opened it.
    pub entry: u64,
    /// The cluster time at which it was opened.
    pub since: UnixMillis,
    /// The time at which it was resolved.
    pub over: Option<UnixMillis>,
    /// The targets that were notified of its current state.
    pub notified: Vec<String>,
}

/// A change to an alert, which is identified by `Condition::key`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlertChange {
    /// Opens an alert, or updates the condition of an open one.
    Holds(Condition),
    /// Resolves an alert.
    Over(Hash),
    /// Records that a target was notified.
    Notified {
        /// The alert's key.
        key: Hash,
        /// Its `entry`.
        entry: u64,
        /// Whether the notification was of the resolution.
        over: bool,
        /// The target's name.
        target: String,
    },
    /// Deletes a resolved alert.
    Forget(Hash),
    /// Records that a target has received a weekly report.
    ReportSent {
        /// The id of the target's record.
        target: Hash,
        /// The end of the week.
        until: UnixMillis,
    },
}

impl AlertChange {
    /// Whether it is about the weekly report.
    pub const fn is_about_report(&self) -> bool {
        matches!(self, Self::ReportSent { .. })
    }
}

impl Severity {
    /// All, the least first.
    pub const ALL: [Self; 3] = [Self::Info, Self::Warning, Self::Critical];

    /// The display name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

impl Condition {
    /// Identifies the condition by its kind and its client, or by `about` if it has no client.
    pub fn key(&self) -> Hash {
        Hash::of(&codec::encode(&(&self.issue.kind, self.client.ok_or(&self.about))))
    }
}

impl Alert {
    /// The id with which a receiver detects duplicates, and matches a resolution to its alert.
    pub fn id(&self) -> String {
        format!("{:.16}-{}", self.condition.key().to_string(), self.entry)
    }
}
