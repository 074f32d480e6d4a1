//! First backups of trees that must be read from the disk, beside warm and unchanged backups of the same trees.
//!
//! Invariant: a cold backup finds nothing in the kernel's caches but its own program.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use benches::{
    error::BenchError,
    process::mib,
    target::{self, Target},
};
use clap::ValueEnum;

use crate::{
    contender::{Contender, Tool},
    lineup::{self, Figures, Releases},
    measure::{self, Usage},
    report::median,
    source_cache::SourceCache,
    tree,
};

const SMALL_FILES: f64 = 500_000.0;

/// Measure first backups with empty page caches, and warm and unchanged backups.
///
/// It needs root, and empties the page cache of the whole machine.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The trees to back up. Default: both.
    trees: Vec<Tree>,
    /// The programs that take part. Default: all that are installed.
    #[arg(long, value_delimiter = ',')]
    tools: Vec<Tool>,
    #[command(flatten)]
    releases: Releases,
    /// Repeat each backup so often, and report the median. 0 only makes the trees.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// Multiply the number of small files by this.
    #[arg(long, default_value_t = 1.0, value_parser = crate::scale)]
    scale: f64,
    /// The directory for the repositories. Default: the temporary directory.
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    #[command(flatten)]
    cache: SourceCache,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Tree {
    /// The source of Linux 6.1.
    Linux,
    /// 500,000 files of about 1 kB.
    SmallFiles,
}

impl Tree {
    const fn name(self) -> &'static str {
        match self {
            Self::Linux => "linux",
            Self::SmallFiles => "small-files",
        }
    }
}

/// The three backups of one tool in one round.
struct Backups {
    tool: Tool,
    cold: Usage,
    /// The bytes that the machine read from its disks during the cold backup.
    cold_read_bytes: u64,
    warm: Usage,
    unchanged: Usage,
    /// The size of the repository after a first backup.
    stored_bytes: u64,
}

/// Measures each tree, and prints the results.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let tools = lineup::announce(&arguments.tools, &arguments.releases)?;
    let trees = if arguments.trees.is_empty() { Tree::value_variants() } else { &arguments.trees };
    for tree in trees {
        let source = match tree {
            Tree::Linux => arguments.cache.linux("6.1")?,
            Tree::SmallFiles => arguments.cache.small_files((SMALL_FILES * arguments.scale).round() as u64)?,
        };
        let mut all = Vec::new();
        let mut order = tools.clone();
        for round in 1..=arguments.rounds {
            for tool in &order {
                let backups = back_up(arguments, *tool, &source)?;
                println!(
                    "{} round {round} {:9} cold {:6.2} s, warm {:6.2} s, unchanged {:6.2} s",
                    tree.name(),
                    tool.name(),
                    backups.cold.seconds,
                    backups.warm.seconds,
                    backups.unchanged.seconds,
                );
                all.push(backups);
            }
            order.rotate_left(1);
        }
        if !all.is_empty() {
            report(*tree, &all, &tools);
        }
    }
    Ok(())
}

fn back_up(arguments: &Arguments, tool: Tool, source: &Path) -> Result<Backups, BenchError> {
    let work = tree::temporary_directory(&arguments.work_dir.clone().unwrap_or_else(std::env::temp_dir))?;
    let log = work.path().join("backup.log");
    let open = |name: &str| tool.open(&work.path().join(name), &arguments.releases, 1, None);
    let warm_backup = |contender: &dyn Contender, label: &str| {
        tree::warm(source)?;
        measure::settle(false);
        measure::run(contender.backup(source, label), &log)
    };

    let contender = open("cold")?;
    empty_page_cache()?;
    warm_program(tool, &arguments.releases.of(tool)?.program)?;
    let read_before = bytes_read_from_disks();
    let cold = measure::run(contender.backup(source, "first"), &log)?;
    let cold_read_bytes = bytes_read_from_disks() - read_before;
    drop(contender);

    let contender = open("warm")?;
    let warm = warm_backup(&*contender, "first")?;
    measure::await_leaders(&contender.servers())?;
    let stored_bytes = contender.stored_bytes()?;
    let unchanged = warm_backup(&*contender, "unchanged")?;
    Ok(Backups { tool, cold, cold_read_bytes, warm, unchanged, stored_bytes })
}

