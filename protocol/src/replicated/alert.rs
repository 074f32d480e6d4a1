//! Health issues and alerts, with the targets that have been notified.

use serde::{Deserialize, Serialize};

use crate::{
    codec,
    ids::{ClientId, Hash},
    time::UnixMillis,
};

/// How bad something is.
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
    /// One word, for matchers.
    pub kind: String,
    /// How bad it is.
    pub severity: Severity,
    /// What is wrong, for a person: the same for as long as that is.
    pub text: String,
    /// What to do.
    pub advice: String,
}

/// A concern, and whose it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The client, if it is about one.
    pub client: Option<ClientId>,
    /// The name of that, or of an orchestrator or the cluster.
    pub about: String,
    /// The client's tags.
    pub tags: Vec<String>,
    /// The targets that its policy names.
    pub notify: Vec<String>,
    /// What it is.
    pub concern: HealthIssue,
}

/// A condition from when it was noticed until all have heard that it is over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// What it is.
    pub condition: Condition,
    /// The entry of the log that opened it.
    pub entry: u64,
    /// When, by decided time.
    pub since: UnixMillis,
    /// When it ended.
    pub over: Option<UnixMillis>,
    /// The targets that know how it is now.
    pub told: Vec<String>,
}

/// What becomes of an alert, which is known by the `key` of its condition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlertChange {
    /// This holds: it is opened, or if it is open, says this from now on.
    Holds(Condition),
    /// It holds no more.
    Over(Hash),
    /// A target has heard of it.
    Notified {
        /// Of which.
        key: Hash,
        /// Its `entry`.
        entry: u64,
        /// Whether that it is over.
        over: bool,
        /// Who.
        target: String,
    },
    /// Nobody has to hear any more that it is over.
    Forget(Hash),
}

impl Severity {
    /// All, the least first.
    pub const ALL: [Self; 3] = [Self::Info, Self::Warning, Self::Critical];

    /// What people call it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

impl Condition {
    /// What is the same for as long as it is the same thing that is wrong with the same one.
    pub fn key(&self) -> Hash {
        Hash::of(&codec::encode(&(&self.concern.kind, self.client.ok_or(&self.about))))
    }
}

impl Alert {
    /// What a receiver tells repetitions by, and finds the beginning of an end.
    pub fn id(&self) -> String {
        format!("{:.16}-{}", self.condition.key().to_string(), self.entry)
    }
}
