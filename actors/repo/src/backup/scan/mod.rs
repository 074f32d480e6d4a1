//! The directory walk: reads directories and files, splits files into chunks, and fills batches.
//!
//! It blocks, so it runs one step at a time on `Blocking`, and keeps its state between steps and leases. When it needs
//! a node of the parent snapshot, it returns a request and resumes once that is supplied.
//!
//! The first round reads all sources. `revisit` adds rounds through the directories that changed meanwhile.
//!
//! `scanner` has the control flow. Every other folder has a part of the walk's state, and cannot see the scanner: its
//! functions touch only that part and their arguments.
//!
//! The walk's parents are the earlier snapshots that it builds on. An entry is unsettled if it may be incomplete, or
//! may change without its timestamps showing it. The next backup reads such a file again.
//!
//! Invariant: a read error affects only its path. Only a stream, which cannot be read again, fails the whole backup.

mod directory;
mod disks;
mod dry_run;
mod exclusions;
mod file;
mod guest_disk;
mod imported;
mod output;
mod prefetch;
mod revisit;
mod scanner;
mod sqlite;

use std::{io, sync::Arc};

use env::files::Xattr;
use protocol::format::{
    content::{Piece, PieceList},
    tree::{Branch, Entry, EntryContent, Names},
};

pub use self::{
    disks::{ExpectedDisks, digest as coverage_digest, volumes::VolumeTable},
    dry_run::dry_run,
    output::dry_run::{DryRunEntry, DryRunListener, DryRunOutcome},
    scanner::{ScannerArguments, SourceScanner},
};
use super::{parents::known_chunks::KnownChunks, pipeline::batch::PlaintextBatch};
use crate::{error::RepoError, index::LostChunks};

/// The result of one step of the walk.
#[derive(Debug)]
pub enum WalkStep {
    /// A batch is full, or the walk has finished or is suspended.
    Batch(PlaintextBatch),
    /// Something must be supplied before the next step.
    NeedsParentNode(ParentNodeRequest),
    /// A node of the tree that the previous round has stored must be supplied before the next step.
    NeedsEarlierNode(Branch),
    /// The reader must await [`SourceScanner::wait_for_next_round`] before the next step.
    AwaitsNextRound,
    /// Reading a stream failed, which ends the backup.
    Failed(RepoError),
}

/// A node of a parent snapshot that the reader must fetch for the walk.
#[derive(Debug, Clone)]
pub enum ParentNodeRequest {
    /// A directory node.
    DirectoryNode(Branch),
    /// A file's piece list.
    PieceList(PieceList),
}

/// The answer to a [`ParentNodeRequest`]; None if it cannot be read.
#[derive(Debug)]
pub enum ParentNode {
    DirectoryNode(Option<Names>),
    PieceList(Option<Vec<Piece>>),
}

/// The chunks of the parent snapshots, as far as the walk deals with them under one lease.
pub struct ParentChunks {
    /// Those that may have been lost since.
    pub suspects: Arc<LostChunks>,
    /// Receives those of the files that are read again.
    pub known: Arc<KnownChunks>,
}

pub(super) fn describe_io_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => crate::problems::FileProblems::ABSENT.into(),
        io::ErrorKind::PermissionDenied => "permission denied".into(),
        _ => error.to_string(),
    }
}

fn broken_stream_error(error: &io::Error) -> RepoError {
    RepoError::invalid(format!("reading the stream failed, so no snapshot was created: {error}"))
}

/// The estimated memory of extended attributes.
fn xattrs_memory_bytes(xattrs: &[Xattr]) -> usize {
    xattrs.iter().map(|xattr| size_of::<Xattr>() + xattr.len()).sum()
}

pub(super) fn is_directory(entry: &Entry) -> bool {
    matches!(entry.what, EntryContent::Directory { .. })
}

pub(super) fn is_file(entry: &Entry) -> bool {
    matches!(entry.what, EntryContent::File { .. })
}

/// Whether an entry is a directory that is not empty.
pub(super) fn is_nonempty_directory(entry: &Entry) -> bool {
    matches!(&entry.what, EntryContent::Directory { content } if !content.is_empty())
}
