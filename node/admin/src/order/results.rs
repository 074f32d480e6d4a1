//! Prints orders with the answers of their clients, as text and as JSON: `order list`, `order show`, and the end of
//! every command that gives an order.

use control::run_outcome::RunOutcome;
use node_host::{human, text};
use node_session::{
    command,
    error::{CliError, CommandExit},
    lookup::{choose, selectors::SelectorNames},
    render::cause::CauseText,
    session::OperatorSession,
    terminal::output::CommandOutput,
};
use protocol::{
    record::{Order, Task},
    replicated::OrderAnswer,
    wire::OrderStatus,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    args::OrderShowArgs,
    restore,
    surroundings::{MachineStates, OrderAuthors},
    wording::{answer_text, backup_outcome, share_read, task_name},
};

#[derive(Serialize, JsonSchema)]
pub(super) struct OrderListReport {
    orders: Vec<OrderJson>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct OrderResultReport {
    /// False if the order failed on any client.
    ok: bool,
    #[serde(flatten)]
    order: OrderJson,
}

#[derive(Serialize, JsonSchema)]
struct OrderJson {
    order: String,
    task: &'static str,
    /// The admin or person who gave it.
    by: String,
    given_ms: u64,
    expires_ms: u64,
    done: u64,
    failed: u64,
    waiting: u64,
    /// Those of the waiting clients that have started.
    running: u64,
    clients: Vec<OrderAnswerJson>,
    /// The source and destination, for an order to restore.
    restore: Option<restore::OrderedRestoreJson>,
}

#[derive(Serialize, JsonSchema)]
struct OrderAnswerJson {
    name: String,
    client: String,
    state: &'static str,
    /// Whether a waiting client has started.
    running: bool,
    /// The outcome of an order to back up.
    outcome: Option<&'static str>,
    why: Option<CauseText>,
    files: Option<u64>,
    problems: Option<u64>,
    /// The share of the data that an order to verify has read, such as `1.25%`.
    read: Option<String>,
    details: Option<String>,
}

impl OrderJson {
    fn new(
        session: &OperatorSession,
        order: &Order,
        status: &OrderStatus,
        authors: &OrderAuthors,
        machines: &MachineStates,
    ) -> Self {
        let running = machines.executing(order, status);
        let clients = status.clients.iter().map(|(client, name, answer)| {
            let answer = answer.as_ref();
            let run = answer.map(|answer| answer.run);
            OrderAnswerJson {
                name: name.clone(),
                client: client.to_string(),
                state: answer_state(answer),
                running: running.contains(client),
                outcome: backup_outcome(order.task, answer).map(RunOutcome::name),
                why: run.and_then(|run| run.failed).map(CauseText),
                files: run.map(|run| run.files),
                problems: run.map(|run| run.problems),
                read: answer.and_then(|answer| share_read(order.task, answer)).map(|share| share.to_string()),
                details: answer.and_then(|answer| session.operator.decrypt_answer(answer.details.as_ref()?)),
            }
        });
        Self {
            order: order.id.to_string(),
            task: task_name(order.task),
            by: authors.name_for(status),
            given_ms: order.given.0,
            expires_ms: order.expires.0,
            done: status.done,
            failed: status.failed,
            waiting: status.waiting,
            running: status.waiting.min(running.len() as u64),
            clients: clients.collect(),
            restore: restore::OrderedRestoreJson::of(order),
        }
    }
}

pub(super) async fn show(
    session: &OperatorSession,
    args: &OrderShowArgs,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let orders = session.operator.orders(None).await?;
    // Orders have no names, so a line break stands in for one and only the id is matched.
    let (order, status) = choose::choose(
        &orders,
        &args.order,
        "order",
        "nuthatch order list",
        |_| "\n",
        |(order, _)| order.id.to_string(),
    )?;
    Ok(print_results(session, order, status, output).await)
}

pub(super) async fn list(session: &OperatorSession, output: CommandOutput) -> Result<CommandExit, CliError> {
    let statuses_by_order = session.operator.orders(None).await?;
    let names = SelectorNames::new(session);
    let statuses: Vec<&OrderStatus> = statuses_by_order.iter().map(|(_, status)| status).collect();
    let authors = OrderAuthors::fetch(session, &statuses).await;
    let machines = MachineStates::fetch(session, statuses_by_order.iter().any(|(_, status)| status.waiting > 0)).await;
    let report = |(order, status): &(Order, OrderStatus)| OrderJson::new(session, order, status, &authors, &machines);
    let orders: Vec<OrderJson> = statuses_by_order.iter().map(report).collect();

    let header = ["ORDER", "ISSUED", "BY", "TASK", "CLIENTS", "DONE", "FAILED", "RUNNING", "WAITING"];
    let mut rows = vec![header.map(String::from).to_vec()];
    for ((order, _), report) in statuses_by_order.iter().zip(&orders) {
        let mut row = vec![
            order.id.short(),
            human::time(order.given),
            text::escape_controls(&report.by).into(),
            report.task.into(),
            text::escape_controls(&names.format(&order.to).await).into(),
        ];
        row.extend([report.done, report.failed, report.running, report.waiting - report.running].map(human::count));
        rows.push(row);
    }
    output.result(OrderListReport { orders }, || {
        if statuses_by_order.is_empty() {
            "There are no recent orders.".into()
        } else {
            human::columns(&rows, &[5, 6, 7, 8])
        }
    });
    Ok(CommandExit::Success)
}

fn answer_state(answer: Option<&OrderAnswer>) -> &'static str {
    answer.map_or("waiting", |answer| if answer.run.failed.is_some() { "failed" } else { "done" })
}

