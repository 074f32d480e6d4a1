//! Reads the disk of a guest into batches, and takes the unchanged blocks from the parent snapshot.
//!
//! Invariant: QEMU's map of changes is trusted only while it agrees with the disk. Each backup also reads one share of
//! the unchanged blocks, and compares them with the keys of their chunks. After any disagreement it reads everything.

mod grid;
mod parent_pieces;

use std::{io, ops::Range};

use env::files::{DiskChanges, DiskMoment, GuestDisk};
use protocol::{
    codec::blob::Blob,
    format::{
        content::{Piece, PieceList},
        guest::{DiskDoubt, DiskRecord},
        tree::{Entry, EntryContent},
    },
    path::PathBuf,
    time::UnixMillis,
};

use self::{
    grid::{Block, BlockGroup, COARSE_BLOCK_BYTES},
    parent_pieces::ParentPieces,
};
use super::output::batch_builder::{BatchBuilder, BatchPosition};
use crate::{backup::pipeline::batch::WalkItem, index::LostChunks, progress::RunProgress};

/// Each backup audits one of this many shares of a disk, so hourly backups cover it in a week.
const AUDIT_SHARES: u32 = 168;
/// The most bytes of one request to the disk.
const READ_BYTES_MAX: u64 = 1 << 20;
static ZEROS: [u8; COARSE_BLOCK_BYTES as usize] = [0; COARSE_BLOCK_BYTES as usize];

/// The state of a disk after one step.
pub enum DiskProgress {
    Unfinished,
    /// It continues in the next batch.
    BatchFull,
    /// It continues once this list of the parent snapshot is supplied.
    NeedsList(PieceList),
    Finished,
}

/// The way in which a disk is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadingMode {
    Everything,
    /// The changed blocks, and this share of the others.
    ChangesAndAudit(u32),
    /// Only the blocks that the parent cannot supply.
    Unchanged,
}

/// A disk being read.
pub struct DiskReading {
    pub path: PathBuf,
    pub name: Blob,
    /// Whether the lease has changed since the parent's entry was last found.
    pub must_find_parent: bool,
    disk: Box<dyn GuestDisk>,
    started_at: UnixMillis,
    parent: Option<Entry>,
    parent_pieces: ParentPieces,
    mode: ReadingMode,
    /// The index and the offset of the next group.
    next_group: (u64, u64),
    group: Option<BlockGroup>,
    /// The position of the next block in `group`, once that is known to need a list of its own.
    next_block: Option<usize>,
    /// The length of the hole that precedes the next block.
    hole_len: u64,
    buffer: Vec<u8>,
    buffered: Range<u64>,
    /// The bytes that were read and have not become chunks.
    compared_bytes: u64,
    doubt: Option<DiskDoubt>,
    start_position: BatchPosition,
}

impl DiskReading {
    /// Starts at the present end of a batch. `parent` is the entry whose moment the disk was opened with.
    pub fn new(
        path: PathBuf,
        name: Blob,
        disk: Box<dyn GuestDisk>,
        parent: Option<Entry>,
        started_at: UnixMillis,
        batch: &BatchBuilder,
    ) -> Self {
        let has_same_len =
            |entry: &&Entry| matches!(entry.what, EntryContent::File { len, .. } if len == disk.moment().metadata.len);
        let mode = match (parent.as_ref().filter(has_same_len).and_then(Entry::disk_record), disk.moment().changes) {
            (Some(record), DiskChanges::Mapped) => ReadingMode::ChangesAndAudit(record.audit_share),
            (Some(_), DiskChanges::None) => ReadingMode::Unchanged,
            _ => ReadingMode::Everything,
        };
        Self {
            path,
            name,
            must_find_parent: false,
            disk,
            started_at,
            parent_pieces: pieces_of(parent.as_ref()),
            parent,
            mode,
            next_group: (0, 0),
            group: None,
            next_block: None,
            hole_len: 0,
            buffer: Vec::new(),
            buffered: 0..0,
            compared_bytes: 0,
            doubt: None,
            start_position: batch.position(),
        }
    }

    pub fn moment(&self) -> &DiskMoment {
        self.disk.moment()
    }

    pub fn supply_pieces(&mut self, pieces: Option<Vec<Piece>>) {
        self.parent_pieces.supply(pieces);
    }

    /// Stops using the parent's pieces unless the new lease's parents have the same version, because only their lost
    /// chunks are known.
    pub fn keep_parent_if_among(&mut self, parent_entries: &[Entry]) {
        self.must_find_parent = false;
        if !parent_entries.iter().any(|entry| Some(&entry.what) == self.parent.as_ref().map(|parent| &parent.what)) {
            self.parent = None;
            self.parent_pieces = pieces_of(None);
        }
    }

