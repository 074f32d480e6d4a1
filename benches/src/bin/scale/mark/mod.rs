//! Measures the mark and the plan of a prune run on a synthetic domain: time, peak memory and storage requests.

mod storage;

use std::time::Instant;

use actors_orchestrator::mark::{ChunkSelection, MarkListing, MarkWalk, PruneActivity, SnapshotRoots};
use benches::{
    error::BenchError,
    machine::{Machine, Seeded},
    process,
};
use control::prune::{IndexedFor, RepackRules};
use env::Env;
use protocol::format::{keys::IndexKeys, node::NodeKeys};

use self::storage::{Domain, Storage};

/// The plan repacks as much as a batch allows.
const REPACKING: RepackRules = RepackRules { max_unused: 0, spares_mostly_needed: false };

/// Measure the mark of a prune run.
///
/// The tree nodes and the mark's temporary file take about 80 bytes of disk space for each chunk.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The number of file chunks in the storage. It is rounded up to whole packs.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    chunks: u64,
    /// The number of chunks in a pack: 16 for large files, and thousands for small ones.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(2..=100_000))]
    chunks_per_pack: u64,
    /// The number of chunks that each client has stored.
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    chunks_per_client: u64,
    /// Fill the table cache, and mark a second time from it. This takes 45 more bytes of disk space for each chunk.
    #[arg(long)]
    cache: bool,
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
    let index = IndexKeys::new([6; 32]);
    let keys = NodeKeys::new(&[7; 32]);
    let written = storage::write(arguments, &index, &keys);
    let domain = written.map_err(|error| BenchError(format!("cannot write the packs to a temporary file: {error}")))?;
    let packs = domain.storage.listing().count();
    let clients = domain.roots.len();
    println!("{} file chunks and {} tree nodes of {clients} clients in {packs} packs", arguments.chunks, domain.nodes);
    let work =
        tempfile::tempdir().map_err(|error| BenchError(format!("cannot make a temporary directory: {error}")))?;
    let machine = Machine::open(work.path(), Seeded::new(0, "mark")).await?;
    for _ in 0..=u8::from(arguments.cache) {
        mark(&machine.env(), &domain, (&index, &keys), arguments.cache.then(|| "pack-tables".into())).await?;
    }
    Ok(())
}

async fn mark(
    env: &Env,
    Domain { storage, roots, live_bytes, dead_bytes, .. }: &Domain,
    (index, keys): (&IndexKeys, &NodeKeys),
    cache: Option<String>,
) -> Result<(), BenchError> {
    let start = Sample::take(storage)?;
    let mut listing = MarkListing::new(env);
    storage.listing().for_each(|(name, len)| listing.push(name, len));
    let mark = listing.into_mark().await?;
    let unreadable = mark.load_tables(storage, index, cache, &PruneActivity::default()).await?;
    // A run learns this from the index segments.
    mark.update_all_packs(|_, pack| pack.indexed_for = IndexedFor::AllMembers).await?;
    let sample = start.report("load", storage)?;
    let mut walk = MarkWalk::new(&mark);
    for root in roots {
        let trees = [Some(SnapshotRoots { nodes: vec![*root], is_kept: true })];
        walk.walk_client(storage, std::slice::from_ref(keys.keeper()), &trees).await?;
    }
    let found = walk.finish().await?.concat();
    let sample = sample.report("walk", storage)?;
    let plan = mark.plan(REPACKING, protocol::limits::PRUNE_BATCH_LARGE_MAX).await?;
    let sources = mark.select_packs(plan.packs_to_repack, ChunkSelection::Useful).await?;
    sample.report("plan", storage)?;
    start.report("total", storage)?;

    let usage = plan.usage;
    if found.iter().any(|it| it.is_missing_data)
        || (unreadable, usage.live, usage.freeable) != (0, *live_bytes, *dead_bytes)
    {
        return Err(BenchError(format!(
            "the mark is wrong: {live_bytes} bytes are live and {dead_bytes} can be freed, but it found {unreadable} \
             unreadable ones, {usage:?} and {found:?}"
        )));
    }
    println!("The first batch deletes {} packs and repacks {}.", plan.dead_packs.len(), sources.len());
    Ok(())
}
