//! Measures the same lookups in published indexes of growing size.
//!
//! The segments are real, but they are written as sparse files that hold only the chunk blocks that the lookups need.
//! A child process makes the lookups, so that its peak memory does not include the writing.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Instant,
};

use benches::{error::BenchError, process, target::Target};
use protocol::{
    crypto::sign::Signer,
    format::{
        index::{self, ChunkRow, IndexObject, IndexScope, PackRow},
        pack::PackTail,
    },
    ids::{ChunkId, Hash, LeaseId, Sha256},
    limits,
    names::ObjectName,
    replicated::SharedSegment,
};
use repo::{ChunkIndex, IndexSegments};
use serde::{Deserialize, Serialize};

use crate::{
    client::{Client, object_path, work_directory},
    mix,
};

/// The index consists of this many runs of equal size, the most that the publisher leaves unmerged.
const RUNS: u64 = limits::RUNS_PER_CLASS_MAX as u64;
/// Chunks of 16 KiB in packs of 16 MiB.
const CHUNKS_PER_PACK: u64 = 1024;
const CHUNK_LEN: u32 = 16 << 10;
/// The job looks up this many chunks, of which every second one is in the index.
const LOOKUPS: u64 = 8192;
/// The chunks that a backup of small files looks up at once.
const BATCH: usize = 1024;

/// Measure a fixed number of lookups in indexes of growing size.
///
/// An index of 100 million chunks takes about 1 GB of disk, and the client's cache as much again.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The numbers of chunks. Each size is compared with the first.
    #[arg(default_values_t = [1_000_000_u64, 10_000_000, 100_000_000], value_parser = clap::value_parser!(u64).range(RUNS..=4_000_000_000))]
    chunks: Vec<u64>,
}

/// Make the lookups in an index that `scale index` has written, and print their cost as JSON.
#[derive(Debug, clap::Args)]
pub struct LookupArguments {
    chunks: u64,
    directory: PathBuf,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Cost {
    seconds: f64,
    peak_bytes: u64,
    requests: u64,
}

/// Measures every size, and prints its cost as a multiple of the first one's.
pub fn measure(arguments: &Arguments) -> Result<(), BenchError> {
    let mut first = None;
    let mut targets = Vec::new();
    for &chunks in &arguments.chunks {
        let work = work_directory()?;
        let layout = Layout::of(chunks);
        layout.write(work.path()).map_err(|error| BenchError::about("write segments to", work.path(), &error))?;
        rustix::fs::sync();
        let cost = look_up_in_child(chunks, work.path())?;
        let Cost { seconds, peak_bytes, requests } = cost;
        println!(
            "{LOOKUPS} lookups in {chunks:10} chunks: {seconds:7.3} s {:6} MiB peak {requests:7} requests",
            peak_bytes >> 20
        );
        let (base_chunks, base) = *first.get_or_insert((chunks, cost));
        if chunks != base_chunks {
            // The job does not grow, so neither should its cost.
            let name = |what: &str| format!("{what}, {chunks} chunks / {base_chunks} chunks");
            targets.push(Target::new(name("lookup time"), seconds / base.seconds, 1.0));
            targets.push(Target::new(name("peak memory"), peak_bytes as f64 / base.peak_bytes as f64, 1.0));
        }
    }
    println!("{}", benches::target::table(&targets));
    Ok(())
}

fn look_up_in_child(chunks: u64, work: &Path) -> Result<Cost, BenchError> {
    let output = std::env::current_exe().and_then(|program| {
        Command::new(program).arg("lookups").arg(chunks.to_string()).arg(work).stderr(Stdio::inherit()).output()
    });
    let output = output.map_err(|error| BenchError(format!("cannot start the lookups: {error}")))?;
    serde_json::from_slice(&output.stdout).map_err(|_| BenchError(format!("the lookups failed ({})", output.status)))
}

/// Makes the lookups as a backup with an empty cache does, and checks every answer.
pub async fn look_up(arguments: &LookupArguments) -> Result<(), BenchError> {
    let layout = Layout::of(arguments.chunks);
    let client = Client::open(&arguments.directory).await?;
    let shared = layout.segments().map(|(run, rows)| layout.describe(run, &rows)).collect();
    let index = ChunkIndex::new(client.context.clone(), IndexSegments { shared, ..IndexSegments::default() });
    let job = layout.job();
    let began = Instant::now();
    for batch in job.chunks(BATCH) {
        let found: Vec<bool> = index.find_reusable(batch).await?.iter().map(Option::is_some).collect();
        if found != [true, false].repeat(batch.len() / 2) || !index.damaged_segments_so_far().is_empty() {
            return Err(BenchError("the index gave a wrong answer, or read a block that was not written".into()));
        }
    }
    let seconds = began.elapsed().as_secs_f64();
    let peak_bytes = process::read_all(&[std::process::id()])?.peak;
    println!("{}", serde_json::json!(Cost { seconds, peak_bytes, requests: client.storage.reads() }));
    client.close().await;
    Ok(())
}

/// The contents of an index, as a function of its size.
#[derive(Clone, Copy)]
struct Layout {
    rows_per_run: u64,
}

impl Layout {
    const fn of(chunks: u64) -> Self {
        Self { rows_per_run: chunks / RUNS }
    }

