//! The end of some plays of `fleet`: an agent gets a frequent job, a rare one and a slow one.
//!
//! Checks: the frequent job hides neither the failure nor the lateness of the rare one, and both issues end when that
//! works again. The slow job lets the frequent one run between its parts, and still finishes (I14).

use std::time::Duration;

use actors_operator::Operator;
use anyhow::{Context as _, ensure};
use protocol::{
    ids::ClientId,
    job::JobName,
    record::Selector,
    replicated::{IssueKind, SnapshotRecord},
};

use super::{ORDERED, Script};
use crate::{
    rare,
    scenario::stage::{Player, Stage, admin::set_jobs},
};

/// The share of runs that have jobs, in parts per million.
pub const SHARE_PPM: u32 = 300_000;

const FREQUENT: (&str, &[&str]) = ("frequent", &["sources=/data", "schedule=every 8s"]);
const RARE: (&str, &[&str]) = ("rare", &["sources=/data", "schedule=every 30s", "overdue=50s", "before=dump"]);
/// A part takes longer than the frequent job's interval.
const SLOW: (&str, &[&str]) = ("slow", &["sources=/large", "schedule=every 1d", "bandwidth=100kB/s"]);
const FILES: usize = 5;
const FILE_BYTES: usize = 900_000;

const POLL: Duration = Duration::from_secs(2);
/// The time in which each change must show.
const TIMEOUT: Duration = Duration::from_secs(240);

/// Creates the files of the slow job, each of which fills a part.
pub fn prepare(stage: &Stage<'_, Script>) -> anyhow::Result<()> {
    rare::shrink_parts(FILE_BYTES);
    let files = stage.world.files(ORDERED).context("a client has files")?;
    let mut stream = stage.world.stream("fleet large files");
    files.create_dir_all("/large")?;
    for number in 0..FILES {
        let mut content = vec![0; FILE_BYTES];
        stream.fill(&mut content);
        files.write(format!("/large/{number}"), &content)?;
    }
    Ok(())
}

/// The admin's view of the machine.
struct Watched<'a> {
    me: &'a Player<Script>,
    operator: &'a Operator,
    client: ClientId,
}

/// The orchestrators' view of a job at one time.
#[derive(Debug)]
struct State {
    /// The snapshots, oldest first.
    snapshots: Vec<SnapshotRecord>,
    /// The texts of its issues `failing` and `late`.
    failing: Option<String>,
    late: Option<String>,
}

impl State {
    /// The positions of a job's snapshots that are complete, or of those that are not.
    fn positions(&self, (name, _): (&str, &[&str]), complete: bool) -> Vec<usize> {
        let job = name.parse::<JobName>().ok().and_then(|job| job.id());
        let is_meant =
            |record: &SnapshotRecord| record.commit.series.job() == job && record.commit.complete == complete;
        (0..self.snapshots.len()).filter(|position| is_meant(&self.snapshots[*position])).collect()
    }

    fn count(&self, job: (&str, &[&str])) -> usize {
        self.positions(job, true).len()
    }
}

/// Whether an issue names the rare job, and not the frequent one.
fn names_rare(issue: Option<&String>) -> bool {
    issue.is_some_and(|text| text.contains(RARE.0) && !text.contains(FREQUENT.0))
}

impl Watched<'_> {
    async fn set(&self, jobs: &[(&str, &[&str])]) -> anyhow::Result<()> {
        let who = Selector::Client(self.client);
        Ok(self.me.decide(|| set_jobs(self.operator, &who, jobs)).await?)
    }

    async fn state(&self) -> anyhow::Result<State> {
        let snapshots = self.me.retry(|| self.operator.snapshots(self.client)).await?;
        let clients = self.me.retry(|| self.operator.clients()).await?;
        let own = clients.iter().find(|status| status.enrollment.client == self.client);
        let issues = &own.and_then(|status| status.health.as_ref()).context("a client has a health")?.issues;
        let text = |kind| issues.iter().find(|issue| issue.kind == kind).map(|issue| issue.text.clone());
        Ok(State { snapshots, failing: text(IssueKind::Failing), late: text(IssueKind::Late) })
    }

    async fn until(&self, what: &str, is_reached: impl Fn(&State) -> anyhow::Result<bool>) -> anyhow::Result<State> {
        let clock = &self.me.env.clock;
        let deadline = clock.monotonic() + TIMEOUT;
        loop {
            let state = self.state().await?;
            if is_reached(&state)? {
                return Ok(state);
            }
            ensure!(clock.monotonic() < deadline, "I14: no {what}; the issues are {:?}", (state.failing, state.late));
            clock.sleep(POLL).await;
        }
    }
}

/// Plays the admin's part.
pub async fn rule(me: &Player<Script>, operator: &Operator, client: ClientId) -> anyhow::Result<()> {
    let machine = Watched { me, operator, client };
    machine.set(&[FREQUENT, RARE]).await?;
    machine.until("snapshot of each job", |state| Ok(state.count(FREQUENT) > 0 && state.count(RARE) > 0)).await?;

    me.script().failing_hook = Some("dump");
    let has_both = |state: &State| names_rare(state.failing.as_ref()) && names_rare(state.late.as_ref());
    let broken = machine.until("issues that name the rare job", |state| Ok(has_both(state))).await?;
    let runs_on = |state: &State| {
        ensure!(has_both(state), "the frequent job has ended an issue: {:?}", (&state.failing, &state.late));
        Ok(state.count(FREQUENT) >= broken.count(FREQUENT) + 2)
    };
    machine.until("further runs of the frequent job", runs_on).await?;
    me.script().failing_hook = None;
    machine.until("end of the issues", |state| Ok(state.failing.is_none() && state.late.is_none())).await?;

    machine.set(&[FREQUENT, SLOW]).await?;
    let state = machine.until("end of the slow job", |state| Ok(state.count(SLOW) > 0)).await?;
    let parts = [state.positions(SLOW, false), state.positions(SLOW, true)].concat();
    let frequent = state.positions(FREQUENT, true);
    let turns = parts.windows(2).filter(|pair| frequent.iter().any(|run| (pair[0]..pair[1]).contains(run))).count();
    ensure!(turns >= 2, "the slow job has made the snapshots {parts:?}, and the frequent one only {frequent:?}");
    let series = |position: &usize| state.snapshots[*position].commit.series;
    ensure!(parts.iter().all(|part| series(part) == series(&parts[0])), "the slow job has changed its series");
    ensure!(state.failing.is_none(), "a job that has yielded counts as failed: {:?}", state.failing);
    Ok(())
}
