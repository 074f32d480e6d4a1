//! The streaming zip encoder. Hard links become separate files, and owners and extended attributes are left out.

use std::{
    io::{self, Write},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use jiff::{Timestamp, tz::TimeZone};
use protocol::{
    format::tree::{Entry, EntryContent},
    path::{OsStrExt as _, Path},
    time::FileTime,
};
use zip::{
    CompressionMethod, DateTime, ZipWriter,
    write::{SimpleFileOptions, StreamWriter},
};

use super::{AddOutcome, ArchiveEncoder};

/// Higher levels cost much more time than they save space.
const DEFLATE_LEVEL: i64 = 2;
/// Longer files get ZIP64 headers. It is below 4 GiB, because deflate expands data that it cannot compress.
const ZIP32_FILE_BYTES_MAX: u64 = 3 << 30;
/// A header with its name and extra fields must fit in 64 KiB.
const NAME_BYTES_MAX: usize = 63 << 10;
/// The MS-DOS attribute of directories.
const DOS_DIRECTORY: u32 = 0x10;
/// The file types in a Unix mode.
const UNIX_FILE: u32 = 0o100000;
const UNIX_DIRECTORY: u32 = 0o040000;
const UNIX_SYMLINK: u32 = 0o120000;

pub(super) struct ZipEncoder {
    /// `None` once the archive has ended.
    writer: Option<ZipWriter<StreamWriter<SharedZipBuffer>>>,
    output: SharedZipBuffer,
    /// Zip times are local times.
    zone: TimeZone,
}

/// The output, shared with the writer that owns its destination.
#[derive(Clone, Default)]
struct SharedZipBuffer(Arc<Mutex<Vec<u8>>>);

impl SharedZipBuffer {
    fn lock(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Write for SharedZipBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl ZipEncoder {
    pub fn new() -> Self {
        let output = SharedZipBuffer::default();
        Self { writer: Some(ZipWriter::new_stream(output.clone())), output, zone: TimeZone::system() }
    }

    fn writer(&mut self) -> io::Result<&mut ZipWriter<StreamWriter<SharedZipBuffer>>> {
        self.writer.as_mut().ok_or_else(|| io::Error::other("the archive has ended"))
    }

    /// Returns the time in MS-DOS format, which covers the years 1980 to 2107.
    fn dos_time(&self, time: FileTime) -> Option<DateTime> {
        let local = self.zone.to_datetime(Timestamp::from_second(time.secs).ok()?);
        let [month, day, hour, minute, second] =
            [local.month(), local.day(), local.hour(), local.minute(), local.second()].map(i8::cast_unsigned);
        DateTime::from_date_and_time(local.year().try_into().ok()?, month, day, hour, minute, second).ok()
    }
}

impl ArchiveEncoder for ZipEncoder {
    fn start_entry(&mut self, path: &Path, entry: &Entry) -> io::Result<AddOutcome> {
        let mut name = path.as_os_str().as_bytes().to_vec();
        let (kind, len) = match &entry.what {
            EntryContent::File { len, .. } => (UNIX_FILE, *len),
            EntryContent::Symlink { .. } => (UNIX_SYMLINK, 0),
            EntryContent::Directory { .. } => {
                name.push(b'/');
                // The writer streams directories only under UTF-8 names. For the others, the slash and the MS-DOS
                // attribute say what they are, which is enough for readers.
                (if path.to_str().is_some() { UNIX_DIRECTORY } else { 0 }, 0)
            }
            _ => return Ok(AddOutcome::Unsupported),
        };
        if name.len() > NAME_BYTES_MAX {
            return Ok(AddOutcome::Unsupported);
        }
        let mtime = entry.attributes.mtime;
        // Without the owner, a setuid bit would apply to whoever extracts the archive.
        let mode = kind | (entry.attributes.mode & 0o777);
        let mut options = SimpleFileOptions::DEFAULT
            .compression_method(if len > 0 { CompressionMethod::Deflated } else { CompressionMethod::Stored })
            .compression_level((len > 0).then_some(DEFLATE_LEVEL))
            .last_modified_time(self.dos_time(mtime).unwrap_or(DateTime::DEFAULT))
            .external_attributes((mode << 16) | if name.ends_with(b"/") { DOS_DIRECTORY } else { 0 })
            .large_file(len > ZIP32_FILE_BYTES_MAX)
            .into_full_options();
        if let Ok(seconds) = u32::try_from(mtime.secs) {
            options = options.with_extended_timestamp(Some(seconds), None, None)?;
        }
        let writer = self.writer()?;
        if kind == UNIX_DIRECTORY {
            writer.add_directory(String::from_utf8_lossy(&name), options)?;
            return Ok(AddOutcome::Complete);
        }
        writer.start_file_with_options(options.name(&name))?;
        if let EntryContent::Symlink { target } = &entry.what {
            writer.write_all(&target.0)?;
        }
        Ok(if len > 0 { AddOutcome::NeedsContent } else { AddOutcome::Complete })
    }

    fn write_content(&mut self, content: &[u8]) -> io::Result<()> {
        self.writer()?.write_all(content)
    }

    fn finish(&mut self) -> io::Result<()> {
        if let Some(writer) = self.writer.take() {
            writer.finish()?;
        }
        Ok(())
    }

    /// A dropped writer completes its archive, so whatever it adds is discarded. Without its table of contents, the
    /// output is not a zip file.
    fn abort(&mut self) {
        let len = self.buffered_len();
        self.writer = None;
        self.output.lock().truncate(len);
    }

    fn buffered_len(&self) -> usize {
        self.output.lock().len()
    }

    fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut *self.output.lock())
    }
}