/// Prints the results of one order, and returns the exit code.
pub(super) async fn print_results(
    session: &OperatorSession,
    order: &Order,
    status: &OrderStatus,
    output: CommandOutput,
) -> CommandExit {
    let id = order.id.short();
    let authors = OrderAuthors::fetch(session, &[status]).await;
    let machines = MachineStates::fetch(session, status.waiting > 0).await;
    let report = OrderResultReport {
        ok: status.failed == 0,
        order: OrderJson::new(session, order, status, &authors, &machines),
    };
    let unstarted = status.waiting - report.order.running;
    output.result_with_advice(&report, || results_text(&report.order, order, status, &machines));

    if order.task == Task::Restore
        && let Some(advice) = restore::failure_advice(status)
    {
        output.note(&advice);
    }
    if unstarted > 0 && session.env().clock.now() < order.expires {
        let expires = if output.is_json() { order.expires.to_string() } else { human::time(order.expires) };
        output.note(&format!(
            "Clients that are busy or offline can start this order until {expires}. To see their results, run: {}",
            command!("nuthatch order show {}", id).line()
        ));
    } else if report.order.running > 0 {
        output.note(&format!(
            "The order is still running. To see its result, run: {}",
            command!("nuthatch order show {}", id).line()
        ));
    }
    exit_code(order.task, status.failed, status.clients.iter().filter_map(|(.., answer)| answer.as_ref()))
}

/// The exit code of an order. `failed` also counts the clients whose answers are not listed.
fn exit_code<'a>(task: Task, failed: u64, answers: impl Iterator<Item = &'a OrderAnswer>) -> CommandExit {
    if failed > 0 {
        return CommandExit::Failed;
    }
    let outcomes = answers.filter_map(|answer| backup_outcome(task, Some(answer)));
    outcomes.map(CommandExit::from).find(|exit| *exit != CommandExit::Success).unwrap_or(CommandExit::Success)
}

fn results_text(report: &OrderJson, order: &Order, status: &OrderStatus, machines: &MachineStates) -> String {
    let OrderJson { task, by, done, failed, .. } = report;
    let running = if report.running > 0 { format!(" {} running,", report.running) } else { String::new() };
    let unstarted = status.waiting - report.running;
    let counts = format!("{done} done, {failed} failed,{running} {unstarted} waiting");
    let mut results = format!("Order {} ({task}) by {}: {counts}.\n", order.id.short(), text::escape_controls(by));

    let activities = machines.activities();
    let mut rows = Vec::new();
    for ((id, name, answer), client) in status.clients.iter().zip(&report.clients) {
        let state = if client.running { "running" } else { client.state };
        let outcome = match answer {
            Some(answer) => answer_text(order.task, answer),
            None => activities.get(id).cloned().unwrap_or_default(),
        };
        rows.push(vec![text::escape_controls(name).into(), state.into(), outcome]);
    }
    results += &human::columns(&rows, &[]);

    let details = report.clients.iter().filter_map(|client| client.details.as_deref());
    for line in details.flat_map(str::lines) {
        results += &format!("\n{}", text::escape_controls(line));
    }
    if let Some(restore) = &report.restore {
        results += &restore.text(status);
    }
    results
}

#[cfg(test)]
mod tests {
    use protocol::{ids::OrderId, replicated::Run};

    use super::*;

    #[test]
    fn the_worst_answer_decides_the_exit_code() {
        let answer = |files, problems| OrderAnswer {
            order: OrderId([1; 16]),
            run: Run { files, problems, ..Run::default() },
            details: None,
        };
        for (task, failed, second, expected) in [
            (Task::BackUp, 0, answer(5, 0), CommandExit::Success),
            (Task::BackUp, 0, answer(5, 1), CommandExit::FileErrors),
            (Task::BackUp, 0, answer(0, 0), CommandExit::FileErrors),
            (Task::BackUp, 1, answer(5, 1), CommandExit::Failed),
            (Task::Resume, 0, answer(0, 0), CommandExit::Success),
            (Task::Verify(1), 1, answer(5, 0), CommandExit::Failed),
        ] {
            let answers = [answer(5, 0), second, answer(5, 0)];
            assert_eq!(exit_code(task, failed, answers.iter()), expected, "{task:?} {failed} {answers:?}");
        }
    }
}
