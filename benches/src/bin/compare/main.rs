//! Backs up and restores the same corpora with this project's program and with
//! its peers, in turn, and prints how they compare.
//!
//! `just compare` builds what it needs and runs it; by hand:
//! `cargo build --profile dist -p node && cargo run --profile dist -p benches --bin compare -- --help`.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a benchmark measures the real machine"
)]

mod busy;
mod churn;
mod cold;
mod contender;
mod copy;
mod corpus;
mod costs;
mod distant;
mod idle;
mod lineup;
mod measure;
mod nuthatch;
mod peers;
mod prune;
mod remote;
mod report;
mod round;
mod scaling;
mod sftp;
mod source_cache;
mod tree;
mod volume;

use std::{path::PathBuf, process::ExitCode, time::Duration};

use benches::{error::BenchError, target};
use clap::Parser;
use serde_json::{Value, json};

use self::{
    contender::Tool,
    corpus::Part,
    lineup::Releases,
    remote::{Remote, RemoteArguments},
    round::{Phase, Round, Taken},
};

/// This many seeds would take weeks.
const SEEDS_MAX: usize = 1000;
/// The highest load average at which the machine counts as idle.
const LOAD_IDLE: f64 = 0.5;

/// Compare nuthatch with the backup programs that are installed.
///
/// For each seed and part of the corpus, every program backs up the same files
/// into a repository of its own, backs them up again unchanged, once more after an
/// edit, and restores them. `nuthatch` runs as people run it: orchestrators and the
/// built-in storage, as processes on this machine, and its commands. At the end a
/// second client of it backs up the same files.
///
/// The time of every restore, and of `cp -a` beside them, includes a `sync`.
///
/// Page cache: warm for all. The source is read once before each phase, and all
/// that is still to be written is written (`sync`) before each command.
///
/// Peak memory is what the kernel says of the process that does the work.
///
/// Nothing is deleted before the end, because creating files is slow for some
/// minutes after a large deletion; a run soon after another still feels that.
#[derive(Debug, Parser)]
#[command(name = "compare", args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    mode: Option<Mode>,
    /// Which corpora: numbers and ranges, as `1`, `1-9` or `1,4-6`.
    #[arg(long, default_value = "1", value_parser = seeds)]
    seeds: Seeds,
    /// How large: 1 is 60,000 files, and an image of 2 GiB.
    #[arg(long, default_value_t = 1.0, value_parser = scale)]
    scale: f64,
    /// Which parts.
    #[arg(long, value_delimiter = ',', default_value = "tree,big")]
    parts: Vec<Part>,
    /// The programs that take part. Default: all that are installed.
    #[arg(long, value_delimiter = ',')]
    tools: Vec<Tool>,
    #[command(flatten)]
    releases: Releases,
    /// The number of orchestrators in Nuthatch's cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=nuthatch::ORCHESTRATORS.len() as i64))]
    orchestrators: u8,
    /// Run so many busy loops beside each measured command.
    #[arg(long, value_name = "LOOPS", default_value_t = 0, conflicts_with_all = ["prune", "idle", "copy", "sftp"])]
    busy: u8,
    /// End each round after this phase.
    #[arg(long, value_name = "PHASE", default_value = "second", conflicts_with_all = ["prune", "idle", "copy", "sftp"])]
    last_phase: Phase,
    /// Where corpus and repositories lie meanwhile: about 14 GB at scale 1. Default: a new temporary directory.
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    #[command(flatten)]
    remote: RemoteArguments,
    /// Time forget and prune instead, on a history of so many snapshots of which three stay. It needs --s3.
    #[arg(long, value_name = "SNAPSHOTS", requires = "s3", conflicts_with = "against", value_parser = clap::value_parser!(u64).range(prune::KEPT + 1..))]
    prune: Option<u64>,
    /// Measure the CPU time of idle orchestrators instead, for so many seconds: one alone, and each of three.
    /// Then time a fail-over.
    #[arg(long, value_name = "SECONDS", conflicts_with_all = ["prune", "against", "parts", "tools", "orchestrators"], value_parser = clap::value_parser!(u64).range(1..=3600))]
    idle: Option<u64>,
    /// Time the rounds of a copy beside `rclone copy` instead, from the built-in storage to the server of --s3.
    #[arg(long, requires = "s3", conflicts_with_all = ["prune", "against", "parts", "tools", "idle"])]
    copy: bool,
    /// With --copy, measure the leader's time and memory for so many tiny objects, and for a tenth of them.
    #[arg(long, value_name = "COUNT", requires = "copy", conflicts_with_all = ["scale", "orchestrators"], value_parser = clap::value_parser!(u64).range(10..))]
    objects: Option<u64>,
    /// Time the rounds of a copy on a local SFTP server beside `rclone copy` instead, at a round trip of so many
    /// milliseconds. It needs root, sshd and sshfs.
    #[arg(long, value_name = "MS", conflicts_with_all = ["s3", "against", "parts", "tools", "idle"])]
    sftp: Option<u64>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Subcommand)]
