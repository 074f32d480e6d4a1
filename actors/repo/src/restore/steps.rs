//! The data passed between the stages of a restore: the steps that the walk produces, and the batches of files built
//! from them.

use std::sync::Arc;

use env::files::{Attributes, Directory, Kind, LinkKind, Metadata};
use protocol::{
    format::{chunk::ChunkRef, content::Piece, tree::EntryContent},
    path::PathBuf,
};

use super::{
    RestoreOutcome,
    plan::{hard_links::LinkSource, select::SelectionVerdict},
    target::{destination::EntryDestination, locks::LiftedLock},
    write::resumable::ResumableFile,
};
use crate::{error::RepoError, view::fetch::FetchedChunks};

/// One step of restoring, in the order of the walk.
pub enum RestoreStep {
    /// Go into a directory, and make it if it is not there. The verdict says whether it is selected itself.
    Enter(PathBuf, Attributes, SelectionVerdict),
    /// Make a symbolic link, pipe, socket or device.
    CreateSpecial(PathBuf, EntryContent, Option<LinkKind>, Attributes, Option<Arc<LinkSource>>),
    /// Write a file, or a part of it.
    WritePart(PathBuf, FilePart),
    /// Create a hard link to an earlier entry.
    HardLink(PathBuf, PlannedHardLink),
    /// The directory that was entered last ends: set its attributes.
    Leave(Attributes),
}

/// A hard link to an earlier entry.
pub struct PlannedHardLink {
    pub source: Arc<LinkSource>,
    pub attributes: Attributes,
    /// The length of the file, or 0 for another kind of entry.
    pub len: u64,
}

/// A file, or the part of it that is in this batch.
pub struct FilePart {
    /// Set if later entries will be hard links to this file.
    pub link_source: Option<Arc<LinkSource>>,
    pub attributes: Attributes,
    /// The link count at the time of the backup.
    pub link_count: u64,
    /// The length of the whole file.
    pub file_len: u64,
    /// Whether it is the image of a block device, whose zeros become holes.
    pub is_image: bool,
    /// Its pieces in this batch.
    pub pieces: Vec<FilePiece>,
    /// Whether this is its first part.
    pub is_first: bool,
    /// Whether this is its last part.
    pub is_last: bool,
    /// The error that made the rest of its pieces unreadable.
    pub read_error: Option<RepoError>,
}

/// A part that is to be written.
pub struct PlannedPart {
    pub destination: EntryDestination,
    pub target_state: TargetState,
    /// The temporary file of an interrupted restore. Only that of the first part is written to.
    pub resumable: Option<Arc<ResumableFile>>,
    pub part: FilePart,
}

/// A step that runs after the files of a batch are written.
pub enum FollowUpStep {
    /// Create a hard link to an earlier entry.
    HardLink(EntryDestination, PlannedHardLink),
    /// Set the attributes of a finished directory, unless it is to be left alone. The path is for error messages.
    /// A directory that was locked stays unlocked until then.
    FinishDirectory(Arc<dyn Directory>, PathBuf, Option<Attributes>, Option<LiftedLock>),
}

/// A piece with its offset in the file. It is never a `Piece::List`.
#[derive(Debug, Clone)]
pub struct FilePiece {
    pub offset: u64,
    pub piece: Piece,
    /// Whether the existing file has the same bytes at this offset.
    pub is_unchanged: bool,
    /// Whether the temporary file of an interrupted restore has them.
    pub is_resumed: bool,
}

impl FilePiece {
    /// Whether nothing has to be written for it.
    pub fn is_hole(&self) -> bool {
        matches!(self.piece, Piece::Hole(_))
    }
}

/// The existing entry at a file's destination.
#[derive(Debug, Clone)]
pub enum TargetState {
    /// Nothing.
    New,
    /// An entry other than a regular file.
    OtherKind(Kind),
    /// A file: it is replaced if it differs.
    ExistingFile(Box<Metadata>),
}

/// The output of the walk for one batch.
#[derive(Default)]
pub struct WalkedBatch {
    pub steps: Vec<RestoreStep>,
    /// The problems and skipped attributes that the walk found.
    pub outcome: RestoreOutcome,
    /// Whether this is the last batch.
    pub is_last: bool,
}

/// A batch of files that are fetched and written together.
#[derive(Default)]
pub struct RestoreBatch {
    /// Only the first part can continue a file from the previous batch, and only the last can be unfinished.
    pub parts: Vec<PlannedPart>,
    /// Hard links and directory attributes, applied after the parts are written.
    pub follow_ups: Vec<FollowUpStep>,
    /// The entries that a lock keeps from being replaced, which matters only if the comparison finds a difference.
    pub locked_paths: Vec<PathBuf>,
    /// The batch's totals so far.
    pub outcome: RestoreOutcome,
}

impl RestoreBatch {
    pub fn pieces(&self) -> impl Iterator<Item = &FilePiece> {
        self.parts.iter().flat_map(|planned| &planned.part.pieces)
    }

    /// The chunks that the target does not have.
    pub fn needed_chunks(&self) -> Vec<ChunkRef> {
        let chunk = |file_piece: &FilePiece| match file_piece.piece {
            Piece::Chunk(reference) if !file_piece.is_unchanged && !file_piece.is_resumed => Some(reference),
            _ => None,
        };
        self.pieces().filter_map(chunk).collect()
    }
}

/// A batch whose chunks were fetched.
pub struct LoadedBatch {
    pub batch: RestoreBatch,
    pub fetched: FetchedChunks,
}
