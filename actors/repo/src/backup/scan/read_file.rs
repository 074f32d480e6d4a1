//! Reads one file and splits it into chunks.

use std::io;

use env::files::{Metadata, SourceFile};
use probe::Point;
use protocol::{
    codec::blob::Blob,
    format::{
        content::{Content, Piece},
        tree::{Entry, What},
    },
    limits,
    path::{Path, PathBuf},
};

use super::{
    Batch, Item, Need, Scanner, Step,
    appended::{Digest, Verification},
    broken_stream, describe,
    kept::is_file,
    previous_chunks::PreviousChunks,
    sqlite::{Role, usn_differs},
    xattrs_len,
};
use crate::{backup::parent::Before, chunker::Cutter, paths};

/// The number of immediate retries for a file that changed while it was read.
const RETRIES: u32 = 2;
/// A longer file would most likely change again. It is read again only once, to verify that it is only appended to.
const RETRY_BYTES_MAX: u64 = 64 << 20;
/// A file that changed less than this before it was opened is expected to change again.
const BUSY_SECS: i64 = 5;
/// Such a file gets no retry if it is longer than this, because every attempt would upload its changed chunks.
const BUSY_BYTES_MAX: u64 = 8 << 20;
/// Shorter holes are read as zeros, which compress well and avoid fragmenting the file into many pieces.
pub(super) const HOLE_BYTES_MIN: u64 = 64 << 10;

/// A file being read.
pub(super) struct Open {
    pub(super) path: PathBuf,
    pub(super) name: Blob,
    pub(super) file: Box<dyn SourceFile>,
    pub(super) role: Role,
    /// The reason to report if it is a torn database, unless that is the usual one.
    pub(super) torn_reason: Option<&'static str>,
    /// Whether the input can be read only once, as a stream or an import.
    is_stream: bool,
    /// Whether the input is a reflink copy of the file.
    is_clone: bool,
    pub(super) metadata: Metadata,
    /// Whether any later change will show in its timestamps.
    pub(super) settled: bool,
    pub(super) read: u64,
    /// The offset at which the next hole may begin.
    data_end: u64,
    /// The buffer offset of the first byte that is not yet in a chunk.
    uncut: usize,
    /// The number of bytes from there that are known to contain no boundary.
    scanned: usize,
    /// Its chunks in the parents. `None` until they are looked up.
    pub(super) former: Option<PreviousChunks>,
    retries_left: u32,
    /// The hash of the bytes read so far, if this is the last attempt and the file is expected to change.
    pub(super) digest: Option<Box<Digest>>,
    /// The second reading, once the file has been read and may have changed.
    verification: Option<Box<Verification>>,
    start: Start,
}

/// The change to a file while it was read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    None,
    /// It may have changed, but what was read is usable: a log was appended to, or a database's journal covers it.
    Harmless,
    Modified,
}

/// The position of a file's start in its batch, for rolling back.
#[derive(Default)]
struct Start {
    batch: u64,
    filled: usize,
    chunks: usize,
    items: usize,
    items_len: usize,
}

impl Open {
    pub(super) fn new(path: PathBuf, name: Blob, file: Box<dyn SourceFile>, metadata: Metadata, settled: bool) -> Self {
        let has_holes = metadata.len >= HOLE_BYTES_MIN && metadata.allocated < metadata.len;
        Self {
            path,
            name,
            file,
            role: Role::Ordinary,
            torn_reason: None,
            is_stream: false,
            is_clone: false,
            data_end: if has_holes { 0 } else { u64::MAX },
            metadata,
            settled,
            read: 0,
            uncut: 0,
            scanned: 0,
            former: None,
            retries_left: RETRIES,
            digest: None,
            verification: None,
            start: Start::default(),
        }
    }

    /// A stream that is read as the content of a file.
    pub(super) fn stream(path: PathBuf, name: Blob, stream: Box<dyn SourceFile>) -> io::Result<Self> {
        let metadata = Metadata { len: u64::MAX, allocated: u64::MAX, ..stream.metadata()? };
        let open = Self::new(path, name, stream, metadata, false);
        Ok(Self { is_stream: true, ..open })
    }

