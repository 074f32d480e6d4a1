//! `nuthatch key check`: verifies a copy of the recovery kit, and removes the kit from the machine.

use std::path::Path;

use node_host::text;
use node_session::{
    error::CliError,
    keys::{custody, kit},
    options::args::DataArgs,
    terminal::{json_help, output::CommandOutput},
};
use protocol::failure::Code;
use schemars::JsonSchema;
use serde::Serialize;

/// Verify your copy of the recovery kit.
///
/// Asks for the words, or reads them from standard input. Until this check succeeds, every backup warns that the kit
/// has not been saved. The kit is then removed from this machine's disk, because a thief could use it to take over the
/// client.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<KeyCheckReport>("\
Examples:
  nuthatch key check
  ssh other cat kit | nuthatch key check"))]
pub struct KeyCheckArgs {
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
struct KeyCheckReport {
    client: String,
    name: String,
    checked_ms: u64,
}

pub async fn run(args: KeyCheckArgs, output: CommandOutput) -> Result<(), CliError> {
    let data = args.data.path()?;
    let mut session = args.data.open().await?;
    let now = session.env().clock.now();
    let checked = async {
        if kit::is_stdin_on_disk_of(&data) {
            return Err(CliError::invalid("this file is on the disk of this machine, and would be lost with it").hint(
                "Type the words from paper, or read them from another machine: ssh OTHER cat KIT | nuthatch key check",
            ));
        }
        let kits = kit::read(Path::new("-"))?;
        session.client.link().limit_retry_budget(kit::ORCHESTRATOR_TIMEOUT);
        match session.client.refresh_configuration().await {
            // The client may have another kit by now. If no orchestrator answers, the local state has to do.
            Err(failure) if failure.code == Code::Denied => Err(failure.into()),
            _ => Ok(actors_client::identity::kit::confirm_and_erase(session.env(), &kits).await?),
        }
    };
    let checked = checked.await;
    if checked.is_ok() {
        custody::deposit(&mut session.client, output).await;
    }
    let client = session.client.current_enrollment().await;
    session.close(checked).await?;
    let report = KeyCheckReport { client: client.client.to_string(), name: client.name.clone(), checked_ms: now.0 };
    output.result(report, || {
        format!(
            "The recovery kit is correct. It decrypts all backups of {} (client {}).\n\
             The kit has been removed from this machine, so keep your copy safe.",
            text::escape_controls(&client.name),
            client.client.short()
        )
    });
    Ok(())
}
