//! `nuthatch escrow`: an offline key with which an organization can decrypt the backups of its machines.

mod consent;
mod create;
mod recover;
mod request;
mod set;

use node_session::{
    command,
    error::{CliError, CommandExit},
    keys::custody::key_noun,
    terminal::output::CommandOutput,
};

/// Manage the offline key or recovery key that can decrypt backups.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each subcommand's help is at its arguments")]
pub enum EscrowCommand {
    Create(create::EscrowCreateArgs),
    Set(set::EscrowSetArgs),
    Consent(consent::EscrowConsentArgs),
    Request(request::EscrowRequestArgs),
    Recover(recover::EscrowRecoverArgs),
}

/// Runs an `escrow` command.
pub async fn run(command: EscrowCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        EscrowCommand::Create(args) => create::run(&args, output)?,
        EscrowCommand::Set(args) => set::run(args, output).await?,
        EscrowCommand::Consent(args) => consent::run(args, output).await?,
        EscrowCommand::Request(args) => request::run(args, output).await?,
        EscrowCommand::Recover(args) => recover::run(&args, output)?,
    }
    Ok(CommandExit::Success)
}

/// The advice for a domain whose key has no hybrid key.
pub(crate) fn missing_hybrid_key_advice(domain: &str, is_recovery_key: bool) -> String {
    let step = if is_recovery_key {
        format!("Run {}, and type its words.", command!("nuthatch escrow set {} --kit-file - --yes", domain))
    } else {
        format!("Set the long public key that {} prints.", command!("nuthatch escrow create").as_written())
    };
    let noun = key_noun(is_recovery_key);
    format!("The {noun} has no hybrid key, so a future quantum computer could decrypt the backups. {step}")
}
