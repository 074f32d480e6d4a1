//! Measures the mark and the plan of a prune run on a synthetic domain: time, peak memory and storage requests.

mod storage;

use std::time::Instant;

use actors::orchestrator::mark::{self, Activity, Tree};
use benches::{error::BenchError, process};
use control::prune::Indexed;
use protocol::format::{keys::IndexKeys, node::NodeKeys};

use self::storage::{Domain, Storage};

/// The percentage of unused data that the plan may leave. Zero makes it repack as much as a batch allows.
const MAX_UNUSED: u8 = 0;

/// Measure the mark of a prune run.
///
/// The packs are written to a temporary file first, which takes about 100 bytes for each chunk.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The number of file chunks in the storage.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    chunks: u64,
    /// The number of chunks in a pack: 16 for large files, and thousands for small ones.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(2..=100_000))]
    chunks_per_pack: u64,
}

/// The counters at one moment.
struct Sample {
    at: Instant,
    process: process::Reading,
    requests: u64,
}

impl Sample {
    fn take(storage: &Storage) -> Result<Self, BenchError> {
        let process = process::read_all(&[std::process::id()])?;
        Ok(Self { at: Instant::now(), process, requests: storage.requests() })
    }

    /// Prints the cost of everything since this sample, and returns a new one.
    fn report(&self, step: &str, storage: &Storage) -> Result<Self, BenchError> {
        let now = Self::take(storage)?;
        println!(
            "{step:6} {:8.2} s {:8.2} s cpu {:6} MiB peak {:9} requests",
            (now.at - self.at).as_secs_f64(),
            (now.process.cpu - self.process.cpu).as_secs_f64(),
            now.process.peak >> 20,
            now.requests - self.requests
        );
        Ok(now)
    }
}

/// Writes the domain, runs the mark, and prints the cost of each step.
pub async fn measure(arguments: &Arguments) -> Result<(), BenchError> {
    let (index, keys) = (IndexKeys::new([6; 32]), NodeKeys::new(&[7; 32]));
    let written = storage::write(arguments.chunks, arguments.chunks_per_pack, &index, &keys);
    let Domain { storage, packs, root, nodes, live_bytes } =
        written.map_err(|error| BenchError(format!("cannot write the packs to a temporary file: {error}")))?;
    println!("{} file chunks and {nodes} tree nodes in {} packs", arguments.chunks, packs.len());

    let start = Sample::take(&storage)?;
    let (mut chunks, unreadable) = mark::load(&storage, &index, packs, &Activity::default()).await?;
    let sample = start.report("load", &storage)?;
    chunks = chunks.sorted();
    // A run learns this from the heads of the index segments.
    chunks.packs.iter_mut().for_each(|pack| pack.indexed = Indexed::ForAll);
    let sample = sample.report("sort", &storage)?;
    let trees = [Tree { nodes: vec![root], is_kept: true }];
    let found = mark::walk(&storage, &mut chunks, (0, std::slice::from_ref(keys.keeper())), &trees).await?;
    let sample = sample.report("walk", &storage)?;
    let plan = chunks.plan(MAX_UNUSED);
    sample.report("plan", &storage)?;
    start.report("total", &storage)?;

    if unreadable > 0 || found.iter().any(|it| it.is_missing_data) || plan.usage.live != live_bytes {
        return Err(BenchError(format!(
            "the mark is wrong: it found {} of {live_bytes} live bytes and {unreadable} unreadable ones: {found:?}",
            plan.usage.live
        )));
    }
    println!("The first batch deletes {} packs and repacks {}.", plan.dead.len(), plan.sources.len());
    Ok(())
}
