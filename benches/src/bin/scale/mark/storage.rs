//! A synthetic domain of one client: real packs and tree nodes, back to back in one temporary file.
//!
//! A file chunk has eight bytes, because a mark never reads one. A pack's name holds its offset in the file, so the
//! storage needs no memory. Of every ten packs, one is wholly unneeded and one is half unneeded.

use std::{
    fs::File,
    io::{self, BufWriter, Write as _},
    ops::Range,
    os::unix::fs::FileExt as _,
    sync::atomic::{AtomicU64, Ordering},
};

use actors::orchestrator::mark::PackSource;
use async_trait::async_trait;
use bytes::Bytes;
use protocol::{
    failure::Failure,
    format::{
        chunk::{self, PayloadCodec},
        keys::IndexKeys,
        node::{Kind, Needs, Node, NodeKeys},
        pack::PackWriter,
    },
    ids::{ChunkId, LeaseId, Sha256},
    limits,
    names::ObjectName,
};

/// The references in one tree node.
const FAN_OUT: usize = 32;

/// Serves the packs, and counts the requests.
pub struct Storage {
    file: File,
    requests: AtomicU64,
}

impl Storage {
    /// The number of requests so far.
    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }
}

#[async_trait]
impl PackSource for Storage {
    async fn read_range(&self, pack: ObjectName, range: Range<u64>) -> Result<Option<Bytes>, Failure> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let read = self.file.read_exact_at(&mut bytes, pack.lease.index + range.start);
        read.map_err(|error| Failure::internal(format!("cannot read the temporary file: {error}")))?;
        Ok(Some(bytes.into()))
    }
}

/// A domain with one snapshot.
pub struct Domain {
    pub storage: Storage,
    /// The listing of its packs, with their lengths.
    pub packs: Vec<(ObjectName, u64)>,
    /// The snapshot's root node.
    pub root: ChunkId,
    /// The number of tree nodes.
    pub nodes: u64,
    /// The bytes of the chunks and nodes that the snapshot needs.
    pub live_bytes: u64,
}

/// Writes a domain of so many file chunks.
pub fn write(chunks: u64, chunks_per_pack: u64, index: &IndexKeys, keys: &NodeKeys) -> io::Result<Domain> {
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
    let (mut level, mut needed) = (Vec::new(), Vec::new());
    for number in 0..chunks.div_ceil(chunks_per_pack) {
        let mut pack = PackWriter::new(0);
        for chunk in number * chunks_per_pack..chunks.min((number + 1) * chunks_per_pack) {
            let bytes = chunk.to_le_bytes();
            let id = chunk::id_of(&bytes);
            pack.push(id, &bytes);
            if number % 10 == 9 || (number % 10 == 4 && chunk % 2 == 1) {
                continue;
            }
            if needed.len() == FAN_OUT {
                level.push(writer.node(Needs { nodes: Vec::new(), chunks: std::mem::take(&mut needed) })?);
            }
            needed.push(id);
            writer.live_bytes += bytes.len() as u64;
        }
        writer.pack(pack)?;
    }
    level.push(writer.node(Needs { nodes: Vec::new(), chunks: needed })?);
    while level.len() > 1 {
        let parents = level.chunks(FAN_OUT).map(|some| writer.node(Needs { nodes: some.to_vec(), chunks: Vec::new() }));
        level = parents.collect::<io::Result<_>>()?;
    }
    writer.finish_tree_pack()?;
    let Writer { file, packs, nodes, live_bytes, .. } = writer;
    let storage = Storage { file: file.into_inner()?, requests: AtomicU64::new(0) };
    Ok(Domain { storage, packs, root: level[0], nodes, live_bytes })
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
    fn pack(&mut self, pack: PackWriter) -> io::Result<()> {
        let bytes = pack.finish(self.index).bytes;
        let name = ObjectName { lease: LeaseId { incarnation: 0, index: self.offset }, hash: Sha256([0; 32]) };
        self.packs.push((name, bytes.len() as u64));
        self.offset += bytes.len() as u64;
        self.file.write_all(&bytes)
    }

    /// Adds a node. It has no entries, because a mark cannot decrypt them.
    fn node(&mut self, needs: Needs) -> io::Result<ChunkId> {
        if self.tree_pack.len() >= limits::TREE_PACK_BYTES_TARGET {
            self.finish_tree_pack()?;
        }
        let node = Node { needs, body: vec![Kind::Entries as u8] };
        let sealed = self.keys.seal(&self.keys.key(&node), &node.needs, (PayloadCodec::Raw, &node.body));
        let id = chunk::id_of(&sealed);
        self.tree_pack.push(id, &sealed);
        self.nodes += 1;
        self.live_bytes += sealed.len() as u64;
        Ok(id)
    }

    fn finish_tree_pack(&mut self) -> io::Result<()> {
        let pack = std::mem::replace(&mut self.tree_pack, PackWriter::new(0));
        self.pack(pack)
    }
}
