//! Runs each seed in its own process.
//!
//! Invariant: no state of one run (statics, hash keys, heap layout) reaches another. Each run gets a fresh thread in a
//! fresh process with its own address space layout, so a dependence on addresses shows up as differing traces.

use std::{fmt, os::unix::process::ExitStatusExt as _, process::Command, thread, time::Duration};

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use tracing::level_filters::LevelFilter;

use crate::{
    history,
    kernel::interpose,
    planted::{self, list::Fault, switch},
    rare,
    scenario::{
        Scenario,
        stage::{accident, cloned, comeback, needs::Needs, twin, verdicts},
    },
    world::World,
};

/// The subcommand that runs one seed and writes its report to standard output.
pub const CHILD: &str = "child";
/// The running executable, even if its file has been replaced since it started.
const THIS_PROGRAM: &str = "/proc/self/exe";
/// A run that uses more processor time than this is assumed to hang.
const PROCESSOR_SECONDS_MAX: u32 = 600;
/// The same limit for the scenarios in `scenario::LONG`.
const LONG_SECONDS_MAX: u32 = 4 * 3600;
/// The factor by which real time may exceed that, so that a busy machine fails no run. Only a deadlock reaches it.
const REAL_TIME_FACTOR: u32 = 6;
/// The stack size of a real node's main thread.
const STACK_BYTES: usize = 8 << 20;

/// The parameters of one run.
#[derive(Debug, Clone, Default)]
pub struct Run {
    /// Its seed.
    pub seed: u64,
    /// Whether to return the trace, and not only its hash.
    pub keep_trace: bool,
    /// The indexes of the planned faults to inject, or `None` for all.
    pub only: Option<Vec<usize>>,
    /// Overrides the scenario's log level. This affects only the trace.
    pub log: Option<LevelFilter>,
    /// The planted fault that is switched on.
    pub plant: Option<&'static Fault>,
}

impl Run {
    /// A run of this seed with its whole fault plan.
    pub fn of(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// Makes the run return its trace.
    pub fn traced(self) -> Self {
        Self { keep_trace: true, ..self }
    }
}

/// The result of one run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    /// Its seed.
    pub seed: u64,
    /// The failure message, if the run failed.
    pub failure: Option<String>,
    /// The hash of the trace, in hexadecimal.
    pub hash: String,
    /// The elapsed virtual time.
    pub time: Duration,
    /// The numbers of events, trace lines and packets.
    pub counts: (u64, u64, u64),
    /// The machines' names.
    pub names: Vec<String>,
    /// The number of times that the planted fault was reached.
    pub struck: u64,
    /// The coverage points that were reached, with their counts.
    pub reached: Vec<(String, u64)>,
    /// The trace, if it was asked for.
    pub trace: Vec<u8>,
}

/// The error of a run that the watchdog has ended.
#[derive(Debug)]
pub struct TimedOut {
    seed: u64,
}

impl fmt::Display for TimedOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: the run exceeded its time limit", self.seed)
    }
}

impl std::error::Error for TimedOut {}

/// Runs one seed in this process, which must be fresh for the run to be deterministic.
pub fn run_here(scenario: &'static Scenario, run: &Run) -> anyhow::Result<Report> {
    let is_long = crate::scenario::LONG.iter().any(|long| long.name == scenario.name);
    let seconds = if is_long { LONG_SECONDS_MAX } else { PROCESSOR_SECONDS_MAX };
    interpose::limit_time(seconds, seconds * REAL_TIME_FACTOR);
    thread::scope(|scope| {
        let thread = thread::Builder::new().stack_size(STACK_BYTES);
        let thread = thread.spawn_scoped(scope, || play(scenario, run))?;
        thread.join().map_err(|_| anyhow::anyhow!("the simulator panicked in seed {}", run.seed))?
    })
}