    /// A file of an import. Like a stream it is read once, but its length is known.
    pub(super) fn imported(file: Box<dyn SourceFile>, metadata: Metadata) -> Self {
        let open = Self::new(PathBuf::new(), Blob::default(), file, metadata, true);
        Self { is_stream: true, former: Some(PreviousChunks::default()), ..open }
    }

    /// The length of the chunk at the start of `data`, or `None` if more is needed.
    fn next_chunk(&mut self, cutter: &Cutter, data: &[u8], last: bool) -> Option<usize> {
        let predicted = self.former.as_ref().and_then(|former| former.lengths.predict());
        let confirmed = predicted.filter(|len| cutter.is_boundary(data, *len));
        // The next batch has the rest of the predicted chunk. Less than the longest chunk is carried over, as always.
        if predicted.is_some_and(|len| len > data.len()) && data.len() < cutter.max() && !last {
            return None;
        }
        let Some(len) = confirmed.or_else(|| cutter.cut(data, self.scanned, last)) else {
            self.scanned = data.len();
            return None;
        };
        self.scanned = 0;
        if let Some(former) = &mut self.former {
            former.lengths.advance(len);
        }
        Some(len)
    }
}

impl Scanner {
    /// Opens a file; the next steps read it.
    pub(super) fn start_reading(&mut self, path: PathBuf, name: Blob, before: Vec<Entry>) {
        if let Some(frame) = self.stack.last_mut().filter(|_| !before.is_empty()) {
            frame.retained = frame.retained.saturating_sub(1);
        }
        self.previous = self.previous(&before).filter(is_file);
        self.try_reading(path, name, PreviousChunks::new(before), RETRIES);
    }

    /// Opens a file and chooses how to read it: as a pinned journal, as a live database, from a reflink copy, or
    /// directly. `former` has its chunks in the parents, and `retries_left` limits further attempts.
    fn try_reading(&mut self, path: PathBuf, name: Blob, former: PreviousChunks, retries_left: u32) {
        if let Some(journal) = self.take_journal(&name) {
            return self.begin(Open { former: Some(former), ..journal });
        }
        let mut open = match self.open_file(&path, &name) {
            Ok(open) => open,
            // It may have been replaced in that moment.
            Err(error) if error.kind() == io::ErrorKind::NotFound && retries_left > 0 && self.is_there(&path) => {
                return self.try_reading(path, name, former, retries_left - 1);
            }
            Err(error) => return self.unvisited(&path, &error),
        };

        if self.dry.is_some() {
            return self.pretend_read(name, &open.metadata);
        }
        if self.is_live_database(&mut open) {
            return self.start_database(&open, former);
        }

        let is_busy = open.metadata.ctime.secs.saturating_add(BUSY_SECS) >= (self.clock.now().0 / 1000).cast_signed();
        let is_long = open.metadata.len > BUSY_BYTES_MAX;
        if is_long
            && (is_busy || !open.settled)
            && let Some(clone) = self.open_clone(&path, &name)
        {
            return self.begin(Open { former: Some(former), ..clone });
        }
        let retries_left = if is_busy && is_long { 0 } else { retries_left };
        let digest = (retries_left == 0).then(Box::default);
        self.begin(Open { former: Some(former), retries_left, digest, ..open });
    }

    /// Opens a file of the current directory, or the device that it names. Nothing slow follows the last `stat`.
    pub(super) fn open_file(&mut self, path: &Path, name: &Blob) -> io::Result<Open> {
        let mut began = self.clock.now();
        let is_device = self.is_device(path);
        let file = if is_device {
            self.files.block_device(path)?
        } else {
            self.latency.time(|| self.here()?.file(paths::name(name)?))?
        };
        let mut metadata = file.metadata()?;
        // The times of a device node do not follow its content.
        let may_settle = !is_device && self.dry.is_none();
        if may_settle && self.settling.sample(&*self.files, &*self.clock, &metadata, began) {
            began = self.clock.now();
            metadata = file.metadata()?;
        }
        if metadata.len > limits::FILE_BYTES_MAX {
            return Err(io::Error::other("it exceeds the maximum file size"));
        }
        let settled = may_settle && self.settling.is_settled(&*self.files, &metadata, began);
        Ok(Open::new(path.into(), name.clone(), file, metadata, settled))
    }

