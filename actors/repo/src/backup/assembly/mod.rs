//! Assembles encrypted chunks into packs, and file metadata into trees. It is CPU-bound, so it runs one batch at a time
//! on `Blocking`.
//!
//! Invariant: it takes batches in the order of the walk, so the same source gives
//! the same trees and order of chunks, however the work was scheduled.

mod file_pieces;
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
    files::{is_access_list, named_acl_entries},
};
use probe::{Limit, Point};
use protocol::{
    codec::blob::Blob,
    format::{
        chunk::ChunkRef,
        content::{self, Piece},
        guest::DiskDoubt,
        list::ListBuilder,
        manifest::{BackupStats, Omissions},
        node::{Node, NodeNeeds},
        platform::NotStoredCounts,
        split::{SmallChunkRun, SplitDepth},
        tree::{Branch, Entry, EntryContent, NodeBuilder},
    },
    ids::ChunkId,
    limits,
    replicated::Coverage,
};

use self::{
    imported::ImportedContents,
    pending_objects::{FinishedObject, FinishedObjectKind, OpenPack},
};
use super::{
    parents::known_chunks::KnownChunks,
    pipeline::batch::{EncryptedBatch, WalkItem},
    shortfall::UnreadDataCounts,
};
use crate::{buffers::BufferPool, encrypt::ChunkEncryptor, error::RepoError, keys::RepoKeys, problems::FileProblems};

pub struct AssemblyArguments {
    pub keys: Arc<RepoKeys>,
    pub cache: Arc<dyn Cache>,
    /// Tree chunks known by their plaintext: those of the parent snapshot.
    pub known_tree_nodes: Arc<KnownChunks>,
    /// Tree nodes in the packs adopted from expired leases.
    pub adopted_tree_nodes: BTreeSet<ChunkId>,
}

/// The input for a commit, at the end of the walk or of a part.
pub struct CommitInput {
    /// The root directory.
    pub root: Entry,
    /// The mount points of its volumes.
    pub volumes: Vec<Blob>,
    /// The disks that a complete backup has read or missed.
    pub coverage: Coverage,
    /// The files that have replaced others in their directories, and start with new data which looks encrypted.
    pub encrypted_files: u64,
    /// The users and groups that its entries refer to.
    pub owners: OwnerIds,
    /// The node that references the chunks of a file that continues in the next part.
    pub unfinished_files_node: Option<ChunkId>,
    /// The totals so far.
    pub stats: BackupStats,
    /// The cloud-only files and alternate data streams so far.
    pub not_stored: NotStoredCounts,
    /// The doubts that audits have raised about earlier snapshots.
    pub disk_doubts: Vec<DiskDoubt>,
    /// The paths that could not be read.
    pub problems: FileProblems,
    /// The files behind those problems.
    pub shortfall: UnreadDataCounts,
    /// Whether the walk came to its end.
    pub is_complete: bool,
    /// The last packs.
    pub last_packs: Vec<FinishedObject>,
}

/// Users and groups, by their numbers: the first `limits::OWNERS_MAX` of each.
#[derive(Debug, Clone, Default)]
pub struct OwnerIds {
    pub users: BTreeSet<u32>,
    pub groups: BTreeSet<u32>,
}

impl OwnerIds {
    /// Records an entry's owner and group, and those in its ACLs, so that the manifest can list their names.
    fn add_entry(&mut self, entry: &Entry) {
        Self::insert_unless_full(&mut self.users, entry.attributes.uid);
        Self::insert_unless_full(&mut self.groups, entry.attributes.gid);
        for acl in entry.xattrs.iter().filter(|xattr| is_access_list(xattr)) {
            for (is_user, id) in named_acl_entries(&mut acl.value.0.clone()) {
                let ids = if is_user { &mut self.users } else { &mut self.groups };
                Self::insert_unless_full(ids, u32::from_le_bytes(*id));
            }
        }
    }

