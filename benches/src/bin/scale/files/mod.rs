//! Measures the time and the peak memory of a first backup of millions of generated files.

mod tree;

use std::{sync::Arc, time::Instant};

use actors_client::ResourceLimits;
use benches::{error::BenchError, process, target::Target};
use protocol::{
    ids::{LeaseId, SeriesId},
    replicated::{Lease, ParentSnapshot, View},
    time::UnixMillis,
};
use repo::{BackupOutcome, BackupRules, BackupRun, CancellationToken, NoPackJournal, RepoContext, RunProgress};

use self::tree::Generated;
use crate::client::{Client, work_directory};

/// Measure a first backup of generated files.
///
/// The files exist only while they are read, and the packs are discarded. The client's cache takes up to 1 GiB of disk.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The number of files.
    #[arg(default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000_000))]
    files: u64,
    /// The percentage of files that have a chunk of their own. The others are short enough to be stored in the tree.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(0..=100))]
    chunked_percent: u64,
}

/// Runs the backup with a client's default limits, and prints the result.
pub async fn measure(arguments: &Arguments) -> Result<(), BenchError> {
    let work = work_directory()?;
    let client = Client::open(work.path()).await?;
    let files = Arc::new(Generated::root(arguments.files, arguments.chunked_percent));
    let context = RepoContext { files, ..client.context.clone() };

    let began = Instant::now();
    let started = context.clock.now();
    let progress = Arc::new(RunProgress::default());
    let mut parts = Vec::new();
    let mut checkpoint = None;
    // A backup with very many chunks commits in parts, each under a new lease.
    let stats = loop {
        let part = repo::backup(context.clone(), job(&parts, started), &mut checkpoint, progress.clone()).await?;
        if part.commit_facts.complete {
            break part.stats;
        }
        parts.push(part);
    };
    let seconds = began.elapsed().as_secs_f64();
    let used = process::read_all(&[std::process::id()])?;
    client.close().await;

    if stats.files != arguments.files || stats.problems > 0 {
        return Err(BenchError(format!("the backup does not have all {} files: {stats:?}", arguments.files)));
    }
    let files = stats.files;
    let cpu_seconds = used.cpu.as_secs_f64();
    println!("{files} files in {} directories: {seconds:.1} s, {cpu_seconds:.1} s cpu", stats.directories);
    println!("{}", Target::new(format!("peak memory with {files} files, MiB"), (used.peak >> 20) as f64, 512.0));
    Ok(())
}

/// The job that follows these committed parts.
fn job(parts: &[BackupOutcome], started: UnixMillis) -> BackupRun {
    let domain = benches::domain();
    let limits = ResourceLimits::default();
    let number = parts.len() as u64 + 1;
    let own = parts.iter().flat_map(|part| part.commit_facts.segments.iter().copied()).collect();
    let lease = Lease {
        id: LeaseId { incarnation: 1, index: number },
        repository: domain.repository,
        domain: domain.id,
        granted: started,
        expires: started.plus_secs(protocol::limits::LEASE_SECS_MAX),
        view: View { index: number, own, ..View::default() },
        series: SeriesId([5; 16]),
        parent: parts.last().map(|part| ParentSnapshot {
            id: part.snapshot_id,
            object: part.commit_facts.object,
            epoch: 0,
        }),
        parent_complete: None,
        previous: parts.last().map(|part| part.snapshot_id),
        sequence: number,
    };
    BackupRun {
        sources: vec!["/".into()],
        rules: BackupRules::default(),
        stream: None,
        lease,
        host: "bench".into(),
        description: String::new(),
        tags: Vec::new(),
        program: "scale".into(),
        started_at: started,
        memory_bytes: limits.memory_bytes,
        parallel_uploads: limits.transfers,
        uncommitted_packs: Vec::new(),
        journal: Arc::new(NoPackJournal),
        end_part: CancellationToken::new(),
        part_bytes_max: u64::MAX,
        cancel: CancellationToken::new(),
    }
}
