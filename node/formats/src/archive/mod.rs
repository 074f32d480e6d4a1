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
    format::tree::{Attributes, Entry, What},
    path::{Path, PathBuf},
    system::System,
    time::FileTime,
};
use repo::{ChunkCache, Event, FileReader, PrefetchingWalk, Problems, RepoError, Snapshot, View, Walk};

use self::{tar::TarEncoder, zip::ZipEncoder};

/// An archive is returned in slices of about this length. Compressing one takes a few milliseconds.
const SLICE_BYTES: usize = 256 << 10;

/// An archive format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// POSIX (PAX) tar, with owners, links, devices and extended attributes.
    Tar,
    /// Compressed zip, with files, directories and symbolic links.
    Zip,
}

impl Format {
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
pub struct Summary {
    /// Files, directories and other entries that were written.
    pub entries: u64,
    /// Bytes that were written.
    pub bytes: u64,
    /// Sockets, which are left out because no archive format has them.
    pub sockets: u64,
    /// Other entries that the format cannot hold.
    pub skipped: Problems,
    /// Directories with entries that the agent withholds from a local user.
    pub withheld: Problems,
    /// Items at or below the exported path that the backup could not read.
    pub never_saved: Problems,
    /// Items that the snapshot has left to other jobs.
    pub in_other_jobs: Problems,
}

/// The outcome of adding an entry to an archive.
#[derive(Debug, PartialEq, Eq)]
enum Added {
    /// The entry is complete.
    Whole,
    /// The file's content must follow.
    NeedsContent,
    /// The format has no such entry.
    Unsupported,
}

/// Encodes one archive format into a buffer.
trait Encoder: Send {
    /// Starts an entry with this relative name.
    fn add(&mut self, name: &Path, entry: &Entry) -> io::Result<Added>;
    /// Appends content to the current file.
    fn write(&mut self, content: &[u8]) -> io::Result<()>;
    /// Completes the archive.
    fn finish(&mut self) -> io::Result<()>;
    /// Ends the output in a way that makes readers report an error.
    fn abort(&mut self);
    /// Returns the length of the output that has not been taken.
    fn buffered(&self) -> usize;
    /// Takes the output so far.
    fn take(&mut self) -> Vec<u8>;
}

/// A file or an archive that is being streamed.
pub struct Export {
    view: Arc<View>,
    cache: ChunkCache,
    /// The file whose content is being read, and its path.
    file: Option<(PathBuf, FileReader)>,
    archive: Option<Archive>,
    /// Set once nothing more will be read.
    outcome: Option<Result<(), RepoError>>,
    summary: Summary,
}

struct Archive {
    encoder: Box<dyn Encoder>,
    /// Names in the archive are relative to this directory.
    base: PathBuf,
    /// The system that made the snapshot.
    system: System,
    /// The entry that was asked for, until it is written.
    top: Option<(PathBuf, Entry)>,
    walk: PrefetchingWalk,
    /// Further entries that were asked for. Each is written once the walk of the previous one has ended.
    following: VecDeque<(PathBuf, Entry)>,
    /// Content that was read and not yet encoded.
    unencoded: Bytes,
    /// Whether the archive ends with a list of the files that it lacks.
    lists_omissions: bool,
    /// The end of the backup, which is the time of that list.
    finished: FileTime,
}

impl Archive {
    fn finish(&mut self, summary: &Summary) -> io::Result<()> {
        let text = if self.lists_omissions { omissions::list(summary) } else { String::new() };
        if !text.is_empty() {
            let attributes = Attributes { mode: 0o644, mtime: self.finished, links: 1, ..Attributes::default() };
            let what = What::File { len: text.len() as u64, content: Vec::new() };
            self.encoder.add(Path::new(omissions::LIST_NAME), &Entry::new(Blob::default(), attributes, what))?;
            self.encoder.write(text.as_bytes())?;
        }
        self.encoder.finish()
    }
}

impl Export {
    /// Exports the entry at an absolute `path` of a snapshot.
    ///
    /// Without a `format`, it must be a regular file, whose content is the output. In an archive, names start with the
    /// last component of `path`.
    pub async fn open(
        view: Arc<View>,
        snapshot: &Snapshot,
        path: &Path,
        format: Option<Format>,
    ) -> Result<Self, RepoError> {
        let entry = view.lookup(snapshot, path).await?;
        Self::of_entry(view, snapshot, path, entry, format)
    }

