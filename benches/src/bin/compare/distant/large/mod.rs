//! Takes one large machine through a month, from its first backup to its recovery, and compares the costs of each step
//! with those at a tenth of the size.
//!
//! Invariant: a step that fails ends the case, and the recovered files are compared with the source.

mod source;
mod steps;

use std::{path::Path, process::Command};

use benches::{error::BenchError, process, relay::Relay, target::Target};

use self::{
    source::Source,
    steps::{Kind, Step},
};
use super::{
    Arguments,
    lab::{Lab, Link},
    row::megabytes,
    sources,
    subject::Subject,
};
use crate::{
    contender::Tool,
    measure::{self, Ending, Standing},
    nuthatch::CLIENT,
    round,
    volume::Volume,
};

const BACKUPS: u64 = 30;
const DAYS_IN_WEEK: u64 = 7;
/// The size of the sparse file system, which has an inode for each 16 KiB. It holds the source and its recovery.
const VOLUME_BYTES: f64 = 64e9;
const VOLUME_BYTES_MIN: f64 = 1e9;
/// A step may take this many times as long as `--timeout` says.
const TIMEOUT_FACTOR: u32 = 10;
/// A backup trusts the timestamps of a sparse file only after a minute.
const EDIT_AGE_SECS: u64 = 61;
const COPY: &str = "offsite";

pub fn run(lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
    if let Some(days) = lab.arguments.tree_days {
        return Ok(vec![steps::daily_requests(&measure_tree(lab, days)?)]);
    }
    let tenth = measure_size(lab.arguments, lab.arguments.scale / 10.0)?;
    let full = measure_size(lab.arguments, lab.arguments.scale)?;
    println!("\n-- Means at both sizes");
    steps::print_growth(&tenth, &full);
    println!();
    Ok(steps::targets(&tenth, &full))
}

/// Measures only the first backup and the daily backups of the tree.
fn measure_tree(lab: &Lab<'_>, days: u64) -> Result<Vec<Step>, BenchError> {
    let scale = lab.arguments.scale;
    let volume = create_volume(lab, scale)?;
    let root = volume.path("source");
    let mut source = Source::create_tree(&root, scale).map_err(|error| BenchError::about("make", &root, &error))?;
    let (unused_relay, _) = lab.repository()?;
    let mut machine = Machine::start(lab, &root, unused_relay)?;

    steps::print_heading();
    machine.back_up(steps::FIRST_BACKUP, &root)?;
    for _ in 0..days {
        let has_image_changed = false;
        machine.pass_day(&mut source, &root, has_image_changed)?;
    }
    Ok(machine.steps)
}

fn create_volume(lab: &Lab<'_>, scale: f64) -> Result<Volume, BenchError> {
    Volume::create(&lab.path("volume"), (VOLUME_BYTES * scale).max(VOLUME_BYTES_MIN) as u64)
}

/// Measures all steps at one size. Each size and its copy have their own MinIO, so that their space is freed early.
fn measure_size(arguments: &Arguments, scale: f64) -> Result<Vec<Step>, BenchError> {
    println!("\n-- At scale {scale}");
    let lab = Lab::start(arguments)?;
    let volume = create_volume(&lab, scale)?;
    let root = volume.path("source");
    let mut source = Source::create(&root, scale).map_err(|error| BenchError::about("make", &root, &error))?;

    let copy_lab = Lab::start(arguments)?;
    let (copy_relay, copy) = copy_lab.repository()?;
    let mut machine = Machine::start(&lab, &root, copy_relay)?;

    steps::print_heading();
    machine.back_up(steps::FIRST_BACKUP, &root)?;
    let add_copy = machine.subject.cluster()?.add_copy(COPY, &copy)?;
    machine.measure(steps::FIRST_ROUND, vec![add_copy, machine.admin(&["storage", "copy", "run", COPY])?])?;
    for day in 1..BACKUPS {
        machine.pass_day(&mut source, &root, day.is_multiple_of(DAYS_IN_WEEK))?;
        machine.measure(steps::ROUND, vec![machine.admin(&["storage", "copy", "run", COPY])?])?;
    }
    machine.check()?;
    machine.pass_week()?;

    machine.subject.cluster()?.operator(&["storage", "copy", "remove", COPY, "--yes"])?;
    drop(copy_lab);
    machine.prune(steps::DEEP_PRUNE, machine.subject.contender().forget_and_prune())?;
    machine.measure(steps::FULL_READ, vec![machine.admin(&["storage", "copy", "run", "main", "--read"])?])?;
    machine.recover(&root, &volume.path("recovered"), lab.link())?;

    println!();
    steps::print_month(&machine.steps);
    Ok(machine.steps)
}

/// The machine's cluster, and the steps that have been measured.
struct Machine {
    subject: Subject,
    copy_relay: Relay,
    steps: Vec<Step>,
}

impl Machine {
    fn start(lab: &Lab<'_>, root: &Path, copy_relay: Relay) -> Result<Self, BenchError> {
        let mut subject = lab.subject(Tool::Nuthatch)?;
        subject.timeout *= TIMEOUT_FACTOR;
        subject.cluster()?.operator(&["policy", "set", "cluster", &format!("sources={}", root.display())])?;
        copy_relay.set_orchestrators(subject.contender().servers());
        Ok(Self { subject, copy_relay, steps: Vec::new() })
    }

