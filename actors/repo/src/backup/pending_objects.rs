//! Objects awaiting upload: packs that are still being filled, and finished objects.
//!
//! Invariant: a pack's bytes are covered by memory credit from before their encryption until their upload.

use bytes::Bytes;
use protocol::format::{
    keys::IndexKeys,
    pack::{PackWriter, Row, Tail},
};
use tokio::sync::OwnedSemaphorePermit;

/// An object ready to be written.
pub struct Ready {
    pub kind: ReadyKind,
    pub bytes: Bytes,
    /// The memory it takes, given back when it is written.
    pub credit: Option<OwnedSemaphorePermit>,
}

pub enum ReadyKind {
    /// A pack; its rows go into the index once it is written.
    Pack {
        /// Its chunks.
        rows: Vec<Row>,
        /// Its table and trailer.
        tail: Tail,
        /// Whether its chunks are nodes and blocks of trees, not contents of files.
        trees: bool,
    },
    /// An index segment.
    Segment,
}

/// A pack that chunks are added to.
pub(super) struct OpenPack {
    pub(super) writer: PackWriter,
    credit: Option<OwnedSemaphorePermit>,
    target: usize,
}

impl OpenPack {
    /// An empty one, to be closed at `target` bytes.
    pub(super) fn new(target: usize) -> Self {
        Self { writer: PackWriter::new(0), credit: None, target }
    }

    pub(super) fn take_credit(&mut self, credit: OwnedSemaphorePermit) {
        match &mut self.credit {
            Some(mine) => mine.merge(credit),
            None => self.credit = Some(credit),
        }
    }

    /// Releases credit beyond the pack's size. A pack that never fills would otherwise hoard the whole budget.
    pub(super) fn trim_credit(&mut self) {
        if let Some(mine) = &mut self.credit {
            let excess = mine.num_permits().saturating_sub(self.writer.len());
            drop(mine.split(excess));
        }
    }

    /// Splits off the credit for the finished pack, and keeps the rest for the next.
    fn closing_credit(&mut self) -> Option<OwnedSemaphorePermit> {
        let mine = self.credit.as_mut()?;
        mine.split(self.writer.len().min(mine.num_permits()))
    }

    /// Allocates the full buffer if the pack is still empty.
    pub(super) fn reserve(&mut self) {
        if self.writer.is_empty() {
            // The last chunk and the table reach beyond the target, and a buffer that grows is copied.
            self.writer = PackWriter::new(self.target + self.target / 4 + (1 << 20));
        }
    }

    /// Whether it has reached its target size.
    pub(super) fn is_full(&self) -> bool {
        self.writer.len() >= self.target
    }

    /// Encrypts its table of contents with the index key, and starts the next pack.
    pub(super) fn close(&mut self, index: &IndexKeys, trees: bool) -> Ready {
        let credit = self.closing_credit();
        let writer = std::mem::replace(&mut self.writer, PackWriter::new(0));
        let finished = writer.finish(index);
        let kind = ReadyKind::Pack { rows: finished.rows, tail: finished.tail, trees };
        Ready { kind, bytes: finished.bytes.into(), credit }
    }
}
