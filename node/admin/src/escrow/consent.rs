//! `nuthatch escrow consent`: gives or withdraws a personal machine's consent to escrow.

use actors_client::Client;
use control::escrow::EscrowConsent;
use node_session::{
    command,
    error::CliError,
    keys::custody,
    lookup::choose,
    options::args::DataArgs,
    terminal::{json_help, output::CommandOutput},
};
use protocol::replicated::Ownership;
use schemars::JsonSchema;
use serde::Serialize;

/// Give or withdraw consent to a recovery key or escrow on a personal machine.
///
/// Consent lets the holders of the domain's current recovery key or escrow key decrypt this machine's backups. A
/// recovery key also reads them from any backup disk or bucket, without an entry in the audit log. Without --yes, the
/// command only shows which key that is.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<choose::PreviewJson<EscrowConsentReport>>("\
Examples:
  nuthatch escrow consent --yes
  nuthatch escrow consent --withdraw --yes"))]
pub struct EscrowConsentArgs {
    /// Withdraw the consent.
    #[arg(long)]
    withdraw: bool,
    /// Make the change instead of showing a preview.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
struct EscrowConsentReport {
    acted: bool,
    key: Option<String>,
}

pub async fn run(args: EscrowConsentArgs, output: CommandOutput) -> Result<(), CliError> {
    let mut session = args.data.open().await?;
    let result = change_consent(&mut session.client, &args, output).await;
    session.close(result).await
}

async fn change_consent(client: &mut Client, args: &EscrowConsentArgs, output: CommandOutput) -> Result<(), CliError> {
    let ownership = client.profile().consent.ownership;
    if ownership == Ownership::Company {
        return Err(CliError::invalid(
            "this machine is enrolled as the company's, so it uses its domain's escrow key without consent",
        ));
    }
    let terms = client.escrow_terms().await?;
    let is_recovery_key = terms.as_ref().is_some_and(|terms| terms.binding.is_some());
    let noun = custody::key_noun(is_recovery_key);
    let (escrow, would) = match (args.withdraw, terms.map(|terms| terms.key)) {
        (true, _) => (None, format!("stop encrypting this machine's keys for the {noun}")),
        (false, Some(key)) => {
            let unaudited =
                if is_recovery_key { ", from any backup disk and without an entry in the audit log" } else { "" };
            let would = format!(
                "let the holders of the {noun} {key} decrypt all backups of this machine, including \
                 earlier ones{unaudited}"
            );
            (Some(key), would)
        }
        (false, None) => {
            return Err(CliError::invalid("this machine's domain has no escrow key or recovery key to consent to"));
        }
    };
    let report = EscrowConsentReport { acted: args.yes, key: escrow.map(|key| key.to_string()) };
    if !choose::proceed_or_preview(output, args.yes, &[would], &report) {
        return Ok(());
    }
    client.save_consent(EscrowConsent { ownership, escrow }).await?;
    client.deposit_key_ring().await?;
    output.result_with_advice(report, || match escrow {
        Some(_) if is_recovery_key => {
            format!(
                "The recovery key now recovers this machine. It reads a disk or bucket once that has the machine's \
                 next backup: {}",
                command!("nuthatch snapshot create").line()
            )
        }
        Some(_) => "This machine's keys are in escrow.".into(),
        None => format!(
            "This machine no longer encrypts its keys for the {noun}.\n\
             Its present keys also decrypt later backups, until you replace them: {}",
            command!("nuthatch key rotate").line()
        ),
    });
    Ok(())
}
