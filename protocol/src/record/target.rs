//! Alert targets.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::{Extensible, Extensions},
    ids::Hash,
    replicated::Severity,
};

/// A recipient of alerts. It may contain secrets, so only admins and orchestrators can read it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Extensible)]
pub struct Target {
    /// The name that people and policies use.
    pub name: String,
    /// The delivery channel, or `None` if the target was removed.
    pub channel: Option<Channel>,
    /// The filter for its alerts.
    pub matcher: Matcher,
    /// Whether it receives a report every week.
    #[tag(2)]
    pub wants_weekly_report: bool,
    /// The certificates to trust for its server, in DER. If there are none, the machine's trust store is used.
    #[tag(4)]
    pub certificates: Vec<Vec<u8>>,
    /// The other extensions.
    pub more: Extensions,
}

/// The delivery method of a target.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Channel {
    /// By SMTP.
    Mail {
        /// `smtps://host[:port]`; `smtp://`, which uses STARTTLS unless the host is this machine; or `smtp+plain://`,
        /// which never uses TLS.
        server: String,
        /// User and password.
        login: Option<(String, String)>,
        /// The sender.
        from: String,
        /// The recipients.
        to: Vec<String>,
    },
    /// By HTTP.
    Webhook {
        /// The URL. An `{id}` in it is replaced by the message's id, and makes the request a PUT instead of a POST.
        url: String,
        /// Names and values.
        headers: Vec<(String, String)>,
        /// The Jinja template of the body.
        template: String,
    },
    /// By running the hook of this name on the orchestrator's machine.
    Command(String),
    /// Sends no alerts, but fetches a URL regularly while the cluster has a quorum.
    Heartbeat {
        /// The URL.
        url: String,
        /// The interval in seconds.
        every_secs: u32,
    },
}

/// A filter for alerts. An alert must match all fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Matcher {
    /// The accepted kinds. An empty list accepts all.
    pub kinds: Vec<String>,
    /// The minimum severity.
    pub severity: Severity,
    /// The alert's client must have one of these tags. An empty list accepts all alerts.
    pub tags: Vec<String>,
    /// Whether to accept only alerts about clients whose policy names this target.
    pub only_named: bool,
}

impl Target {
    /// The id of the record about a target of this name.
    pub fn id_of(name: &str) -> Hash {
        Hash::of(name.as_bytes())
    }
}

impl Channel {
    /// The display name of this kind of channel.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Mail { .. } => "mail",
            Self::Webhook { .. } => "webhook",
            Self::Command(_) => "command",
            Self::Heartbeat { .. } => "heartbeat",
        }
    }
}

impl std::fmt::Debug for Channel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Channel({}, ..)", self.kind())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn settings_are_extensions_that_older_releases_skip() {
        let mut target = Target {
            name: "ops".into(),
            channel: None,
            matcher: Matcher::default(),
            wants_weekly_report: false,
            certificates: Vec::new(),
            more: Extensions::default(),
        };
        assert_eq!(target.extensions(), Extensions::default());

        target.wants_weekly_report = true;
        target.certificates = vec![vec![0x30, 0]];
        assert_eq!(codec::encode(&target.extensions()), [2, 2, 0, 4, 4, 1, 2, 0x30, 0]);
        assert_eq!(target.extensions().check_critical("target", &[]), Ok(()));
        assert_eq!(codec::decode("target", &codec::encode(&target)), Ok(target));
    }
}