    /// Like [`Export::open`], for a caller that has already looked up the entry at `path`.
    pub fn of_entry(
        view: Arc<View>,
        snapshot: &Snapshot,
        path: &Path,
        entry: Entry,
        format: Option<Format>,
    ) -> Result<Self, RepoError> {
        let never_saved =
            omissions::backup_errors(&snapshot.manifest.problems, snapshot.manifest.stats.problems, &[path]);
        let cache = ChunkCache::default();
        let summary = Summary { never_saved, ..Summary::default() };
        let mut export =
            Self { view: view.clone(), cache: cache.clone(), file: None, archive: None, outcome: None, summary };
        let encoder: Box<dyn Encoder> = match format {
            Some(Format::Tar) => Box::new(TarEncoder::new(&snapshot.manifest.users, &snapshot.manifest.groups)),
            Some(Format::Zip) => Box::new(ZipEncoder::new()),
            None => {
                let cannot = || RepoError::invalid(format!("cannot read {} as a regular file", safe_path(path)));
                entry.understood().map_err(|error| cannot().because(error))?;
                let What::File { content, .. } = entry.what else { return Err(cannot()) };
                export.file = Some((path.into(), FileReader::new(view, cache, content)));
                export.summary.entries = 1;
                return Ok(export);
            }
        };
        let walk = walk_below(&view, &cache, path, &entry);
        export.archive = Some(Archive {
            encoder,
            base: path.parent().unwrap_or(path).into(),
            system: snapshot.manifest.system(),
            // The root has no name. An entry for it would change the directory in which the archive is extracted.
            top: path.parent().map(|_| (path.into(), entry)),
            walk,
            following: VecDeque::new(),
            unencoded: Bytes::new(),
            lists_omissions: false,
            finished: FileTime { secs: (snapshot.manifest.finished.0 / 1000).cast_signed(), nanos: 0 },
        });
        Ok(export)
    }

    /// Limits the archive of a directory to some entries below it, which have absolute paths and must not overlap.
    pub fn only(mut self, snapshot: &Snapshot, entries: Vec<(PathBuf, Entry)>) -> Self {
        let Some(archive) = &mut self.archive else { return self };
        let paths: Vec<&Path> = entries.iter().map(|(path, _)| path.as_path()).collect();
        let manifest = &snapshot.manifest;
        self.summary.never_saved = omissions::backup_errors(&manifest.problems, manifest.stats.problems, &paths);

        let nothing = Walk::new(archive.base.clone(), Vec::new());
        archive.top = None;
        archive.walk = PrefetchingWalk::new(self.view.clone(), self.cache.clone(), nothing);
        archive.following = entries.into();
        self
    }

    /// Adds a path that only another job holds to the list of missing files.
    pub fn note_in_other_job(&mut self, path: &Path, reason: &str) {
        self.summary.in_other_jobs.add(path, reason);
    }

    /// Returns the next bytes of the output, or `None` when it is complete.
    pub async fn next(&mut self) -> Result<Option<Bytes>, RepoError> {
        let bytes = if self.archive.is_some() { self.next_slice().await? } else { read(&mut self.file).await? };
        self.summary.bytes += bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
        Ok(bytes)
    }

    /// Returns the output as a stream, such as an HTTP body. The stream ends after an error.
    ///
    /// Its reader cannot get the summary, so an archive that lacks files ends with a text file that lists them.
    pub fn into_stream(mut self) -> impl Stream<Item = Result<Bytes, RepoError>> + Send + 'static {
        if let Some(archive) = &mut self.archive {
            archive.lists_omissions = true;
        }
        stream::try_unfold(Box::new(self), |mut export| async move {
            let bytes = export.next().await?;
            Ok(bytes.map(|bytes| (bytes, export)))
        })
    }

