//! `nuthatch status`: the health of the cluster, or on a machine without an operator's keys the state of its backups.

use actors_client::{agent::local, runs::JobRuns};
use control::health::verdict::{AssessmentAge, HomeCoverage, LocalVerdict};
use node_admin::cluster;
use node_host::{human, text::escape_controls};
use node_session::{
    command,
    error::{CliError, CommandExit, ErrorCode},
    options::args::DataArgs,
    render::{jobs, local_status},
    session::reader_env,
    terminal::output::CommandOutput,
};
use protocol::{
    replicated::{Cause, IssueKind},
    time::UnixMillis,
};
use serde::Serialize;

use super::{local_user, schedule_status};

/// Runs `status`.
pub async fn run(args: cluster::status::ClusterStatusArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let data = DataArgs { data_dir: std::env::var_os("NUTHATCH_DATA_DIR").map(Into::into) };
    let has_keys = data.path().is_ok_and(|directory| directory.join(::env::client_files::KEYS).exists());
    // A script that names an operator's directory asks about the cluster, and must fail if that directory is gone.
    if args.home.home.is_none() && !args.home.path().is_ok_and(|home| home.is_dir()) {
        if has_keys {
            return Box::pin(run_with_keys(&data, output)).await;
        }
        if let Some(agent) = data.agent() {
            return Ok(local_user::status(&agent).await?.print_as_check(output));
        }
    }
    let exit = Box::pin(cluster::status::run(args, output)).await?;
    if has_keys {
        // The state of the cluster does not depend on these files, so an error in opening them does not fail it.
        let _ = Box::pin(print_failed_hooks(&data, output)).await;
    }
    Ok(exit)
}

/// Prints the messages of this machine's last backups that a hook has failed. The orchestrators get only a code.
async fn print_failed_hooks(data: &DataArgs, output: CommandOutput) -> Result<(), CliError> {
    let real = reader_env(&data.path()?).await?;
    for (job, runs) in JobRuns::load_all(real.env()) {
        let Some(backup) = runs.last_backup else { continue };
        if matches!(backup.run.failed, Some(Cause::BEFORE_HOOK | Cause::AFTER_HOOK)) {
            output.note(&format!("On this machine, a hook failed in the last backup of the job {job}:"));
            for line in backup.details.lines() {
                output.note_verbatim(&format!("  {}", escape_controls(line)));
            }
        }
    }
    real.close().await;
    Ok(())
}

/// Runs `status` for somebody who has the machine's keys.
async fn run_with_keys(data: &DataArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let session = data.open().await?;
    let status = local::machine_status(session.env(), session.client.link()).await;
    let now = session.env().clock.now();
    let verdict = LocalVerdict::of(&status, now);
    let problems = local_status::issues(&verdict).into_iter().map(String::from).collect();
    let (report, rows) = schedule_status::status(session.env(), &data.path()?, schedule_status::JobRows::WithErrors);
    let jobs = jobs::table(&status.jobs(), status.paused_until(), now);

    let exit = MachineStatus { verdict, problems, report, rows, jobs_table: jobs, now }.print_as_check(output);
    output.note(&format!(
        "This is the state of this machine, and {snapshots} lists its backups. For the health of the whole cluster, \
         run {status} on the server.",
        snapshots = command!("nuthatch snapshots"),
        status = command!("nuthatch status")
    ));
    session.close(Ok(exit)).await
}

/// The verdict on this machine, with the details that the caller may see.
pub(super) struct MachineStatus<R> {
    pub verdict: LocalVerdict,
    pub problems: Vec<String>,
    /// The details for scripts.
    pub report: R,
    /// The details for people.
    pub rows: Vec<Vec<String>>,
    /// The table of the jobs, which is empty without named jobs.
    pub jobs_table: String,
    pub now: UnixMillis,
}

#[derive(Serialize)]
struct MachineStatusReport<'a, R> {
    #[serde(flatten)]
    error: Option<MachineStatusError>,
    health: &'a str,
    protected: bool,
    issue_kinds: &'a [IssueKind],
    last_good_ms: Option<u64>,
    /// Whether the verdict is the current one of the orchestrators.
    confirmed: bool,
    /// The time of their last answer.
    as_of_ms: Option<u64>,
    home: Option<&'static str>,
    #[serde(flatten)]
    details: &'a R,
}

/// The keys that every failed command prints.
#[derive(Serialize)]
struct MachineStatusError {
    ok: bool,
    code: ErrorCode,
    message: String,
}

impl<R: Serialize> MachineStatus<R> {
    /// Prints it, and fails if a problem stops the machine's backups.
    fn print_as_check(&self, output: CommandOutput) -> CommandExit {
        let is_blocked = self.verdict.machine.is_blocked;
        let error = is_blocked.then(|| MachineStatusError {
            ok: false,
            code: ErrorCode::Retry,
            message: self.problems.join(" "),
        });
        output.result_with_advice(self.json(error), || self.text());
        if is_blocked { CommandExit::Failed } else { CommandExit::Success }
    }

    /// Prints it as a successful result, whatever the verdict is.
    pub fn print(&self, output: CommandOutput) {
        output.result(self.json(None), || self.text());
    }

    fn json(&self, error: Option<MachineStatusError>) -> MachineStatusReport<'_, R> {
        let LocalVerdict { machine, knowledge, home, .. } = &self.verdict;
        let as_of = match *knowledge {
            AssessmentAge::Current => Some(self.now),
            AssessmentAge::AsOf(at) => Some(at),
            AssessmentAge::Absent => None,
        };
        MachineStatusReport {
            error,
            health: machine.name(),
            protected: machine.is_protected,
            issue_kinds: &machine.issues,
            last_good_ms: machine.last_good.time().map(|at| at.0),
            confirmed: *knowledge == AssessmentAge::Current,
            as_of_ms: as_of.map(|at| at.0),
            home: home.map(HomeCoverage::name),
            details: &self.report,
        }
    }

    fn text(&self) -> String {
        let problems = self.problems.iter().map(|problem| ("Problem", problem.clone()));
        let facts = problems.chain(local_status::facts(&self.verdict, self.now));
        let mut rows: Vec<Vec<String>> = facts.map(|(label, text)| vec![label.into(), text]).collect();
        rows.extend_from_slice(&self.rows);
        format!("{}.\n\n{}{}", local_status::title(&self.verdict), human::columns(&rows, &[]), self.jobs_table)
    }
}