    fn insert_unless_full(ids: &mut BTreeSet<u32>, id: u32) {
        if ids.len() < limits::OWNERS_MAX {
            ids.insert(id);
        }
    }
}

pub struct SnapshotAssembler {
    arguments: AssemblyArguments,
    buffers: Arc<BufferPool>,
    encryptor: ChunkEncryptor,
    open_directories: Vec<UnfinishedDirectory>,
    /// The root directory of the previous round, from which the current one takes over entries.
    earlier_root: Option<Entry>,
    /// The pieces of the current file.
    file_pieces: ListBuilder<Piece>,
    /// The small chunks that follow them.
    small_chunks: Option<SmallChunkRun>,
    /// The size of the blocks, while the pieces of a disk form one list.
    block_depth: Option<SplitDepth>,
    disk_doubts: Vec<DiskDoubt>,
    /// Whether the current file starts with new data which looks encrypted. `None` before its first chunk.
    file_looks_encrypted: Option<bool>,
    /// The files of the closed directories that count as encrypted, with those of an interrupted backup.
    encrypted_files: u64,
    /// The same for the directories that were open at the end of the last part.
    encrypted_in_open_dirs: u64,
    linked_files: BTreeMap<(u32, u64), LinkedFile>,
    imported: ImportedContents,
    owners: OwnerIds,
    /// The volumes of the part that has just ended.
    volumes: Vec<Blob>,
    coverage: Coverage,
    data_pack: OpenPack,
    tree_pack: OpenPack,
    /// Chunks of this backup whose index segment is not written yet.
    unindexed_chunks: BTreeSet<ChunkId>,
    finished_objects: Vec<FinishedObject>,
    stats: BackupStats,
    not_stored: NotStoredCounts,
    problems: FileProblems,
    shortfall: UnreadDataCounts,
    is_complete: bool,
}

#[derive(Clone, Default)]
struct UnfinishedDirectory {
    /// The directory's entry, without content.
    entry: Entry,
    /// Its files that start with new data which looks encrypted.
    encrypted_files: u64,
    node_builder: NodeBuilder,
    branches: ListBuilder<Branch>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PackKind {
    Data,
    Tree,
}

/// A file with hard links that are yet to be seen.
struct LinkedFile {
    names_left: u64,
    entry: Entry,
}

impl SnapshotAssembler {
    pub fn new(arguments: AssemblyArguments, buffers: Arc<BufferPool>, pack_bytes: usize) -> Result<Self, RepoError> {
        Ok(Self {
            encryptor: ChunkEncryptor::new(arguments.keys.domain.codec)?,
            arguments,
            buffers,
            open_directories: vec![UnfinishedDirectory::default()],
            earlier_root: None,
            file_pieces: ListBuilder::default(),
            small_chunks: None,
            block_depth: None,
            disk_doubts: Vec::new(),
            file_looks_encrypted: None,
            encrypted_files: 0,
            encrypted_in_open_dirs: 0,
            linked_files: BTreeMap::new(),
            imported: ImportedContents::default(),
            owners: OwnerIds::default(),
            volumes: Vec::new(),
            coverage: Coverage::default(),
            data_pack: OpenPack::new(probe::limit(Limit::PackBytes, pack_bytes)),
            tree_pack: OpenPack::new(probe::limit(Limit::TreePackBytes, limits::TREE_PACK_BYTES_TARGET)),
            unindexed_chunks: BTreeSet::new(),
            finished_objects: Vec::new(),
            stats: BackupStats::default(),
            not_stored: NotStoredCounts::default(),
            problems: FileProblems::default(),
            shortfall: UnreadDataCounts::default(),
            is_complete: true,
        })
    }

