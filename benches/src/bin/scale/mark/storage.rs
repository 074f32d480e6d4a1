//! A synthetic domain with real packs and tree nodes. Data packs are computed when they are read, and tree packs lie back
//! to back in one temporary file.
//!
//! A file chunk has eight bytes and an arbitrary id, because a mark never reads one. A pack's name holds its number or
//! its offset in the file. Of every ten data packs, one is wholly unneeded and one is half unneeded.

use std::{
    fs::File,
    io::{self, BufWriter, Write as _},
    ops::Range,
    os::unix::fs::FileExt as _,
    sync::atomic::{AtomicU64, Ordering},
};

use actors_orchestrator::mark::PackSource;
use bytes::Bytes;
use protocol::{
    failure::Failure,
    format::{
        chunk::{self, PayloadCodec},
        keys::IndexKeys,
        node::{Node, NodeKeys, NodeKind, NodeNeeds},
        pack::PackWriter,
    },
    ids::{ChunkId, LeaseId, Sha256},
    limits,
    names::ObjectName,
};

use super::Arguments;
use crate::mix;

/// The references in one tree node.
const FAN_OUT: usize = 32;
const CHUNK: [u8; 8] = [0; 8];
/// The incarnations in the names of the two kinds of pack.
const DATA: u32 = 0;
const TREES: u32 = 1;

fn pack_name(incarnation: u32, index: u64) -> ObjectName {
    ObjectName { lease: LeaseId { incarnation, index }, hash: Sha256([0; 32]) }
}

/// The chunks of a data pack.
fn chunk_ids(pack: u64, chunks_per_pack: u64) -> impl Iterator<Item = ChunkId> {
    (pack * chunks_per_pack..(pack + 1) * chunks_per_pack).map(|number| {
        let mut id = [0; 32];
        id[..8].copy_from_slice(&mix(number).to_be_bytes());
        ChunkId(id)
    })
}

fn data_pack(number: u64, chunks_per_pack: u64, index: &IndexKeys) -> Bytes {
    let mut pack = PackWriter::new(1024);
    chunk_ids(number, chunks_per_pack).for_each(|id| pack.push(id, &CHUNK));
    pack.finish(index).bytes.into()
}

/// Serves the packs, and counts the requests.
pub struct Storage {
    index: IndexKeys,
    chunks_per_pack: u64,
    data_packs: u64,
    data_pack_len: u64,
    tree_packs: Vec<(ObjectName, u64)>,
    file: File,
    requests: AtomicU64,
}

impl Storage {
    /// The names and lengths of all packs.
    pub fn listing(&self) -> impl Iterator<Item = (ObjectName, u64)> {
        let data_packs = (0..self.data_packs).map(|number| (pack_name(DATA, number), self.data_pack_len));
        data_packs.chain(self.tree_packs.iter().copied())
    }

    /// The number of requests so far.
    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }
}

#[env::boxed]
impl PackSource for Storage {
    async fn read_range(&self, pack: ObjectName, range: Range<u64>) -> Result<Option<Bytes>, Failure> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        if pack.lease.incarnation == DATA {
            let bytes = data_pack(pack.lease.index, self.chunks_per_pack, &self.index);
            return Ok(Some(bytes.slice(range.start as usize..range.end as usize)));
        }
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let read = self.file.read_exact_at(&mut bytes, pack.lease.index + range.start);
        read.map_err(|error| Failure::internal(format!("cannot read the temporary file: {error}")))?;
        Ok(Some(bytes.into()))
    }
}

/// A domain with one snapshot for each client.
pub struct Domain {
    pub storage: Storage,
    /// The snapshots' root nodes.
    pub roots: Vec<ChunkId>,
    /// The number of tree nodes.
    pub nodes: u64,
    /// The bytes of the chunks and nodes that the snapshots need.
    pub live_bytes: u64,
    /// The bytes that prunes can free.
    pub dead_bytes: u64,
}