    /// Opens a reflink copy of a file, if file system snapshots were asked for and its file system can make one.
    fn open_clone(&self, path: &Path, name: &Blob) -> Option<Open> {
        self.files.snapshot_time()?;
        let file = self.here().and_then(|here| here.clone_file(paths::name(name)?)).ok()?;
        let metadata = file.metadata().ok().filter(|metadata| metadata.len <= limits::FILE_BYTES_MAX)?;
        Some(Open { is_clone: true, retries_left: 0, ..Open::new(path.into(), name.clone(), file, metadata, false) })
    }

    /// The next steps read this file from its start.
    pub(super) fn begin(&mut self, mut open: Open) {
        let items = self.filling.items.len();
        let items_len = self.filling.items_len;
        let batch = self.filling.number;
        let chunks = self.filling.chunks.len();
        open.start = Start { batch, filled: self.filled, chunks, items, items_len };
        open.uncut = self.filled;
        self.open = Some(open);
    }

    /// Reads more of a file. Returns `Some` if the step ends here.
    pub(super) fn read(&mut self, mut open: Open) -> Option<Step> {
        // A stream may be silent for any length of time.
        self.progress.access((!open.is_stream).then_some(&open.path));
        if let Some(verification) = &mut open.verification {
            match verification.step(&mut *open.file) {
                Some(true) if matches!(open.role, Role::Database { .. }) => self.store_file(open, Change::None),
                Some(true) => self.store_file(open, Change::Harmless),
                Some(false) => self.store_file(open, Change::Modified),
                None => self.open = Some(open),
            }
            return None;
        }

        if let Some(need) = self.remember(&mut open) {
            self.open = Some(open);
            return Some(Step::Need(need));
        }
        if open.read >= open.data_end
            && let Err(error) = self.pass_hole(&mut open)
        {
            return self.unreadable(open, &error);
        }

        let remaining = open.metadata.len - open.read;
        if remaining > 0 && self.filling.data.is_empty() {
            self.start_batch();
        }
        let batch_space = self.filling.data.len() - self.filled;
        // Do not split a file that would fit into the next batch.
        let can_start_in_next_batch = open.read == 0 && self.filled > 0;
        if remaining > 0
            && (batch_space == 0
                || can_start_in_next_batch && batch_space as u64 <= remaining.min(self.cutter.max() as u64))
        {
            return Some(Step::Batch(self.break_off(open)));
        }
        if remaining == 0 {
            if is_said_to_be_empty(&mut open) {
                return self.unreadable(open, &io::Error::other("it reports a size of 0 but is not empty"));
            }
            self.end_file(open);
            return None;
        }

        let read_len = remaining.min(open.data_end - open.read);
        let read_len_max = if probe::buggify(Point::ReadsLittle) { 1000 } else { usize::MAX };
        let read_len = usize::try_from(read_len).unwrap_or(usize::MAX).min(batch_space).min(read_len_max);
        match open.file.read(&mut self.filling.data[self.filled..self.filled + read_len]) {
            Ok(0) => self.end_file(open),
            Ok(len) => {
                if let Some(digest) = &mut open.digest {
                    digest.add(&self.filling.data[self.filled..self.filled + len]);
                }
                self.filled += len;
                open.read += len as u64;
                self.progress.bytes.add(len as u64);
                self.open = Some(open);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => self.open = Some(open),
            Err(error) => return self.unreadable(open, &error),
        }
        None
    }

    /// Closes the batch in the middle of a file, carrying the incomplete chunk over to the next.
    pub(super) fn break_off(&mut self, mut open: Open) -> Batch {
        self.cut(&mut open, false);
        let carry = self.filled - open.uncut;
        open.uncut = 0;
        self.open = Some(open);
        self.end_batch(carry)
    }

    /// Skips the hole at the read position if it is at least `HOLE_BYTES_MIN` long.
    fn pass_hole(&mut self, open: &mut Open) -> io::Result<()> {
        let len = open.metadata.len;
        let (hole_end, data_end) = match open.file.data_after(open.read)? {
            Some(data) => (data.start.clamp(open.read, len), data.end),
            // The rest is a hole, but of a file that may have become shorter.
            None => (open.file.metadata()?.len.clamp(open.read, len), u64::MAX),
        };
        let hole = hole_end - open.read;
        // At least a byte is read before this is asked again.
        open.data_end = data_end.max(hole_end + 1);
        if hole < HOLE_BYTES_MIN {
            return Ok(());
        }
        self.cut(open, true);
        self.item(Item::Hole(hole), 0);
        open.digest.take_if(|digest| !digest.add_hole(hole));
        self.progress.bytes.add(hole);
        open.file.seek(hole_end);
        open.read = hole_end;
        Ok(())
    }

    /// Handles a read error. A stream fails the backup with the returned step. A file is reported, and keeps its
    /// previous version if it has one.
    fn unreadable(&mut self, open: Open, error: &io::Error) -> Option<Step> {
        if open.is_stream {
            return Some(Step::Failed(broken_stream(error)));
        }
        self.forget(&open);
        let previous = self.previous.take();
        self.keep_or_report(&open.path, previous, &describe(error));
        None
    }

    /// Forgets what was read of a file.
    pub(super) fn forget(&mut self, open: &Open) {
        let Start { batch, filled, chunks, items, items_len } = open.start;
        if batch == self.filling.number {
            self.filled = filled;
            self.filling.chunks.truncate(chunks);
            self.filling.private.split_off(&chunks);
            self.filling.items.truncate(items);
            self.filling.items_len = items_len;
        } else {
            // Part of the file was already sent in an earlier batch.
            self.filled = open.uncut;
            self.item(Item::Abort, 0);
        }
    }

    /// Adds the file's previous chunks to the known chunks. Returns a request if a parent node is needed first.
    fn remember(&mut self, open: &mut Open) -> Option<Need> {
        if open.former.is_none() {
            let before = match self.stack.last_mut().map(|frame| frame.parents.lookup(&open.name)) {
                Some(Before::Needs(branch)) => return Some(Need::Names(branch)),
                Some(Before::Found(before)) => before,
                None => Vec::new(),
            };
            self.previous = self.previous(&before).filter(is_file);
            open.former = Some(PreviousChunks::new(before));
        }
        open.former.as_mut()?.learn(open.read, self.cutter.average(), &self.known).map(Need::Pieces)
    }

    /// Splits the file's buffered bytes into chunks. The incomplete rest stays uncut, unless `last` says that the data
    /// ends here.
    pub(super) fn cut(&mut self, open: &mut Open, last: bool) {
        while open.uncut < self.filled {
            let Some(len) = open.next_chunk(&self.cutter, &self.filling.data[open.uncut..self.filled], last) else {
                return;
            };
            if self.keys.encrypts_privately(open.metadata.len) {
                self.filling.private.insert(self.filling.chunks.len());
            }
            self.filling.chunks.push(open.uncut..open.uncut + len);
            self.item(Item::Chunk, 0);
            open.uncut += len;
        }
    }

    /// Takes the file's content out of the buffer if it is short enough to be stored inline.
    fn short(&mut self, open: &Open) -> Option<Content> {
        let is_here = open.start.batch == self.filling.number && open.start.items == self.filling.items.len();
        let bytes = self.filling.data.get(open.uncut..self.filled)?;
        if !is_here || bytes.is_empty() || bytes.len() > limits::INLINE_BYTES_MAX {
            return None;
        }
        let content = vec![Piece::Bytes(Blob(bytes.to_vec()))];
        self.filled = open.uncut;
        Some(content)
    }

    /// Stores a file that was read to its end, unless a change during the reading calls for a retry or a verification.
    fn end_file(&mut self, open: Open) {
        match open.role {
            Role::Ordinary => self.end_ordinary_file(open),
            Role::Database { wal_header } => self.end_database(open, wal_header),
            Role::CopiedDatabase(change) => self.store_file(open, change),
            Role::Journal { header, .. } => self.end_journal(open, header),
        }
    }

    /// Stores a file that did not change while it was read. A changed one is read again from a reflink copy or by a
    /// retry, or verified if it has grown. If none of these applies, it is normally stored and reported as torn.
    fn end_ordinary_file(&mut self, open: Open) {
        let before = &open.metadata;
        let after = open.file.metadata().ok();
        let is_same = |after: &Metadata| {
            (after.len, after.mtime, after.ctime) == (open.read, before.mtime, before.ctime)
                && !usn_differs(before, after)
        };
        if open.is_stream || after.as_ref().is_some_and(is_same) {
            return self.store_file(open, Change::None);
        }

        let has_grown = open.read == before.len && after.as_ref().is_some_and(|after| after.len > open.read);
        if !open.is_clone
            && let Some(clone) = self.open_clone(&open.path, &open.name)
        {
            self.forget(&open);
            return self.begin(Open { former: Some(PreviousChunks::default()), ..clone });
        }

        let is_short = open.read <= RETRY_BYTES_MAX;
        if open.retries_left > 0 && (is_short || has_grown) {
            self.forget(&open);
            let retries_left = if is_short { open.retries_left - 1 } else { 0 };
            // Its previous chunks are already in `known`.
            return self.try_reading(open.path, open.name, PreviousChunks::default(), retries_left);
        }
        if has_grown {
            self.read_again(open);
        } else if !self.keep_if_cut_short(&open, after.as_ref()) {
            self.store_file(open, Change::Modified);
        }
    }

    /// Has the next steps compare the file with the hash of its first reading. Without a hash it counts as modified.
    pub(super) fn read_again(&mut self, mut open: Open) {
        match open.digest.take() {
            Some(digest) => {
                open.verification = Some(Box::new(digest.verify(&mut *open.file)));
                self.open = Some(open);
            }
            None => self.store_file(open, Change::Modified),
        }
    }

    /// Cuts the last chunks of a file, and adds its entry to the batch. Any `change` marks the entry as unsettled, so
    /// that the next backup reads the file again.
    pub(super) fn store_file(&mut self, mut open: Open, change: Change) {
        let content = self.short(&open).unwrap_or_default();
        self.cut(&mut open, true);
        if self.importing.is_some() {
            let len = content.iter().map(|piece| piece.len() as usize).sum();
            self.item(Item::ImportedContent(content), len);
            return self.progress.files.add(1);
        }

        let xattrs = open.file.xattrs();
        if change == Change::Modified {
            self.report_torn(&open);
        }
        // If the extended attributes are missing, the next backup must not reuse this entry either.
        let unsettled = change != Change::None || !open.settled || xattrs.is_err();
        let xattrs = xattrs.unwrap_or_else(|error| {
            self.problem_of_xattrs(&open.path, &error);
            Vec::new()
        });

        let attributes = self.attributes(&open.metadata);
        let pieces = open.read / self.cutter.average() as u64 + 1;
        let len = xattrs_len(&xattrs) + content.iter().map(|piece| piece.len() as usize).sum::<usize>();
        let what = What::File { len: open.read, content };
        let entry = Entry { unsettled, xattrs, ..Entry::new(open.name, attributes, what) }
            .with_flags(self.system, open.file.flags())
            .with_windows(|metadata| metadata.has_streams = open.file.has_streams());
        let entry = self.with_change_tracking(entry, open.file, &open.metadata);

        let linked = self.links.remember(&entry, pieces);
        if linked {
            self.links.note_read(&entry.attributes);
        }
        self.item(Item::Read { entry, linked }, len);
        self.progress.files.add(1);
    }
}

/// Whether a file reports a length of 0 but has content, as files that are generated on read do.
fn is_said_to_be_empty(open: &mut Open) -> bool {
    open.read == 0
        && !open.is_stream
        && matches!(open.file.read(&mut [0]), Ok(1..))
        && open.file.metadata().is_ok_and(|now| now.len == 0)
}
