//! Reads a tar stream as the entries of an import. It supports the V7, ustar, GNU and PAX formats.
//!
//! The `tar` crate decodes the headers, but its iterator is not used: that accepts an archive that is cut at a block
//! boundary, hides the map of a sparse file, and splits PAX records at the newlines in binary attributes.
//!
//! Invariant: the entries end only after the end-of-archive marker and the end of the input.

mod attributes;
mod blocks;
mod pax;
mod sparse;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::{self, Read},
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

use protocol::codec::blob::Blob;
use repo::{EntrySource, ImportEntry, ImportKind, ImportMetadata};
use tar::Header;

pub use self::blocks::decompressor;
use self::{attributes::TarOwnerNames, blocks::TarBlockReader, pax::PaxRecords};

/// The key and the value of a PAX record.
pub type PaxRecord = (Vec<u8>, Vec<u8>);

/// A tar archive that is being read.
pub struct TarReader {
    blocks: TarBlockReader,
    /// The records of global PAX headers, which apply to all later entries.
    global_records: PaxRecords,
    /// The PAX records that the export's program has left out, by path.
    omitted_records: BTreeMap<PathBuf, Vec<PaxRecord>>,
    owners: TarOwnerNames,
    /// Entries that are decoded and not yet returned, the next one last.
    queued: Vec<ImportEntry>,
    /// The number of entries that were read.
    entries_read: u64,
    /// For an export, the number of entries that its program has listed.
    entries_listed: Option<u64>,
    /// Finds in a name the reason why an export may have fewer entries than were listed.
    find_loss_reason: fn(&[u8]) -> Option<&'static str>,
    /// The first such reason.
    loss_reason: Option<&'static str>,
    /// Whether the file error for missing entries, which comes last, has been returned.
    has_ended: bool,
}

impl TarReader {
    /// An archive that a user gave. One without entries is an error, because its creation has probably failed.
    pub fn new(input: impl Read + Send + 'static) -> Self {
        Self {
            blocks: TarBlockReader::new(Box::new(input)),
            global_records: PaxRecords::default(),
            omitted_records: BTreeMap::new(),
            owners: TarOwnerNames::default(),
            queued: Vec::new(),
            entries_read: 0,
            entries_listed: None,
            find_loss_reason: |_| None,
            loss_reason: None,
            has_ended: false,
        }
    }

    /// The export of a snapshot, which must have at least `listed` entries. A program may end its export properly and
    /// exit with 0 although it has stopped early, as restic up to 0.18 does at a directory that it cannot load.
    pub fn of_export(input: impl Read + Send + 'static, listed: u64) -> Self {
        Self { entries_listed: Some(listed), ..Self::new(input) }
    }

    /// Lets an export lack entries if one of its names explains that. The loss is then a file error.
    pub fn with_loss_reasons(self, find_excuse: fn(&[u8]) -> Option<&'static str>) -> Self {
        Self { find_loss_reason: find_excuse, ..self }
    }

    /// Reads the entries at these paths, which begin with `/`, as if they also had these records.
    pub fn with_records(self, omitted_records: BTreeMap<PathBuf, Vec<PaxRecord>>) -> Self {
        Self { omitted_records, ..self }
    }

    /// Compares the entries of an export that has ended with its list.
    fn missing_entries(&mut self) -> io::Result<Option<ImportEntry>> {
        let count = self.entries_read;
        let Some(listed) = self.entries_listed.filter(|listed| count < *listed) else { return Ok(None) };
        let Some(excuse) = self.loss_reason else {
            let message = format!("the export ends after {count} of {listed} entries (check the old repository)");
            return Err(io::Error::other(message));
        };
        self.has_ended = true;
        Ok(Some(problem_entry(
            PathBuf::new(),
            format!("{excuse}, and lost {} of the entries below it", listed - count),
        )))
    }

    /// Returns these entries, which have no content, before those of the archive.
    pub fn starting_with(self, mut entries: Vec<ImportEntry>) -> Self {
        entries.reverse();
        Self { queued: entries, ..self }
    }

