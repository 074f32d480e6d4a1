//! Queries about open files, directories and their volumes.

use std::{
    fs::File,
    io,
    mem::offset_of,
    ops::Range,
    os::windows::io::AsRawHandle as _,
    ptr::{null, null_mut},
};

pub use windows_sys::Win32::Storage::FileSystem::{
    FILE_ATTRIBUTE_ARCHIVE as ARCHIVE, FILE_ATTRIBUTE_DIRECTORY as DIRECTORY, FILE_ATTRIBUTE_OFFLINE as OFFLINE,
    FILE_ATTRIBUTE_PINNED as PINNED, FILE_ATTRIBUTE_READONLY as READ_ONLY,
    FILE_ATTRIBUTE_RECALL_ON_DATA_ACCESS as RECALL_ON_DATA_ACCESS, FILE_ATTRIBUTE_REPARSE_POINT as REPARSE_POINT,
    FILE_ATTRIBUTE_SPARSE_FILE as SPARSE, FILE_ATTRIBUTE_UNPINNED as UNPINNED,
};
use windows_sys::{
    Wdk::Storage::FileSystem as nt,
    Win32::{
        Foundation::{ERROR_MORE_DATA, STATUS_BUFFER_OVERFLOW, STATUS_NO_MORE_FILES, STATUS_NO_SUCH_FILE},
        Storage::FileSystem::{FILE_TYPE_DISK, GetFileType, MAXIMUM_REPARSE_DATA_BUFFER_SIZE},
        System::{
            IO::IO_STATUS_BLOCK,
            Ioctl::{
                FSCTL_GET_REPARSE_POINT, FSCTL_QUERY_ALLOCATED_RANGES, FSCTL_READ_FILE_USN_DATA, USN_RECORD_V2,
                USN_RECORD_V3,
            },
        },
    },
};

use super::file::{check, control, has_code, is_unsupported};

/// The times and attributes of a file. Times count 100 ns since 1601, and are 0 if the file system lacks them.
#[derive(Debug, Clone, Copy)]
pub struct Basic {
    /// The creation time.
    pub created: i64,
    /// The last change of content.
    pub written: i64,
    /// The last change of content or metadata.
    pub changed: i64,
    /// The `FILE_ATTRIBUTE_*` bits.
    pub attributes: u32,
    /// The reparse tag, or 0.
    pub tag: u32,
}

impl Basic {
    /// Whether all these attributes are set.
    pub fn has(&self, attributes: u32) -> bool {
        self.attributes & attributes == attributes
    }
}

/// The size and link count of a file.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// The length in bytes.
    pub len: u64,
    /// The bytes that it occupies.
    pub allocated: u64,
    /// The number of hard links.
    pub links: u32,
}

/// Returns a class of information as words, which ensures its alignment. Two 32-bit fields share a word.
fn query<const WORDS: usize>(file: &File, class: nt::FILE_INFORMATION_CLASS) -> io::Result<[u64; WORDS]> {
    let mut words = [0_u64; WORDS];
    let mut status = IO_STATUS_BLOCK::default();
    let len = size_of_val(&words) as u32;
    // SAFETY: the kernel writes at most `len` bytes.
    check(unsafe {
        nt::NtQueryInformationFile(file.as_raw_handle(), &mut status, words.as_mut_ptr().cast(), len, class)
    })?;
    Ok(words)
}

/// As `query`, for the file's volume. A trailing name may be cut off.
fn query_volume(file: &File, class: nt::FS_INFORMATION_CLASS) -> io::Result<[u64; 16]> {
    let mut words = [0_u64; 16];
    let mut status = IO_STATUS_BLOCK::default();
    let len = size_of_val(&words) as u32;
    // SAFETY: the kernel writes at most `len` bytes.
    let result = unsafe {
        nt::NtQueryVolumeInformationFile(file.as_raw_handle(), &mut status, words.as_mut_ptr().cast(), len, class)
    };
    if result != STATUS_BUFFER_OVERFLOW {
        check(result)?;
    }
    Ok(words)
}

fn halves(word: u64) -> (u32, u32) {
    (word as u32, (word >> 32) as u32)
}

/// Returns the times and attributes.
pub fn basic(file: &File) -> io::Result<Basic> {
    let [created, _accessed, written, changed, attributes] = query(file, nt::FileBasicInformation)?;
    let [created, written, changed] = [created, written, changed].map(u64::cast_signed);
    let (attributes, tag) = match halves(attributes).0 {
        attributes if attributes & REPARSE_POINT == 0 => (attributes, 0),
        _ => halves(query::<1>(file, nt::FileAttributeTagInformation)?[0]),
    };
    Ok(Basic { created, written, changed, attributes, tag })
}

/// Returns the size and link count.
pub fn size(file: &File) -> io::Result<Size> {
    let [allocated, len, links] = query(file, nt::FileStandardInformation)?;
    Ok(Size { len, allocated, links: halves(links).0 })
}

/// Returns the file's number on its volume, or 0 if the file system has none.
pub fn id(file: &File) -> io::Result<u64> {
    match query(file, nt::FileInternalInformation) {
        Err(error) if is_unsupported(&error) => Ok(0),
        found => found.map(|[id]| id),
    }
}

/// Returns the update sequence number of the file's last record in the change journal.
///
/// It is 0 if the volume has no journal, or the file has not changed since the journal was created.
pub fn usn(file: &File) -> u64 {
    // The lowest and the highest version of the record. ReFS needs version 3 for its longer file ids.
    const VERSIONS: [u16; 2] = [2, 3];
    // The record ends with a name of up to 255 characters.
    let mut words = [0_u64; 128];
    let Ok(len) = control(file, FSCTL_READ_FILE_USN_DATA, &VERSIONS, &mut words) else { return 0 };
    let (_record_len, version) = halves(words[0]);
    let offset = match version as u16 {
        2 => offset_of!(USN_RECORD_V2, Usn),
        3 => offset_of!(USN_RECORD_V3, Usn),
        _ => return 0,
    };
    if len >= offset + size_of::<u64>() { words[offset / size_of::<u64>()] } else { 0 }
}