    /// Discards what was read of the disk.
    pub fn discard_from(&self, batch: &mut BatchBuilder) {
        batch.discard_file(self.start_position, batch.data().len());
    }

    /// Handles the next group as a whole, or the next of its blocks.
    pub fn step(
        &mut self,
        batch: &mut BatchBuilder,
        suspects: &LostChunks,
        progress: &RunProgress,
    ) -> io::Result<DiskProgress> {
        batch.ensure_buffer();
        if batch.is_full() || (batch.free_bytes() as u64) < COARSE_BLOCK_BYTES {
            return Ok(DiskProgress::BatchFull);
        }
        let (index, start) = self.next_group;
        let group = match self.group.take() {
            Some(group) => group,
            None if start < self.moment().metadata.len => BlockGroup::survey(&mut *self.disk, index, start)?,
            None => {
                self.disk.confirm()?;
                self.end_hole(batch);
                return Ok(DiskProgress::Finished);
            }
        };

        let step = match self.next_block {
            None => self.begin_group(&group, batch, suspects),
            Some(position) => self.store_block(&group, position, batch, suspects)?,
        };
        match step {
            GroupStep::Continues => self.group = Some(group),
            GroupStep::NeedsList(list) => {
                self.group = Some(group);
                return Ok(DiskProgress::NeedsList(list));
            }
            GroupStep::Ended => {
                progress.bytes.add(group.range.end - group.range.start);
                self.next_group = (index + 1, group.range.end);
                self.next_block = None;
            }
            GroupStep::MapIsWrong => self.restart(batch),
        }
        Ok(DiskProgress::Unfinished)
    }

    /// The record for the finished disk's entry, the bytes that were only compared, and the doubt that an audit has raised.
    pub fn finish(self) -> (DiskRecord, u64, Option<DiskDoubt>) {
        let DiskMoment { name, is_frozen, .. } = self.moment().clone();
        let now = self.started_at;
        let mut record =
            DiskRecord { moment: name, is_frozen, audit_share: 0, cycle_started_at: now, verified_at: now };
        match (self.mode, self.parent.as_ref().and_then(Entry::disk_record)) {
            (ReadingMode::Unchanged, Some(previous)) => record = previous,
            (ReadingMode::ChangesAndAudit(share), Some(previous)) if share + 1 >= AUDIT_SHARES => {
                record.verified_at = previous.cycle_started_at;
            }
            (ReadingMode::ChangesAndAudit(share), Some(previous)) => {
                record = DiskRecord { moment: record.moment, is_frozen, audit_share: share + 1, ..previous };
            }
            // The parent was given up halfway, so the age of the blocks before that point is unknown.
            (ReadingMode::ChangesAndAudit(_), None) => record.verified_at = UnixMillis::default(),
            _ => {}
        }
        (record, self.compared_bytes, self.doubt)
    }

    fn is_audited(&self, group: &BlockGroup) -> bool {
        // The shares are stripes, so that each has about as much data however sparse the disk is.
        self.mode == ReadingMode::ChangesAndAudit((group.index % u64::from(AUDIT_SHARES)) as u32)
    }

    fn is_said_unchanged(&self, block: &Block) -> bool {
        self.mode != ReadingMode::Everything && !block.is_changed
    }

    /// Stores a group as one hole or as its list in the parent, or else begins a new list.
    fn begin_group(&mut self, group: &BlockGroup, batch: &mut BatchBuilder, suspects: &LostChunks) -> GroupStep {
        // The last piece of a disk may be a list above that of its group, and would get deeper with each backup.
        let is_last = group.range.end == self.moment().metadata.len;
        let is_reusable = group.blocks.iter().all(|block| self.is_said_unchanged(block) && !block.is_zero)
            && !self.is_audited(group)
            && suspects.is_empty()
            && !is_last;
        let parent_piece = match self.parent_pieces.find(&group.range, is_reusable) {
            Ok(piece) => piece,
            Err(list) => return GroupStep::NeedsList(list),
        };

        let is_empty = group.blocks.iter().all(|block| block.is_zero);
        let has_claim_to_check = group.blocks.iter().any(|block| self.is_said_unchanged(block));
        match parent_piece {
            Some(Piece::Hole(len)) if is_reusable || is_empty => self.hole_len += len,
            Some(piece) if is_reusable => self.add_item(WalkItem::ParentPiece(piece), batch),
            _ if is_empty && !has_claim_to_check => self.hole_len += group.range.end - group.range.start,
            _ => {
                self.add_item(WalkItem::BlockGroup(Some(group.depth)), batch);
                self.next_block = Some(0);
                return GroupStep::Continues;
            }
        }
        GroupStep::Ended
    }

