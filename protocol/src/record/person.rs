//! Roles of people who are not admins.

use serde::{Deserialize, Serialize};

use super::Selector;
use crate::{
    codec::extensions::Extensions,
    ids::{ClientId, PublicKey},
    time::UnixMillis,
};

/// An admin's word for what somebody may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    /// Proves who it is on a connection, and signs its orders.
    pub key: PublicKey,
    /// For people.
    pub name: String,
    /// What it may do. None: nothing any more.
    pub role: Option<Role>,
    /// Until when.
    pub expires: UnixMillis,
    /// Room to grow.
    pub more: Extensions,
}

/// What somebody may do who changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Look at the cluster, its clients, policies and alerts.
    Viewer,
    /// That, and give orders.
    Operator,
    /// Look at one client, and give it orders.
    Owner(ClientId),
}

impl Person {
    /// Whether it may give an order to these at this time.
    pub fn may_order(&self, to: &Selector, now: UnixMillis) -> bool {
        let is_meant = match self.role {
            Some(Role::Operator) => true,
            Some(Role::Owner(client)) => *to == Selector::Client(client),
            Some(Role::Viewer) | None => false,
        };
        is_meant && now < self.expires
    }
}