    /// Edits the source, and backs it up.
    fn pass_day(&mut self, source: &mut Source, root: &Path, has_image_changed: bool) -> Result<(), BenchError> {
        let cannot_edit = |error| BenchError::about("edit", root, &error);
        source.edit_tree().map_err(cannot_edit)?;
        if has_image_changed {
            source.edit_image().map_err(cannot_edit)?;
        }

        // A restart runs the daily jobs, and empties the caches that a day would.
        self.reset_counts();
        self.copy_relay.set_orchestrators(Vec::new());
        self.subject.restart()?;
        self.copy_relay.set_orchestrators(self.subject.contender().servers());
        self.finish(steps::DAILY_JOBS, 0.0, Standing::default(), 0.0)?;

        let kind = if has_image_changed { steps::IMAGE_BACKUP } else { steps::TREE_BACKUP };
        self.back_up(kind, root)
    }

    fn back_up(&mut self, kind: Kind, root: &Path) -> Result<(), BenchError> {
        let mut command = self.subject.backup_command(root);
        sources::age_edits(&mut command, EDIT_AGE_SECS);
        self.measure(kind, vec![command])
    }

    /// Has the agent check all snapshots, and read 1% of their data.
    fn check(&mut self) -> Result<(), BenchError> {
        let order = self.admin(&["order", "verify", &format!("client:{CLIENT}"), "--wait", "1d"])?;
        let leader_cpu_before = self.begin()?;
        let agent = self.subject.cluster()?.start_agent()?;
        let (seconds, _) = self.run_all(vec![order])?;
        self.finish(steps::MACHINE_CHECK, seconds, measure::standing(&[agent.id()]), leader_cpu_before)
    }

    /// Runs the weekly jobs: a prune of the week's oldest snapshots, the mark of an integrity check, and a copy's sweep.
    fn pass_week(&mut self) -> Result<(), BenchError> {
        let commands = vec![
            self.admin(&["policy", "set", "cluster", &format!("keep_last={}", BACKUPS - DAYS_IN_WEEK), "--yes"])?,
            self.admin(&["snapshot", "forget", "--all-clients", "--expired", "--now", "--yes"])?,
            self.admin(&["storage", "prune", "--now", "--irreversible"])?,
        ];
        self.prune(steps::WEEKLY_PRUNE, commands)?;
        self.measure(steps::MARK, vec![self.admin(&["storage", "prune", "--dry-run"])?])?;
        self.measure(steps::SWEEP, vec![self.admin(&["storage", "copy", "run", COPY, "--prune"])?])
    }

    fn prune(&mut self, kind: Kind, commands: Vec<Command>) -> Result<(), BenchError> {
        let before = megabytes(self.subject.contender().stored_bytes()?);
        self.measure(kind, commands)?;
        let after = megabytes(self.subject.contender().stored_bytes()?);
        println!("    The prune left {after:.1} of {before:.1} MB.");
        Ok(())
    }

    fn recover(&mut self, root: &Path, target: &Path, link: Link) -> Result<(), BenchError> {
        let command = self.subject.cluster()?.recover(target)?;
        self.subject.set_link(link);
        self.measure(steps::RECOVER, vec![command])?;
        round::check("recover", root, &self.subject.contender().restored(root, target))
    }

    fn admin(&self, words: &[&str]) -> Result<Command, BenchError> {
        Ok(self.subject.cluster()?.operator_command(words))
    }

    /// Measures commands that run one after the other as one step.
    fn measure(&mut self, kind: Kind, commands: Vec<Command>) -> Result<(), BenchError> {
        let leader_cpu_before = self.begin()?;
        let (seconds, client) = self.run_all(commands)?;
        self.finish(kind, seconds, client, leader_cpu_before)
    }

    /// Starts a step, and returns the leader's CPU time so far.
    fn begin(&self) -> Result<f64, BenchError> {
        let servers = self.subject.contender().servers();
        servers.iter().copied().try_for_each(process::reset_peak)?;
        self.reset_counts();
        Ok(measure::standing(&servers).cpu_seconds)
    }

    fn reset_counts(&self) {
        self.subject.relay.take_counts();
        self.copy_relay.take_counts();
    }

    /// Returns the seconds and the usage of these commands together.
    fn run_all(&self, commands: Vec<Command>) -> Result<(f64, Standing), BenchError> {
        let timeout = self.subject.timeout;
        let mut seconds = 0.0;
        let mut sum = Standing::default();
        for command in commands {
            let (usage, ending) = measure::watch(command, &self.subject.log(), |_, elapsed| elapsed > timeout)?;
            match ending {
                Ending::Finished => {}
                Ending::Killed => return Err(BenchError(format!("a step took over {} s", timeout.as_secs()))),
                Ending::Failed(error) => return Err(error),
            }
            seconds += usage.seconds;
            sum.cpu_seconds += usage.cpu_seconds;
            sum.peak_bytes = sum.peak_bytes.max(usage.peak_bytes);
        }
        Ok((seconds, sum))
    }

    /// Waits for the work that the step has left to the leader, and prints the step.
    fn finish(&mut self, kind: Kind, seconds: f64, client: Standing, leader_cpu_before: f64) -> Result<(), BenchError> {
        // A round has ended when its command has.
        if kind != steps::ROUND {
            self.subject.await_leader_for(self.subject.timeout)?;
        }
        let mut leader = measure::standing(&self.subject.contender().servers());
        leader.cpu_seconds -= leader_cpu_before;
        let primary = self.subject.relay.take_counts();
        let copy = self.copy_relay.take_counts();
        let step = Step { kind, seconds, client, leader, primary, copy };
        step.print();
        self.steps.push(step);
        Ok(())
    }
}
