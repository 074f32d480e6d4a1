//! The mailbox of the orchestrator actor, to which the gate and the actor's own watchers write.

use protocol::{failure::Failure, ids::NodeId, wire};
use ractor::RpcReplyPort;

/// A message to the orchestrator actor.
pub enum OrchestratorMessage {
    /// Join a cluster. Whether the caller has proved that it has the code.
    Adopt(Box<wire::Adopt>, bool, RpcReplyPort<Result<(), Failure>>),
    /// Open the components again after one of their actors failed.
    Reopen,
    /// The newest keyset does not name this node.
    Removed,
    /// Another voter has shown that this node's disk was rolled back.
    DiskRolledBack(String),
    /// This orchestrator refuses this process, because it works with another that has the same keys.
    Duplicate(NodeId),
}