enum Mode {
    Distant(distant::Arguments),
    Churn(churn::Arguments),
    Cold(cold::Arguments),
    Scaling(scaling::Arguments),
}

impl Arguments {
    /// Whether the benchmark runs no other backup program, and makes its own files.
    fn is_solo(&self) -> bool {
        self.copy || self.idle.is_some() || self.sftp.is_some()
    }
}

#[derive(Debug, Clone)]
struct Seeds(Vec<u64>);

fn seeds(text: &str) -> Result<Seeds, String> {
    let mut all = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let number = |text: &str| text.trim().parse::<u64>().map_err(|_| format!("{text:?} is not a number"));
        let range = number(first)?..=number(last)?;
        if range.is_empty() || range.end() - range.start() >= SEEDS_MAX as u64 || all.len() >= SEEDS_MAX {
            return Err(format!("{part:?} is not a range of at most {SEEDS_MAX}"));
        }
        all.extend(range);
    }
    Ok(Seeds(all))
}

fn scale(text: &str) -> Result<f64, String> {
    let scale: f64 = text.parse().map_err(|_| format!("{text:?} is not a number"))?;
    // The minimum leaves enough mebibytes for an image and enough files for the edit.
    if (0.005..=100.0).contains(&scale) { Ok(scale) } else { Err("a scale lies between 0.005 and 100".into()) }
}

fn main() -> ExitCode {
    match compare(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(BenchError(text)) => {
            eprintln!("compare: {text}");
            ExitCode::FAILURE
        }
    }
}

fn compare(arguments: &Arguments) -> Result<(), BenchError> {
    match &arguments.mode {
        Some(Mode::Distant(arguments)) => return distant::run(arguments),
        Some(Mode::Churn(arguments)) => return churn::run(arguments),
        Some(Mode::Cold(arguments)) => return cold::run(arguments),
        Some(Mode::Scaling(arguments)) => return scaling::run(arguments),
        None => {}
    }
    let remote = arguments.remote.open()?;
    let asked = if arguments.is_solo() { &[Tool::Nuthatch][..] } else { &arguments.tools[..] };
    let mut tools = Vec::new();
    let mut versions = serde_json::Map::new();
    for (tool, version) in lineup::installed(asked, &arguments.releases)? {
        if remote.is_some() && !tool.speaks_s3() {
            eprintln!("{} does not store in S3", tool.name());
        } else if arguments.prune.is_some() && !tool.prunes() {
            eprintln!("{} is left out of --prune", tool.name());
        } else {
            eprintln!("{version}");
            versions.insert(tool.name().into(), version.into());
            tools.push(tool);
        }
    }
    let load = measure::load();
    let busy = if load > LOAD_IDLE { ": this machine is busy, and the figures will show it" } else { "" };
    eprintln!("load average at the start: {load:.2}{busy}");

    if arguments.is_solo() {
        let targets = rounds(arguments, &tools, remote.as_ref(), |round| match *arguments {
            Arguments { idle: Some(seconds), .. } => idle::run(round, seconds),
            Arguments { sftp: Some(millis), .. } => sftp::beside_rclone(round, Duration::from_millis(millis)),
            Arguments { objects: Some(objects), .. } => copy::many_objects(round, objects),
            _ => copy::beside_rclone(round),
        })?;
        let object = json!({ "versions": versions, "load_at_start": load, "targets": targets });
        println!("{}", if arguments.json { object.to_string() } else { target::table(&targets) });
        return Ok(());
    }
    if let Some(snapshots) = arguments.prune {
        let all = rounds(arguments, &tools, remote.as_ref(), |round| prune::run(round, snapshots))?;
        let object = json!({ "versions": versions, "load_at_start": load, "scale": arguments.scale, "pruned": all });
        println!("{}", if arguments.json { object.to_string() } else { prune::text(&all) });
        return Ok(());
    }
    let all = rounds(arguments, &tools, remote.as_ref(), |round| round.run(&mut print_progress))?;
    let parts: Vec<String> = arguments.parts.iter().map(Part::to_string).collect();
    if arguments.json {
        let mut object =
            json!({ "versions": versions, "load_at_start": load, "scale": arguments.scale, "page_cache": "warm" });
        object["busy_loops"] = arguments.busy.into();
        if let (Value::Object(object), Value::Object(more)) = (&mut object, report::json(&all, &parts, &tools)) {
            object.extend(more);
        }
        println!("{object}");
    } else {
        if arguments.busy > 0 {
            println!("Each command ran beside {} busy loops.", arguments.busy);
        }
        println!("{}", report::text(&all, &parts, &tools));
    }
    Ok(())
}

