//! Streams a file of a snapshot as it is, or a directory as a tar or zip archive.
//!
//! The consumer pulls the bytes, so a slow one holds up the download and memory stays bounded. Only a zip archive's
//! table of contents grows with the number of files, as the format requires.
//!
//! Invariant: output that ends in an error is never a valid archive.

mod omissions;
mod tar;
#[cfg(test)]
mod tests;
mod zip;

use std::{collections::VecDeque, io, sync::Arc};

use bytes::Bytes;
use futures_util::{Stream, stream};
use node_host::text::safe_path;
use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, EntryAttributes, EntryContent},
    path::{Path, PathBuf},
    system::System,
    time::FileTime,
};
use repo::{
    ChunkCache, FileProblems, PrefetchingWalk, RepoError, Snapshot, SnapshotFileReader, SnapshotView, SnapshotWalk,
    WalkEvent,
};

use self::{tar::TarEncoder, zip::ZipEncoder};

/// An archive is returned in slices of about this length. Compressing one takes a few milliseconds.
const SLICE_BYTES: usize = 256 << 10;

/// An archive format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum ArchiveFormat {
    /// POSIX (PAX) tar, with owners, links, devices and extended attributes.
    Tar,
    /// Compressed zip, with files, directories and symbolic links.
    Zip,
}

impl ArchiveFormat {
    /// Returns the usual file name extension, without the dot.
    pub fn extension(self) -> &'static str {
        match self {
            Self::Tar => "tar",
            Self::Zip => "zip",
        }
    }
}

/// The totals of an export so far.
#[derive(Debug, Default)]
pub struct ExportSummary {
    /// Files, directories and other entries that were written.
    pub entries: u64,
    /// Bytes that were written.
    pub bytes: u64,
    /// Sockets, which are left out because no archive format has them.
    pub sockets: u64,
    /// Other entries that the format cannot hold.
    pub skipped: FileProblems,
    /// Directories with entries that the agent withholds from a local user.
    pub withheld: FileProblems,
    /// Items that the snapshot has torn, or lacks.
    never_saved: FileProblems,
}

/// The outcome of adding an entry to an archive.
#[derive(Debug, PartialEq, Eq)]
enum AddOutcome {
    /// The entry is complete.
    Complete,
    /// The file's content must follow.
    NeedsContent,
    /// The format has no such entry.
    Unsupported,
}

/// Encodes one archive format into a buffer.
trait ArchiveEncoder: Send {
    /// Starts an entry with this relative name.
    fn start_entry(&mut self, name: &Path, entry: &Entry) -> io::Result<AddOutcome>;
    /// Appends content to the current file.
    fn write_content(&mut self, content: &[u8]) -> io::Result<()>;
    /// Completes the archive.
    fn finish(&mut self) -> io::Result<()>;
    /// Ends the output in a way that makes readers report an error.
    fn abort(&mut self);
    /// Returns the length of the output that has not been taken.
    fn buffered_len(&self) -> usize;
    /// Takes the output so far.
    fn take_output(&mut self) -> Vec<u8>;
}

/// A file or an archive that is being streamed.
pub struct SnapshotExport {
    view: Arc<SnapshotView>,
    cache: ChunkCache,
    /// The file whose content is being read, and its path.
    file: Option<(PathBuf, SnapshotFileReader)>,
    archive: Option<ArchiveWriter>,
    /// Set once nothing more will be read.
    outcome: Option<Result<(), RepoError>>,
    summary: ExportSummary,
    /// The reason that the list of missing files gives for a directory with withheld entries.
    withheld_reason: &'static str,
}

struct ArchiveWriter {
    encoder: Box<dyn ArchiveEncoder>,
    /// Names in the archive are relative to this directory.
    base: PathBuf,
    /// The system that made the snapshot.
    system: System,
    /// The entry that was asked for, until it is written.
    top_entry: Option<(PathBuf, Entry)>,
    walk: PrefetchingWalk,
    /// Further entries that were asked for. Each is written once the walk of the previous one has ended.
    queued_entries: VecDeque<(PathBuf, Entry)>,
    /// Content that was read and not yet encoded.
    unencoded: Bytes,
    /// Whether the archive ends with a list of the files that it lacks.
    lists_omissions: bool,
    /// The end of the backup, which is the time of that list.
    backup_finished: FileTime,
}

