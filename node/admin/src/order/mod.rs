//! `nuthatch order`: one-time instructions to clients, and their results.
//!
//! This module gives an order and waits for the answers. `results` prints them.

mod args;
mod diagnose;
mod job;
mod progress;
mod restore;
mod results;
mod surroundings;
mod wording;

use std::time::Duration;

use node_session::{
    command,
    error::{CliError, CommandExit},
    lookup::selectors::SelectorNames,
    session::OperatorSession,
    terminal::output::CommandOutput,
};
use protocol::record::{Order, Selector, Task};

pub use self::{
    args::OrderCommand,
    diagnose::find_run,
    restore::{describe_restore, parse_restore_source},
    surroundings::OrderAuthors,
    wording::{answer_text, backup_outcome, run_summary, task_name},
};
use self::{
    args::{CommonOrderArgs, OrderBackUpArgs, OrderDiagnoseArgs},
    results::{list, print_results, show},
};

/// The first and the longest interval between two polls for the clients' results.
const POLL_FIRST: Duration = Duration::from_millis(250);
const POLL_MAX: Duration = Duration::from_secs(3);

/// Runs an `order` subcommand.
pub async fn run(command: OrderCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    let (args, task, pause_length) = match &command {
        OrderCommand::List(home) => {
            return OperatorSession::with(home, async |session| list(session, output).await).await;
        }
        OrderCommand::Show(args) => {
            return OperatorSession::with(&args.home, async |session| show(session, args, output).await).await;
        }
        OrderCommand::Restore(args) => return restore::run(args, output).await,
        OrderCommand::BackUp(OrderBackUpArgs { order, job: Some(job) }) => {
            return OperatorSession::with(&order.home, async |session| {
                job::give_order(session, order, job, output).await
            })
            .await;
        }
        OrderCommand::Diagnose(OrderDiagnoseArgs { order, run: Some(run) }) => {
            return OperatorSession::with(&order.home, async |session| {
                diagnose::give_order(session, order, *run, output).await
            })
            .await;
        }
        OrderCommand::BackUp(args) => (&args.order, Task::BackUp, None),
        OrderCommand::Resume(args) => (args, Task::Resume, None),
        OrderCommand::TestRestore(args) => (args, Task::TestRestore, None),
        OrderCommand::Diagnose(args) => (&args.order, Task::Diagnose, None),
        OrderCommand::Verify(args) => (&args.order, Task::Verify(args.read), None),
        // `Resume` is a placeholder. The end of a pause is computed below, with the session's clock.
        OrderCommand::Pause(args) => (&args.order, Task::Resume, Some(args.lasts)),
    };
    OperatorSession::with(&args.home, async |session| {
        let task = pause_length
            .map_or(task, |pause_length| Task::Pause(session.env().clock.now().plus_secs(pause_length.as_secs())));
        give_order(session, args, task, output).await
    })
    .await
}

async fn give_order(
    session: &OperatorSession,
    args: &CommonOrderArgs,
    task: Task,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    // `order diagnose` takes only one client, so a bare name is unambiguous.
    let who = if task == Task::Diagnose && !args.who.contains(':') {
        format!("client:{}", args.who)
    } else {
        args.who.clone()
    };
    let selector = SelectorNames::new(session).parse(&who).await?;
    if task == Task::Diagnose && !matches!(selector, Selector::Client(_)) {
        return Err(CliError::usage("`order diagnose` works on one client at a time").hint("Write client:NAME."));
    }
    let order = session.operator.order_task(selector, task, args.timing.expires).await?;
    await_results(session, &order, &who, args.timing.wait, output).await
}

/// Waits until all clients have answered or `wait` is over, and prints the results.
async fn await_results(
    session: &OperatorSession,
    order: &Order,
    who: &str,
    wait: Duration,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let clock = &session.env().clock;
    let deadline = clock.monotonic().saturating_add(wait);
    let mut poll_interval = POLL_FIRST;
    let mut activity_printer = progress::ActivityPrinter::new(clock.monotonic());
    loop {
        let listed = session.operator.orders(Some(order.id)).await?.pop();
        let (_, status) = listed.ok_or_else(|| {
            CliError::not_found("the order was issued, but it applies to no client that you may view")
        })?;
        let selected_clients = status.done + status.failed + status.waiting;
        if selected_clients == 0 {
            return Err(CliError::not_found(format!("no client matches {who:?}"))
                .hint(format!("{} lists the clients and their tags.", command!("nuthatch client list"))));
        }
        if status.waiting == 0 || clock.monotonic() >= deadline {
            return Ok(print_results(session, order, &status, output).await);
        }
        if matches!(order.task, Task::BackUp | Task::Restore) && !output.is_json() {
            activity_printer.update(session, &status, output).await;
        }
        clock.sleep(poll_interval).await;
        poll_interval = POLL_MAX.min(poll_interval * 3 / 2);
    }
}
