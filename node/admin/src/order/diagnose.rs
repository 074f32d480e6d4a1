//! `nuthatch order diagnose --run`: an order for the error messages of one backup.

use node_host::text;
use node_session::{
    command,
    error::{CliError, CommandExit},
    lookup::clients,
    session::OperatorSession,
    terminal::output::CommandOutput,
};
use protocol::{replicated::RunKey, wire::ClientStatus};

use super::{args::CommonOrderArgs, await_results};

/// Finds the run with this number. Fails if the machine has no record of it.
#[env::boxed]
pub async fn find_run(session: &OperatorSession, client: &ClientStatus, number: u64) -> Result<RunKey, CliError> {
    let id = client.enrollment.client;
    let runs = session.operator.runs(id).await?;
    let Some(listed) = runs.iter().find(|listed| listed.number == Some(number)) else {
        return Err(CliError::not_found(format!(
            "{} has no run {number}",
            text::escape_controls(&client.enrollment.name)
        ))
        .hint(format!("{} lists its runs.", command!("nuthatch client runs {}", id.short()))));
    };
    // The machine would answer with its last run.
    if listed.record.duration_ms.is_none() {
        return Err(CliError::invalid(format!("run {number} was made by a version that keeps only its last messages"))
            .hint("Leave out --run to fetch those."));
    }
    Ok(listed.record.key)
}

/// Gives the order, and prints the answer.
pub(super) async fn give_order(
    session: &OperatorSession,
    args: &CommonOrderArgs,
    number: u64,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let client = clients::find(session, args.who.strip_prefix("client:").unwrap_or(&args.who)).await?;
    let run = find_run(session, &client, number).await?;
    let order = session.operator.order_diagnosis(client.enrollment.client, &run, args.timing.expires).await?;
    await_results(session, &order, &args.who, args.timing.wait, output).await
}
