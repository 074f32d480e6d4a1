//! A role of a node, as the supervision tree starts it.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use protocol::failure::Failure;
use ractor::ActorCell;

/// Starts a role under the given supervisor.
pub type StartRole = Arc<dyn Fn(ActorCell) -> BoxFuture<'static, Result<ActorCell, Failure>> + Send + Sync>;

/// The error with which a role ends in order to start again with new keys. It is no fault.
pub const KEYS_CHANGED: &str = "this machine's keys have changed";

/// One role of a node.
#[derive(Clone)]
pub struct NodeRole {
    /// The name in messages.
    pub name: &'static str,
    /// Starts it, again if it fails.
    pub start: StartRole,
}