    /// The id in a row. The ids of a run ascend, and are spread evenly over all possible ones.
    fn id(self, run: u64, row: u64) -> ChunkId {
        let step = u64::MAX / self.rows_per_run;
        let seed = 4 * ((run << 40) + row);
        let words = [row * step + mix(seed) % step, mix(seed + 1), mix(seed + 2), mix(seed + 3)];
        let mut id = [0; 32];
        id.copy_from_slice(words.map(u64::to_be_bytes).as_flattened());
        ChunkId(id)
    }

    /// The ids to look up. Those at odd positions belong to a run that does not exist.
    fn job(self) -> Vec<ChunkId> {
        let id = |number: u64| {
            let run = if number.is_multiple_of(2) { number / 2 % RUNS } else { RUNS };
            self.id(run, mix(number) % self.rows_per_run)
        };
        (0..LOOKUPS).map(id).collect()
    }

    /// The run and the rows of each segment.
    fn segments(self) -> impl Iterator<Item = (u64, Range<u64>)> {
        (0..RUNS).flat_map(move |run| {
            let starts = (0..self.rows_per_run).step_by(limits::SEGMENT_ROWS_MAX);
            starts.map(move |start| (run, start..self.rows_per_run.min(start + limits::SEGMENT_ROWS_MAX as u64)))
        })
    }

    fn describe(self, run: u64, rows: &Range<u64>) -> SharedSegment {
        let first = self.id(run, rows.start).leading_bits();
        let last = self.id(run, rows.end - 1).leading_bits();
        SharedSegment { name: object_name(run, rows.start), first, last, private: false }
    }

    /// Encodes a segment. It has chunks of all packs of its run, because a merge orders chunks by their random ids.
    fn encode(self, run: u64, rows: Range<u64>) -> Vec<u8> {
        let packs = self.rows_per_run.div_ceil(CHUNKS_PER_PACK);
        let chunk = |row: u64| {
            let offset = (row / packs) as u32 * CHUNK_LEN;
            ChunkRow { id: self.id(run, row), pack: (row % packs) as u32, offset, len: CHUNK_LEN }
        };
        let pack = |number: u64| PackRow {
            name: object_name(RUNS + run, number),
            len: (CHUNKS_PER_PACK as u32 + 4) * CHUNK_LEN,
            tail: PackTail { len: 4 * CHUNK_LEN, hash: Hash([0; 32]) },
        };
        let chunks: Vec<_> = rows.map(chunk).collect();
        let packs: Vec<_> = (0..packs).map(pack).collect();
        let domain = benches::domain();
        let scope = IndexScope { repository: domain.repository, domain: domain.id, edition: 0 };
        index::encode_segment(scope, &chunks, &packs, &benches::index_keys(), &Signer::from_seed(&[1; 32]))
    }

    /// Writes the head and the pack table of every segment, and the blocks in which the job looks.
    fn write(self, work: &Path) -> io::Result<()> {
        let job = self.job();
        for (run, rows) in self.segments() {
            let file = File::create(object_path(work, &self.describe(run, &rows).name))?;
            let bytes = self.encode(run, rows);
            let segment = IndexObject::open(&bytes, &benches::index_keys()).map_err(io::Error::other)?;
            let blocks = job.iter().flat_map(|id| segment.blocks_of_chunk(id));
            let chunks = blocks.filter_map(|block| segment.block_range::<ChunkRow>(block));
            let packs = (0..segment.block_count::<PackRow>()).filter_map(|block| segment.block_range::<PackRow>(block));
            for range in std::iter::once(0..segment.head_end()).chain(chunks).chain(packs) {
                file.write_all_at(&bytes[range.start as usize..range.end as usize], range.start)?;
            }
        }
        Ok(())
    }
}

/// A made-up name. A lookup reads parts of a segment, so it cannot compare the name with a hash of the whole.
pub const fn object_name(series: u64, number: u64) -> ObjectName {
    ObjectName { lease: LeaseId { incarnation: series as u32, index: number }, hash: Sha256([0; 32]) }
}
