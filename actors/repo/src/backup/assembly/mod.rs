//! Assembles encrypted chunks into packs, and file metadata into trees. It is CPU-bound, so it runs one batch at a time
//! on `Blocking`.
//!
//! Invariant: it takes batches in the order of the walk, so the same source gives
//! the same trees and order of chunks, however the work was scheduled.

mod imported;
mod lease_change;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use env::{
    Cache,
    files::{is_access_list, named},
};
use probe::{Limit, Point};
use protocol::{
    codec::blob::Blob,
    format::{
        chunk::ChunkRef,
        content::{self, Piece},
        list::ListBuilder,
        manifest::{Omissions, Stats},
        node::{Needs, Node},
        platform::NotStored,
        tree::{Branch, Entry, NodeBuilder, What},
    },
    ids::ChunkId,
    limits,
    replicated::Coverage,
};

use self::imported::ImportedContents;
use crate::{
    backup::{
        batch::{EncryptedBatch, EncryptedChunk, Item},
        known_chunks::KnownChunks,
        pending_objects::{OpenPack, Ready, ReadyKind},
        shortfall::Shortfall,
    },
    buffers::Buffers,
    encrypt::ChunkEncryptor,
    error::RepoError,
    keys::Keys,
    problems::Problems,
};

pub struct AssemblyArguments {
    pub keys: Arc<Keys>,
    pub cache: Arc<dyn Cache>,
    /// Tree chunks known by their plaintext: those of the parent snapshot.
    pub known_trees: Arc<KnownChunks>,
    /// Tree nodes in the packs adopted from expired leases.
    pub left_trees: BTreeSet<ChunkId>,
}

/// The input for a commit, at the end of the walk or of a part.
pub struct Assembled {
    /// The root directory.
    pub root: Entry,
    /// The mount points of its volumes.
    pub volumes: Vec<Blob>,
    /// The disks that a complete backup has read or missed.
    pub coverage: Coverage,
    /// The files that have replaced others in their directories, and start with new data which looks encrypted.
    pub encrypted_files: u64,
    /// The users and groups that its entries refer to.
    pub owners: Owners,
    /// The node that references the chunks of a file that continues in the next part.
    pub held: Option<ChunkId>,
    /// The totals so far.
    pub stats: Stats,
    /// The cloud-only files and alternate data streams so far.
    pub not_stored: NotStored,
    /// The paths that could not be read.
    pub problems: Problems,
    /// The files behind those problems.
    pub shortfall: Shortfall,
    /// Whether the walk came to its end.
    pub complete: bool,
    /// The last packs.
    pub ready: Vec<Ready>,
}

/// Users and groups, by their numbers: the first `limits::OWNERS_MAX` of each.
#[derive(Debug, Clone, Default)]
pub struct Owners {
    pub users: BTreeSet<u32>,
    pub groups: BTreeSet<u32>,
}

impl Owners {
    fn add(&mut self, entry: &Entry) {
        self.know(true, entry.attributes.uid);
        self.know(false, entry.attributes.gid);
        for list in entry.xattrs.iter().filter(|xattr| is_access_list(xattr)) {
            for (is_user, id) in named(&mut list.value.0.clone()) {
                self.know(is_user, u32::from_le_bytes(*id));
            }
        }
    }

    /// Records the id of a user or group, unless that set is full.
    fn know(&mut self, is_user: bool, id: u32) {
        let known = if is_user { &mut self.users } else { &mut self.groups };
        if known.len() < limits::OWNERS_MAX {
            known.insert(id);
        }
    }
}

