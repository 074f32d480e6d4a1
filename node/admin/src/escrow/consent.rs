//! `nuthatch escrow consent`: gives or withdraws a personal machine's consent to escrow.

use actors_client::Client;
use control::escrow::Consent;
use node_session::{
    error::CliError,
    lookup::choose,
    options::args::DataArgs,
    terminal::{json_help, output::Output},
};
use protocol::replicated::Ownership;
use schemars::JsonSchema;
use serde::Serialize;

/// Give or withdraw consent to escrow on a personal machine.
///
/// Consent lets the holders of the domain's current escrow key decrypt this machine's backups. Without --yes, the
/// command only shows which key that is.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<choose::Preview<Report>>("\
Examples:
  nuthatch escrow consent --yes
  nuthatch escrow consent --withdraw --yes"))]
pub struct Args {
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
struct Report {
    acted: bool,
    key: Option<String>,
}

pub async fn run(args: Args, output: Output) -> Result<(), CliError> {
    let mut session = args.data.open().await?;
    let done = consent(&mut session.client, &args, output).await;
    session.close(done).await
}

async fn consent(client: &mut Client, args: &Args, output: Output) -> Result<(), CliError> {
    let ownership = client.profile().consent.ownership;
    if ownership == Ownership::Company {
        return Err(CliError::invalid(
            "this machine is enrolled as the company's, so it uses its domain's escrow key without consent",
        ));
    }
    let (escrow, would) = match (args.withdraw, client.escrow_asked().await?) {
        (true, _) => (None, "stop putting this machine's keys in escrow".to_owned()),
        (false, Some(key)) => {
            (Some(key), format!("let the holders of {key} decrypt all backups of this machine, including earlier ones"))
        }
        (false, None) => return Err(CliError::invalid("this machine's domain has no escrow key to consent to")),
    };
    let report = Report { acted: args.yes, key: escrow.map(|key| key.to_string()) };
    if !choose::decided(output, args.yes, &[would], &report) {
        return Ok(());
    }
    client.consent(Consent { ownership, escrow }).await?;
    client.deposit().await?;
    output.result_with_advice(report, || match escrow {
        Some(_) => "This machine's keys are in escrow.".into(),
        None => "This machine no longer puts its keys in escrow.\n\
                 The keys already in escrow also decrypt later backups, until you replace them: nuthatch key rotate"
            .into(),
    });
    Ok(())
}