/// Whether the file is on a network share.
pub fn is_remote(file: &File) -> bool {
    const FILE_REMOTE_DEVICE: u32 = 0x10;
    query_volume(file, nt::FileFsDeviceInformation).is_ok_and(|[device, ..]| halves(device).1 & FILE_REMOTE_DEVICE != 0)
}

/// Returns the serial number of the file's volume, or 0 if it has none.
pub fn volume_serial(file: &File) -> u32 {
    query_volume(file, nt::FileFsVolumeInformation).map_or(0, |[_created, serial, ..]| halves(serial).0)
}

/// Returns the bytes that are available to this user on the file's volume, and its capacity.
pub fn space(file: &File) -> io::Result<(u64, u64)> {
    let [total, free, unit, ..] = query_volume(file, nt::FileFsSizeInformation)?;
    let (sectors, sector_bytes) = halves(unit);
    let unit_bytes = u64::from(sectors) * u64::from(sector_bytes);
    Ok((free.saturating_mul(unit_bytes), total.saturating_mul(unit_bytes)))
}

/// Whether the handle is neither a pipe nor a console.
pub fn is_on_disk(file: &File) -> bool {
    // SAFETY: the handle is open.
    unsafe { GetFileType(file.as_raw_handle()) == FILE_TYPE_DISK }
}

/// Returns the `REPARSE_DATA_BUFFER` of a reparse point.
pub fn reparse_data(file: &File) -> io::Result<Vec<u8>> {
    let mut data = vec![0; MAXIMUM_REPARSE_DATA_BUFFER_SIZE as usize];
    let len = control::<u8, _>(file, FSCTL_GET_REPARSE_POINT, &[], &mut data)?;
    data.truncate(len);
    Ok(data)
}

/// Returns the first range of a sparse file that overlaps `within` and is not a hole.
pub fn first_allocated(file: &File, within: Range<u64>) -> io::Result<Option<Range<u64>>> {
    let asked = [within.start, within.end.saturating_sub(within.start)];
    let mut found = [0_u64; 2];
    match control(file, FSCTL_QUERY_ALLOCATED_RANGES, &asked, &mut found) {
        Ok(0) => Ok(None),
        Err(error) if !has_code(&error, ERROR_MORE_DATA) => Err(error),
        _ => Ok(Some(found[0]..found[0].saturating_add(found[1]))),
    }
}

/// Whether a file has a stream whose name, such as `::$DATA`, is not among a few expected ones.
pub fn has_streams_besides(file: &File, expected: &[&str]) -> bool {
    let is_unexpected = |name: Vec<u16>| !name.is_empty() && !expected.contains(&&*String::from_utf16_lossy(&name));
    match query::<64>(file, nt::FileStreamInformation) {
        Ok(words) => chained(&words, |record| name_in(record, 4, 24)).into_iter().flatten().any(is_unexpected),
        Err(error) => has_code(&error, ERROR_MORE_DATA),
    }
}

/// An entry of a directory's listing.
#[derive(Debug)]
pub struct Listed {
    /// Its name.
    pub name: Vec<u16>,
    /// Whether it is a directory, or a link to one.
    pub is_directory: bool,
}

/// Returns the next names of a directory's listing, which includes `.` and `..`, or `None` at its end.
pub fn next_names(directory: &File) -> io::Result<Option<Vec<Listed>>> {
    // Some file servers refuse buffers of 64 KiB and more.
    let mut words = vec![0_u64; 4096];
    let mut status = IO_STATUS_BLOCK::default();
    let len = size_of_val(&words[..]) as u32;
    // SAFETY: the kernel writes at most `len` bytes.
    let result = unsafe {
        nt::NtQueryDirectoryFile(
            directory.as_raw_handle(),
            null_mut(),
            None,
            null(),
            &mut status,
            words.as_mut_ptr().cast(),
            len,
            nt::FileDirectoryInformation,
            false,
            null(),
            false,
        )
    };
    // The second status comes from an empty root directory, which lacks even `.`.
    if result == STATUS_NO_MORE_FILES || result == STATUS_NO_SUCH_FILE {
        return Ok(None);
    }
    check(result)?;
    words.truncate(status.Information.div_ceil(8));
    let listed = |record: &[u8]| {
        let attributes = number_in(record, offset_of!(nt::FILE_DIRECTORY_INFORMATION, FileAttributes))?;
        Some(Listed { name: name_in(record, 60, 64)?, is_directory: attributes & DIRECTORY != 0 })
    };
    chained(&words, listed).map(Some).ok_or_else(|| io::Error::other("its listing is malformed"))
}

/// Reads records that begin with the distance to the next.
fn chained<T>(words: &[u64], read: impl Fn(&[u8]) -> Option<T>) -> Option<Vec<T>> {
    let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
    let mut record = &bytes[..];
    let mut records = Vec::new();
    loop {
        records.push(read(record)?);
        match number_in(record, 0)? {
            0 => return Some(records),
            next => record = record.get(next as usize..)?,
        }
    }
}

fn number_in(record: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*record.get(at..)?.first_chunk()?))
}

/// The name in a record that has the name and its length at the given offsets.
fn name_in(record: &[u8], len_at: usize, name_at: usize) -> Option<Vec<u16>> {
    let name = record.get(name_at..)?.get(..number_in(record, len_at)? as usize)?;
    Some(name.as_chunks().0.iter().copied().map(u16::from_le_bytes).collect())
}
