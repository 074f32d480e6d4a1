//! Verifies one snapshot in a large merged index, and compares the downloads with the metadata that it needs.
//!
//! The snapshots are imports of a tar archive, which is the cheapest way to store many chunks.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufWriter, Write as _},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use benches::{error::BenchError, target::Target};
use env::ObjectStore;
use protocol::{format::pack::TRAILER_LEN, limits::RUNS_PER_CLASS_MAX};
use tokio::runtime::{Builder, Runtime};

use super::{lab::Lab, row::megabytes, sources::CHUNKED_BYTES, subject::Subject};
use crate::{contender::Tool, corpus::Draws, measure::LEADER_TIMEOUT, nuthatch::CLIENT};

const CHUNKS: u64 = 2_000_000;
/// The leader merges the indexes of this many snapshots.
const SNAPSHOTS: u64 = RUNS_PER_CLASS_MAX as u64 + 1;
const FILES_PER_DIRECTORY: u64 = 1000;
const INDEX_ROW_BYTES: u64 = 44;
/// A chunk's row in the index, and its share of the filter.
const INDEX_BYTES_PER_CHUNK: f64 = INDEX_ROW_BYTES as f64 + 1.25;
const TAR_BLOCK_BYTES: u64 = 512;
/// A file's header and padded content in the archive.
const TAR_ENTRY_BYTES: u64 = TAR_BLOCK_BYTES + (CHUNKED_BYTES as u64).next_multiple_of(TAR_BLOCK_BYTES);

pub fn run(lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
    let files = lab.scaled(CHUNKS).div_ceil(SNAPSHOTS);
    let archive = lab.path("source.tar");
    let cannot_write = |error| BenchError::about("write", &archive, &error);
    write_archive(&archive, files).map_err(cannot_write)?;

    let current = lab.subject(Tool::Nuthatch)?;
    let packs = Packs::open(&current)?;
    let mut older_packs = BTreeMap::new();
    for snapshot in 0..SNAPSHOTS {
        older_packs = packs.list()?;
        replace_contents(&archive, files, snapshot).map_err(cannot_write)?;
        let mut import = current.cluster()?.client(CLIENT, &["import", "tar"]);
        import.arg(&archive);
        current.relay.take_counts();
        current.prepare(import)?;
        // Two snapshots that are published together would leave too few runs for a merge.
        await_index_rows(&current, files)?;
    }
    await_index_rows(&current, files + files * SNAPSHOTS)?;
    current.await_leader()?;

    let mut own_bytes = 0;
    for (name, len) in packs.list()? {
        if !older_packs.contains_key(&name) {
            own_bytes += packs.metadata_bytes(&name, len)?;
        }
    }
    let index_bytes = ((files * SNAPSHOTS) as f64 * INDEX_BYTES_PER_CHUNK) as u64;

    let earlier = lab.earlier_reader(&current)?;
    let mut targets = Vec::new();
    for reader in [&current].into_iter().chain(&earlier) {
        let row = reader.verify(&format!("verify {files} files"))?;
        let ratio = row.counts.client.downloaded as f64 / (own_bytes + index_bytes) as f64;
        targets.push(row.target("downloads / metadata", ratio, 1.5));
    }
    println!(
        "The metadata is {:.1} MB of trees and pack tables, and {:.1} MB of index.",
        megabytes(own_bytes),
        megabytes(index_bytes)
    );
    Ok(targets)
}

/// Waits until the leader has uploaded so many rows of the index since the counts were taken.
fn await_index_rows(subject: &Subject, rows: u64) -> Result<(), BenchError> {
    let began = Instant::now();
    while subject.relay.counts().leader.uploaded < rows * INDEX_ROW_BYTES {
        if began.elapsed() > LEADER_TIMEOUT {
            return Err(BenchError("the leader has not published and merged the index".into()));
        }
        thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn write_archive(path: &Path, files: u64) -> io::Result<()> {
    let mut archive = tar::Builder::new(BufWriter::new(File::create_new(path)?));
    let mut header = tar::Header::new_ustar();
    header.set_size(CHUNKED_BYTES as u64);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    for number in 0..files {
        let name = format!("d{:05}/f{:03}", number / FILES_PER_DIRECTORY, number % FILES_PER_DIRECTORY);
        archive.append_data(&mut header, name, &[0_u8; CHUNKED_BYTES][..])?;
    }
    archive.into_inner()?.flush()
}

/// Gives every file in the archive a content that no other has had.
fn replace_contents(path: &Path, files: u64, seed: u64) -> io::Result<()> {
    let archive = File::options().write(true).open(path)?;
    let mut draws = Draws::new(seed, "archive");
    for number in 0..files {
        archive.write_all_at(&draws.number().to_le_bytes(), number * TAR_ENTRY_BYTES + TAR_BLOCK_BYTES)?;
    }
    Ok(())
}

/// The packs of a repository, as they look without a key.
struct Packs {
    store: Arc<dyn ObjectStore>,
    runtime: Runtime,
}

impl Packs {
    fn open(subject: &Subject) -> Result<Self, BenchError> {
        let remote = subject.contender().remote().ok_or_else(|| cannot_read("they are in no bucket"))?;
        let runtime = Builder::new_current_thread().enable_all().build().map_err(cannot_read)?;
        Ok(Self { store: remote.store()?, runtime })
    }

    /// Their names and lengths.
    fn list(&self) -> Result<BTreeMap<String, u64>, BenchError> {
        let objects = self.runtime.block_on(self.store.list("")).map_err(cannot_read)?;
        Ok(objects.into_iter().filter(|(name, _)| name.contains("/pack/")).collect())
    }

    /// The length of a tree pack, or that of a data pack's table.
    fn metadata_bytes(&self, name: &str, len: u64) -> Result<u64, BenchError> {
        let request = self.store.get_range(name, len.saturating_sub(TRAILER_LEN as u64)..len);
        let trailer = self.runtime.block_on(request).map_err(cannot_read)?;
        let field = trailer.first_chunk().ok_or_else(|| cannot_read("one has no trailer"))?;
        let table_bytes = u64::from(u32::from_le_bytes(*field));
        // A chunk of this source is about as long as its row in the table, and a tree node is a thousand times longer.
        let is_data = table_bytes > len / 10;
        Ok(if is_data { table_bytes } else { len })
    }
}

fn cannot_read(reason: impl std::fmt::Display) -> BenchError {
    BenchError(format!("cannot read the packs: {reason}"))
}