    /// Stores a block as a hole, as its chunk in the parent or as a new chunk.
    fn store_block(
        &mut self,
        group: &BlockGroup,
        position: usize,
        batch: &mut BatchBuilder,
        suspects: &LostChunks,
    ) -> io::Result<GroupStep> {
        let Some(block) = group.blocks.get(position) else {
            self.add_item(WalkItem::BlockGroup(None), batch);
            return Ok(GroupStep::Ended);
        };
        let is_intact = |piece: &Piece| !matches!(piece, Piece::Chunk(chunk) if suspects.contains(&chunk.id));
        let accepts_list = false;
        let parent_piece = match self.parent_pieces.find(&block.range, accepts_list) {
            Ok(piece) => piece.filter(is_intact),
            Err(list) => return Ok(GroupStep::NeedsList(list)),
        };
        self.next_block = Some(position + 1);

        let is_said_unchanged = self.is_said_unchanged(block);
        let piece = match &parent_piece {
            // No chunk holds only zeros. The map misses this change if a disk shrinks and grows again.
            Some(Piece::Chunk(_)) if is_said_unchanged && block.is_zero => return Ok(GroupStep::MapIsWrong),
            _ if block.is_zero => Some(Piece::Hole(block.len())),
            Some(piece) if is_said_unchanged && !self.is_audited(group) => Some(piece.clone()),
            _ => {
                let range = self.load(group, position)?;
                let bytes = &self.buffer[range];
                let is_zero = bytes == &ZEROS[..bytes.len()];
                let is_as_in_parent = match &parent_piece {
                    Some(Piece::Chunk(chunk)) => batch.has_plaintext(chunk, bytes),
                    Some(_) => Some(is_zero),
                    None => None,
                };
                if is_said_unchanged && is_as_in_parent == Some(false) {
                    self.doubt = self.doubt_since_last_audit();
                    return Ok(GroupStep::MapIsWrong);
                }
                let known = if is_zero { Some(Piece::Hole(block.len())) } else { parent_piece.clone() };
                let known = known.filter(|_| is_zero || is_as_in_parent == Some(true));
                if known.is_some() {
                    self.compared_bytes += block.len();
                } else {
                    flush_hole(&mut self.hole_len, batch);
                    batch.add_block(bytes, block.range.start);
                }
                known
            }
        };
        match piece {
            Some(Piece::Hole(len)) => self.hole_len += len,
            Some(piece) => self.add_item(WalkItem::ParentPiece(piece), batch),
            None => {}
        }
        Ok(GroupStep::Continues)
    }

    /// Reads a block, together with those after it that will be needed. Returns its range in the buffer.
    fn load(&mut self, group: &BlockGroup, position: usize) -> io::Result<Range<usize>> {
        let Range { start, end } = group.blocks[position].range;
        if start < self.buffered.start || end > self.buffered.end {
            let is_wanted = |block: &&Block| {
                let is_needed = !block.is_zero && (!self.is_said_unchanged(block) || self.is_audited(group));
                is_needed && block.range.end - start <= READ_BYTES_MAX
            };
            let last = group.blocks[position + 1..].iter().take_while(is_wanted).last();
            self.buffered = start..last.map_or(end, |block| block.range.end);
            self.buffer.resize(READ_BYTES_MAX as usize, 0);
            self.disk.read_at(start, &mut self.buffer[..(self.buffered.end - start) as usize])?;
        }
        Ok((start - self.buffered.start) as usize..(end - self.buffered.start) as usize)
    }

    fn doubt_since_last_audit(&self) -> Option<DiskDoubt> {
        Some(DiskDoubt {
            guest: self.moment().guest.clone(),
            path: self.path.to_string_lossy().into_owned(),
            after: self.parent.as_ref()?.disk_record()?.verified_at,
            before: self.started_at,
        })
    }

    /// Starts again, and reads everything.
    fn restart(&mut self, batch: &mut BatchBuilder) {
        self.discard_from(batch);
        self.start_position = batch.position();
        self.mode = ReadingMode::Everything;
        self.parent_pieces = pieces_of(self.parent.as_ref());
        self.next_group = (0, 0);
        self.next_block = None;
        self.hole_len = 0;
    }

    fn add_item(&mut self, item: WalkItem, batch: &mut BatchBuilder) {
        self.end_hole(batch);
        batch.add_small_item(item);
    }

    fn end_hole(&mut self, batch: &mut BatchBuilder) {
        flush_hole(&mut self.hole_len, batch);
    }
}

/// The state of a group after one step.
enum GroupStep {
    Continues,
    NeedsList(PieceList),
    Ended,
    MapIsWrong,
}

fn flush_hole(hole_len: &mut u64, batch: &mut BatchBuilder) {
    if *hole_len > 0 {
        batch.add_small_item(WalkItem::Hole(std::mem::take(hole_len)));
    }
}

fn pieces_of(entry: Option<&Entry>) -> ParentPieces {
    ParentPieces::new(entry.and_then(|entry| entry.contents().next()).cloned().unwrap_or_default())
}
