//! Input that can be read only once: a stream that becomes the content of one file, or the entries of an import.
//!
//! Invariant: the input is read once and completely, or the backup fails. A truncated stream looks like a complete
//! file, and must not become a snapshot.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

use env::files::SourceFile;
use protocol::{
    codec::blob::Blob,
    format::tree,
    path::{OsString, OsStringExt as _, PathBuf},
};

use crate::{
    backup::{
        import::{EntrySource, ImportOrigin, SharedImport},
        scan::SourceScanner,
    },
    error::RepoError,
};

/// Input that a backup stores instead of walking its sources.
#[derive(Clone)]
pub struct BackupStream {
    /// `None` once reading has begun.
    unread_input: Arc<Mutex<Option<StreamInput>>>,
    import: Option<Arc<SharedImport>>,
}

enum StreamInput {
    /// The content of the file with this name in the root directory.
    File(Blob, Box<dyn SourceFile>),
    Import(Arc<SharedImport>),
}

impl BackupStream {
    /// Stores `source` as the file `/name`, with its attributes and the length actually read. Fails unless `name` is a
    /// single path component.
    pub fn new(name: OsString, source: Box<dyn SourceFile>) -> Result<Self, RepoError> {
        let name = Blob(name.into_vec());
        if tree::check_name(&name.0).is_err() {
            return Err(RepoError::invalid(format!("{name:?} is not a valid file name")));
        }
        Ok(Self { unread_input: Arc::new(Mutex::new(Some(StreamInput::File(name, source)))), import: None })
    }

    /// The entries of a snapshot that is imported.
    ///
    /// The backup's sources are the absolute paths that the original was made from. Entries that are relative to them
    /// are moved there. If the backup has no sources, the topmost entries become the snapshot's sources.
    pub fn import(origin: ImportOrigin, entries: Box<dyn EntrySource>) -> Self {
        let import = SharedImport::new(origin, entries);
        Self { unread_input: Arc::new(Mutex::new(Some(StreamInput::Import(import.clone())))), import: Some(import) }
    }

    /// The origin of the snapshot, if this is an import.
    pub fn import_origin(&self) -> Option<&ImportOrigin> {
        self.import.as_ref().map(|import| &import.origin)
    }

    pub(in crate::backup) fn as_import(&self) -> Option<&Arc<SharedImport>> {
        self.import.as_ref()
    }

    /// Hands the input to a new scanner. This succeeds once.
    pub(in crate::backup) fn hand_to_scanner(
        &self,
        scanner: &mut SourceScanner,
        sources: Vec<PathBuf>,
    ) -> Result<(), RepoError> {
        let input = self.unread_input.lock().unwrap_or_else(PoisonError::into_inner).take();
        match input {
            Some(StreamInput::File(name, source)) => scanner.start_with_stream(name, source),
            Some(StreamInput::Import(import)) => {
                scanner.start_with_import(import, sources);
                Ok(())
            }
            None => Err(RepoError::invalid("the stream was already partly read and cannot be read a second time")),
        }
    }
}

impl fmt::Debug for BackupStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").field("import", &self.import_origin()).finish_non_exhaustive()
    }
}
