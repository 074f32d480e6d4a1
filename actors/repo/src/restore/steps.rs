//! The data passed between the stages of a restore: the steps that the walk produces, and the waves of files built from
//! them.

use std::{path::PathBuf, sync::Arc};

use env::files::{Attributes, Directory, Kind, Metadata};
use protocol::format::{chunk::ChunkRef, content::Piece, tree::What};

use super::{RestoreOutcome, destination::Destination, hard_links::First};
use crate::{error::RepoError, view::fetch::Fetched};

/// One step of restoring, in the order of the walk.
pub enum Step {
    /// Go into a directory, and make it if it is not there.
    Enter(PathBuf, Attributes),
    /// Make a symbolic link, pipe, socket or device.
    Make(PathBuf, What, Attributes, Option<Arc<First>>),
    /// Write a file, or a part of it.
    Part(PathBuf, Part),
    /// Give something that came before a further name.
    HardLink(PathBuf, HardLink),
    /// The directory that was entered last ends: set its attributes.
    Leave(Attributes),
}

/// A further name.
pub struct HardLink {
    /// The first.
    pub first: Arc<First>,
    /// Its attributes.
    pub attributes: Attributes,
}

/// A file, or the part of it that is in this wave.
pub struct Part {
    /// What its further names ask for.
    pub first_name: Option<Arc<First>>,
    /// Its attributes.
    pub attributes: Attributes,
    /// How many names it had.
    pub links: u64,
    /// Its length.
    pub len: u64,
    /// Its pieces in this wave.
    pub pieces: Vec<PieceAt>,
    /// Whether this is its first part.
    pub first: bool,
    /// Whether this is its last part.
    pub last: bool,
    /// Why the rest of it cannot be read from the tree.
    pub damaged: Option<RepoError>,
}

/// A part that is to be written.
pub struct PlannedPart {
    /// Where.
    pub place: Destination,
    /// What is there.
    pub target_state: TargetState,
    /// What.
    pub part: Part,
}

/// What is done when the files of a wave are written.
pub enum After {
    /// Give something a further name.
    HardLink(Destination, HardLink),
    /// Set a directory's attributes: everything in it is done. The path is for people.
    Leave(Arc<dyn Directory>, PathBuf, Attributes),
}

/// A piece of a file, which is no list.
#[derive(Debug, Clone)]
pub struct PieceAt {
    /// Where in the file.
    pub offset: u64,
    /// What is there.
    pub piece: Piece,
    /// Whether the file at the path has the same there.
    pub same: bool,
}

impl PieceAt {
    /// Whether nothing has to be written for it.
    pub fn is_hole(&self) -> bool {
        matches!(self.piece, Piece::Hole(_))
    }
}

/// What is at the path of a file to be restored.
#[derive(Debug, Clone)]
pub enum TargetState {
    /// Nothing.
    New,
    /// Something else than a file.
    Replace(Kind),
    /// A file: it is replaced if it differs.
    Amend(Box<Metadata>),
}

/// What was walked at once.
#[derive(Default)]
pub struct Walked {
    /// What to do.
    pub steps: Vec<Step>,
    /// What cannot be restored, and what has to be left.
    pub outcome: RestoreOutcome,
    /// Whether nothing follows.
    pub last: bool,
}

/// What is fetched and written at once.
#[derive(Default)]
pub struct Wave {
    /// Files. Only the first can have begun before, only the last can go on after.
    pub parts: Vec<PlannedPart>,
    /// When they are written: further names, and directories' attributes.
    pub after: Vec<After>,
    /// The chunks that must be fetched for them.
    pub refs: Vec<ChunkRef>,
    /// What came of the wave so far.
    pub outcome: RestoreOutcome,
}

/// A wave whose chunks were fetched.
pub struct Loaded {
    /// The wave.
    pub wave: Wave,
    /// Its chunks.
    pub fetched: Fetched,
}