    /// Adds the next batch in sequence, and returns the objects that it completed.
    pub fn add_batch(&mut self, batch: EncryptedBatch) -> Result<Vec<FinishedObject>, RepoError> {
        let EncryptedBatch { ciphertext, chunks, items, items_bytes, problems, withdrawn_problems, mut credit, .. } =
            batch;
        for path in withdrawn_problems {
            self.problems.withdraw_torn(&path);
        }
        self.problems.merge(problems);
        // The memory credit for the items follows them into the tree pack, and the rest goes to the data pack.
        if let Some(credit) = credit.split(items_bytes.min(credit.num_permits())) {
            self.tree_pack.add_credit(credit);
        }
        self.data_pack.add_credit(credit);
        let mut chunks = chunks.into_iter();
        for item in items {
            match item {
                WalkItem::Chunk => self.append_chunk(&mut chunks, &ciphertext)?,
                item => self.apply_item(item)?,
            }
        }
        drop(ciphertext);
        self.data_pack.release_excess_credit();
        self.tree_pack.release_excess_credit();
        Ok(std::mem::take(&mut self.finished_objects))
    }

    /// Forgets chunks that an index segment now has.
    pub fn forget_indexed_chunks<'a>(&mut self, ids: impl Iterator<Item = &'a ChunkId>) {
        for id in ids {
            self.unindexed_chunks.remove(id);
        }
    }

    /// Applies one step of the directory walk to the trees that are being built, and to the statistics.
    fn apply_item(&mut self, item: WalkItem) -> Result<(), RepoError> {
        match item {
            WalkItem::RootDirectory(entry) => {
                self.owners.add_entry(&entry);
                if let Some(root) = self.open_directories.first_mut() {
                    root.entry = entry;
                }
            }
            WalkItem::EnterDirectory(entry) => {
                self.open_directories.push(UnfinishedDirectory { entry, ..UnfinishedDirectory::default() })
            }
            WalkItem::OmittedNames(omissions) => {
                if let Some(directory) = self.open_directories.last_mut() {
                    directory.entry.more.set(Omissions::TAG, &omissions);
                }
            }
            WalkItem::CloudOnlyCount(entry_count) => {
                if let Some(directory) = self.open_directories.last_mut() {
                    directory.entry.set_cloud_only_count(entry_count);
                }
            }
            WalkItem::DisplacedCount(entry_count) => {
                // This count detects ransomware, which replaces files. New files that look encrypted therefore count
                // only up to the number of previous entries that the directory has lost or changed.
                let encrypted_here = self.open_directories.last().map_or(0, |directory| directory.encrypted_files);
                self.encrypted_files += encrypted_here.min(entry_count);
            }
            WalkItem::LeaveDirectory => {
                let directory =
                    self.open_directories.pop().ok_or_else(|| RepoError::internal("the directory stack is empty"))?;
                let entry = self.finish_directory(directory)?;
                self.stats.directories += 1;
                self.add_to_directory(entry)?;
            }
            // `add_batch` handles chunks itself, because it has their ciphertext.
            WalkItem::Chunk => {}
            WalkItem::Hole(len) => self.append_piece(Piece::Hole(len), None)?,
            WalkItem::ParentPiece(piece) => {
                // A later block must not be taken for the start of the file.
                self.file_looks_encrypted.get_or_insert(false);
                self.append_piece(piece, None)?;
            }
            WalkItem::BlockGroup(depth) => {
                self.end_small_chunks()?;
                self.block_depth = depth;
            }
            WalkItem::EndOfDisk { compared_bytes, doubt } => {
                self.stats.bytes_read += compared_bytes;
                self.disk_doubts.extend(doubt);
            }
            WalkItem::DiscardFile => {
                self.block_depth = None;
                self.file_pieces = ListBuilder::default();
                self.small_chunks = None;
                self.file_looks_encrypted = None;
            }
            WalkItem::EndOfPart { volumes, displaced_counts } => {
                // Only `file_pieces` keeps the chunks of an unfinished file from being pruned.
                self.end_small_chunks()?;
                let open_directories = self.open_directories.iter().zip(displaced_counts);
                self.encrypted_in_open_dirs =
                    open_directories.map(|(directory, entry_count)| directory.encrypted_files.min(entry_count)).sum();
                self.volumes = volumes;
                self.is_complete = false;
            }
            WalkItem::EndOfRound(root_sender) => {
                let root =
                    self.open_directories.pop().ok_or_else(|| RepoError::internal("there is no root directory"))?;
                self.open_directories.push(UnfinishedDirectory { entry: root.entry.clone(), ..Default::default() });
                let root = self.finish_directory(root)?;
                // The reader is gone only if the backup has failed.
                let _ = root_sender.send(branches_of(&root).to_vec());
                self.earlier_root = Some(root);
            }
            WalkItem::EarlierEntry(entry) => self.add_to_directory(entry)?,
            WalkItem::Retracted(totals) => totals.subtract_from(&mut self.stats),
            WalkItem::EndOfWalk(volumes, coverage) => {
                self.volumes = volumes;
                self.coverage = coverage;
            }
            WalkItem::ReadFile { entry, expects_links } => self.finish_read_file(entry, expects_links)?,
            WalkItem::CompleteEntry { entry, expects_links } => self.add_unread_entry(entry, expects_links)?,
            WalkItem::HardLink(entry) => self.add_hard_link(entry)?,
            WalkItem::ImportedContent(inline_content) => self.finish_imported_file(inline_content)?,
            WalkItem::ImportedName { entry, content_index, is_first_name } => {
                self.add_imported_name(entry, content_index, is_first_name)?
            }
            WalkItem::Skipped(skipped) => {
                self.stats.excluded += skipped.excluded;
                self.stats.vanished += skipped.vanished;
                self.not_stored.cloud_only += skipped.cloud_only;
                self.not_stored.cloud_kept += skipped.cloud_kept;
                self.shortfall.add(skipped.shortfall);
            }
        }
        Ok(())
    }

