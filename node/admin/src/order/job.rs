//! `nuthatch order back-up --job`: an order to run one job.

use control::policy::{ClientAttributes, is_older};
use node_host::text;
use node_session::{
    command,
    error::{CliError, CommandExit},
    lookup::selectors::SelectorNames,
    session::OperatorSession,
    terminal::output::CommandOutput,
};
use protocol::{job::JobName, wire::ClientStatus};

use super::{args::CommonOrderArgs, await_results};

/// Gives the order, unless no selected machine has the job, or one would misread the order.
pub(super) async fn give_order(
    session: &OperatorSession,
    args: &CommonOrderArgs,
    job: &JobName,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let selector = SelectorNames::new(session).parse(&args.who).await?;
    let is_selected = |client: &&ClientStatus| {
        let tags = client.health.as_ref().map(|health| health.tags.clone()).unwrap_or_default();
        let member = ClientAttributes { client: client.enrollment.client, domain: client.enrollment.domain, tags };
        !client.is_permanently_revoked() && member.matches(&selector)
    };
    let clients = session.operator.clients().await?;
    let selected: Vec<&ClientStatus> = clients.iter().filter(is_selected).collect();

    if !job.is_main() && !selected.is_empty() {
        let has_job = |client: &&ClientStatus| {
            client.health.as_ref().is_some_and(|health| health.jobs().iter().any(|own| own.name == *job))
        };
        if !selected.iter().any(has_job) {
            return Err(CliError::not_found(format!("no machine in {:?} has a job {job}", args.who))
                .hint(format!("{} lists the jobs of a machine.", command!("nuthatch client show NAME"))));
        }
        // An older client would run its plain backup, and answer that the order is done.
        if let Some(old) = selected.iter().find(|client| predates_jobs(client)) {
            return Err(CliError::invalid(format!(
                "{} runs a version without jobs",
                text::escape_controls(&old.enrollment.name)
            ))
            .hint("Upgrade nuthatch there, or give the order to the other machines only."));
        }
    }
    let order = session.operator.order_job(selector, job, args.timing.expires).await?;
    await_results(session, &order, &args.who, args.timing.wait, output).await
}

fn predates_jobs(client: &ClientStatus) -> bool {
    let report = client.health.as_ref().and_then(|health| health.report.as_ref());
    report.is_some_and(|(_, report)| is_older(Some(&report.agent), &control::policy::JOBS_SINCE))
}