impl ArchiveWriter {
    fn finish(&mut self, summary: &ExportSummary) -> io::Result<()> {
        let text = if self.lists_omissions { omissions::missing_files_text(summary) } else { String::new() };
        if !text.is_empty() {
            let attributes =
                EntryAttributes { mode: 0o644, mtime: self.backup_finished, links: 1, ..EntryAttributes::default() };
            let what = EntryContent::File { len: text.len() as u64, content: Vec::new() };
            self.encoder
                .start_entry(Path::new(omissions::LIST_NAME), &Entry::new(Blob::default(), attributes, what))?;
            self.encoder.write_content(text.as_bytes())?;
        }
        self.encoder.finish()
    }
}

impl SnapshotExport {
    /// Exports the entry at an absolute `path` of a snapshot.
    ///
    /// Without a `format`, it must be a regular file, whose content is the output. In an archive, names start with the
    /// last component of `path`.
    pub fn of_entry(
        view: Arc<SnapshotView>,
        snapshot: &Snapshot,
        path: &Path,
        entry: Entry,
        format: Option<ArchiveFormat>,
    ) -> Result<Self, RepoError> {
        let cache = ChunkCache::default();
        let withheld_reason = "it has files of other accounts, which an admin can restore";
        let mut export = Self {
            view: view.clone(),
            cache: cache.clone(),
            file: None,
            archive: None,
            outcome: None,
            summary: ExportSummary::default(),
            withheld_reason,
        };
        let encoder: Box<dyn ArchiveEncoder> = match format {
            Some(ArchiveFormat::Tar) => Box::new(TarEncoder::new(&snapshot.manifest.users, &snapshot.manifest.groups)),
            Some(ArchiveFormat::Zip) => Box::new(ZipEncoder::new()),
            None => {
                let cannot = || RepoError::invalid(format!("cannot read {} as a regular file", safe_path(path)));
                entry.check_critical().map_err(|error| cannot().because(error))?;
                let EntryContent::File { content, .. } = entry.what else { return Err(cannot()) };
                export.file = Some((path.into(), SnapshotFileReader::new(view, cache, content)));
                export.summary.entries = 1;
                return Ok(export);
            }
        };
        let walk = walk_below(&view, &cache, path, &entry);
        export.archive = Some(ArchiveWriter {
            encoder,
            base: path.parent().unwrap_or(path).into(),
            system: snapshot.manifest.system(),
            // The root has no name. An entry for it would change the directory in which the archive is extracted.
            top_entry: path.parent().map(|_| (path.into(), entry)),
            walk,
            queued_entries: VecDeque::new(),
            unencoded: Bytes::new(),
            lists_omissions: false,
            backup_finished: FileTime { secs: (snapshot.manifest.finished.0 / 1000).cast_signed(), nanos: 0 },
        });
        Ok(export)
    }

    /// Limits the archive of a directory to some entries below it, which have absolute paths and must not overlap.
    pub fn limit_to(mut self, entries: Vec<(PathBuf, Entry)>) -> Self {
        let Some(archive) = &mut self.archive else { return self };
        let nothing = SnapshotWalk::new(archive.base.clone(), Vec::new());
        archive.top_entry = None;
        archive.walk = PrefetchingWalk::new(self.view.clone(), self.cache.clone(), nothing);
        archive.queued_entries = entries.into();
        self
    }

    /// Marks the export as one of granted folders, from which the agent withholds entries by name and not by owner.
    pub fn of_granted_folders(self) -> Self {
        let withheld_reason =
            "it has names that start with a dot, which the page never shows; root can restore them on the server";
        Self { withheld_reason, ..self }
    }

    /// Returns the next bytes of the output, or `None` when it is complete.
    pub async fn next(&mut self) -> Result<Option<Bytes>, RepoError> {
        let bytes =
            if self.archive.is_some() { self.next_slice().await? } else { read_next_chunk(&mut self.file).await? };
        self.summary.bytes += bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
        Ok(bytes)
    }