    /// Completes the entry of the file that was read, and adds it to its directory. A file without pieces keeps the
    /// inline content that `entry` has already.
    fn finish_read_file(&mut self, mut entry: Entry, expects_links: bool) -> Result<(), RepoError> {
        // Files that look encrypted are counted for each directory, as a sign of ransomware.
        if self.file_looks_encrypted.take() == Some(true)
            && let Some(directory) = self.open_directories.last_mut()
        {
            directory.encrypted_files += 1;
        }
        let pieces = self.finish_pieces()?;
        if let EntryContent::File { len, content } = &mut entry.what {
            if pieces.is_empty() {
                // Inline content has not passed through `append_chunk`, which counts all other bytes.
                self.stats.bytes_read += *len;
            } else {
                (*len, *content) = (content::total_len(&pieces), pieces)
            }
        }
        let is_unchanged = false;
        self.add_file_entry(entry, expects_links, is_unchanged)
    }

    /// Adds an entry for which no content was read: a file that is reused from a parent snapshot, or a special file.
    fn add_unread_entry(&mut self, entry: Entry, expects_links: bool) -> Result<(), RepoError> {
        match &entry.what {
            EntryContent::File { .. } => {
                let is_unchanged = true;
                self.add_file_entry(entry, expects_links, is_unchanged)
            }
            _ => {
                self.stats.others += 1;
                self.add_to_directory(entry)
            }
        }
    }

    /// Counts a file and adds it to its directory. If `expects_links` is set, the entry is kept for its other hard
    /// links.
    fn add_file_entry(&mut self, entry: Entry, expects_links: bool, is_unchanged: bool) -> Result<(), RepoError> {
        if let EntryContent::File { len, .. } = &entry.what {
            self.stats.files += 1;
            self.stats.files_unchanged += u64::from(is_unchanged);
            self.stats.bytes_source += len;
            self.not_stored.with_streams += u64::from(entry.windows_metadata().has_streams);
            if expects_links {
                let attributes = &entry.attributes;
                let linked_file = LinkedFile { names_left: attributes.links - 1, entry: entry.clone() };
                self.linked_files.insert((attributes.volume, attributes.inode), linked_file);
            }
        }
        self.add_to_directory(entry)
    }

