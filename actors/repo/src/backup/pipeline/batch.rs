//! The pipeline's unit of work: a batch of file contents, with the entries that they belong to.
//!
//! Invariant: the batches of a backup are numbered without gaps, and their items,
//! in that order, are depth-first walks of the source in the order of names, one for each round.

use std::ops::Range;

use protocol::{
    codec::blob::Blob,
    format::{
        chunk::ChunkRef,
        content::{Content, Piece},
        guest::DiskDoubt,
        manifest::BackupStats,
        split::SplitDepth,
        tree::{Directory, Entry, EntryContent},
    },
    path::PathBuf,
    replicated::Coverage,
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::{backup::shortfall::UnreadDataCounts, buffers::PooledBuffer, problems::FileProblems};

/// One step of the walk.
#[derive(Debug)]
pub enum WalkItem {
    /// The entry of the root directory, if that is a source.
    RootDirectory(Entry),
    /// A directory begins. Its entry has `unsettled` set if something is missing in it: its disk may not be mounted.
    EnterDirectory(Entry),
    /// The directory that ends next lacks these names.
    OmittedNames(protocol::format::manifest::Omissions),
    /// The directory that ends next has this many cloud-only entries that were not backed up.
    CloudOnlyCount(u64),
    /// The directory that ends next has lost or changed this many of its previous entries.
    DisplacedCount(u64),
    /// The directory ends.
    LeaveDirectory,
    /// The next plaintext chunk of the batch is the next of the file being read.
    Chunk,
    /// The file being read goes on with a hole of this many bytes.
    Hole(u64),
    /// The disk being read goes on with this piece of its version in the parent snapshot.
    ParentPiece(Piece),
    /// A list of the disk's blocks ends. If there is a size, the following pieces are blocks of it, and form the next.
    BlockGroup(Option<SplitDepth>),
    /// The disk being read has no more blocks. `ReadFile` follows.
    EndOfDisk {
        /// The bytes that were read and have not become chunks.
        compared_bytes: u64,
        doubt: Option<DiskDoubt>,
    },
    /// The current file ends. Its chunks and holes, if there were any, become the entry's content.
    ReadFile {
        entry: Entry,
        /// Whether hard links to it will follow as items of their own.
        expects_links: bool,
    },
    /// Reading the current file failed, so its pieces are discarded.
    DiscardFile,
    /// The walk is suspended until the next part.
    EndOfPart {
        /// The volumes seen so far.
        volumes: Vec<Blob>,
        /// The number of lost or changed previous entries so far in each open directory, from the root down.
        displaced_counts: Vec<u64>,
    },
    /// The round is complete, and another follows. That needs the content of this one's root directory.
    EndOfRound(oneshot::Sender<Directory>),
    /// An entry of the previous round that stays as it is, with everything below it. It has been counted.
    EarlierEntry(Entry),
    /// These entries of the previous round have left the snapshot.
    Retracted(EntryTotals),
    /// The walk is complete. Carries the volumes that it visited.
    EndOfWalk(Vec<Blob>, Coverage),
    /// An entry that is complete as it stands: taken over from the parent, or without content.
    CompleteEntry {
        entry: Entry,
        /// Whether hard links to it will follow as items of their own.
        expects_links: bool,
    },
    /// A hard link to an earlier file, whose content it shares.
    HardLink(Entry),
    /// The imported file being read ends. Its content is what was gathered, or else this. It gets its names later.
    ImportedContent(Content),
    /// A name of an imported file.
    ImportedName {
        /// The entry, without content.
        entry: Entry,
        /// The position of its `ImportedContent` among all of the import.
        content_index: usize,
        /// False for the further names of a file with hard links.
        is_first_name: bool,
    },
    /// The counts of entries skipped since the previous such item.
    Skipped(SkippedCounts),
}

/// The part that some entries have in the totals of a snapshot.
#[derive(Debug, Clone, Copy, Default)]
pub struct EntryTotals {
    files: u32,
    unchanged_files: u32,
    directories: u32,
    others: u32,
    bytes: u64,
}

impl EntryTotals {
    /// The totals of one entry, without what is below it.
    pub fn of(entry: &Entry, is_unchanged: bool) -> Self {
        match entry.what {
            EntryContent::File { len, .. } => {
                Self { files: 1, unchanged_files: is_unchanged.into(), bytes: len, ..Self::default() }
            }
            EntryContent::Directory { .. } => Self { directories: 1, ..Self::default() },
            _ => Self { others: 1, ..Self::default() },
        }
    }

    /// The totals that the assembly adds for an item.
    pub fn of_item(item: &WalkItem) -> Self {
        match item {
            WalkItem::EnterDirectory(_) => Self { directories: 1, ..Self::default() },
            WalkItem::HardLink(_) => Self { files: 1, ..Self::default() },
            WalkItem::ReadFile { entry, .. } => Self::of(entry, false),
            WalkItem::CompleteEntry { entry, .. } => Self::of(entry, true),
            _ => Self::default(),
        }
    }

    pub fn files(&self) -> u32 {
        self.files
    }

    pub fn add(&mut self, other: Self) {
        self.files = self.files.saturating_add(other.files);
        self.unchanged_files = self.unchanged_files.saturating_add(other.unchanged_files);
        self.directories = self.directories.saturating_add(other.directories);
        self.others = self.others.saturating_add(other.others);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }

    pub fn subtract(&mut self, other: Self) {
        self.files = self.files.saturating_sub(other.files);
        self.unchanged_files = self.unchanged_files.saturating_sub(other.unchanged_files);
        self.directories = self.directories.saturating_sub(other.directories);
        self.others = self.others.saturating_sub(other.others);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }

    pub fn subtract_from(self, stats: &mut BackupStats) {
        stats.files = stats.files.saturating_sub(self.files.into());
        stats.files_unchanged = stats.files_unchanged.saturating_sub(self.unchanged_files.into()).min(stats.files);
        stats.directories = stats.directories.saturating_sub(self.directories.into());
        stats.others = stats.others.saturating_sub(self.others.into());
        stats.bytes_source = stats.bytes_source.saturating_sub(self.bytes);
    }
}

/// The counts of the names that the walk has not read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SkippedCounts {
    /// Left out by the rules.
    pub excluded: u64,
    /// Those of the excluded names whose contents are only in the cloud.
    pub cloud_only: u64,
    /// Cloud-only files that were not read, and keep their previous version.
    pub cloud_kept: u64,
    /// Deleted after their directory was listed. This is normal on a live system; reporting it as a problem would flag
    /// every backup and hide the real problems.
    pub vanished: u64,
    pub shortfall: UnreadDataCounts,
}

