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
    ffi::OsString,
    io::{self, Read},
    os::unix::ffi::OsStringExt as _,
    path::PathBuf,
};

use protocol::codec::blob::Blob;
use repo::{EntrySource, ImportEntry, ImportKind, ImportMetadata};
use tar::Header;

pub use self::blocks::decompressor;
use self::{attributes::Owners, blocks::Blocks, pax::Records};

/// A tar archive that is being read.
pub struct Archive {
    blocks: Blocks,
    /// The records of global PAX headers, which apply to all later entries.
    global: Records,
    owners: Owners,
    /// Entries that are decoded and not yet returned, the next one last.
    queued: Vec<ImportEntry>,
    /// The number of entries that were read.
    count: u64,
    /// For an export, the number of entries that its program has listed.
    listed: Option<u64>,
    /// Finds in a name the reason why an export may have fewer entries than were listed.
    find_excuse: fn(&[u8]) -> Option<&'static str>,
    /// The first such reason.
    excuse: Option<&'static str>,
    /// Whether the file error for missing entries, which comes last, has been returned.
    has_ended: bool,
}

impl Archive {
    /// An archive that a user gave. One without entries is an error, because its creation has probably failed.
    pub fn new(input: impl Read + Send + 'static) -> Self {
        Self {
            blocks: Blocks::new(Box::new(input)),
            global: Records::default(),
            owners: Owners::default(),
            queued: Vec::new(),
            count: 0,
            listed: None,
            find_excuse: |_| None,
            excuse: None,
            has_ended: false,
        }
    }

    /// The export of a snapshot, which must have at least `listed` entries. A program may end its export properly and
    /// exit with 0 although it has stopped early, as restic up to 0.18 does at a directory that it cannot load.
    pub fn export(input: impl Read + Send + 'static, listed: u64) -> Self {
        Self { listed: Some(listed), ..Self::new(input) }
    }

    /// Lets an export lack entries if one of its names explains that. The loss is then a file error.
    pub fn excusing(self, find_excuse: fn(&[u8]) -> Option<&'static str>) -> Self {
        Self { find_excuse, ..self }
    }

    /// Compares the entries of an export that has ended with its list.
    fn missing_entries(&mut self) -> io::Result<Option<ImportEntry>> {
        let count = self.count;
        let Some(listed) = self.listed.filter(|listed| count < *listed) else { return Ok(None) };
        let Some(excuse) = self.excuse else {
            let message = format!("the export ends after {count} of {listed} entries (check the old repository)");
            return Err(io::Error::other(message));
        };
        self.has_ended = true;
        Ok(Some(problem(PathBuf::new(), format!("{excuse}, and lost {} of the entries below it", listed - count))))
    }

    /// Returns these entries, which have no content, before those of the archive.
    pub fn starting_with(self, mut entries: Vec<ImportEntry>) -> Self {
        entries.reverse();
        Self { queued: entries, ..self }
    }

    /// Reads headers up to that of the next entry, and returns it with the records that extend it.
    fn next_header(&mut self) -> io::Result<Option<(Header, Records)>> {
        let mut records = self.global.clone();
        let mut is_extended = false;
        loop {
            let Some(header) = self.blocks.header()? else {
                return match (is_extended, self.listed) {
                    (true, _) => Err(damaged("it ends with an extended header that has no entry")),
                    (false, None) if self.count == 0 => Err(io::Error::other("the archive has no entries")),
                    (false, _) => Ok(None),
                };
            };
            let flag = header.as_old().linkflag[0];
            if !matches!(flag, b'x' | b'X' | b'g' | b'L' | b'K' | b'V') {
                return Ok(Some((header, records)));
            }
            // GNU tar leaves the size of a volume label blank.
            let is_blank = flag == b'V' && header.as_old().size == [0; 12];
            let data = self.blocks.extension(if is_blank { 0 } else { header.entry_size()? })?;
            let name = data.split(|byte| *byte == 0).next().unwrap_or_default();
            is_extended |= !matches!(flag, b'g' | b'V');
            match flag {
                b'x' | b'X' => records.parse(&data)?,
                b'g' => {
                    self.global.parse_global(&data)?;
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
    fn kind(&mut self, header: &Header, records: &Records, name: &[u8]) -> io::Result<ImportKind> {
        let target = || match records.get("linkpath") {
            Some(target) => OsString::from_vec(target.to_vec()),
            None => OsString::from_vec(header.link_name_bytes().unwrap_or_default().into_owned()),
        };
        let size = || records.number("size")?.map_or_else(|| header.entry_size(), Ok);
        Ok(match header.as_old().linkflag[0] {
            // Old formats mark a directory only by its name.
            0 | b'0' if name.ends_with(b"/") && size()? == 0 => ImportKind::Directory,
            0 | b'0' | b'7' | b'S' => sparse::file(&mut self.blocks, header, records, size()?)?,
            b'1' => ImportKind::HardLink(target().into()),
            b'2' if target().is_empty() => ImportKind::Problem("it is a symbolic link without a target".into()),
            b'2' => ImportKind::Symlink(target()),
            b'3' => ImportKind::CharDevice(attributes::device(header, records)?),
            b'4' => ImportKind::BlockDevice(attributes::device(header, records)?),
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

impl EntrySource for Archive {
    fn next_entry(&mut self) -> io::Result<Option<ImportEntry>> {
        if let Some(entry) = self.queued.pop() {
            return Ok(Some(entry));
        }
        if self.has_ended {
            return Ok(None);
        }
        let Some((header, records)) = self.next_header()? else { return self.missing_entries() };
        let name = records.get("GNU.sparse.name").or(records.get("path"));
        let name = name.map_or_else(|| header.path_bytes().into_owned(), <[u8]>::to_vec);
        let path = PathBuf::from(OsString::from_vec(name.clone()));
        let in_entry = |error: io::Error| io::Error::other(format!("cannot read the entry {path:?}: {error}"));
        let kind = self.kind(&header, &records, &name).map_err(in_entry)?;
        let mut problems = Vec::new();
        let metadata = attributes::metadata(&header, &records, &mut self.owners, &mut problems).map_err(in_entry)?;
        self.count += 1;
        self.excuse = self.excuse.or_else(|| (self.find_excuse)(&name));
        self.queued.push(ImportEntry { path: path.clone(), kind, metadata });
        self.queued.extend(problems.into_iter().map(|reason| problem(path.clone(), reason)));
        Ok(self.queued.pop())
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.blocks.content(buffer)
    }

    fn must_fit_sources(&self) -> bool {
        self.listed.is_none()
    }

    fn user_name(&self, uid: u32) -> Option<Blob> {
        self.owners.users.get(&uid).cloned()
    }

    fn group_name(&self, gid: u32) -> Option<Blob> {
        self.owners.groups.get(&gid).cloned()
    }
}

/// A file error, as an entry.
pub fn problem(path: PathBuf, reason: String) -> ImportEntry {
    ImportEntry { path, kind: ImportKind::Problem(reason), metadata: ImportMetadata::default() }
}

fn damaged(reason: &str) -> io::Error {
    io::Error::other(format!("the archive is damaged: {reason}"))
}
