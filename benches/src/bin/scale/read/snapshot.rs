//! Writes a real snapshot without a backup: one file of tiny chunks, with its packs, its commit and a published index.
//!
//! The index is a single sorted run, so the chunks of any batch are spread over all of its blocks. Only the commit's
//! name has a true hash, because the benchmark's storage checks none.

use std::{fs, path::Path};

use benches::error::BenchError;
use protocol::{
    codec::blob::Blob,
    format::{
        chunk::{ChunkKey, ChunkRef, Under},
        commit::{CommitBody, CommitObject},
        content::Piece,
        index::{self, ChunkRow, IndexScope, PackRow},
        keys,
        list::ListBuilder,
        manifest::Manifest,
        node::{Node, NodeKeys},
        pack::PackWriter,
        tree::{Branch, Entry, EntryAttributes, EntryContent, NodeBuilder},
    },
    ids::{LeaseId, SeriesId, Sha256},
    limits,
    names::ObjectName,
    record::Codec,
    replicated::SharedSegment,
    time::UnixMillis,
};
use repo::{AuthorKeys, ChunkEncryptor, RepoKeys};
use serde::{Deserialize, Serialize};

use crate::{client::object_path, index::object_name, mix};

/// The name of the file in the root directory.
pub const FILE_NAME: &str = "chunks";
/// The chunks are tiny, so that the cost of their data does not hide that of the index.
pub const CHUNK_LEN: usize = 8;
/// As many as with chunks of 16 KiB.
const CHUNKS_PER_PACK: u64 = 1024;
/// The incarnations in the names of packs and segments.
const PACKS: u64 = 2;
const SEGMENTS: u64 = 3;
const LEASE: LeaseId = LeaseId { incarnation: 1, index: 1 };

/// The facts that a reader would get from the ledger.
#[derive(Debug, Serialize, Deserialize)]
pub struct StoredSnapshot {
    pub chunks: u64,
    pub commit: ObjectName,
    pub segments: Vec<SharedSegment>,
}

pub fn chunk_content(number: u64) -> [u8; CHUNK_LEN] {
    mix(number).to_le_bytes()
}

/// Writes a snapshot of so many chunks into the storage in `work`.
pub fn write(work: &Path, chunks: u64) -> Result<StoredSnapshot, BenchError> {
    let author = benches::author();
    let secret = author.own_secrets[0].secret;
    let mut writer = SnapshotWriter {
        work,
        keys: benches::keys()?,
        chunk_key: keys::own_chunk_key(&secret),
        node_keys: NodeKeys::new(&secret),
        author,
        encryptor: ChunkEncryptor::new(Codec::Raw)?,
        tree_pack: PackWriter::new(0),
        chunk_rows: Vec::new(),
        pack_rows: Vec::new(),
    };
    let file = writer.write_file(chunks)?;
    let root = writer.write_root(file)?;
    let segments = writer.write_index()?;
    let commit = writer.write_commit(root)?;
    Ok(StoredSnapshot { chunks, commit, segments })
}

struct SnapshotWriter<'a> {
    work: &'a Path,
    author: AuthorKeys,
    keys: RepoKeys,
    chunk_key: ChunkKey,
    node_keys: NodeKeys,
    encryptor: ChunkEncryptor,
    tree_pack: PackWriter,
    chunk_rows: Vec<ChunkRow>,
    pack_rows: Vec<PackRow>,
}