pub struct Assembly {
    arguments: AssemblyArguments,
    sealed_buffers: Arc<Buffers>,
    encryptor: ChunkEncryptor,
    directories: Vec<Directory>,
    /// The pieces of the current file.
    file: ListBuilder<Piece>,
    /// Whether the current file starts with new data which looks encrypted. `None` before its first chunk.
    is_encrypted: Option<bool>,
    /// The files of the closed directories that count as encrypted, with those of an interrupted backup.
    encrypted_files: u64,
    /// The same for the directories that were open at the last pause.
    encrypted_at_pause: u64,
    links: BTreeMap<(u32, u64), Linked>,
    imported: ImportedContents,
    owners: Owners,
    /// The volumes of the part that has just ended.
    volumes: Vec<Blob>,
    coverage: Coverage,
    data: OpenPack,
    trees: OpenPack,
    /// Chunks of this job whose index segment is not written yet.
    pending: BTreeSet<ChunkId>,
    ready: Vec<Ready>,
    stats: Stats,
    not_stored: NotStored,
    problems: Problems,
    shortfall: Shortfall,
    complete: bool,
}

#[derive(Clone, Default)]
struct Directory {
    /// The directory's entry, without content.
    entry: Entry,
    /// Its files that start with new data which looks encrypted.
    encrypted_files: u64,
    nodes: NodeBuilder,
    content: ListBuilder<Branch>,
}

/// A file with hard links that are yet to be seen.
struct Linked {
    names_left: u64,
    entry: Entry,
}

impl Assembly {
    pub fn new(
        arguments: AssemblyArguments,
        sealed_buffers: Arc<Buffers>,
        pack_bytes: usize,
    ) -> Result<Self, RepoError> {
        Ok(Self {
            encryptor: ChunkEncryptor::new(arguments.keys.domain.codec)?,
            arguments,
            sealed_buffers,
            directories: vec![Directory::default()],
            file: ListBuilder::default(),
            is_encrypted: None,
            encrypted_files: 0,
            encrypted_at_pause: 0,
            links: BTreeMap::new(),
            imported: ImportedContents::default(),
            owners: Owners::default(),
            volumes: Vec::new(),
            coverage: Coverage::default(),
            data: OpenPack::new(probe::limit(Limit::PackBytes, pack_bytes)),
            trees: OpenPack::new(probe::limit(Limit::TreePackBytes, limits::TREE_PACK_BYTES_TARGET)),
            pending: BTreeSet::new(),
            ready: Vec::new(),
            stats: Stats::default(),
            not_stored: NotStored::default(),
            problems: Problems::default(),
            shortfall: Shortfall::default(),
            complete: true,
        })
    }

    /// Adds the next batch in sequence, and returns the objects that it completed.
    pub fn absorb(&mut self, batch: EncryptedBatch) -> Result<Vec<Ready>, RepoError> {
        let EncryptedBatch { sealed, chunks, items, items_len, problems, mut credit, .. } = batch;
        self.problems.merge(problems);
        if let Some(credit) = credit.split(items_len.min(credit.num_permits())) {
            self.trees.take_credit(credit);
        }
        self.data.take_credit(credit);
        let mut chunks = chunks.into_iter();
        for item in items {
            match item {
                Item::Chunk => {
                    let chunk = chunks.next().ok_or_else(|| RepoError::internal("a batch is missing a chunk"))?;
                    self.chunk(chunk, &sealed)?;
                }
                item => self.item(item)?,
            }
        }
        self.sealed_buffers.give(sealed);
        self.data.trim_credit();
        self.trees.trim_credit();
        Ok(std::mem::take(&mut self.ready))
    }

