//! `nuthatch order`: one-time instructions to clients, and their results.

mod diagnose;
mod job;
mod progress;
mod restore;
mod surroundings;

use std::time::Duration;

use clap::Subcommand;
use control::{policy::written_percent, run_outcome::RunOutcome};
use node_host::{human, text};
use node_session::{
    command,
    error::{CliError, Exit},
    lookup::{choose, selectors::Names},
    options::{args::HomeArgs, value_parsers::job_name},
    render::cause::CauseText,
    session::OperatorSession,
    settings::units::{duration, lifetime},
    terminal::{json_help, output::Output},
};
use protocol::{
    job::JobName,
    record::{Order, Selector, Task},
    replicated::{OrderAnswer, Run, ShareRead},
    wire::OrderStatus,
};
use schemars::JsonSchema;
use serde::Serialize;

use self::surroundings::Machines;
pub use self::{
    diagnose::find_run,
    restore::{describe as describe_restore, parse as parse_restore_source},
    surroundings::Authors,
};

/// The first and the longest interval between two polls for the clients' results.
const POLL_FIRST: Duration = Duration::from_millis(250);
const POLL_MAX: Duration = Duration::from_secs(3);

/// Tell clients to back up, pause, verify or restore files now.
///
/// Each client runs an order at most once. A client that is offline runs it when it reconnects, unless the order has
/// expired.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Back up clients now, regardless of their schedule.
    ///
    /// A machine with jobs runs all that have sources, except those that wait for a disk.
    #[command(visible_alias = "backup", after_long_help = json_help::with_keys::<ResultReport>("\
Examples:
  nuthatch order backup client:ada --wait 1h
  nuthatch order backup client:nas --job db
  nuthatch order backup tag:web"))]
    BackUp(BackUpArgs),
    /// Pause scheduled runs on clients, and stop any run in progress.
    ///
    /// A paused client is still listed as late when its backups are overdue. If an admin has paused it, that sends no
    /// alert until an hour after the pause.
    #[command(after_long_help = json_help::with_keys::<ResultReport>("\
Example:
  nuthatch order pause cluster --for 4h"))]
    Pause(PauseArgs),
    /// Resume scheduled runs on paused clients.
    #[command(alias = "unpause", after_long_help = json_help::with_keys::<ResultReport>("\
Example:
  nuthatch order resume cluster"))]
    Resume(OrderArgs),
    /// Check the snapshots of each client now.
    ///
    /// Each client verifies the structure of its snapshots, reads a share of their data, and restores a sample of files.
    /// Reading continues where the last check ended. The result states the share that was read.
    #[command(alias = "check", after_long_help = json_help::with_keys::<ResultReport>("\
Example:
  nuthatch order verify tag:web --read 10%"))]
    Verify(VerifyArgs),
    /// Run a test restore on clients.
    ///
    /// Each client verifies the structure of its snapshots, restores up to 16 files of up to 64 MiB to a
    /// temporary directory, and compares them. It reads no other data.
    #[command(after_long_help = json_help::with_keys::<ResultReport>("\
Example:
  nuthatch order test-restore client:ada --wait 5m"))]
    TestRestore(OrderArgs),
    /// Have a client restore a file or directory on its own machine.
    ///
    /// The client restores into a new subdirectory of the `restore_dir` in its configuration, never in place, and
    /// refuses the order without that setting. Only the owner of the restored path can open the subdirectory. You learn
    /// the number of restored files, and nothing of their content.
    ///
    /// The order is recorded in the audit log with its path, which the orchestrators can read.
    #[command(after_long_help = json_help::with_keys::<ResultReport>("\
Examples:
  nuthatch order restore ada /home/ada/report.odt --wait 5m
  nuthatch order restore ada latest~1:/home/ada/Documents
  nuthatch order restore ada 3fa9c2d1:/home/ada/report.odt"))]
    Restore(restore::Args),
    /// Fetch the details of one client's recent errors.
    ///
    /// The details include file names, so the client encrypts them to your key.
    #[command(after_long_help = json_help::with_keys::<ResultReport>("\
Examples:
  nuthatch order diagnose client:ada
  nuthatch order diagnose client:ada --run 17"))]
    Diagnose(DiagnoseArgs),
    /// List recent orders.
    ///
    /// An order is listed until one week after it expires.
    #[command(alias = "ls", after_long_help = json_help::with_keys::<ListReport>("\
Example:
  nuthatch order list"))]
    List(HomeArgs),
    /// Show the results of an order.
    ///
    /// At most 50 clients are listed. The exit code is 1 if the order failed on any client.
    #[command(alias = "status", after_long_help = json_help::with_keys::<ResultReport>("\
