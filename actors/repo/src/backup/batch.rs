//! The pipeline's unit of work: a batch of file contents, with the entries that they belong to.
//!
//! Invariant: the batches of a backup are numbered without gaps, and their items,
//! in that order, are one depth-first walk of the source in the order of names.

use std::{collections::BTreeSet, ops::Range};

use protocol::{
    codec::blob::Blob,
    format::{chunk::ChunkRef, content::Content, tree::Entry},
    replicated::Coverage,
};
use tokio::sync::OwnedSemaphorePermit;

use crate::problems::Problems;

/// One step of the walk.
#[derive(Debug)]
pub enum Item {
    /// The root directory is a source, and is this.
    Root(Entry),
    /// A directory begins. It is unsettled if something is missing in it: its disk may not be mounted.
    Enter(Entry),
    /// The directory that ends next lacks these names.
    Omitted(protocol::format::manifest::Omissions),
    /// The directory ends.
    Leave,
    /// The next chunk of the batch is the next of the file being read.
    Chunk,
    /// The file being read goes on with a hole of this many bytes.
    Hole(u64),
    /// The file being read ends; the entry's content is what was gathered, if that is anything.
    Read {
        /// The entry.
        entry: Entry,
        /// Whether further names of it will come as `Link`.
        linked: bool,
    },
    /// The file being read could not be read to its end: forget what was gathered.
    Abort,
    /// The walk pauses here: the next part goes on from this place. These file systems are known.
    Pause(Vec<Blob>),
    /// The walk has come to its end, and met these file systems.
    End(Vec<Blob>, Coverage),
    /// An entry that is complete as it stands: taken over from the parent, or without content.
    Whole {
        /// The entry.
        entry: Entry,
        /// Whether further names of it will come as `Link`.
        linked: bool,
    },
    /// A further name of a file that came before; the content is that file's.
    Link(Entry),
    /// The imported file being read ends. Its content is what was gathered, or else this. It gets its names later.
    ImportedContent(Content),
    /// A name of an imported file.
    ImportedName {
        /// The entry, without content.
        entry: Entry,
        /// The position of its `ImportedContent` among all of the import.
        content: usize,
        /// False for the further names of a file with hard links.
        is_first: bool,
    },
    /// So much was passed over since this was said last.
    Skipped(Skipped),
}

/// Names that are not in the snapshot although nothing went wrong.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Skipped {
    /// Left out by the rules.
    pub excluded: u64,
    /// Gone between the listing of their directory and their turn: the snapshot shows the
    /// moment after. Files come and go on a machine that is in use, so this is no problem;
    /// if it were, every backup would end with one, and nobody would read of the others.
    pub vanished: u64,
}

/// Contents as they were read.
#[derive(Debug)]
pub struct Batch {
    /// Its place in the row.
    pub number: u64,
    /// Whether it is the last of this part.
    pub last: bool,
    /// The bytes.
    pub data: Vec<u8>,
    /// Where in `data` the chunks are, in order.
    pub chunks: Vec<Range<usize>>,
    /// Which of the chunks are sealed under the client's own secret.
    pub private: BTreeSet<usize>,
    /// What they belong to.
    pub items: Vec<Item>,
    /// About how many bytes the items take.
    pub items_len: usize,
    /// What could not be read meanwhile.
    pub problems: Problems,
}

/// One chunk, sealed or known.
#[derive(Debug)]
pub struct EncryptedChunk {
    /// How trees refer to it.
    pub reference: ChunkRef,
    /// Where its sealed bytes are in the batch; none if it is stored already.
    pub fresh: Option<Range<usize>>,
}

/// Contents as they will be stored.
#[derive(Debug)]
pub struct EncryptedBatch {
    /// Its place in the row.
    pub number: u64,
    /// Whether it is the last of this part.
    pub last: bool,
    /// The sealed bytes of fresh chunks.
    pub sealed: Vec<u8>,
    /// All chunks, in order.
    pub chunks: Vec<EncryptedChunk>,
    /// What they belong to.
    pub items: Vec<Item>,
    /// About how many bytes the items take.
    pub items_len: usize,
    /// What could not be read meanwhile.
    pub problems: Problems,
    /// The memory it takes.
    pub credit: OwnedSemaphorePermit,
}