    /// Returns the totals so far.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Encodes until a slice of output is buffered, and returns it. After an error, the aborted output is returned
    /// first, and the error with the next call.
    async fn next_slice(&mut self) -> Result<Option<Bytes>, RepoError> {
        while self.outcome.is_none()
            && self.archive.as_ref().is_some_and(|archive| archive.encoder.buffered() < SLICE_BYTES)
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
        let slice = self.archive.as_mut().map(|archive| archive.encoder.take()).unwrap_or_default();
        match &self.outcome {
            Some(outcome) if slice.is_empty() => outcome.clone().map(|()| None),
            _ => Ok(Some(slice.into())),
        }
    }

    /// Encodes one entry or one slice of content. Returns false once the archive is complete.
    async fn advance(&mut self) -> Result<bool, RepoError> {
        let Some(archive) = &mut self.archive else { return Ok(false) };
        if archive.unencoded.is_empty() {
            archive.unencoded = read(&mut self.file).await?.unwrap_or_default();
        }
        if !archive.unencoded.is_empty() {
            let slice = archive.unencoded.split_to(archive.unencoded.len().min(SLICE_BYTES));
            return archive.encoder.write(&slice).map(|()| true).map_err(encoding_failed);
        }
        let (path, entry) = match archive.top.take() {
            Some(top) => top,
            None => match archive.walk.next().await? {
                Some(Event::Enter(path, entry) | Event::Other(path, entry)) => (path, entry),
                Some(Event::Leave(_)) => return Ok(true),
                Some(Event::Withheld(path)) => {
                    self.summary.withheld.add(&path, "it has files of other accounts, which an admin can restore");
                    return Ok(true);
                }
                Some(Event::Damaged(path, error)) => return Err(unreadable(&path, error)),
                None => {
                    let Some((path, entry)) = archive.following.pop_front() else {
                        return archive.finish(&self.summary).map(|()| false).map_err(encoding_failed);
                    };
                    archive.walk = walk_below(&self.view, &self.cache, &path, &entry);
                    (path, entry)
                }
            },
        };
        let added = match entry.understood() {
            Ok(()) => archive.encoder.add(&relative_name(&path, &archive.base, archive.system), &entry),
            Err(_) => Ok(Added::Unsupported),
        };
        match (added.map_err(encoding_failed)?, entry.what) {
            (Added::Unsupported, What::Socket) => self.summary.sockets += 1,
            (Added::Unsupported, _) => self.summary.skipped.add(&path, "the archive format cannot hold it"),
            (Added::NeedsContent, What::File { content, .. }) => {
                self.summary.entries += 1;
                self.file = Some((path, FileReader::new(self.view.clone(), self.cache.clone(), content)));
            }
            _ => self.summary.entries += 1,
        }
        Ok(true)
    }
}

/// Walks the contents of an entry, which has some only if it is a directory.
fn walk_below(view: &Arc<View>, cache: &ChunkCache, path: &Path, entry: &Entry) -> PrefetchingWalk {
    let content = if let What::Directory { content } = &entry.what { content.clone() } else { Vec::new() };
    PrefetchingWalk::new(view.clone(), cache.clone(), Walk::new(path.into(), content))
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
async fn read(file: &mut Option<(PathBuf, FileReader)>) -> Result<Option<Bytes>, RepoError> {
    let Some((path, reader)) = file else { return Ok(None) };
    let bytes = reader.next().await.map_err(|error| unreadable(path, error))?;
    if bytes.is_none() {
        *file = None;
    }
    Ok(bytes)
}

fn unreadable(path: &Path, error: RepoError) -> RepoError {
    RepoError::new(error.kind, format!("cannot read {}", safe_path(path))).because(error)
}

fn encoding_failed(error: io::Error) -> RepoError {
    RepoError::internal("cannot write the archive").because(error)
}
