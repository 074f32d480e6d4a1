//! Daily backups of real databases, an image and a source tree, and the bytes by which each repository grows.
//!
//! Invariant: every tool backs up the same state of a source, from the page cache, into a repository for that source.

mod image;
mod postgres;
mod report;
pub mod source;
mod sqlite;

use std::{
    cmp::Reverse,
    fs,
    path::{Path, PathBuf},
};

use benches::{error::BenchError, target};
use clap::ValueEnum as _;
use serde_json::Value;

use self::source::{Source, Workload};
use crate::{
    contender::{Contender, Tool},
    lineup::{self, Releases},
    measure::{self, Usage},
    nuthatch::SNAPSHOTS_MAX,
    round,
    source_cache::SourceCache,
    tree,
    volume::Volume,
};

/// The size of the sparse file system for a restore, at scale 1.
const RESTORE_VOLUME_BYTES: f64 = 8e9;

/// Measure the growth of repositories under daily backups of real data.
///
/// It needs root. Depending on the sources, it also needs PostgreSQL 15, sqlite3, debootstrap, and Debian's
/// linux-source-6.1 and linux-source-6.12.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The sources to back up. Default: all.
    sources: Vec<Source>,
    /// The programs that take part. Default: all that are installed.
    #[arg(long, value_delimiter = ',')]
    tools: Vec<Tool>,
    #[command(flatten)]
    releases: Releases,
    /// The number of daily backups after the first backup.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=100))]
    days: u32,
    /// Multiply the sizes of the databases by this. Their daily changes stay the same.
    #[arg(long, default_value_t = 1.0, value_parser = crate::scale)]
    scale: f64,
    /// Multiply the daily changes of the databases by this.
    #[arg(long, value_name = "FACTOR", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    changes: u32,
    /// The directory for sources and repositories, which take up to 20 GB. Default: the temporary directory.
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    #[command(flatten)]
    cache: SourceCache,
}

/// One backup.
struct Backup {
    usage: Usage,
    /// Only Nuthatch reports it.
    new_chunks: Option<u64>,
    /// The bytes by which the repository grew.
    growth_bytes: u64,
}

/// The backups of one source by one tool.
struct Series {
    source: Source,
    tool: Tool,
    /// The first backup, and then one for each day.
    backups: Vec<Backup>,
    /// Only Nuthatch restores.
    restore: Option<Usage>,
}

/// Runs all days, and prints the results.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let tools = lineup::announce(&arguments.tools, &arguments.releases)?;
    let is_selected = |source: &Source| arguments.sources.is_empty() || arguments.sources.contains(source);
    let sources: Vec<Source> = Source::value_variants().iter().copied().filter(is_selected).collect();
    let work = tree::temporary_directory(&arguments.work_dir.clone().unwrap_or_else(std::env::temp_dir))?;
    let workload = Workload { root: work.path().join("sources"), scale: arguments.scale, changes: arguments.changes };
    let log = work.path().join("measured.log");

    let mut all = Vec::new();
    for source in &sources {
        for tool in &tools {
            let contender = tool.open(&work.path().join(source.name()), &arguments.releases, 1, None)?;
            // Under a rule, the leader compares each snapshot right after its backup, as in daily use.
            contender.keep_last(SNAPSHOTS_MAX)?;
            all.push((Series { source: *source, tool: *tool, backups: Vec::new(), restore: None }, contender));
        }
    }
    // The peers come first, so that the work of a leader after a backup does not slow them down.
    all.sort_by_key(|(series, _)| Reverse(series.tool));

    let mut linux_mount = None;
    for day in 0..=arguments.days {
        let changing: Vec<Source> = sources.iter().copied().filter(|source| day <= source.last_day()).collect();
        if changing.is_empty() {
            break;
        }
        workload.advance_databases(&changing, day)?;
        if changing.contains(&Source::Image) {
            image::advance(&workload, &arguments.cache, day)?;
        }
        if changing.contains(&Source::Linux) {
            let version = source::LINUX_VERSIONS[day as usize];
            drop(linux_mount.take());
            linux_mount = Some(Volume::bind(&arguments.cache.linux(version)?, &workload.path(Source::Linux))?);
        }
        measure::settle(false);
        std::thread::sleep(measure::EDIT_AGE);

        let mut due: Vec<_> = all.iter_mut().filter(|(series, _)| changing.contains(&series.source)).collect();
        back_up_day(&mut due, &workload, day, &log)?;
        due.sort_by_key(|(series, _)| (series.source, series.tool));
        report::print_day(day, due.iter().map(|(series, _)| series));
    }

    for (series, contender) in all.iter_mut().filter(|(series, _)| !series.tool.is_peer()) {
        // Unmounting is much quicker than deleting a tree.
        let volume_bytes = RESTORE_VOLUME_BYTES * arguments.scale.max(1.0);
        let volume = Volume::create(&work.path().join("restores"), volume_bytes as u64)?;
        let source = workload.path(series.source);
        let target = volume.path("target");
        tree::make_directory(&target)?;
        series.restore = Some(measure::run(contender.restore(&source, "", &target), &log)?);
        round::check(series.tool.name(), &source, &contender.restored(&source, &target))?;
    }

    let mut targets = Vec::new();
    for source in sources {
        let path = workload.path(source);
        let source_bytes = tree::bytes(&path).map_err(|error| BenchError::about("look at", &path, &error))?;
        let of_source: Vec<&Series> =
            all.iter().map(|(series, _)| series).filter(|series| series.source == source).collect();
        targets.extend(report::summarize(source, source_bytes, &of_source, &tools));
    }
    println!("\n{}", target::table(&targets));
    Ok(())
}

/// Adds one backup to each series. Its growth includes what the leader writes afterwards.
fn back_up_day(
    due: &mut [&mut (Series, Box<dyn Contender>)],
    workload: &Workload,
    day: u32,
    log: &Path,
) -> Result<(), BenchError> {
    let mut measured = Vec::new();
    for (series, contender) in due.iter() {
        let source = workload.path(series.source);
        let mut command = contender.backup(&source, &format!("day-{day}"));
        if !series.tool.is_peer() {
            command.arg("--json");
        }
        tree::warm(&source)?;
        measure::settle(false);
        let usage = measure::run(command, log)?;
        let new_chunks = if series.tool.is_peer() { None } else { Some(new_chunks(log)?) };
        measured.push((usage, new_chunks));
    }

    let servers: Vec<u32> = due.iter().flat_map(|(_, contender)| contender.servers()).collect();
    measure::await_leaders(&servers)?;
    for ((series, contender), (usage, new_chunks)) in due.iter_mut().zip(measured) {
        let bytes_before: u64 = series.backups.iter().map(|backup| backup.growth_bytes).sum();
        let growth_bytes = contender.stored_bytes()?.saturating_sub(bytes_before);
        series.backups.push(Backup { usage, new_chunks, growth_bytes });
    }
    Ok(())
}

/// Reads the number of new chunks from the output of `snapshot create --json`, which warnings may surround.
fn new_chunks(log: &Path) -> Result<u64, BenchError> {
    let output = fs::read_to_string(log).map_err(|error| BenchError::about("read", log, &error))?;
    let count_at = |(start, _)| {
        let object = serde_json::Deserializer::from_str(&output[start..]).into_iter::<Value>().next()?.ok()?;
        object["chunks_new"].as_u64()
    };
    let count = output.match_indices('{').find_map(count_at);
    count.ok_or_else(|| BenchError(format!("the backup reported no `chunks_new`: {output}")))
}