    /// Returns the output as a stream, such as an HTTP body. The stream ends after an error.
    ///
    /// Its reader cannot get the summary, so an archive that lacks files ends with a text file that lists them. The
    /// list begins with the snapshot's `flaws`.
    pub fn into_stream(mut self, flaws: FileProblems) -> impl Stream<Item = Result<Bytes, RepoError>> + Send + 'static {
        self.summary.never_saved = flaws;
        if let Some(archive) = &mut self.archive {
            archive.lists_omissions = true;
        }
        stream::try_unfold(Box::new(self), |mut export| async move {
            let bytes = export.next().await?;
            Ok(bytes.map(|bytes| (bytes, export)))
        })
    }

    /// Returns the totals so far.
    pub fn summary(&self) -> &ExportSummary {
        &self.summary
    }

    /// Encodes until a slice of output is buffered, and returns it. After an error, the aborted output is returned
    /// first, and the error with the next call.
    async fn next_slice(&mut self) -> Result<Option<Bytes>, RepoError> {
        while self.outcome.is_none()
            && self.archive.as_ref().is_some_and(|archive| archive.encoder.buffered_len() < SLICE_BYTES)
        {
            self.outcome = match self.advance().await {
                Ok(true) => None,
                Ok(false) => Some(Ok(())),
                Err(error) => {
                    if let Some(archive) = &mut self.archive {
                        archive.encoder.abort();
                    }
                    Some(Err(error))
                }
            };
            // Compression of cached data never waits, and must not starve the runtime's other tasks.
            tokio::task::coop::consume_budget().await;
        }
        let slice = self.archive.as_mut().map(|archive| archive.encoder.take_output()).unwrap_or_default();
        match &self.outcome {
            Some(outcome) if slice.is_empty() => outcome.clone().map(|()| None),
            _ => Ok(Some(slice.into())),
        }
    }

    /// Encodes one entry or one slice of content. Returns false once the archive is complete.
    async fn advance(&mut self) -> Result<bool, RepoError> {
        let Some(archive) = &mut self.archive else { return Ok(false) };
        if archive.unencoded.is_empty() {
            archive.unencoded = read_next_chunk(&mut self.file).await?.unwrap_or_default();
        }
        if !archive.unencoded.is_empty() {
            let slice = archive.unencoded.split_to(archive.unencoded.len().min(SLICE_BYTES));
            return archive.encoder.write_content(&slice).map(|()| true).map_err(encoding_failed);
        }
        let (path, entry) = match archive.top_entry.take() {
            Some(top) => top,
            None => match archive.walk.next().await? {
                Some(WalkEvent::Enter(path, entry) | WalkEvent::NonDirectory(path, entry)) => (path, entry),
                Some(WalkEvent::Leave(_)) => return Ok(true),
                Some(WalkEvent::Withheld(path)) => {
                    self.summary.withheld.add(&path, self.withheld_reason);
                    return Ok(true);
                }
                Some(WalkEvent::Damaged(path, error)) => return Err(unreadable_error(&path, error)),
                None => {
                    let Some((path, entry)) = archive.queued_entries.pop_front() else {
                        return archive.finish(&self.summary).map(|()| false).map_err(encoding_failed);
                    };
                    archive.walk = walk_below(&self.view, &self.cache, &path, &entry);
                    (path, entry)
                }
            },
        };
        let added = match entry.check_critical() {
            Ok(()) => archive.encoder.start_entry(&relative_name(&path, &archive.base, archive.system), &entry),
            Err(_) => Ok(AddOutcome::Unsupported),
        };
        match (added.map_err(encoding_failed)?, entry.what) {
            (AddOutcome::Unsupported, EntryContent::Socket) => self.summary.sockets += 1,
            (AddOutcome::Unsupported, _) => self.summary.skipped.add(&path, "the archive format cannot hold it"),
            (AddOutcome::NeedsContent, EntryContent::File { content, .. }) => {
                self.summary.entries += 1;
                self.file = Some((path, SnapshotFileReader::new(self.view.clone(), self.cache.clone(), content)));
            }
            _ => self.summary.entries += 1,
        }
        Ok(true)
    }
}

/// Walks the contents of an entry, which has some only if it is a directory.
fn walk_below(view: &Arc<SnapshotView>, cache: &ChunkCache, path: &Path, entry: &Entry) -> PrefetchingWalk {
    let content = if let EntryContent::Directory { content } = &entry.what { content.clone() } else { Vec::new() };
    PrefetchingWalk::new(view.clone(), cache.clone(), SnapshotWalk::new(path.into(), content))
}

/// The name of `path` in an archive of `base`. The drive `C:` becomes `C`, or Windows would extract to that drive.
pub fn relative_name(path: &Path, base: &Path, system: System) -> PathBuf {
    let name = path.strip_prefix(base).unwrap_or(path);
    if system == System::Windows && base.parent().is_none() {
        repo::with_drive_directory(name)
    } else {
        name.to_path_buf()
    }
}

/// Reads on in the current file, and closes it at its end.
async fn read_next_chunk(file: &mut Option<(PathBuf, SnapshotFileReader)>) -> Result<Option<Bytes>, RepoError> {
    let Some((path, reader)) = file else { return Ok(None) };
    let bytes = reader.next().await.map_err(|error| unreadable_error(path, error))?;
    if bytes.is_none() {
        *file = None;
    }
    Ok(bytes)
}

fn unreadable_error(path: &Path, error: RepoError) -> RepoError {
    RepoError::new(error.kind, format!("cannot read {}", safe_path(path))).because(error)
}

fn encoding_failed(error: io::Error) -> RepoError {
    RepoError::internal("cannot write the archive").because(error)
}