/// A batch of plaintext chunks and walk items.
#[derive(Debug)]
pub struct PlaintextBatch {
    /// The sequence number.
    pub number: u64,
    /// Whether it is the last of this part.
    pub is_last: bool,
    /// The buffer with the file data. It is empty if nothing was read.
    pub data: PooledBuffer,
    /// The chunks in `data`, in order.
    pub chunks: Vec<PlaintextChunk>,
    /// The walk items that the chunks belong to.
    pub items: Vec<WalkItem>,
    /// About how many bytes the items take.
    pub items_bytes: usize,
    /// Read errors that occurred while the batch was filled.
    pub problems: FileProblems,
    /// The torn files of earlier batches that have been replaced.
    pub withdrawn_problems: Vec<PathBuf>,
}

/// A chunk as the reader has cut it.
#[derive(Debug, Clone)]
pub struct PlaintextChunk {
    /// Its bytes in the batch's data.
    pub range: Range<usize>,
    pub file_offset: u64,
    /// Whether it is encrypted with the client's own secret.
    pub is_private: bool,
    /// Whether it is private, but an earlier backup may have stored it under the domain's secret.
    pub may_have_been_shared: bool,
    pub split_rule: SplitRule,
}

/// The accounts that can read a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileAudience {
    Everyone,
    /// Not all can, or that is unknown.
    Restricted,
    /// The same for a file that is older than the parent snapshot, which may have it under another name.
    RestrictedAndOld,
}

/// The condition under which a chunk is stored as small chunks, unless the backup knows it as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SplitRule {
    /// Its file is too short to gain, or it is the first chunk, by which ransomware is recognized.
    Never,
    /// The index must have some of its small chunks, and lack the whole. That finds a renamed or copied file.
    IfStoredSplit,
    /// The index must lack the whole. The parent has a similar chunk, and the file keeps changing.
    UnlessStoredWhole,
    /// The parent has small chunks in its place, and must have some of its own. Unless the file `is_newer` or the parent
    /// has them all, the index must also lack the whole, to which a restore may have gone back.
    IfParentHasParts { is_newer: bool },
}

/// A whole or small chunk that was either encrypted or deduplicated.
#[derive(Debug)]
pub struct EncryptedChunk {
    pub reference: ChunkRef,
    /// The range of its ciphertext in the batch, or `None` if it is already stored.
    pub new_ciphertext: Option<Range<usize>>,
    /// Whether a file that starts with it looks encrypted. False for a chunk that is older than this backup and the
    /// interrupted ones before it, or that was known.
    pub looks_encrypted: bool,
    /// Its size, if it is a small chunk.
    pub split_depth: Option<SplitDepth>,
    /// Whether the next chunk is a further small chunk of the same plaintext chunk.
    pub is_continued: bool,
}

/// A batch after compression and encryption.
#[derive(Debug)]
pub struct EncryptedBatch {
    /// The sequence number.
    pub number: u64,
    /// Whether it is the last of this part.
    pub is_last: bool,
    /// The ciphertext of the new chunks.
    pub ciphertext: PooledBuffer,
    /// All chunks, in order.
    pub chunks: Vec<EncryptedChunk>,
    /// The walk items that the chunks belong to.
    pub items: Vec<WalkItem>,
    /// About how many bytes the items take.
    pub items_bytes: usize,
    /// Read errors that occurred while the batch was filled.
    pub problems: FileProblems,
    /// The torn files of earlier batches that have been replaced.
    pub withdrawn_problems: Vec<PathBuf>,
    /// The memory it takes.
    pub credit: OwnedSemaphorePermit,
}
