//! Roles of people who are not admins.

use serde::{Deserialize, Serialize};

use super::Selector;
use crate::{
    codec::extensions::{Extensible, Extensions},
    ids::{ClientId, PublicKey},
    time::UnixMillis,
};

/// A role that an admin has granted to a person.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
pub struct Person {
    /// The key that authenticates the person's connections and signs their orders.
    pub key: PublicKey,
    /// The display name.
    pub name: String,
    /// The role, or `None` if it was withdrawn.
    pub role: Option<Role>,
    /// The time at which the role expires.
    pub expires: UnixMillis,
    /// The page, if this is the role of a web service.
    #[tag(90)]
    pub page: Option<ServedPage>,
    /// The other extensions.
    pub more: Extensions,
}

/// The permissions of a person who cannot change the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// May view the cluster, its clients, policies and alerts.
    Viewer,
    /// May view the same, and give orders.
    Operator,
    /// May view one client, and give it orders.
    Owner(ClientId),
}

/// The page that a web service serves, to which alerts link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedPage {
    /// Its origin, such as `https://nas.lan:8600`.
    pub url: String,
    /// Whether root has set it up, so that an admin's commands need `sudo`.
    pub needs_sudo: bool,
}

impl Person {
    /// Whether the person may give an order to the selected clients at `now`.
    pub fn may_order(&self, to: &Selector, now: UnixMillis) -> bool {
        let role_allows = match self.role {
            Some(Role::Operator) => true,
            Some(Role::Owner(client)) => *to == Selector::Client(client),
            Some(Role::Viewer) | None => false,
        };
        role_allows && now < self.expires
    }
}
