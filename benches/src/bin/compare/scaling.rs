//! The processor time of Nuthatch's jobs on a file that changes in place, at one size and at ten times that size.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use benches::{
    error::BenchError,
    process::mib,
    target::{self, Target},
};

use crate::{
    contender::{Contender as _, Tool},
    corpus::Draws,
    lineup::{self, Releases},
    measure,
    nuthatch::{CLIENT, Nuthatch, SNAPSHOTS_MAX},
    round, tree,
};

const PAGE_BYTES: usize = 8192;
/// The smaller file has 100 MB.
const PAGES: f64 = 12_200.0;
/// A day rewrites one page in so many, which is about one in each megabyte.
const PAGES_PER_WRITE: usize = 122;
const DAYS: u32 = 5;
const SIZE_FACTOR: usize = 10;
/// The most by which the processor time may grow with the size.
const CPU_FACTOR_MAX: f64 = 13.0;

/// Compare the processor time of a backup, a restore, a verification and a prune at two sizes of a changing file.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    releases: Releases,
    /// Multiply both sizes, 100 MB and 1 GB, by this.
    #[arg(long, default_value_t = 1.0, value_parser = crate::scale)]
    scale: f64,
    /// The directory for the file, its repository and its restore, which take 5 GB. Default: the temporary directory.
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
}

/// The cost of one job.
struct Cost {
    job: &'static str,
    commands_cpu_seconds: f64,
    orchestrator_cpu_seconds: f64,
    /// The highest peak of its commands.
    peak_bytes: u64,
}

impl Cost {
    fn cpu_seconds(&self) -> f64 {
        self.commands_cpu_seconds + self.orchestrator_cpu_seconds
    }
}

/// Measures both sizes with each release, and prints the results.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let pages = (PAGES * arguments.scale) as usize;
    let mut targets = Vec::new();
    for tool in lineup::announce(&[Tool::Nuthatch], &arguments.releases)? {
        let small = measure_size(arguments, tool, pages)?;
        let large = measure_size(arguments, tool, pages * SIZE_FACTOR)?;
        for (small, large) in small.iter().zip(&large) {
            let name = format!("{:8} {}: CPU time at ten times the size", tool.name(), small.job);
            targets.push(Target::new(name, large.cpu_seconds() / small.cpu_seconds(), CPU_FACTOR_MAX));
        }
    }
    println!("\n{}", target::table(&targets));
    Ok(())
}

fn measure_size(arguments: &Arguments, tool: Tool, pages: usize) -> Result<Vec<Cost>, BenchError> {
    let work = tree::temporary_directory(&arguments.work_dir.clone().unwrap_or_else(std::env::temp_dir))?;
    let source = work.path().join("source");
    let file = source.join("pages");
    let log = work.path().join("job.log");
    let cluster = Nuthatch::open(&work.path().join("cluster"), &arguments.releases.of(tool)?, 1, None)?;
    cluster.keep_last(SNAPSHOTS_MAX)?;
    let measure_job = |job: &'static str, commands: Vec<Command>| -> Result<Cost, BenchError> {
        let before = measure::standing(&cluster.orchestrators()).cpu_seconds;
        let mut cost = Cost { job, commands_cpu_seconds: 0.0, orchestrator_cpu_seconds: 0.0, peak_bytes: 0 };
        for command in commands {
            let usage = measure::run(command, &log)?;
            cost.commands_cpu_seconds += usage.cpu_seconds;
            cost.peak_bytes = cost.peak_bytes.max(usage.peak_bytes);
        }
        if job == "backup" {
            measure::await_leaders(&cluster.servers())?;
        }
        cost.orchestrator_cpu_seconds = measure::standing(&cluster.orchestrators()).cpu_seconds - before;
        Ok(cost)
    };

    tree::make_directory(&source)?;
    let mut draws = Draws::new(1, "pages");
    write_pages(&file, 0..pages, &mut draws)?;
    for day in 0..DAYS {
        measure::run(cluster.backup(&source, &day.to_string()), &log)?;
        let changed: Vec<usize> = (0..pages.div_ceil(PAGES_PER_WRITE)).map(|_| draws.below(pages)).collect();
        write_pages(&file, changed, &mut draws)?;
    }
    // The file changes before each backup, so its age matters only to the one that is measured.
    measure::settle(false);
    std::thread::sleep(measure::EDIT_AGE);
    measure::await_leaders(&cluster.servers())?;
    tree::warm(&source)?;
    let mut costs = vec![measure_job("backup", vec![cluster.backup(&source, "last")])?];

    let target = work.path().join("restored");
    tree::make_directory(&target)?;
    tree::remove(&cluster.cache())?;
    costs.push(measure_job("restore", vec![cluster.restore(&source, "last", &target)])?);
    round::check(tool.name(), &source, &cluster.restored(&source, &target))?;

    tree::remove(&cluster.cache())?;
    costs.push(measure_job("verify", vec![cluster.client(CLIENT, &["verify", "--read-data"])])?);

    // The directory of the storage keeps deleted objects for a while, and its listing does not.
    let bytes_before = cluster.built_in()?.bytes()?;
    costs.push(measure_job("prune", cluster.forget_and_prune())?);
    let bytes_after = cluster.built_in()?.bytes()?;

    let megabytes = (pages * PAGE_BYTES) as f64 / 1e6;
    println!("\n{:24} CPU s: commands  orchestrator  peak MiB", format!("{}, {megabytes:.0} MB", tool.name()));
    for Cost { job, commands_cpu_seconds, orchestrator_cpu_seconds, peak_bytes } in &costs {
        println!("{job:24}{commands_cpu_seconds:16.2}{orchestrator_cpu_seconds:14.2}{:10.0}", mib(*peak_bytes));
    }
    println!("The prune left {:.1} of {:.1} MiB.", mib(bytes_after), mib(bytes_before));
    if bytes_after < bytes_before { Ok(costs) } else { Err(BenchError("the prune freed nothing".into())) }
}

/// Writes new content into these pages. Half of each is noise, and the rest are zeros.
fn write_pages(path: &Path, pages: impl IntoIterator<Item = usize>, draws: &mut Draws) -> Result<(), BenchError> {
    let write = || -> io::Result<()> {
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        let mut content = [0; PAGE_BYTES];
        for page in pages {
            draws.fill(&mut content[..PAGE_BYTES / 2]);
            file.write_all_at(&content, (page * PAGE_BYTES) as u64)?;
        }
        Ok(())
    };
    write().map_err(|error| BenchError::about("write", path, &error))
}