fn print_progress(taken: &Taken) {
    let Taken { seed, part, who, phase, usage, .. } = taken;
    eprintln!(
        "seed {seed} {part:5} {:10} {who:9} {:8.2} s {:8.2} s cpu {:6} MiB {:8} faults, stored {:6} MiB",
        phase.name(),
        usage.seconds,
        usage.cpu_seconds,
        usage.peak_bytes >> 20,
        usage.page_faults,
        taken.stored_bytes >> 20
    );
}

/// Runs all rounds, each in an empty directory.
fn rounds<T>(
    arguments: &Arguments,
    tools: &[Tool],
    remote: Option<&Remote>,
    run: impl Fn(&Round<'_>) -> Result<Vec<T>, BenchError>,
) -> Result<Vec<T>, BenchError> {
    let parent = arguments.work_dir.clone().unwrap_or_else(std::env::temp_dir);
    let mut all = Vec::new();
    let mut kept = Vec::new();
    let nuthatch = &arguments.releases.of(Tool::Nuthatch)?;
    let parts = if arguments.is_solo() { &[Part::Tree][..] } else { &arguments.parts[..] };
    for (turn, seed) in arguments.seeds.0.iter().enumerate() {
        for part in parts {
            let work = tree::temporary_directory(&parent)?;
            let mut tools = tools.to_vec();
            if !tools.is_empty() {
                let first = turn % tools.len();
                tools.rotate_left(first);
            }
            // The temporary directory's name serves as a unique prefix.
            let remote = remote.zip(work.path().file_name());
            let round = Round {
                seed: *seed,
                scale: arguments.scale,
                part: *part,
                tools: &tools,
                nuthatch,
                releases: &arguments.releases,
                orchestrators: arguments.orchestrators.into(),
                busy_loops: arguments.busy,
                last_phase: arguments.last_phase,
                remote: remote.map(|(remote, name)| remote.below(&name.to_string_lossy())),
                work: work.path(),
            };
            all.extend(run(&round)?);
            // Delete it only after all rounds; see `round`.
            kept.push(work);
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_numbers_and_ranges() {
        assert_eq!(seeds("1-3,7").unwrap().0, [1, 2, 3, 7]);
        assert_eq!(seeds("5").unwrap().0, [5]);
        for wrong in ["", "a", "3-1", "1-", "0-18446744073709551615"] {
            seeds(wrong).unwrap_err();
        }
    }

    #[test]
    fn scales_are_bounded() {
        scale("1").unwrap();
        for wrong in ["0", "-1", "nan", "inf", "x"] {
            scale(wrong).unwrap_err();
        }
    }
}
