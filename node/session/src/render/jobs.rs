//! The jobs of a machine as table rows and as JSON, and the column that names the job of each snapshot.

use control::{
    health::verdict::{MachineVerdict, Tone},
    next_run::NextRun,
};
use node_host::human;
use protocol::{
    job::JobName,
    replicated::Cause,
    time::UnixMillis,
    wire::{Health, JobHealth},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{activity, cause::CauseText};

/// Explains the label of a job whose name an admin cannot know.
pub const UNNAMED_JOB_NOTE: &str = "A job that is shown as # and digits is no longer in the policy. `nuthatch snapshot list` on \
                           the machine shows its name.";

/// One job in a table.
pub struct JobRow {
    /// Its name.
    pub name: String,
    /// The age of its last good backup.
    pub last_backup: String,
    /// Its next run.
    pub next_run: String,
    /// Its verdict, as `client list` words that of a machine.
    pub state: String,
    /// The colour of the verdict.
    pub tone: Tone,
}

impl JobRow {
    /// One row for each job. `paused` is the end of a pause of the machine's backups.
    pub fn all(jobs: &[JobHealth], paused: Option<UnixMillis>, now: UnixMillis) -> Vec<Self> {
        jobs.iter().map(|job| Self::new(job, paused, now)).collect()
    }

    /// One row for each job, as the orchestrators know it.
    pub fn of_health(health: &Health, now: UnixMillis) -> Vec<Self> {
        let is_report_lost = activity::is_report_lost(health);
        let mut rows = Vec::new();
        for job in health.jobs() {
            let mut row = Self::new(&job, activity::paused_until(health), now);
            if is_report_lost && !job.is_manual {
                row.next_run = "unknown".into();
            }
            if health.is_locked_out {
                row = Self {
                    next_run: "none".into(),
                    state: "locked out".into(),
                    tone: row.tone.min(Tone::Warning),
                    ..row
                };
            }
            rows.push(row);
        }
        rows
    }

    fn new(job: &JobHealth, paused: Option<UnixMillis>, now: UnixMillis) -> Self {
        let verdict = MachineVerdict::of_job(job);
        let last = match verdict.last_good.time() {
            Some(at) => format!("{} ago", human::rough_duration(now.millis_since(at))),
            None => verdict.last_good.placeholder("never").into(),
        };
        let next = if job.is_manual {
            "manual".into()
        } else if job.waits == Some(Cause::WAITS_FOR_PATH) {
            "waiting for its disk".into()
        } else {
            activity::next_run(NextRun::of_job(job), paused, now)
        };
        Self {
            name: job.name.to_string(),
            last_backup: last,
            next_run: next,
            state: verdict.name().replace('_', " "),
            tone: verdict.tone(),
        }
    }
}

/// The table of a machine's jobs after an empty line, or nothing for a machine without named jobs.
pub fn table(jobs: &[JobHealth], paused: Option<UnixMillis>, now: UnixMillis) -> String {
    table_of_rows(JobRow::all(jobs, paused, now))
}

/// The same table, as the orchestrators know the jobs.
pub fn table_of_health(health: &Health, now: UnixMillis) -> String {
    table_of_rows(JobRow::of_health(health, now))
}

fn table_of_rows(jobs: Vec<JobRow>) -> String {
    if jobs.is_empty() {
        return String::new();
    }
    let mut rows = vec![["JOB", "LAST BACKUP", "NEXT RUN", "STATE"].map(String::from).to_vec()];
    rows.extend(jobs.into_iter().map(|job| vec![job.name, job.last_backup, job.next_run, job.state]));
    format!("\n{}", human::columns(&rows, &[]))
}

/// The names of the jobs that need attention, and whose state is this word.
pub fn names_in_state<'a>(jobs: &'a [JobHealth], word: &str) -> Vec<&'a str> {
    let is_in_state = |verdict: MachineVerdict| verdict.needs_attention() && verdict.name() == word;
    jobs.iter().filter(|job| is_in_state(MachineVerdict::of_job(job))).map(|job| job.name.as_str()).collect()
}

/// Inserts the column JOB into a table of snapshots, unless all belong to `main`. The first row is the head, and
/// `labels` has the job of each further one. Returns the number of columns that were inserted.
pub fn add_job_column(rows: &mut [Vec<String>], position: usize, labels: &[String]) -> usize {
    if labels.iter().all(|label| label == JobName::main().as_str()) {
        return 0;
    }
    let cells = std::iter::once("JOB").chain(labels.iter().map(String::as_str));
    for (row, cell) in rows.iter_mut().zip(cells) {
        row.insert(position, cell.into());
    }
    1
}

/// One job in JSON. A key that a machine also has means the same here.
#[derive(Debug, Serialize, JsonSchema)]
pub struct JobJson {
    name: String,
    health: String,
    issue_kinds: Vec<String>,
    last_good_ms: Option<u64>,
    overdue_secs: Option<u64>,
    manual: bool,
    next_run_ms: Option<u64>,
    waits: Option<CauseText>,
    last_run_ms: Option<u64>,
    failed: Option<CauseText>,
}

impl From<&JobHealth> for JobJson {
    fn from(job: &JobHealth) -> Self {
        let verdict = MachineVerdict::of_job(job);
        Self {
            name: job.name.to_string(),
            health: verdict.name().to_owned(),
            issue_kinds: verdict.issues.iter().map(ToString::to_string).collect(),
            last_good_ms: verdict.last_good.time().map(|at| at.0),
            overdue_secs: job.overdue_secs,
            manual: job.is_manual,
            next_run_ms: job.next_run.map(|at| at.0),
            waits: job.waits.map(CauseText),
            last_run_ms: job.backup.map(|run| run.at.0),
            failed: job.backup.and_then(|run| run.failed).map(CauseText),
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::replicated::{HealthIssue, IssueKind, Severity};

    use super::*;

    const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

    #[test]
    fn table_gives_each_job_its_own_state() {
        let job = |name: &str| JobHealth { name: name.parse().unwrap(), ..JobHealth::default() };
        let late = HealthIssue {
            kind: IssueKind::Late,
            severity: Severity::Critical,
            text: String::new(),
            advice: String::new(),
        };
        let jobs = [
            JobHealth {
                newest: Some(UnixMillis(NOW.0 - 10_800_000)),
                next_run: Some(NOW.plus_secs(7200)),
                ..job("main")
            },
            JobHealth { is_manual: true, issues: vec![late], ..job("db") },
            JobHealth { next_run: Some(NOW), waits: Some(Cause::WAITS_FOR_PATH), ..job("usb") },
        ];
        let text = table(&jobs, None, NOW).split_whitespace().collect::<Vec<_>>().join(" ");
        let rows = "main 3 hours ago in 2 hours good db never manual late usb never waiting for its disk new";
        assert_eq!(text, format!("JOB LAST BACKUP NEXT RUN STATE {rows}"));
        assert_eq!(names_in_state(&jobs, "late"), ["db"]);
        assert!(names_in_state(&jobs, "failing").is_empty());
        assert_eq!(table(&[], None, NOW), "");
    }

    #[test]
    fn next_run_is_unknown_after_a_rebuild() {
        let health = Health { newest: Some(NOW), ..Health::default() }.with_jobs(&[JobHealth::default()]);
        assert_eq!(JobRow::of_health(&health, NOW)[0].next_run, "unknown");
    }
}
