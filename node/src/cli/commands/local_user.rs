//! `status` and `schedule` for a user without the machine's keys, who asks the agent instead.

use std::{path::Path, time::Duration};

use actors_client::LocalLink;
use control::{
    health::verdict::{HealthGrade, LocalVerdict},
    local_users,
};
use env::Clock as _;
use node_host::{SystemClock, desktop, human, os};
use node_session::{
    command,
    error::{CliError, CommandExit},
    local::{self, agent_error, call_agent},
    platform::AS_ADMIN,
    render::{
        activity::{RestoringJson, RunningJson},
        cause::CauseText,
        jobs::{self, JobJson},
        local_status,
    },
    terminal::output::CommandOutput,
};
use protocol::{
    failure::Code,
    local::{LocalRight, Request},
    time::UnixMillis,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::status::MachineStatus;

/// Holds the time of the last notification. It lies beside the user's data directory, which means a client if it exists.
const NOTIFIED_FILE: &str = "nuthatch-notified";

/// A key that the root user's report also has means the same here.
#[derive(Serialize)]
pub(super) struct UserStatusReport {
    resident: bool,
    connected: bool,
    late: bool,
    concern: Option<String>,
    last_complete_ms: Option<u64>,
    running: Option<RunningJson>,
    restoring: Option<RestoringJson>,
    next_run_ms: Option<u64>,
    waits: Option<CauseText>,
    paused_ms: Option<u64>,
    backup: Option<UserRunReport>,
    folders: Vec<String>,
    allowed: Vec<&'static str>,
    jobs: Vec<JobJson>,
}

#[derive(Serialize)]
struct UserRunReport {
    at_ms: u64,
    failed: Option<CauseText>,
    files: u64,
    problems: u64,
    missed: u32,
}

#[derive(Serialize, JsonSchema)]
pub struct BackupStartReport {
    started: bool,
}

#[derive(Serialize)]
struct NotifyReport {
    notified: bool,
}

/// Asks the agent for the state of the machine's backups.
pub(super) async fn status(agent: &LocalLink) -> Result<MachineStatus<UserStatusReport>, CliError> {
    let status = local::status(agent).await.map_err(agent_error)?;
    let now = SystemClock::new().now();
    let verdict = LocalVerdict::of(&status, now);
    let report = UserStatusReport {
        resident: status.is_scheduled,
        connected: status.is_connected,
        late: status.is_late(now) || verdict.machine.grade == HealthGrade::Late,
        concern: local_users::LegacyConcern::of(&status).map(|concern| concern.kind().to_string()),
        last_complete_ms: status.last_complete.map(|at| at.0),
        running: status.running.map(|backup| RunningJson::new(backup, status.backup_rate)),
        restoring: status.restoring.map(RestoringJson::from),
        next_run_ms: status.next_run.map(|at| at.0),
        waits: status.waits.map(CauseText),
        paused_ms: status.paused_until().map(|until| until.0),
        backup: status.backup.map(|run| UserRunReport {
            at_ms: run.at.0,
            failed: run.failed.map(CauseText),
            files: run.files,
            problems: run.problems,
            missed: run.missed,
        }),
        folders: status.folders.clone(),
        allowed: LocalRight::ALL
            .into_iter()
            .filter(|right| status.rights.allows(*right))
            .map(LocalRight::name)
            .collect(),
        jobs: status.jobs().iter().map(JobJson::from).collect(),
    };

    let last = status.last_complete.map_or_else(|| "none".into(), human::time);
    let mut rows = vec![vec!["Last complete backup".into(), last]];
    rows.push(vec!["Now".into(), local_status::activity(&status, now)]);
    if !status.folders.is_empty() {
        rows.push(vec!["Folders".into(), status.folders.join(", ")]);
    }
    let problems = local_status::problems(&verdict, &status);
    let jobs = jobs::table(&status.jobs(), status.paused_until(), now);
    Ok(MachineStatus { verdict, problems, report, rows, jobs_table: jobs, now })
}

/// Has the agent start the policy's backup.
pub async fn back_up(agent: &LocalLink, output: CommandOutput) -> Result<(), CliError> {
    call_agent::<()>(agent, &Request::BackUp).await.map_err(agent_error)?;
    output.result(BackupStartReport { started: true }, || {
        format!("A backup is starting. {} shows its progress.", command!("nuthatch status"))
    });
    Ok(())
}

/// Pauses scheduled runs for this long, or resumes them. Returns the end of the pause.
pub async fn pause(agent: &LocalLink, lasts: Option<Duration>) -> Result<Option<UnixMillis>, CliError> {
    if let Some(lasts) = lasts {
        return call_agent(agent, &Request::Pause { secs: lasts.as_secs() }).await.map(Some).map_err(agent_error);
    }
    let admins_pause: Option<UnixMillis> = call_agent(agent, &Request::Resume).await.map_err(agent_error)?;
    match admins_pause.map(human::time) {
        Some(until) => Err(CliError::denied(format!("an admin has paused backups until {until}"))
            .hint(format!("Ask your admin, or run the command {AS_ADMIN}."))),
        None => Ok(None),
    }
}

/// Shows a desktop notification if the machine is not protected or the agent is absent, at most once a day.
pub async fn notify(output: CommandOutput) -> Result<CommandExit, CliError> {
    let now = SystemClock::new().now();
    let record = os::user_data_dir().map(|directory| directory.with_file_name(NOTIFIED_FILE));
    let last = record.as_ref().and_then(|path| std::fs::read_to_string(path).ok()?.trim().parse().ok());
    let is_allowed = local::is_system_enrolled() && local_users::may_notify(last.map(UnixMillis), now);
    let warning = if is_allowed { urgent_warning(now).await? } else { None };

    if let Some(DesktopWarning { title, text }) = &warning {
        let shown = desktop::notify(title, text).await;
        shown.map_err(|error| CliError::internal(format!("cannot show the notification \"{title}\": {error}")))?;
        if let Some(path) = &record {
            record_notification(path, now).map_err(|error| CliError::file("write", path, &error))?;
        }
    }
    output.object(NotifyReport { notified: warning.is_some() });
    Ok(CommandExit::Success)
}

struct DesktopWarning {
    title: &'static str,
    text: String,
}

/// The notification to show, or `None` if nothing is urgent or the agent does not tell users its state.
async fn urgent_warning(now: UnixMillis) -> Result<Option<DesktopWarning>, CliError> {
    match local::status(&LocalLink::new(node_host::local::dialer())).await {
        Ok(status) => {
            let verdict = LocalVerdict::of(&status, now);
            let mut sentences = vec![local_status::last_backup(&verdict, now)];
            sentences.extend(local_status::problems(&verdict, &status));
            sentences.push(local_status::activity(&status, now));
            sentences.extend(local_status::knowledge_caveat(&verdict, now));
            Ok(verdict
                .is_urgent
                .then(|| DesktopWarning { title: local_status::title(&verdict), text: sentences.join(" ") }))
        }
        Err(failure) if failure.code == Code::Unavailable => Ok(Some(DesktopWarning {
            title: "Backups have stopped",
            text: "The backup service is not running. Restart the computer, and tell your admin if this stays.".into(),
        })),
        // The admin has chosen to keep the state of backups from users.
        Err(failure) if failure.code == Code::Denied => Ok(None),
        Err(failure) => Err(agent_error(failure)),
    }
}

fn record_notification(path: &Path, now: UnixMillis) -> std::io::Result<()> {
    path.parent().map(std::fs::create_dir_all).transpose()?;
    std::io::Write::write_all(&mut std::fs::File::create(path)?, format!("{}\n", now.0).as_bytes())
}
