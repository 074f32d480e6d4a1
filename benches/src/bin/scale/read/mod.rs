//! Measures a verification and a restore of snapshots with growing numbers of chunks.
//!
//! Each runs in a child process, so that its processor time and peak memory do not include the writing.

mod snapshot;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
};

use benches::{error::BenchError, process, target::Target};
use clap::ValueEnum;
use protocol::limits;
use repo::{
    CancellationToken, IndexSegments, ReadData, RepoContext, RestoreOptions, RestoreRun, RunProgress, VerifyRun,
};
use serde::{Deserialize, Serialize};

use self::snapshot::{CHUNK_LEN, StoredSnapshot};
use crate::client::{Client, work_directory};

/// The processor time may grow this much faster than the number of chunks.
const GROWTH_MAX: f64 = 1.3;
/// The smallest budget makes the smallest plans, and so the most passes over the index.
const MEMORY_BYTES: usize = limits::MEMORY_BYTES_MIN;

/// Measure a verification and a restore of snapshots of growing size.
///
/// This takes about 500 bytes of disk space for each chunk, and 44 bytes of memory to write the index.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The numbers of chunks. Each size is compared with the first.
    #[arg(default_values_t = [1_000_000_u64, 10_000_000], value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    chunks: Vec<u64>,
}

/// Read a snapshot that `scale read` has written, and print the cost as JSON.
#[derive(Debug, clap::Args)]
pub struct OnceArguments {
    operation: Operation,
    directory: PathBuf,
    /// The snapshot, as JSON.
    snapshot: String,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Operation {
    Verify,
    Restore,
}

impl Operation {
    const fn name(self) -> &'static str {
        match self {
            Self::Verify => "verify",
            Self::Restore => "restore",
        }
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Cost {
    cpu_seconds: f64,
    peak_bytes: u64,
    requests: u64,
}

/// Measures every size, and prints its processor time as a multiple of the first one's.
pub fn measure(arguments: &Arguments) -> Result<(), BenchError> {
    let mut firsts = [None, None];
    let mut targets = Vec::new();
    for &chunks in &arguments.chunks {
        let work = work_directory()?;
        let snapshot = snapshot::write(work.path(), chunks)?;
        for (operation, first) in [Operation::Verify, Operation::Restore].into_iter().zip(&mut firsts) {
            let Cost { cpu_seconds, peak_bytes, requests } = read_in_child(operation, work.path(), &snapshot)?;
            let name = operation.name();
            let peak_mib = peak_bytes >> 20;
            println!("{name:7} {chunks:9} chunks: {cpu_seconds:7.2} s cpu {peak_mib:5} MiB peak {requests:7} requests");

            let (base_chunks, base_seconds) = *first.get_or_insert((chunks, cpu_seconds));
            if chunks != base_chunks {
                let title = format!("{name} cpu, {chunks} chunks / {base_chunks} chunks");
                let limit = GROWTH_MAX * chunks as f64 / base_chunks as f64;
                targets.push(Target::new(title, cpu_seconds / base_seconds, limit));
            }
        }
    }
    println!("{}", benches::target::table(&targets));
    Ok(())
}

fn read_in_child(operation: Operation, work: &Path, snapshot: &StoredSnapshot) -> Result<Cost, BenchError> {
    let name = operation.name();
    let snapshot = serde_json::json!(snapshot).to_string();
    let output = std::env::current_exe().and_then(|program| {
        Command::new(program).args(["read-once", name]).arg(work).arg(snapshot).stderr(Stdio::inherit()).output()
    });
    let output = output.map_err(|error| BenchError(format!("cannot start {name}: {error}")))?;
    serde_json::from_slice(&output.stdout).map_err(|_| BenchError(format!("{name} failed ({})", output.status)))
}

/// Runs one operation, and checks its result. The cache is empty for both, because a verification does not fill it.
pub async fn read_once(arguments: &OnceArguments) -> Result<(), BenchError> {
    let snapshot: StoredSnapshot = serde_json::from_str(&arguments.snapshot)
        .map_err(|error| BenchError(format!("cannot read the description of the snapshot: {error}")))?;
    let client = Client::open(&arguments.directory).await?;
    let context = client.context.clone();
    let target = arguments.directory.join("restored");
    match arguments.operation {
        Operation::Verify => verify(context, &snapshot).await?,
        Operation::Restore => restore(context, &snapshot, &target).await?,
    }
    let used = process::read_all(&[std::process::id()])?;
    let cost = Cost { cpu_seconds: used.cpu.as_secs_f64(), peak_bytes: used.peak, requests: client.storage.reads() };
    client.close().await;

    if matches!(arguments.operation, Operation::Restore) {
        check_restored_file(&target.join(snapshot::FILE_NAME), snapshot.chunks)?;
    }
    println!("{}", serde_json::json!(cost));
    Ok(())
}

fn segments_of(snapshot: &StoredSnapshot) -> IndexSegments {
    IndexSegments { shared: snapshot.segments.clone(), may_use_suspects: true, ..IndexSegments::default() }
}

async fn verify(context: RepoContext, snapshot: &StoredSnapshot) -> Result<(), BenchError> {
    let run = VerifyRun {
        snapshots: vec![snapshot.commit],
        segments: segments_of(snapshot),
        read_data: ReadData::Nothing,
        memory_bytes: MEMORY_BYTES,
        downloads: None,
        cancel: CancellationToken::new(),
    };
    let report = repo::verify(context, run, Arc::new(RunProgress::default())).await?;
    if !report.is_intact() || report.chunks != snapshot.chunks {
        return Err(BenchError(format!("the verification did not find all chunks intact: {report:?}")));
    }
    Ok(())
}

async fn restore(context: RepoContext, snapshot: &StoredSnapshot, target: &Path) -> Result<(), BenchError> {
    let run = RestoreRun {
        snapshot: snapshot.commit,
        segments: segments_of(snapshot),
        path: Some(format!("/{}", snapshot::FILE_NAME).into()),
        target: target.into(),
        options: RestoreOptions::default(),
        memory_bytes: MEMORY_BYTES,
        downloads: None,
        cancel: CancellationToken::new(),
    };
    let outcome = repo::restore(context, run, Arc::new(RunProgress::default())).await?;
    if outcome.files != 1 {
        return Err(BenchError(format!("the restore did not write the file: {outcome:?}")));
    }
    Ok(())
}

fn check_restored_file(path: &Path, chunks: u64) -> Result<(), BenchError> {
    let bytes = fs::read(path).map_err(|error| BenchError::about("read", path, &error))?;
    let (restored, rest) = bytes.as_chunks::<CHUNK_LEN>();
    if !rest.is_empty() || !restored.iter().copied().eq((0..chunks).map(snapshot::chunk_content)) {
        return Err(BenchError("the restored file has the wrong content".into()));
    }
    Ok(())
}