    /// Adds a hard link with the content of the file's first name. That file is forgotten after its last link.
    fn add_hard_link(&mut self, entry: Entry) -> Result<(), RepoError> {
        let volume_and_inode = (entry.attributes.volume, entry.attributes.inode);
        let linked_file = self.linked_files.get_mut(&volume_and_inode);
        let linked_file = linked_file.ok_or_else(|| RepoError::internal("a hard link came before its file"))?;
        let entry = Entry { name: entry.name, attributes: entry.attributes, ..linked_file.entry.clone() };
        linked_file.names_left = linked_file.names_left.saturating_sub(1);
        if linked_file.names_left == 0 {
            self.linked_files.remove(&volume_and_inode);
        }
        self.stats.files += 1;
        self.add_to_directory(entry)
    }

    fn add_to_directory(&mut self, entry: Entry) -> Result<(), RepoError> {
        let mut directory =
            self.open_directories.pop().ok_or_else(|| RepoError::internal("an entry has no parent directory"))?;
        self.owners.add_entry(&entry);
        let full_node = directory.node_builder.push(entry);
        self.store_directory_node(&mut directory, full_node)?;
        self.open_directories.push(directory);
        Ok(())
    }

    /// Stores a node of a directory's entries, if there is one.
    fn store_directory_node(
        &mut self,
        directory: &mut UnfinishedDirectory,
        full_node: Option<(Blob, Node)>,
    ) -> Result<(), RepoError> {
        let Some((first_name, node)) = full_node else { return Ok(()) };
        let branch = Branch { first: first_name, node: self.store_node(node)? };
        directory.branches.push(branch, &mut |node| self.store_node(node))
    }

    /// Stores the remaining nodes of a directory, and returns its finished entry.
    fn finish_directory(&mut self, mut directory: UnfinishedDirectory) -> Result<Entry, RepoError> {
        let last_node = directory.node_builder.finish();
        self.store_directory_node(&mut directory, last_node)?;
        let content = directory.branches.finish(&mut |node| self.store_node(node))?;
        Ok(Entry { what: EntryContent::Directory { content }, ..directory.entry })
    }

    /// Encrypts a tree node into the tree pack, unless a parent snapshot or this backup has it. Returns its reference.
    fn store_node(&mut self, node: Node) -> Result<ChunkRef, RepoError> {
        let keys = &self.arguments.keys;
        let key = keys.secrets.own.nodes.message_key(&node);
        if let Some(known_node) = self.arguments.known_tree_nodes.get(&key) {
            return Ok(known_node.reference);
        }
        let (reference, ciphertext) = self.encryptor.encrypt_node(keys, key, &node);
        // A node in a pack that was adopted from an interrupted backup is already in the storage.
        if !self.arguments.adopted_tree_nodes.contains(&reference.id) && self.unindexed_chunks.insert(reference.id) {
            self.tree_pack.writer.push(reference.id, &ciphertext);
            self.count_new_chunk(&reference);
        }
        self.arguments.cache.insert_node(reference.id.0, &ciphertext);
        let needs_index_lookup = false;
        self.arguments.known_tree_nodes.insert(reference, needs_index_lookup);
        // The simulator also closes packs early at random, to test more pack boundaries.
        if self.tree_pack.is_full() || probe::buggify(Point::PackEarly) {
            self.close_pack(PackKind::Tree);
        }
        Ok(reference)
    }

    fn count_new_chunk(&mut self, reference: &ChunkRef) {
        self.stats.chunks_new += 1;
        self.stats.bytes_new += u64::from(reference.len);
    }

    fn close_pack(&mut self, kind: PackKind) {
        let is_tree_pack = kind == PackKind::Tree;
        let pack = if is_tree_pack { &mut self.tree_pack } else { &mut self.data_pack };
        if pack.writer.is_empty() {
            return;
        }
        self.finished_objects.push(pack.close(&self.arguments.keys.secrets.index, is_tree_pack));
    }
}

/// The nodes of a directory.
fn branches_of(entry: &Entry) -> &[Branch] {
    if let EntryContent::Directory { content } = &entry.what { content } else { &[] }
}