impl SnapshotWriter<'_> {
    fn write_file(&mut self, chunks: u64) -> Result<Entry, BenchError> {
        let under = Under::Own(self.author.own_secrets[0].number);
        let mut pieces = ListBuilder::default();
        let mut encrypted = Vec::new();
        for first in (0..chunks).step_by(CHUNKS_PER_PACK as usize) {
            let mut pack = PackWriter::new(0);
            for number in first..chunks.min(first + CHUNKS_PER_PACK) {
                let plain = chunk_content(number);
                let key = self.chunk_key.message_key(&plain);
                encrypted.clear();
                let reference = self.encryptor.encrypt_chunk((&self.chunk_key, under), key, &plain, &mut encrypted);
                pack.push(reference.id, &encrypted);
                pieces.push(Piece::Chunk(reference), &mut |node| self.add_node(&node))?;
            }
            self.write_pack(pack)?;
        }

        let content = pieces.finish(&mut |node| self.add_node(&node))?;
        let attributes = EntryAttributes { mode: 0o644, links: 1, ..EntryAttributes::default() };
        let file = EntryContent::File { len: chunks * CHUNK_LEN as u64, content };
        Ok(Entry::new(Blob(FILE_NAME.into()), attributes, file))
    }

    /// Writes the root directory, and with it the last tree pack.
    fn write_root(&mut self, file: Entry) -> Result<Entry, BenchError> {
        let mut builder = NodeBuilder::default();
        let finished = builder.push(file).or_else(|| builder.finish());
        let (first, node) = finished.ok_or_else(|| BenchError("the root directory has no node".into()))?;
        let content = vec![Branch { first, node: self.add_node(&node)? }];
        self.write_tree_pack()?;
        Ok(Entry { what: EntryContent::Directory { content }, ..Entry::default() })
    }

    fn add_node(&mut self, node: &Node) -> Result<ChunkRef, BenchError> {
        if self.tree_pack.len() >= limits::TREE_PACK_BYTES_TARGET {
            self.write_tree_pack()?;
        }
        let (reference, encrypted) = self.encryptor.encrypt_node(&self.keys, self.node_keys.message_key(node), node);
        self.tree_pack.push(reference.id, &encrypted);
        Ok(reference)
    }

    fn write_tree_pack(&mut self) -> Result<(), BenchError> {
        let pack = std::mem::replace(&mut self.tree_pack, PackWriter::new(0));
        self.write_pack(pack)
    }

    fn write_pack(&mut self, pack: PackWriter) -> Result<(), BenchError> {
        let pack = pack.finish(&benches::index_keys());
        let number = self.pack_rows.len() as u32;
        let name = object_name(PACKS, number.into());
        self.pack_rows.push(PackRow { name, len: pack.bytes.len() as u32, tail: pack.tail });
        for row in &pack.rows {
            self.chunk_rows.push(ChunkRow { id: row.id, pack: number, offset: row.offset, len: row.len });
        }
        self.write_object(&name, &pack.bytes)
    }

    fn write_index(&mut self) -> Result<Vec<SharedSegment>, BenchError> {
        self.chunk_rows.sort_unstable();
        let domain = benches::domain();
        let scope = IndexScope { repository: domain.repository, domain: domain.id, edition: 0 };
        let mut segments = Vec::new();
        for rows in self.chunk_rows.chunks(limits::SEGMENT_ROWS_MAX) {
            let name = object_name(SEGMENTS, segments.len() as u64);
            let bytes =
                index::encode_segment(scope, rows, &self.pack_rows, &benches::index_keys(), &self.author.signer);
            self.write_object(&name, &bytes)?;
            let first = rows[0].id.leading_bits();
            let last = rows[rows.len() - 1].id.leading_bits();
            segments.push(SharedSegment { name, first, last, private: false });
        }
        Ok(segments)
    }

    fn write_commit(&mut self, root: Entry) -> Result<ObjectName, BenchError> {
        let manifest = Manifest {
            disk_doubts: Vec::new(),
            host: "bench".into(),
            paths: vec![Blob(format!("/{FILE_NAME}").into())],
            started: UnixMillis(0),
            finished: UnixMillis(0),
            description: String::new(),
            tags: Vec::new(),
            excludes: Vec::new(),
            program: "scale".into(),
            stats: Default::default(),
            volumes: Vec::new(),
            users: Vec::new(),
            groups: Vec::new(),
            problems: Vec::new(),
            readings: None,
            origin: None,
            cloud_kept: None,
            lease_granted_at: None,
            excluded_files: Default::default(),
            original: None,
            more: Default::default(),
            root,
        };
        let (manifest, nodes) = self.encryptor.encrypt_manifest(&self.keys, &LEASE, &manifest);
        let domain = benches::domain();
        let body = CommitBody {
            repository: domain.repository,
            domain: domain.id,
            client: self.keys.client(),
            lease: LEASE,
            sequence: 1,
            previous: None,
            series: SeriesId([5; 16]),
            complete: true,
            at: UnixMillis(0),
            nodes,
            held: Vec::new(),
            segments: Vec::new(),
            bytes_stored: 0,
            key_certificate: self.author.key_certificate.clone(),
            ring: Blob::default(),
            own: self.author.own_secrets[0].number,
            manifest: Blob(manifest),
            original_time: None,
            coverage: Default::default(),
            file_counts: None,
            counts_across_rotations: false,
            excluded: None,
            requests_pin: false,
            stored_key: None,
            torn_paths: Default::default(),
            is_by_hand: false,
            more: Default::default(),
        };
        let bytes = CommitObject::sign(&body, &self.author.signer);
        let name = ObjectName { lease: LEASE, hash: Sha256::of(&bytes) };
        self.write_object(&name, &bytes)?;
        Ok(name)
    }

    fn write_object(&self, name: &ObjectName, bytes: &[u8]) -> Result<(), BenchError> {
        let path = object_path(self.work, name);
        fs::write(&path, bytes).map_err(|error| BenchError::about("write", &path, &error))
    }
}