Example:
  nuthatch order show 3fa9"))]
    Show(ShowArgs),
}

/// The arguments that all orders share.
#[derive(Debug, clap::Args)]
pub struct OrderArgs {
    /// The clients that receive the order: a machine's name, or cluster, domain:NAME, tag:NAME or client:NAME.
    #[arg(value_name = "WHO")]
    who: String,
    #[command(flatten)]
    timing: Timing,
    #[command(flatten)]
    home: HomeArgs,
}

/// The times for which an order is valid, and for which the command waits.
#[derive(Debug, clap::Args)]
struct Timing {
    /// Clients that have not started the order within this time skip it. The maximum is 30d.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = lifetime)]
    expires: Duration,
    /// How long this command waits for results. The order stays in effect afterwards, and a client that has not
    /// answered yet does not cause a failing exit code.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    wait: Duration,
}

/// The arguments of `order back-up`.
#[derive(Debug, clap::Args)]
pub struct BackUpArgs {
    #[command(flatten)]
    order: OrderArgs,
    /// Run only this job.
    #[arg(long, value_name = "NAME", value_parser = job_name)]
    job: Option<JobName>,
}

/// The arguments of `order diagnose`.
#[derive(Debug, clap::Args)]
pub struct DiagnoseArgs {
    #[command(flatten)]
    order: OrderArgs,
    /// Fetch the errors of this backup, as `client runs` numbers it.
    #[arg(long, value_name = "NUMBER")]
    run: Option<u64>,
}

/// The arguments of `order pause`.
#[derive(Debug, clap::Args)]
pub struct PauseArgs {
    #[command(flatten)]
    order: OrderArgs,
    /// How long to pause.
    #[arg(long = "for", value_name = "DURATION", default_value = "1d", value_parser = lifetime)]
    lasts: Duration,
}

/// The arguments of `order verify`.
#[derive(Debug, clap::Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    order: OrderArgs,
    /// The percentage of the data to download and check.
    #[arg(long, value_name = "PERCENT", default_value = "1%", value_parser = written_percent)]
    read: u8,
}

