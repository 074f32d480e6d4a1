//! Assembles encrypted chunks into packs, and file metadata into trees. It is CPU-bound, so it runs one batch at a time
//! on `Blocking`.
//!
//! Invariant: it takes batches in the order of the walk, so the same source gives
//! the same trees and order of chunks, however the work was scheduled.

mod imported;
mod lease_change;
pub(super) mod pending_objects;
pub(crate) mod segments;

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

use self::{
    imported::ImportedContents,
    pending_objects::{OpenPack, Ready, ReadyKind},
};
use super::{
    parents::known_chunks::KnownChunks,
    pipeline::batch::{EncryptedBatch, EncryptedChunk, Item},
    shortfall::Shortfall,
};
use crate::{buffers::Buffers, encrypt::ChunkEncryptor, error::RepoError, keys::Keys, problems::Problems};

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
        for acl in entry.xattrs.iter().filter(|xattr| is_access_list(xattr)) {
            for (is_user, id) in named(&mut acl.value.0.clone()) {
                self.know(is_user, u32::from_le_bytes(*id));
            }
        }
    }

    /// Records the id of a user or group, unless that set is full.
    fn know(&mut self, is_user: bool, id: u32) {
        let ids = if is_user { &mut self.users } else { &mut self.groups };
        if ids.len() < limits::OWNERS_MAX {
            ids.insert(id);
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
    /// The same for the directories that were open at the end of the last part.
    encrypted_at_pause: u64,
    links: BTreeMap<(u32, u64), Linked>,
    imported: ImportedContents,
    owners: Owners,
    /// The volumes of the part that has just ended.
    volumes: Vec<Blob>,
    coverage: Coverage,
    data: OpenPack,
    trees: OpenPack,
    /// Chunks of this backup whose index segment is not written yet.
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
        ciphertext_buffers: Arc<Buffers>,
        pack_bytes: usize,
    ) -> Result<Self, RepoError> {
        Ok(Self {
            encryptor: ChunkEncryptor::new(arguments.keys.domain.codec)?,
            arguments,
            sealed_buffers: ciphertext_buffers,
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
        let EncryptedBatch { sealed: ciphertext, chunks, items, items_len, problems, mut credit, .. } = batch;
        self.problems.merge(problems);
        // The credit for the items follows them into the pack of trees, and the rest goes to the pack of file data.
        if let Some(credit) = credit.split(items_len.min(credit.num_permits())) {
            self.trees.take_credit(credit);
        }
        self.data.take_credit(credit);
        let mut chunks = chunks.into_iter();
        for item in items {
            match item {
                Item::Chunk => {
                    let chunk = chunks.next().ok_or_else(|| RepoError::internal("a batch is missing a chunk"))?;
                    self.chunk(chunk, &ciphertext)?;
                }
                item => self.item(item)?,
            }
        }
        self.sealed_buffers.give(ciphertext);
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
            Item::CloudOnly(entry_count) => {
                if let Some(directory) = self.directories.last_mut() {
                    directory.entry.set_cloud_only(entry_count);
                }
            }
            Item::Displaced(entry_count) => {
                // A file that looks encrypted counts only as far as the directory has lost or changed previous entries.
                let encrypted_here = self.directories.last().map_or(0, |directory| directory.encrypted_files);
                self.encrypted_files += encrypted_here.min(entry_count);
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
            Item::Pause { volumes, displaced: displaced_counts } => {
                let open_directories = self.directories.iter().zip(displaced_counts);
                self.encrypted_at_pause =
                    open_directories.map(|(directory, entry_count)| directory.encrypted_files.min(entry_count)).sum();
                self.volumes = volumes;
                self.complete = false;
            }
            Item::End(volumes, coverage) => {
                self.volumes = volumes;
                self.coverage = coverage;
            }
            Item::Read { entry, linked: expects_links } => self.end_file(entry, expects_links)?,
            Item::Whole { entry, linked: expects_links } => self.whole(entry, expects_links)?,
            Item::Link(entry) => self.link(entry)?,
            Item::ImportedContent(inline_content) => self.keep_imported(inline_content)?,
            Item::ImportedName { entry, content: content_index, is_first } => {
                self.name_imported(entry, content_index, is_first)?
            }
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

    /// Appends a chunk to the current file. Its part of `ciphertext` goes into the data pack only if it is new, and
    /// this backup has not packed it already.
    fn chunk(&mut self, chunk: EncryptedChunk, ciphertext: &[u8]) -> Result<(), RepoError> {
        let EncryptedChunk { reference, fresh: new_ciphertext, looks_encrypted } = chunk;
        self.is_encrypted.get_or_insert(looks_encrypted);
        self.stats.bytes_read += u64::from(reference.len);
        if let Some(range) = new_ciphertext
            && self.pending.insert(reference.id)
        {
            self.data.reserve();
            self.data.writer.push(reference.id, &ciphertext[range]);
            self.count_new(&reference);
            if self.data.is_full() {
                self.close_pack(false);
            }
        }
        self.piece(Piece::Chunk(reference))
    }

    /// Appends a piece to the current file.
    fn piece(&mut self, piece: Piece) -> Result<(), RepoError> {
        let mut piece_list = std::mem::take(&mut self.file);
        piece_list.push(piece, &mut |node| self.node(node))?;
        self.file = piece_list;
        Ok(())
    }

    /// Completes the entry of the file that was read, and adds it to its directory. A file without pieces keeps the
    /// inline content that `entry` has already.
    fn end_file(&mut self, mut entry: Entry, expects_links: bool) -> Result<(), RepoError> {
        let piece_list = std::mem::take(&mut self.file);
        if self.is_encrypted.take() == Some(true)
            && let Some(directory) = self.directories.last_mut()
        {
            directory.encrypted_files += 1;
        }
        let pieces = piece_list.finish(&mut |node| self.node(node))?;
        if let What::File { len, content } = &mut entry.what {
            if pieces.is_empty() {
                self.stats.bytes_read += *len;
            } else {
                (*len, *content) = (content::total(&pieces), pieces)
            }
        }
        self.file_entry(entry, expects_links, false)
    }

    /// Adds an entry for which no content was read: a file that is reused from a parent snapshot, or a special file.
    fn whole(&mut self, entry: Entry, expects_links: bool) -> Result<(), RepoError> {
        match &entry.what {
            What::File { .. } => self.file_entry(entry, expects_links, true),
            _ => {
                self.stats.others += 1;
                self.entry(entry)
            }
        }
    }

    /// Counts a file and adds it to its directory. If `expects_links` is set, the entry is kept for its other hard
    /// links.
    fn file_entry(&mut self, entry: Entry, expects_links: bool, is_unchanged: bool) -> Result<(), RepoError> {
        if let What::File { len, .. } = &entry.what {
            self.stats.files += 1;
            self.stats.files_unchanged += u64::from(is_unchanged);
            self.stats.bytes_source += len;
            self.not_stored.with_streams += u64::from(entry.windows().has_streams);
            if expects_links {
                let attributes = &entry.attributes;
                let linked_file = Linked { names_left: attributes.links - 1, entry: entry.clone() };
                self.links.insert((attributes.volume, attributes.inode), linked_file);
            }
        }
        self.entry(entry)
    }

    /// Adds a hard link with the content of the file's first name. That file is forgotten after its last link.
    fn link(&mut self, entry: Entry) -> Result<(), RepoError> {
        let volume_and_inode = (entry.attributes.volume, entry.attributes.inode);
        let linked_file = self.links.get_mut(&volume_and_inode);
        let linked_file = linked_file.ok_or_else(|| RepoError::internal("a hard link came before its file"))?;
        let entry = Entry { name: entry.name, attributes: entry.attributes, ..linked_file.entry.clone() };
        linked_file.names_left = linked_file.names_left.saturating_sub(1);
        if linked_file.names_left == 0 {
            self.links.remove(&volume_and_inode);
        }
        self.stats.files += 1;
        self.entry(entry)
    }

    fn entry(&mut self, entry: Entry) -> Result<(), RepoError> {
        let mut directory =
            self.directories.pop().ok_or_else(|| RepoError::internal("an entry has no parent directory"))?;
        self.owners.add(&entry);
        let full_node = directory.nodes.push(entry);
        self.branch(&mut directory, full_node)?;
        self.directories.push(directory);
        Ok(())
    }

    /// Stores a node of a directory's entries, if there is one.
    fn branch(&mut self, directory: &mut Directory, full_node: Option<(Blob, Node)>) -> Result<(), RepoError> {
        let Some((first_name, node)) = full_node else { return Ok(()) };
        let branch = Branch { first: first_name, node: self.node(node)? };
        directory.content.push(branch, &mut |node| self.node(node))
    }

    /// Stores the remaining nodes of a directory, and returns its finished entry.
    fn close(&mut self, mut directory: Directory) -> Result<Entry, RepoError> {
        let last_node = directory.nodes.finish();
        self.branch(&mut directory, last_node)?;
        let content = directory.content.finish(&mut |node| self.node(node))?;
        Ok(Entry { what: What::Directory { content }, ..directory.entry })
    }

    /// Stores a node, unless the parent or this backup has it.
    fn node(&mut self, node: Node) -> Result<ChunkRef, RepoError> {
        let keys = &self.arguments.keys;
        let key = keys.secrets.own.nodes.key(&node);
        if let Some(known_node) = self.arguments.known_trees.get(&key) {
            return Ok(known_node.reference);
        }
        let (reference, ciphertext) = self.encryptor.encrypt_node(keys, key, &node);
        if !self.arguments.left_trees.contains(&reference.id) && self.pending.insert(reference.id) {
            self.trees.writer.push(reference.id, &ciphertext);
            self.count_new(&reference);
        }
        self.arguments.cache.insert_node(reference.id.0, &ciphertext);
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

    fn close_pack(&mut self, is_tree_pack: bool) {
        let pack = if is_tree_pack { &mut self.trees } else { &mut self.data };
        if pack.writer.is_empty() {
            return;
        }
        self.ready.push(pack.close(&self.arguments.keys.secrets.index, is_tree_pack));
    }
}
