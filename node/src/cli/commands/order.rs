//! Orders from the centre, and what came of them.

use std::time::Duration;

use control::health::words;
use protocol::{
    decided::OrderAnswer,
    record::{Order, Selector, Task},
    wire::OrderStatus,
};
use serde_json::{Value, json};

use crate::cli::{
    args::{OrderArgs, OrderCommand, OrderShow},
    choose,
    selectors::Names,
    session::OperatorSession,
};
use crate::{
    error::{CliError, Exit},
    terminal::{human, output::Output, text},
};

/// Between two looks at who has answered: at first, and at most.
const PAUSE_FIRST: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// Any command about orders.
pub async fn run(command: OrderCommand, output: Output) -> Result<Exit, CliError> {
    let (args, task, lasts) = match &command {
        OrderCommand::List(home) => return OperatorSession::with(home, async |it| list(it, output).await).await,
        OrderCommand::Show(args) => {
            return OperatorSession::with(&args.home, async |it| show(it, args, output).await).await;
        }
        OrderCommand::BackUp(args) => (args, Task::BackUp, None),
        OrderCommand::Resume(args) => (args, Task::Resume, None),
        OrderCommand::TestRestore(args) => (args, Task::TestRestore, None),
        OrderCommand::Diagnose(args) => (args, Task::Diagnose, None),
        OrderCommand::Verify(args) => (&args.order, Task::Verify(args.read), None),
        OrderCommand::Pause(args) => (&args.order, Task::Resume, Some(args.lasts)),
    };
    OperatorSession::with(&args.home, async |session| {
        let task = lasts.map_or(task, |lasts| Task::Pause(session.env().clock.now().plus_secs(lasts.as_secs())));
        give(session, args, task, output).await
    })
    .await
}

async fn give(session: &OperatorSession, args: &OrderArgs, task: Task, output: Output) -> Result<Exit, CliError> {
    // Advice names a machine alone where nothing else makes sense.
    let who = if task == Task::Diagnose && !args.who.contains(':') {
        format!("client:{}", args.who)
    } else {
        args.who.clone()
    };
    let (to, clock) = (Names::new(session).parse(&who).await?, &session.env().clock);
    if task == Task::Diagnose && !matches!(to, Selector::Client(_)) {
        return Err(CliError::usage("one machine is asked at a time").hint("Write client:NAME."));
    }
    let order = session.operator.order(to, task, args.expires).await?;
    let (give_up, mut pause) = (clock.monotonic().saturating_add(args.wait), PAUSE_FIRST);
    loop {
        let found = session.operator.orders(Some(order.id)).await?.pop();
        let (_, status) =
            found.ok_or_else(|| CliError::not_found("the order was given, and is for nobody whom you may see"))?;
        if status.done + status.failed + status.waiting == 0 {
            return Err(CliError::not_found(format!("there is no machine that {who:?} means"))
                .hint("`nuthatch client list` shows their tags."));
        }
        if status.waiting == 0 || clock.monotonic() >= give_up {
            return Ok(tell(session, &order, &status, output));
        }
        clock.sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 3 / 2);
    }
}

async fn show(session: &OperatorSession, args: &OrderShow, output: Output) -> Result<Exit, CliError> {
    let all = session.operator.orders(None).await?;
    let (order, status) =
        choose::choose(&all, &args.order, "order", "nuthatch order list", |_| "\n", |(order, _)| order.id.to_string())?;
    Ok(tell(session, order, status, output))
}

async fn list(session: &OperatorSession, output: Output) -> Result<Exit, CliError> {
    let (all, names) = (session.operator.orders(None).await?, Names::new(session));
    let mut rows = vec![["ORDER", "GIVEN", "TASK", "TO", "DONE", "FAILED", "NO ANSWER"].map(String::from).to_vec()];
    for (order, status) in &all {
        let mut row = vec![
            order.id.short(),
            human::time(order.given),
            task(order.task).into(),
            text::safe(&names.show(&order.to).await).into(),
        ];
        row.extend([status.done, status.failed, status.waiting].map(human::count));
        rows.push(row);
    }
    let objects: Vec<Value> = all.iter().map(|(order, status)| object(session, order, status)).collect();
    output.result(json!({ "orders": objects }), || {
        if all.is_empty() { "No order lately.".into() } else { human::columns(&rows, &[4, 5, 6]) }
    });
    Ok(Exit::Success)
}

fn task(task: Task) -> &'static str {
    match task {
        Task::BackUp => "back-up",
        Task::Pause(_) => "pause",
        Task::Resume => "resume",
        Task::Verify(_) => "verify",
        Task::TestRestore => "test-restore",
        Task::Diagnose => "diagnose",
    }
}

fn state(answer: Option<&OrderAnswer>) -> &'static str {
    answer.map_or("waiting", |answer| if answer.run.failed.is_some() { "failed" } else { "done" })
}

fn details(session: &OperatorSession, answer: Option<&OrderAnswer>) -> Option<String> {
    session.operator.details(answer?.details.as_ref()?)
}

fn object(session: &OperatorSession, order: &Order, status: &OrderStatus) -> Value {
    let clients = status.clients.iter().map(|(client, name, answer)| {
        let (answer, run) = (answer.as_ref(), answer.as_ref().map(|answer| answer.run));
        json!({
            "name": name,
            "client": client.to_string(),
            "state": state(answer),
            "why": run.and_then(|run| run.failed).map(|cause| words(cause).0),
            "files": run.map(|run| run.files),
            "problems": run.map(|run| run.problems),
            "details": details(session, answer),
        })
    });
    json!({
        "order": order.id.to_string(),
        "task": task(order.task),
        "given_ms": order.given.0,
        "expires_ms": order.expires.0,
        "done": status.done,
        "failed": status.failed,
        "waiting": status.waiting,
        "clients": clients.collect::<Vec<_>>(),
    })
}

fn tell(session: &OperatorSession, order: &Order, status: &OrderStatus, output: Output) -> Exit {
    let (id, mut object) = (order.id.short(), object(session, order, status));
    object["ok"] = (status.failed == 0).into();
    output.result(object, || {
        let rows = status.clients.iter().map(|(_, name, answer)| {
            let how = answer.as_ref().map(|answer| match answer.run {
                protocol::decided::Run { failed: Some(cause), .. } => words(cause).0.into(),
                run if run.problems > 0 => {
                    format!("{}, and {} not", human::counted(run.files, "file"), human::count(run.problems))
                }
                run if run.files > 0 => human::counted(run.files, "file"),
                _ => String::new(),
            });
            vec![text::safe(name).into(), state(answer.as_ref()).into(), how.unwrap_or_default()]
        });
        let said = status.clients.iter().filter_map(|(.., answer)| details(session, answer.as_ref()));
        let said: String = said
            .flat_map(|said| said.lines().map(|line| format!("\n{}", text::safe(line))).collect::<Vec<_>>())
            .collect();
        let OrderStatus { done, failed, waiting, .. } = status;
        format!(
            "Order {id}, {}: {done} done, {failed} failed, {waiting} without an answer.\n{}{said}",
            task(order.task),
            human::columns(&rows.collect::<Vec<_>>(), &[])
        )
    });
    if status.waiting > 0 && session.env().clock.now() < order.expires {
        output.note(&format!(
            "Who is at work or away has until {} to begin: nuthatch order show {id}",
            human::time(order.expires)
        ));
    }
    if status.failed == 0 { Exit::Success } else { Exit::Failed }
}