/// The arguments of `order show`.
#[derive(Debug, clap::Args)]
pub struct ShowArgs {
    /// The order's id, or its first digits.
    order: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct ListReport {
    orders: Vec<OrderReport>,
}

#[derive(Serialize, JsonSchema)]
struct ResultReport {
    /// False if the order failed on any client.
    ok: bool,
    #[serde(flatten)]
    order: OrderReport,
}

#[derive(Serialize, JsonSchema)]
struct OrderReport {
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
    clients: Vec<ClientReport>,
    /// The source and destination, for an order to restore.
    restore: Option<restore::Report>,
}

#[derive(Serialize, JsonSchema)]
struct ClientReport {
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

impl OrderReport {
    fn new(
        session: &OperatorSession,
        order: &Order,
        status: &OrderStatus,
        authors: &Authors,
        machines: &Machines,
    ) -> Self {
        let running = machines.running(order, status);
        let clients = status.clients.iter().map(|(client, name, answer)| {
            let answer = answer.as_ref();
            let run = answer.map(|answer| answer.run);
            ClientReport {
                name: name.clone(),
                client: client.to_string(),
                state: state(answer),
                running: running.contains(client),
                outcome: backup_outcome(order.task, answer).map(RunOutcome::name),
                why: run.and_then(|run| run.failed).map(CauseText),
                files: run.map(|run| run.files),
                problems: run.map(|run| run.problems),
                read: answer.and_then(|answer| share_read(order.task, answer)).map(|share| share.to_string()),
                details: answer.and_then(|answer| session.operator.details(answer.details.as_ref()?)),
            }
        });
        Self {
            order: order.id.to_string(),
            task: task_name(order.task),
            by: authors.name(status),
            given_ms: order.given.0,
            expires_ms: order.expires.0,
            done: status.done,
            failed: status.failed,
            waiting: status.waiting,
            running: status.waiting.min(running.len() as u64),
            clients: clients.collect(),
            restore: restore::Report::of(order),
        }
    }
}

/// Runs an `order` subcommand.
pub async fn run(command: Command, output: Output) -> Result<Exit, CliError> {
    let (args, task, lasts) = match &command {
        Command::List(home) => return OperatorSession::with(home, async |it| list(it, output).await).await,
        Command::Show(args) => {
            return OperatorSession::with(&args.home, async |it| show(it, args, output).await).await;
        }
        Command::Restore(args) => return restore::run(args, output).await,
        Command::BackUp(BackUpArgs { order, job: Some(job) }) => {
            return OperatorSession::with(&order.home, async |it| job::give(it, order, job, output).await).await;
        }
        Command::Diagnose(DiagnoseArgs { order, run: Some(run) }) => {
            return OperatorSession::with(&order.home, async |it| diagnose::give(it, order, *run, output).await).await;
        }
        Command::BackUp(args) => (&args.order, Task::BackUp, None),
        Command::Resume(args) => (args, Task::Resume, None),
        Command::TestRestore(args) => (args, Task::TestRestore, None),
        Command::Diagnose(args) => (&args.order, Task::Diagnose, None),
        Command::Verify(args) => (&args.order, Task::Verify(args.read), None),
        // `Resume` is a placeholder. The end of a pause is computed below, with the session's clock.
        Command::Pause(args) => (&args.order, Task::Resume, Some(args.lasts)),
    };
    OperatorSession::with(&args.home, async |session| {
        let task = lasts.map_or(task, |lasts| Task::Pause(session.env().clock.now().plus_secs(lasts.as_secs())));
        give(session, args, task, output).await
    })
    .await
}

async fn give(session: &OperatorSession, args: &OrderArgs, task: Task, output: Output) -> Result<Exit, CliError> {
    // `order diagnose` takes only one client, so a bare name is unambiguous.
    let who = if task == Task::Diagnose && !args.who.contains(':') {
        format!("client:{}", args.who)
    } else {
        args.who.clone()
    };
    let to = Names::new(session).parse(&who).await?;
    if task == Task::Diagnose && !matches!(to, Selector::Client(_)) {
        return Err(CliError::usage("`order diagnose` works on one client at a time").hint("Write client:NAME."));
    }
    let order = session.operator.order(to, task, args.timing.expires).await?;
    await_results(session, &order, &who, args.timing.wait, output).await
}

/// Waits until all clients have answered or `wait` is over, and prints the results.
async fn await_results(
    session: &OperatorSession,
    order: &Order,
    who: &str,
    wait: Duration,
    output: Output,
) -> Result<Exit, CliError> {
    let clock = &session.env().clock;
    let give_up = clock.monotonic().saturating_add(wait);
    let mut pause = POLL_FIRST;
    let mut display = progress::Display::new(clock.monotonic());
    loop {
        let found = session.operator.orders(Some(order.id)).await?.pop();
        let (_, status) = found.ok_or_else(|| {
            CliError::not_found("the order was issued, but it applies to no client that you may view")
        })?;
        if status.done + status.failed + status.waiting == 0 {
            return Err(CliError::not_found(format!("no client matches {who:?}"))
                .hint(format!("{} lists the clients and their tags.", command!("nuthatch client list"))));
        }
        if status.waiting == 0 || clock.monotonic() >= give_up {
            return Ok(print_results(session, order, &status, output).await);
        }
        if matches!(order.task, Task::BackUp | Task::Restore) && !output.is_json() {
            display.update(session, &status, output).await;
        }
        clock.sleep(pause).await;
        pause = POLL_MAX.min(pause * 3 / 2);
    }
}

async fn show(session: &OperatorSession, args: &ShowArgs, output: Output) -> Result<Exit, CliError> {
    let all = session.operator.orders(None).await?;
    let (order, status) =
        // Orders have no names, so a line break stands in for one and only the id is matched.
        choose::choose(&all, &args.order, "order", "nuthatch order list", |_| "\n", |(order, _)| order.id.to_string())?;
    Ok(print_results(session, order, status, output).await)
}

async fn list(session: &OperatorSession, output: Output) -> Result<Exit, CliError> {
    let all = session.operator.orders(None).await?;
    let names = Names::new(session);
    let statuses: Vec<&OrderStatus> = all.iter().map(|(_, status)| status).collect();
    let authors = Authors::of(session, &statuses).await;
    let machines = Machines::fetch(session, all.iter().any(|(_, status)| status.waiting > 0)).await;
    let report = |(order, status): &(Order, OrderStatus)| OrderReport::new(session, order, status, &authors, &machines);
    let orders: Vec<OrderReport> = all.iter().map(report).collect();

    let header = ["ORDER", "ISSUED", "BY", "TASK", "CLIENTS", "DONE", "FAILED", "RUNNING", "WAITING"];
    let mut rows = vec![header.map(String::from).to_vec()];
    for ((order, _), report) in all.iter().zip(&orders) {
        let mut row = vec![
            order.id.short(),
            human::time(order.given),
            text::safe(&report.by).into(),
            report.task.into(),
            text::safe(&names.show(&order.to).await).into(),
        ];
        row.extend([report.done, report.failed, report.running, report.waiting - report.running].map(human::count));
        rows.push(row);
    }
    output.result(ListReport { orders }, || {
        if all.is_empty() { "There are no recent orders.".into() } else { human::columns(&rows, &[5, 6, 7, 8]) }
    });
    Ok(Exit::Success)
}

/// The name of a task on the command line and in JSON.
pub fn task_name(task: Task) -> &'static str {
    match task {
        Task::BackUp => "back-up",
        Task::Pause(_) => "pause",
        Task::Resume => "resume",
        Task::Verify(_) => "verify",
        Task::TestRestore => "test-restore",
        Task::Diagnose => "diagnose",
        Task::Restore => "restore",
    }
}

fn state(answer: Option<&OrderAnswer>) -> &'static str {
    answer.map_or("waiting", |answer| if answer.run.failed.is_some() { "failed" } else { "done" })
}

