//! Reads one open file into batches, and splits it into chunks.

use std::io;

use env::files::{Metadata, SourceFile};
use probe::Point;
use protocol::{
    codec::blob::Blob,
    format::{content::Content, tree::Entry},
    path::PathBuf,
};

use super::{
    appended::{ContentHash, FirstReadingHash, SecondReading},
    mapped_files::HiddenWrites,
    previous_chunks::PreviousChunks,
};
use crate::{
    backup::{
        pipeline::batch::{FileAudience, SplitRule, WalkItem},
        scan::{
            output::batch_builder::{BatchBuilder, BatchPosition},
            sqlite::SqliteRole,
        },
    },
    chunker::ChunkCutter,
    progress::RunProgress,
};

/// The number of immediate retries for a file that changed while it was read.
pub const CHANGED_FILE_RETRIES: u32 = 2;
/// Shorter holes are read as zeros, which compress well and avoid fragmenting the file into many pieces.
pub const HOLE_BYTES_MIN: u64 = 64 << 10;
/// The length, in average chunks, from which a file's chunks may be split. A shorter file has too few lengths to compare.
const SPLIT_FILE_CHUNKS_MIN: u64 = 2;

/// A longer file whose timestamps may hide a write is not compared again at the end of each round.
const VERIFIED_BYTES_MAX: u64 = 64 << 20;

/// A file being read.
pub struct OpenSourceFile {
    pub path: PathBuf,
    pub name: Blob,
    pub file: Box<dyn SourceFile>,
    pub sqlite_role: SqliteRole,
    /// The reason to report if it is a torn database, unless that is the usual one.
    pub torn_reason: Option<&'static str>,
    /// Whether the input can be read only once, as a stream or an import.
    pub is_stream: bool,
    /// Whether the input is a reflink copy of the file.
    pub is_reflink_copy: bool,
    pub audience: FileAudience,
    /// Its metadata when it was opened.
    pub metadata: Metadata,
    /// Whether any later change will show in its timestamps.
    pub has_reliable_timestamps: bool,
    pub hidden_writes: HiddenWrites,
    pub bytes_read: u64,
    /// Its chunks in the parents. `None` until they are looked up.
    pub previous_chunks: Option<PreviousChunks>,
    pub retries_left: u32,
    /// The offset at which the next hole may begin.
    next_hole_offset: u64,
    /// The buffer offset of the first byte that is not yet in a chunk.
    uncut_offset: usize,
    /// The number of bytes from there that are known to contain no boundary.
    scanned_len: usize,
    is_before_first_chunk: bool,
    /// The hash of the bytes read so far, if this is the last attempt and the file is expected to change.
    first_hash: Option<Box<FirstReadingHash>>,
    /// The second reading, once the file has been read and may have changed, and the result if it agrees.
    second_reading: Option<(Box<SecondReading>, ChangeDuringRead)>,
    start_position: BatchPosition,
}

/// The change to a file while it was read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ChangeDuringRead {
    None,
    /// It may have changed, but what was read is usable: a log was appended to, or a database's journal covers it.
    Harmless,
    Modified,
}

/// The state of a file after one read.
pub enum ReadProgress {
    /// It may have more data.
    Unfinished,
    /// It continues in the next batch.
    BatchFull,
    EndOfFile,
}

impl OpenSourceFile {
    pub fn new(
        path: PathBuf,
        name: Blob,
        file: Box<dyn SourceFile>,
        metadata: Metadata,
        has_reliable_timestamps: bool,
    ) -> Self {
        let has_holes = metadata.len >= HOLE_BYTES_MIN && metadata.allocated < metadata.len;
        Self {
            path,
            name,
            file,
            sqlite_role: SqliteRole::Ordinary,
            torn_reason: None,
            is_stream: false,
            is_reflink_copy: false,
            audience: FileAudience::Restricted,
            next_hole_offset: if has_holes { 0 } else { u64::MAX },
            metadata,
            has_reliable_timestamps,
            hidden_writes: HiddenWrites::Impossible,
            bytes_read: 0,
            uncut_offset: 0,
            scanned_len: 0,
            is_before_first_chunk: true,
            previous_chunks: None,
            retries_left: CHANGED_FILE_RETRIES,
            first_hash: None,
            second_reading: None,
            start_position: BatchPosition::default(),
        }
    }

    /// A stream that is read as the content of a file.
    pub fn from_stream(path: PathBuf, name: Blob, stream: Box<dyn SourceFile>) -> io::Result<Self> {
        // Its length is unknown, so it is read until it ends. It counts as fully allocated, so no holes are sought.
        let metadata = Metadata { len: u64::MAX, allocated: u64::MAX, ..stream.metadata()? };
        let has_reliable_timestamps = false;
        let open_file = Self::new(path, name, stream, metadata, has_reliable_timestamps);
        Ok(Self { is_stream: true, ..open_file })
    }