    /// Forgets chunks that an index segment now has.
    pub fn settle<'a>(&mut self, ids: impl Iterator<Item = &'a ChunkId>) {
        for id in ids {
            self.pending.remove(id);
        }
    }

    fn item(&mut self, item: Item) -> Result<(), RepoError> {
        match item {
            Item::Root(entry) => {
                self.owners.add(&entry);
                if let Some(root) = self.directories.first_mut() {
                    root.entry = entry;
                }
            }
            Item::Enter(entry) => self.directories.push(Directory { entry, ..Directory::default() }),
            Item::Omitted(omissions) => {
                if let Some(directory) = self.directories.last_mut() {
                    directory.entry.more.set(Omissions::TAG, &omissions);
                }
            }
            Item::CloudOnly(count) => {
                if let Some(directory) = self.directories.last_mut() {
                    directory.entry.set_cloud_only(count);
                }
            }
            Item::Displaced(count) => {
                self.encrypted_files +=
                    self.directories.last().map_or(0, |directory| directory.encrypted_files).min(count);
            }
            Item::Leave => {
                let directory =
                    self.directories.pop().ok_or_else(|| RepoError::internal("the directory stack is empty"))?;
                let entry = self.close(directory)?;
                self.stats.directories += 1;
                self.entry(entry)?;
            }
            Item::Chunk => {}
            Item::Hole(len) => self.piece(Piece::Hole(len))?,
            Item::Abort => {
                self.file = ListBuilder::default();
                self.is_encrypted = None;
            }
            Item::Pause { volumes, displaced } => {
                let open = self.directories.iter().zip(displaced);
                self.encrypted_at_pause = open.map(|(directory, count)| directory.encrypted_files.min(count)).sum();
                self.volumes = volumes;
                self.complete = false;
            }
            Item::End(volumes, coverage) => {
                self.volumes = volumes;
                self.coverage = coverage;
            }
            Item::Read { entry, linked } => self.end_file(entry, linked)?,
            Item::Whole { entry, linked } => self.whole(entry, linked)?,
            Item::Link(entry) => self.link(entry)?,
            Item::ImportedContent(inline) => self.keep_imported(inline)?,
            Item::ImportedName { entry, content, is_first } => self.name_imported(entry, content, is_first)?,
            Item::Skipped(skipped) => {
                self.stats.excluded += skipped.excluded;
                self.stats.vanished += skipped.vanished;
                self.not_stored.cloud_only += skipped.cloud_only;
                self.not_stored.cloud_kept += skipped.cloud_kept;
                self.shortfall.add(skipped.shortfall);
            }
        }
        Ok(())
    }

    /// Appends a chunk to the current file. Its ciphertext in `sealed` goes into the data pack only if it is new, and
    /// this job has not packed it already.
    fn chunk(&mut self, chunk: EncryptedChunk, sealed: &[u8]) -> Result<(), RepoError> {
        let EncryptedChunk { reference, fresh, looks_encrypted } = chunk;
        self.is_encrypted.get_or_insert(looks_encrypted);
        self.stats.bytes_read += u64::from(reference.len);
        if let Some(range) = fresh
            && self.pending.insert(reference.id)
        {
            self.data.reserve();
            self.data.writer.push(reference.id, &sealed[range]);
            self.count_new(&reference);
            if self.data.is_full() {
                self.close_pack(false);
            }
        }
        self.piece(Piece::Chunk(reference))
    }

    /// Appends a piece to the current file.
    fn piece(&mut self, piece: Piece) -> Result<(), RepoError> {
        let mut file = std::mem::take(&mut self.file);
        file.push(piece, &mut |node| self.node(node))?;
        self.file = file;
        Ok(())
    }

    /// Completes the entry of the file that was read, and adds it to its directory. A file without pieces keeps the
    /// inline content that `entry` has already.
    fn end_file(&mut self, mut entry: Entry, linked: bool) -> Result<(), RepoError> {
        let file = std::mem::take(&mut self.file);
        if self.is_encrypted.take() == Some(true)
            && let Some(directory) = self.directories.last_mut()
        {
            directory.encrypted_files += 1;
        }
        let pieces = file.finish(&mut |node| self.node(node))?;
        if let What::File { len, content } = &mut entry.what {
            if pieces.is_empty() {
                self.stats.bytes_read += *len;
            } else {
                (*len, *content) = (content::total(&pieces), pieces)
            }
        }
        self.file_entry(entry, linked, false)
    }

    /// Adds an entry for which no content was read: a file that is reused from a parent snapshot, or a special file.
    fn whole(&mut self, entry: Entry, linked: bool) -> Result<(), RepoError> {
        match &entry.what {
            What::File { .. } => self.file_entry(entry, linked, true),
            _ => {
                self.stats.others += 1;
                self.entry(entry)
            }
        }
    }

    /// Counts a file and adds it to its directory. If `linked` is set, the entry is kept for its other hard links.
    fn file_entry(&mut self, entry: Entry, linked: bool, unchanged: bool) -> Result<(), RepoError> {
        if let What::File { len, .. } = &entry.what {
            self.stats.files += 1;
            self.stats.files_unchanged += u64::from(unchanged);
            self.stats.bytes_source += len;
            self.not_stored.with_streams += u64::from(entry.windows().has_streams);
            if linked {
                let attributes = &entry.attributes;
                let linked = Linked { names_left: attributes.links - 1, entry: entry.clone() };
                self.links.insert((attributes.volume, attributes.inode), linked);
            }
        }
        self.entry(entry)
    }

    /// Adds a hard link with the content of the file's first name. That file is forgotten after its last link.
    fn link(&mut self, entry: Entry) -> Result<(), RepoError> {
        let key = (entry.attributes.volume, entry.attributes.inode);
        let first = self.links.get_mut(&key);
        let first = first.ok_or_else(|| RepoError::internal("a hard link came before its file"))?;
        let entry = Entry { name: entry.name, attributes: entry.attributes, ..first.entry.clone() };
        first.names_left = first.names_left.saturating_sub(1);
        if first.names_left == 0 {
            self.links.remove(&key);
        }
        self.stats.files += 1;
        self.entry(entry)
    }

    fn entry(&mut self, entry: Entry) -> Result<(), RepoError> {
        let mut directory =
            self.directories.pop().ok_or_else(|| RepoError::internal("an entry has no parent directory"))?;
        self.owners.add(&entry);
        let whole = directory.nodes.push(entry);
        self.branch(&mut directory, whole)?;
        self.directories.push(directory);
        Ok(())
    }

    /// Stores a node of a directory's entries, if there is one.
    fn branch(&mut self, directory: &mut Directory, whole: Option<(Blob, Node)>) -> Result<(), RepoError> {
        let Some((first, node)) = whole else { return Ok(()) };
        let branch = Branch { first, node: self.node(node)? };
        directory.content.push(branch, &mut |node| self.node(node))
    }

    /// Stores the remaining nodes of a directory, and returns its finished entry.
    fn close(&mut self, mut directory: Directory) -> Result<Entry, RepoError> {
        let whole = directory.nodes.finish();
        self.branch(&mut directory, whole)?;
        let content = directory.content.finish(&mut |node| self.node(node))?;
        Ok(Entry { what: What::Directory { content }, ..directory.entry })
    }

    /// Stores a node, unless the parent or this job has it.
    fn node(&mut self, node: Node) -> Result<ChunkRef, RepoError> {
        let keys = &self.arguments.keys;
        let key = keys.secrets.own.nodes.key(&node);
        if let Some(known) = self.arguments.known_trees.get(&key) {
            return Ok(known.reference);
        }
        let (reference, sealed) = self.encryptor.encrypt_node(keys, key, &node);
        if !self.arguments.left_trees.contains(&reference.id) && self.pending.insert(reference.id) {
            self.trees.writer.push(reference.id, &sealed);
            self.count_new(&reference);
        }
        self.arguments.cache.insert_node(reference.id.0, &sealed);
        self.arguments.known_trees.insert(reference, false);
        if self.trees.is_full() || probe::buggify(Point::PackEarly) {
            self.close_pack(true);
        }
        Ok(reference)
    }

    fn count_new(&mut self, reference: &ChunkRef) {
        self.stats.chunks_new += 1;
        self.stats.bytes_new += u64::from(reference.len);
    }

    fn close_pack(&mut self, trees: bool) {
        let pack = if trees { &mut self.trees } else { &mut self.data };
        if pack.writer.is_empty() {
            return;
        }
        self.ready.push(pack.close(&self.arguments.keys.secrets.index, trees));
    }
}