    /// Reads headers up to that of the next entry, and returns it with the records that extend it.
    fn next_header(&mut self) -> io::Result<Option<(Header, PaxRecords)>> {
        let mut records = self.global_records.clone();
        let mut is_extended = false;
        loop {
            let Some(header) = self.blocks.next_header()? else {
                return match (is_extended, self.entries_listed) {
                    (true, _) => Err(damaged("it ends with an extended header that has no entry")),
                    (false, None) if self.entries_read == 0 => Err(io::Error::other("the archive has no entries")),
                    (false, _) => Ok(None),
                };
            };
            let flag = header.as_old().linkflag[0];
            if !matches!(flag, b'x' | b'X' | b'g' | b'L' | b'K' | b'V') {
                return Ok(Some((header, records)));
            }
            // GNU tar leaves the size of a volume label blank.
            let is_blank = flag == b'V' && header.as_old().size == [0; 12];
            let data = self.blocks.read_extension(if is_blank { 0 } else { header.entry_size()? })?;
            let name = data.split(|byte| *byte == 0).next().unwrap_or_default();
            is_extended |= !matches!(flag, b'g' | b'V');
            match flag {
                b'x' | b'X' => records.parse(&data)?,
                b'g' => {
                    self.global_records.parse_global(&data)?;
                    records.parse_global(&data)?;
                }
                b'L' => records.push(b"path", name)?,
                b'K' => records.push(b"linkpath", name)?,
                // A volume label.
                _ => {}
            }
        }
    }

    /// Decodes an entry, and leaves the input at the start of its content.
    fn decode_kind(&mut self, header: &Header, records: &PaxRecords, name: &[u8]) -> io::Result<ImportKind> {
        let target = || match records.get("linkpath") {
            Some(target) => OsString::from_vec(target.to_vec()),
            None => OsString::from_vec(header.link_name_bytes().unwrap_or_default().into_owned()),
        };
        let size = || records.number("size")?.map_or_else(|| header.entry_size(), Ok);
        Ok(match header.as_old().linkflag[0] {
            // Old formats mark a directory only by its name.
            0 | b'0' if name.ends_with(b"/") && size()? == 0 => ImportKind::Directory,
            0 | b'0' | b'7' | b'S' => sparse::decode_file(&mut self.blocks, header, records, size()?)?,
            b'1' => ImportKind::HardLink(target().into()),
            b'2' if target().is_empty() => ImportKind::Problem("it is a symbolic link without a target".into()),
            b'2' => ImportKind::Symlink(target()),
            b'3' => ImportKind::CharDevice(attributes::decode_device(header, records)?),
            b'4' => ImportKind::BlockDevice(attributes::decode_device(header, records)?),
            b'5' => ImportKind::Directory,
            b'6' => ImportKind::Fifo,
            // A directory of an incremental archive. Its content is a list of names, which is skipped.
            b'D' => {
                self.blocks.start_content(size()?);
                ImportKind::Directory
            }
            b'M' => return Err(io::Error::other("it continues a file from another volume, which is not supported")),
            other => return Err(io::Error::other(format!("its type {:?} is not supported", char::from(other)))),
        })
    }
}

impl EntrySource for TarReader {
    fn next_entry(&mut self) -> io::Result<Option<ImportEntry>> {
        if let Some(entry) = self.queued.pop() {
            return Ok(Some(entry));
        }
        if self.has_ended {
            return Ok(None);
        }
        let Some((header, mut records)) = self.next_header()? else { return self.missing_entries() };
        let name = records.get("GNU.sparse.name").or(records.get("path"));
        let name = name.map_or_else(|| header.path_bytes().into_owned(), <[u8]>::to_vec);
        let path = PathBuf::from(OsString::from_vec(name.clone()));
        for (key, value) in self.omitted_records.get(&Path::new("/").join(&path)).into_iter().flatten() {
            records.push(key, value)?;
        }
        let in_entry = |error: io::Error| io::Error::other(format!("cannot read the entry {path:?}: {error}"));
        let kind = self.decode_kind(&header, &records, &name).map_err(in_entry)?;
        let mut problems = Vec::new();
        let metadata =
            attributes::decode_metadata(&header, &records, &mut self.owners, &mut problems).map_err(in_entry)?;
        self.entries_read += 1;
        self.loss_reason = self.loss_reason.or_else(|| (self.find_loss_reason)(&name));
        self.queued.push(ImportEntry { path: path.clone(), kind, metadata });
        self.queued.extend(problems.into_iter().map(|reason| problem_entry(path.clone(), reason)));
        Ok(self.queued.pop())
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.blocks.read_content(buffer)
    }

    fn must_fit_sources(&self) -> bool {
        self.entries_listed.is_none()
    }

    fn user_name(&self, uid: u32) -> Option<Blob> {
        self.owners.users.get(&uid).cloned()
    }

    fn group_name(&self, gid: u32) -> Option<Blob> {
        self.owners.groups.get(&gid).cloned()
    }
}

/// A file error, as an entry.
pub fn problem_entry(path: PathBuf, reason: String) -> ImportEntry {
    ImportEntry { path, kind: ImportKind::Problem(reason), metadata: ImportMetadata::default() }
}

fn damaged(reason: &str) -> io::Error {
    io::Error::other(format!("the archive is damaged: {reason}"))
}
