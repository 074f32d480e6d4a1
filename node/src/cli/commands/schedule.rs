//! The schedule, for who sits at the machine.

use actors::client::{
    is_scheduled,
    runs::{Finished, RunLog},
    upgrade,
};
use control::{health::words, schedule::civil};
use env::Env;
use protocol::time::UnixMillis;
use serde_json::{Value, json};

use crate::cli::args::ScheduleCommand;
use crate::{
    error::CliError,
    terminal::{human, output::Output, text},
};

/// Any command about it.
pub async fn run(command: ScheduleCommand, output: Output) -> Result<(), CliError> {
    let session = match &command {
        ScheduleCommand::Status(data) | ScheduleCommand::Resume(data) => data.open().await?,
        ScheduleCommand::Pause(args) => args.data.open().await?,
    };
    let env = session.env();
    let done = match &command {
        ScheduleCommand::Status(_) => {
            status(env, output);
            Ok(())
        }
        ScheduleCommand::Pause(args) => pause(env, Some(env.clock.now().plus_secs(args.lasts.as_secs())), output).await,
        ScheduleCommand::Resume(_) => pause(env, None, output).await,
    };
    session.close(done).await
}

/// As the machine's own clock shows it.
fn local(env: &Env, at: UnixMillis) -> String {
    civil(&env.host.time_zone(), at).strftime("%a %Y-%m-%d %H:%M:%S").to_string()
}

async fn pause(env: &Env, until: Option<UnixMillis>, output: Output) -> Result<(), CliError> {
    RunLog::change(env, |log| log.paused = until).await?;
    output.result(json!({ "paused_ms": until.map(|until| until.0) }), || match until {
        Some(until) => format!("No scheduled run until {}. Sooner: nuthatch schedule resume", local(env, until)),
        None => "Runs are made as the policy says.".into(),
    });
    Ok(())
}

fn status(env: &Env, output: Output) {
    let (log, now, is_resident) = (RunLog::load(env), env.clock.now(), is_scheduled(env));
    let (outlook, paused) =
        (if is_resident { log.outlook } else { Default::default() }, log.paused.filter(|_| log.is_paused(now)));
    let last = |last: Option<&Finished>| -> Value {
        let Some(Finished { run, details }) = last else { return Value::Null };
        let failed = run.failed.map(|cause| words(cause).0);
        json!({ "at_ms": run.at.0, "failed": failed, "files": run.files, "problems": run.problems, "missed": run.missed, "details": details })
    };
    let upgrades = upgrade::remembered(&*env.disk);
    let failure = upgrades.failure().map(|(failed, details)| (words(failed.cause).0, details));
    let upgrade = upgrades.next().map(|(version, due)| {
        json!({ "version": version, "due_ms": due.0, "failed": failure.map(|it| it.0), "details": failure.map(|it| it.1) })
    });
    let object = json!({
        "resident": is_resident,
        "next_run_ms": outlook.next_run.map(|at| at.0),
        "waits": outlook.waits.map(|cause| words(cause).0),
        "paused_ms": paused.map(|until| until.0),
        "backup": last(log.backup.as_ref()),
        "check": last(log.check.as_ref()),
        "upgrade": upgrade,
    });
    output.result(object, || {
        let next = match (outlook.next_run, outlook.waits) {
            _ if !is_resident => {
                "none: the resident client does not run (systemctl enable --now nuthatch-client)".into()
            }
            (Some(at), Some(cause)) => format!("{}; it waits, as {}", local(env, at), words(cause).0),
            (Some(at), None) if at <= now => format!("now: it was due at {}", local(env, at)),
            (Some(at), None) => format!("{}, in {}", local(env, at), human::span(at.since(now))),
            (None, _) => "none: the policy has no schedule, or no orchestrator has told it yet".into(),
        };
        let mut rows = vec![vec!["Next backup".into(), next]];
        rows.extend(paused.map(|until| vec!["Paused until".into(), local(env, until)]));
        for (what, last) in [("Last backup", &log.backup), ("Last check", &log.check)] {
            let Some(Finished { run, details }) = last else { continue };
            let mut how = run
                .failed
                .map_or_else(|| human::counted(run.files, "file"), |cause| format!("failed: {}", words(cause).0));
            how.extend((run.problems > 0).then(|| format!(", {} with a problem", human::count(run.problems))));
            how.extend(
                (run.missed > 0)
                    .then(|| format!("; it has made up for {}", human::counted(run.missed.into(), "missed run"))),
            );
            rows.push(vec![what.into(), format!("{}, {how}", local(env, run.at))]);
            rows.extend(details.lines().map(|line| vec![String::new(), text::safe(line).into()]));
        }
        if let Some((version, due)) = upgrades.next() {
            rows.push(vec!["Next upgrade".into(), format!("{}, to {version}", local(env, due))]);
        }
        if let Some((why, details)) = failure {
            rows.push(vec!["Last upgrade".into(), format!("failed: {why}")]);
            rows.push(vec![String::new(), text::safe(details).into()]);
        }
        human::columns(&rows, &[])
    });
}
