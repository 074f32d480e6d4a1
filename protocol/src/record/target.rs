//! Alert targets.

use serde::{Deserialize, Serialize};

use crate::{codec::extensions::Extensions, ids::Hash, replicated::Severity};

/// Somebody who is told of alerts. Admins and orchestrators see it, with its secrets, and nobody else.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// For people and policies.
    pub name: String,
    /// How it is told. None: not any more.
    pub channel: Option<Channel>,
    /// Of what.
    pub matcher: Matcher,
    /// Room to grow.
    pub more: Extensions,
}

/// How alerts travel.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Channel {
    /// By SMTP.
    Mail {
        /// `smtps://host[:port]`; `smtp://` takes up TLS by STARTTLS, unless the host is this machine.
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
        /// Where to. A `{id}` in it stands for the message's id, and makes it a PUT instead of a POST.
        url: String,
        /// Names and values.
        headers: Vec<(String, String)>,
        /// What makes the body, in Jinja.
        template: String,
    },
    /// To an action of the orchestrator's machine, by its name.
    Command(String),
    /// No alerts: this address is fetched while a majority of the orchestrators works.
    Heartbeat {
        /// Where to.
        url: String,
        /// How often.
        every_secs: u32,
    },
}

/// Which alerts a target hears of: those that fit all of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Matcher {
    /// Of one of these kinds; of any, if there are none.
    pub kinds: Vec<String>,
    /// At least so severe.
    pub severity: Severity,
    /// About a client with one of these tags; about anything, if there are none.
    pub tags: Vec<String>,
    /// Only about clients whose policy names it.
    pub only_named: bool,
}

impl Target {
    /// The id of the record about a target of this name.
    pub fn id_of(name: &str) -> Hash {
        Hash::of(name.as_bytes())
    }
}

impl Channel {
    /// What people call this kind.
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