/// Writes a domain.
pub fn write(arguments: &Arguments, index: &IndexKeys, keys: &NodeKeys) -> io::Result<Domain> {
    let mut writer = Writer {
        index,
        keys,
        file: BufWriter::new(tempfile::tempfile()?),
        offset: 0,
        packs: Vec::new(),
        tree_pack: PackWriter::new(0),
        nodes: 0,
        live_bytes: 0,
    };
    let Arguments { chunks, chunks_per_pack, chunks_per_client, .. } = *arguments;
    let data_packs = chunks.div_ceil(chunks_per_pack);
    let packs_per_client = chunks_per_client.div_ceil(chunks_per_pack);
    let data_pack_len = data_pack(0, chunks_per_pack, index).len() as u64;
    let mut roots = Vec::new();
    let mut dead_bytes = 0;
    for first in (0..data_packs).step_by(packs_per_client as usize) {
        let needed = (first..data_packs.min(first + packs_per_client)).flat_map(|number| {
            let (unneeded, bytes) = match number % 10 {
                4 => (chunks_per_pack / 2, chunks_per_pack / 2 * CHUNK.len() as u64),
                9 => (chunks_per_pack, data_pack_len),
                _ => (0, 0),
            };
            dead_bytes += bytes;
            chunk_ids(number, chunks_per_pack).skip(unneeded as usize)
        });
        roots.extend(writer.tree(needed)?);
    }
    writer.finish_tree_pack()?;
    let Writer { file, packs: tree_packs, nodes, live_bytes, .. } = writer;
    let index = index.clone();
    let file = file.into_inner()?;
    let requests = AtomicU64::new(0);
    let storage = Storage { index, chunks_per_pack, data_packs, data_pack_len, tree_packs, file, requests };
    Ok(Domain { storage, roots, nodes, live_bytes, dead_bytes })
}

struct Writer<'a> {
    index: &'a IndexKeys,
    keys: &'a NodeKeys,
    file: BufWriter<File>,
    offset: u64,
    packs: Vec<(ObjectName, u64)>,
    tree_pack: PackWriter,
    nodes: u64,
    live_bytes: u64,
}

impl Writer<'_> {
    /// Adds a tree that needs these chunks, and returns its root. None if there are no chunks.
    fn tree(&mut self, needed: impl Iterator<Item = ChunkId>) -> io::Result<Option<ChunkId>> {
        let mut needed = needed.peekable();
        let mut level = Vec::new();
        while needed.peek().is_some() {
            let chunks: Vec<ChunkId> = needed.by_ref().take(FAN_OUT).collect();
            self.live_bytes += (chunks.len() * CHUNK.len()) as u64;
            level.push(self.node(NodeNeeds { nodes: Vec::new(), chunks })?);
        }
        while level.len() > 1 {
            let parents =
                level.chunks(FAN_OUT).map(|some| self.node(NodeNeeds { nodes: some.to_vec(), chunks: Vec::new() }));
            level = parents.collect::<io::Result<_>>()?;
        }
        Ok(level.pop())
    }

    /// Adds a node. It has no entries, because a mark cannot decrypt them.
    fn node(&mut self, needs: NodeNeeds) -> io::Result<ChunkId> {
        if self.tree_pack.len() >= limits::TREE_PACK_BYTES_TARGET {
            self.finish_tree_pack()?;
        }
        let node = Node { needs, body: vec![NodeKind::Entries as u8] };
        let sealed = self.keys.encrypt(&self.keys.message_key(&node), &node.needs, (PayloadCodec::Raw, &node.body));
        let id = chunk::id_of(&sealed);
        self.tree_pack.push(id, &sealed);
        self.nodes += 1;
        self.live_bytes += sealed.len() as u64;
        Ok(id)
    }

    fn finish_tree_pack(&mut self) -> io::Result<()> {
        let bytes = std::mem::replace(&mut self.tree_pack, PackWriter::new(0)).finish(self.index).bytes;
        self.packs.push((pack_name(TREES, self.offset), bytes.len() as u64));
        self.offset += bytes.len() as u64;
        self.file.write_all(&bytes)
    }
}