/// Drops the cached pages, directory entries and inodes of the whole machine.
fn empty_page_cache() -> Result<(), BenchError> {
    measure::settle(false);
    let control = Path::new("/proc/sys/vm/drop_caches");
    fs::write(control, "3").map_err(|error| BenchError::about("write", control, &error))
}

/// Reads a tool's executable into the page cache, and runs it once to load its libraries.
fn warm_program(tool: Tool, nuthatch: &Path) -> Result<(), BenchError> {
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = std::env::split_paths(&search_path).map(|directory| directory.join(tool.name()));
    let peer = candidates.find(|path| tool.is_peer() && path.is_file());
    let program = peer.as_deref().unwrap_or(nuthatch);
    let read = File::open(program).and_then(|mut file| io::copy(&mut file, &mut io::sink()));
    read.map_err(|error| BenchError::about("read", program, &error))?;
    tool.version(nuthatch);
    Ok(())
}

fn bytes_read_from_disks() -> u64 {
    let counters = fs::read_to_string("/proc/vmstat").unwrap_or_default();
    let kib = counters.lines().find_map(|line| line.strip_prefix("pgpgin ")?.parse::<u64>().ok());
    kib.unwrap_or_default() << 10
}

fn report(tree: Tree, all: &[Backups], tools: &[Tool]) {
    let row = |name: &str, decimals: usize, figure: fn(&Backups) -> f64| {
        let of = |tool: Tool| median(all.iter().filter(|backups| backups.tool == tool).map(figure).collect());
        let figures = Figures(tools.iter().filter_map(|tool| Some((*tool, of(*tool)?))).collect());
        figures.print(name, decimals, tools);
        figures
    };
    Figures::print_heading(&format!("{}, medians", tree.name()), tools);
    let cold = row("cold s", 2, |backups| backups.cold.seconds);
    row("cold CPU s", 2, |backups| backups.cold.cpu_seconds);
    row("cold peak MiB", 0, |backups| mib(backups.cold.peak_bytes));
    row("cold MiB from the disk", 0, |backups| mib(backups.cold_read_bytes));
    let warm = row("warm s", 2, |backups| backups.warm.seconds);
    row("warm CPU s", 2, |backups| backups.warm.cpu_seconds);
    let unchanged = row("unchanged s", 2, |backups| backups.unchanged.seconds);
    row("unchanged CPU s", 2, |backups| backups.unchanged.cpu_seconds);
    let peak = row("peak of all three MiB", 0, |backups| {
        mib(backups.cold.peak_bytes.max(backups.warm.peak_bytes).max(backups.unchanged.peak_bytes))
    });
    let stored = row("stored MiB", 1, |backups| mib(backups.stored_bytes));

    let hold = |name: &str, figures: &Figures, other: Option<Tool>, limit: f64| {
        let other = other?;
        Some(Target::new(format!("{}: {name} / {}", tree.name(), other.name()), figures.ratio_to(other)?, limit))
    };
    let (cold_limit, cold_aim) = if tree == Tree::Linux { (0.9, 0.7) } else { (1.1, 0.8) };
    let mut targets = vec![
        hold("cold backup", &cold, cold.best_peer(), cold_limit).map(|target| target.with_aim(cold_aim)),
        hold("warm backup", &warm, Some(Tool::Earlier), 1.0),
        hold("unchanged backup", &unchanged, Some(Tool::Earlier), 1.0),
        hold("peak of backups", &peak, Some(Tool::Earlier), 1.15).map(|target| target.with_aim(1.0)),
    ];
    if tree == Tree::Linux {
        targets.push(hold("warm backup", &warm, warm.best_peer(), 1.0));
        targets.push(hold("stored size", &stored, Some(Tool::Restic), 1.0));
    }
    let targets: Vec<Target> = targets.into_iter().flatten().collect();
    println!("\n{}\n", target::table(&targets));
}
