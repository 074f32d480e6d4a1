//! A client's custody: who owns the machine, and who else can decrypt its backups.

use actors_client::Client;
use clap::ValueEnum;
pub use control::report::recovery_label;
use protocol::replicated::{Custody, Ownership};

use crate::terminal::output::CommandOutput;

/// The owner of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum MachineOwner {
    /// A person owns it. Escrow cannot be enabled later without consent on this machine.
    Personal,
    /// The company owns it. It accepts its domain's escrow key at any time, and runs the company's releases as root.
    Company,
}

impl From<MachineOwner> for Ownership {
    fn from(owner: MachineOwner) -> Self {
        match owner {
            MachineOwner::Personal => Self::Personal,
            MachineOwner::Company => Self::Company,
        }
    }
}

/// The name of a domain's key in messages.
pub fn key_noun(is_recovery_key: bool) -> &'static str {
    if is_recovery_key { "recovery key" } else { "escrow key" }
}

/// Uploads a machine's key ring to the orchestrators. If that fails, the next backup tries again.
pub async fn deposit(client: &mut Client, output: CommandOutput) -> Option<Custody> {
    let deposited = client.deposit_key_ring().await;
    let note = |failure: &_| {
        output.note(&format!(
            "Note: this machine's key ring could not be sent to the orchestrators, so the next backup will send it: \
             {failure}"
        ))
    };
    deposited.inspect_err(note).ok()
}