    /// A file of an import. Like a stream it is read once, but its length is known.
    pub fn from_import(file: Box<dyn SourceFile>, metadata: Metadata) -> Self {
        let has_reliable_timestamps = true;
        let open_file = Self::new(PathBuf::new(), Blob::default(), file, metadata, has_reliable_timestamps);
        Self { is_stream: true, previous_chunks: Some(PreviousChunks::default()), ..open_file }
    }

    /// Its chunks in the parents, for another attempt to read it.
    pub fn rewound_previous_chunks(&self) -> PreviousChunks {
        self.previous_chunks.as_ref().map(PreviousChunks::rewound).unwrap_or_default()
    }

    /// Records that the file begins at the present end of a batch.
    pub(super) fn start_in(&mut self, batch: &BatchBuilder) {
        self.start_position = batch.position();
        self.uncut_offset = batch.data().len();
    }

    /// Hashes the bytes while they are read, so that a second reading can confirm them.
    pub fn hash_while_reading(&mut self) {
        self.first_hash = Some(Box::default());
    }

    pub fn parent_entry(&self) -> Option<&Entry> {
        self.previous_chunks.as_ref()?.parent_entry()
    }

    /// The hash of its content, if only that can show whether it has changed by the end of the round.
    pub fn hash_for_verification(&self) -> Option<ContentHash> {
        let is_needed = self.hidden_writes == HiddenWrites::Likely && self.bytes_read <= VERIFIED_BYTES_MAX;
        self.first_hash.as_ref().filter(|_| is_needed).map(|hash| hash.finish())
    }

    /// Starts to compare the file with the hash of its first reading. Returns false if there is no hash.
    pub fn start_second_reading(&mut self, change_if_equal: ChangeDuringRead) -> bool {
        let Some(first_hash) = &self.first_hash else { return false };
        let reading = first_hash.finish().start_second_reading(&mut *self.file);
        self.second_reading = Some((Box::new(reading), change_if_equal));
        true
    }

    pub fn is_in_second_reading(&self) -> bool {
        self.second_reading.is_some()
    }

    /// Compares the next part of the file with its first reading. Returns `None` while more remains.
    pub fn continue_second_reading(&mut self) -> Option<ChangeDuringRead> {
        let (reading, change_if_equal) = self.second_reading.as_mut()?;
        let readings_agree = reading.step(&mut *self.file)?;
        Some(if readings_agree { *change_if_equal } else { ChangeDuringRead::Modified })
    }