fn play(scenario: &Scenario, run: &Run) -> anyhow::Result<Report> {
    let seed = run.seed;
    let mut options = (scenario.options)(seed);
    options.keep_trace = run.keep_trace;
    options.log = run.log.unwrap_or(options.log);
    if let Some(fault) = run.plant {
        planted::check_present()?;
        switch::turn_on(fault.name);
    }
    rare::loosen(seed);

    let mut world = World::new(seed, options)?;
    world.schedule_plan((scenario.plan)(seed), |number| run.only.as_ref().is_none_or(|only| only.contains(&number)));
    let mut needs = Needs::default();
    world.watch_storage(move |world| needs.check(world));

    let played = (scenario.play)(&mut world).and_then(|()| epilogue(&mut world));
    world.check_storage();
    let failure = failure_of(scenario, &world, played);

    Ok(Report {
        seed,
        failure,
        hash: world.trace_hash().to_hex().to_string(),
        time: world.now(),
        counts: world.counts(),
        names: world.names(),
        struck: switch::struck(),
        reached: probe::reached().into_iter().map(|(name, count)| (name.to_owned(), count)).collect(),
        trace: world.trace_bytes(),
    })
}

/// The one failure that is reported for a run that has ended.
fn failure_of(scenario: &Scenario, world: &World, played: anyhow::Result<()>) -> Option<String> {
    // Report a wrong delete in preference to other failures, which it probably caused.
    let mut failure = world.violation().map(str::to_owned).or(played.err().map(|error| format!("{error:#}")));
    let is_expected = |panic: &&String| scenario.panics.iter().any(|part| panic.contains(part));
    if let Some(panic) = world.panics().iter().find(|panic| !is_expected(panic)) {
        failure.get_or_insert_with(|| format!("a node panicked: {panic}"));
    }
    failure = invariant_promises_are_kept(world, failure);
    if !world.is_forgery_expected() && probe::reached().iter().any(|(path, _)| *path == probe::FORGERY) {
        failure = Some(format!("I3: {}", probe::FORGERY));
    }
    failure
}

/// Runs the accidents and checks that all scenarios share, unless the play has ended the run with checks of its own.
fn epilogue(world: &mut World) -> anyhow::Result<()> {
    if world.has_ended() {
        return Ok(());
    }
    accident::invariant_accidents_pass(world)?;
    cloned::invariant_clones_separate(world)?;
    twin::invariant_twins_stop_nothing(world)?;
    verdicts::invariant_verdicts_are_true(world)?;
    comeback::invariant_everything_comes_back(world)
}

/// Checks the history. A violation is listed before `failure`, which is often only a less informative timeout.
fn invariant_promises_are_kept(world: &World, failure: Option<String>) -> Option<String> {
    let Some(first) = history::violations(&world.history()).into_iter().next() else { return failure };
    Some(match failure {
        Some(failure) => format!("{first}\n  and: {failure}"),
        None => first,
    })
}

/// Encodes the report that a child process writes to standard output.
pub fn encode(report: &Report) -> anyhow::Result<Vec<u8>> {
    Ok(postcard::to_allocvec(report)?)
}

/// Runs one seed in a fresh process.
pub fn run_apart(scenario: &Scenario, run: &Run) -> anyhow::Result<Report> {
    let mut command = Command::new(THIS_PROGRAM);
    command.args([CHILD, "--scenario", scenario.name]).arg(run.seed.to_string());
    if run.keep_trace {
        command.arg("--keep-trace");
    }
    if let Some(only) = &run.only {
        let only: Vec<String> = only.iter().map(usize::to_string).collect();
        command.arg(format!("--only={}", only.join(",")));
    }
    if let Some(log) = run.log {
        command.arg(format!("--log={log}"));
    }
    if let Some(plant) = run.plant {
        command.arg(format!("--plant={}", plant.name));
    }
    let output = command.output().context("starting a process for a run")?;
    if output.status.signal().is_some_and(|signal| interpose::TIMEOUT_SIGNALS.contains(&signal)) {
        return Err(TimedOut { seed: run.seed }.into());
    }
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        bail!("seed {}: its process ended with {}\n{}", run.seed, output.status, said.trim_end());
    }
    postcard::from_bytes(&output.stdout).context("reading the report of a run")
}