/// Prints the results of one order, and returns the exit code.
async fn print_results(session: &OperatorSession, order: &Order, status: &OrderStatus, output: Output) -> Exit {
    let id = order.id.short();
    let authors = Authors::of(session, &[status]).await;
    let machines = Machines::fetch(session, status.waiting > 0).await;
    let report =
        ResultReport { ok: status.failed == 0, order: OrderReport::new(session, order, status, &authors, &machines) };
    let unstarted = status.waiting - report.order.running;
    output.result_with_advice(&report, || results_text(&report.order, order, status, &machines));

    if order.task == Task::Restore
        && let Some(advice) = restore::advice(status)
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
    if !report.ok {
        return Exit::Failed;
    }
    let outcomes = status.clients.iter().filter_map(|(.., answer)| backup_outcome(order.task, answer.as_ref()));
    outcomes.map(Exit::from).find(|exit| *exit != Exit::Success).unwrap_or(Exit::Success)
}

fn results_text(report: &OrderReport, order: &Order, status: &OrderStatus, machines: &Machines) -> String {
    let OrderReport { task, by, done, failed, .. } = report;
    let running = if report.running > 0 { format!(" {} running,", report.running) } else { String::new() };
    let unstarted = status.waiting - report.running;
    let counts = format!("{done} done, {failed} failed,{running} {unstarted} waiting");
    let mut results = format!("Order {} ({task}) by {}: {counts}.\n", order.id.short(), text::safe(by));

    let activities = machines.activities();
    let mut rows = Vec::new();
    for ((id, name, answer), client) in status.clients.iter().zip(&report.clients) {
        let state = if client.running { "running" } else { client.state };
        let outcome = match answer {
            Some(answer) => answer_text(order.task, answer),
            None => activities.get(id).cloned().unwrap_or_default(),
        };
        rows.push(vec![text::safe(name).into(), state.into(), outcome]);
    }
    results += &human::columns(&rows, &[]);

    let details = report.clients.iter().filter_map(|client| client.details.as_deref());
    for line in details.flat_map(str::lines) {
        results += &format!("\n{}", text::safe(line));
    }
    if let Some(restore) = &report.restore {
        results += &restore.text(status);
    }
    results
}

/// The outcome of an answered order to back up.
pub fn backup_outcome(task: Task, answer: Option<&OrderAnswer>) -> Option<RunOutcome> {
    answer.filter(|_| task == Task::BackUp).map(|answer| RunOutcome::of(&answer.run))
}

fn share_read(task: Task, answer: &OrderAnswer) -> Option<ShareRead> {
    answer.share_read().filter(|_| matches!(task, Task::Verify(_)))
}

/// Summarizes a client's answer. For a check, it says how much was read, because the rest may still be damaged.
pub fn answer_text(task: Task, answer: &OrderAnswer) -> String {
    match (task, share_read(task, answer)) {
        _ if answer.run.failed.is_some() => outcome(answer.run),
        (Task::BackUp, _) if RunOutcome::of(&answer.run) == RunOutcome::Empty => "the snapshot has no files".into(),
        (_, Some(share)) => format!("verified the structure, and read {} of the data", human::share(share)),
        (Task::Verify(percent), None) => {
            format!("verified the structure; was asked to read {percent}% of the data, and does not report the amount")
        }
        (Task::TestRestore, None) => format!("restored {}", outcome(answer.run)),
        _ => outcome(answer.run),
    }
}

/// Summarizes a run: the cause of its failure, or the number of files and errors.
pub fn outcome(run: Run) -> String {
    match run.failed {
        Some(cause) => CauseText(cause).to_string(),
        None if run.problems > 0 => {
            format!("{}, {}", human::counted(run.files, "file"), human::counted(run.problems, "error"))
        }
        None if run.files > 0 => human::counted(run.files, "file"),
        None => String::new(),
    }
}