    /// Reads the next bytes into the batch, after skipping a hole.
    pub fn read_into(&mut self, batch: &mut BatchBuilder, progress: &RunProgress) -> io::Result<ReadProgress> {
        if self.bytes_read >= self.next_hole_offset {
            self.skip_hole(batch, progress)?;
        }

        let remaining_bytes = self.metadata.len - self.bytes_read;
        // Reading stops at the length that the file had when it was opened. The caller detects growth.
        if remaining_bytes == 0 {
            if falsely_reports_empty(self) {
                return Err(io::Error::other("it reports a size of 0 but is not empty"));
            }
            return Ok(ReadProgress::EndOfFile);
        }

        batch.ensure_buffer();
        let free_bytes = batch.free_bytes();
        // Do not split a file that would fit into the next batch.
        let can_start_in_next_batch = self.bytes_read == 0 && !batch.data().is_empty();
        let first_chunk_may_not_fit = free_bytes as u64 <= remaining_bytes.min(batch.cutter().max_len() as u64);
        if free_bytes == 0 || can_start_in_next_batch && first_chunk_may_not_fit {
            return Ok(ReadProgress::BatchFull);
        }

        let bytes_before_hole = remaining_bytes.min(self.next_hole_offset - self.bytes_read);
        let simulated_limit = if probe::buggify(Point::ReadsLittle) { 1000 } else { usize::MAX };
        let read_len = usize::try_from(bytes_before_hole).unwrap_or(usize::MAX).min(free_bytes).min(simulated_limit);
        match batch.read_from(&mut *self.file, read_len) {
            Ok([]) => Ok(ReadProgress::EndOfFile),
            Ok(bytes) => {
                if let Some(hash) = &mut self.first_hash {
                    hash.add(bytes);
                }
                self.bytes_read += bytes.len() as u64;
                progress.bytes.add(bytes.len() as u64);
                Ok(ReadProgress::Unfinished)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(ReadProgress::Unfinished),
            Err(error) => Err(error),
        }
    }

    /// Skips the hole at the read position if it is at least `HOLE_BYTES_MIN` long.
    fn skip_hole(&mut self, batch: &mut BatchBuilder, progress: &RunProgress) -> io::Result<()> {
        let file_len = self.metadata.len;
        let (hole_end, data_end) = match self.file.data_after(self.bytes_read)? {
            Some(data) => (data.start.clamp(self.bytes_read, file_len), data.end),
            // The rest is a hole, but of a file that may have become shorter.
            None => (self.file.metadata()?.len.clamp(self.bytes_read, file_len), u64::MAX),
        };
        let hole_len = hole_end - self.bytes_read;
        // The `+ 1` ensures that at least one byte is read before the next search for a hole.
        self.next_hole_offset = data_end.max(hole_end + 1);
        if hole_len < HOLE_BYTES_MIN {
            return Ok(());
        }
        // A chunk cannot span a hole.
        let is_end_of_data = true;
        self.cut_chunks(batch, is_end_of_data);
        batch.add_small_item(WalkItem::Hole(hole_len));
        // A file with too many holes cannot be verified, so its hash is dropped.
        self.first_hash.take_if(|hash| !hash.add_hole(hole_len));
        progress.bytes.add(hole_len);
        self.file.seek(hole_end);
        self.bytes_read = hole_end;
        Ok(())
    }

    /// Cuts the complete chunks of a batch that ends in the middle of the file. Returns the length of the rest, with
    /// which the next batch must begin.
    pub fn cut_at_batch_end(&mut self, batch: &mut BatchBuilder) -> usize {
        let is_end_of_data = false;
        self.cut_chunks(batch, is_end_of_data);
        let carried_len = batch.data().len() - self.uncut_offset;
        self.uncut_offset = 0;
        carried_len
    }

    /// Cuts the last chunks of the file. Returns its content instead if that is short enough for its directory entry.
    pub fn cut_at_file_end(&mut self, batch: &mut BatchBuilder) -> Content {
        let inline_content = batch.take_inline_content(self.start_position, self.uncut_offset).unwrap_or_default();
        let is_end_of_data = true;
        self.cut_chunks(batch, is_end_of_data);
        inline_content
    }

    /// Discards what was read of the file.
    pub fn discard_from(&self, batch: &mut BatchBuilder) {
        batch.discard_file(self.start_position, self.uncut_offset);
    }

    /// Splits the file's buffered bytes into chunks. The incomplete rest stays uncut, unless the data ends here.
    fn cut_chunks(&mut self, batch: &mut BatchBuilder, is_end_of_data: bool) {
        while self.uncut_offset < batch.data().len() {
            let uncut_data = &batch.data()[self.uncut_offset..];
            let Some(chunk_len) = self.next_chunk_len(batch.cutter(), uncut_data, is_end_of_data) else { return };
            let file_offset = self.bytes_read - uncut_data.len() as u64;
            let is_content_defined = chunk_len < uncut_data.len().min(batch.cutter().max_len());
            let rule_by_parent = match &mut self.previous_chunks {
                Some(previous_chunks) => previous_chunks.advance(chunk_len, is_content_defined, &self.metadata),
                None => SplitRule::IfStoredSplit,
            };
            let is_short = self.metadata.len < SPLIT_FILE_CHUNKS_MIN * batch.cutter().average_len() as u64;
            let split_rule = if is_short || self.is_before_first_chunk { SplitRule::Never } else { rule_by_parent };
            self.is_before_first_chunk = false;
            let range = self.uncut_offset..self.uncut_offset + chunk_len;
            let is_ended_stream = is_end_of_data && self.metadata.len == u64::MAX;
            let file_len = if is_ended_stream { self.bytes_read } else { self.metadata.len };
            batch.add_chunk(range, file_offset, file_len, self.audience, split_rule);
            self.uncut_offset += chunk_len;
        }
    }

    /// The length of the chunk at the start of `data`, or `None` if more is needed.
    fn next_chunk_len(&mut self, cutter: &ChunkCutter, data: &[u8], is_end_of_data: bool) -> Option<usize> {
        // Checking the length that the chunk had in the parent snapshot is cheaper than scanning for a boundary.
        let predicted_len =
            self.previous_chunks.as_ref().and_then(|previous_chunks| previous_chunks.lengths.predict_next());
        let confirmed_len = predicted_len.filter(|len| cutter.is_boundary(data, *len));
        // The next batch has the rest of the predicted chunk. Less than the longest chunk is carried over, as always.
        if predicted_len.is_some_and(|len| len > data.len()) && data.len() < cutter.max_len() && !is_end_of_data {
            return None;
        }
        let Some(chunk_len) = confirmed_len.or_else(|| cutter.first_chunk_len(data, self.scanned_len, is_end_of_data))
        else {
            self.scanned_len = data.len();
            return None;
        };
        self.scanned_len = 0;
        Some(chunk_len)
    }
}

/// Whether a file reports a length of 0 but has content, as files that are generated on read do.
fn falsely_reports_empty(open_file: &mut OpenSourceFile) -> bool {
    open_file.bytes_read == 0
        && !open_file.is_stream
        && matches!(open_file.file.read(&mut [0]), Ok(1..))
        && open_file.file.metadata().is_ok_and(|metadata| metadata.len == 0)
}
