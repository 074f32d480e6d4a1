//! The maps of sparse files, in the GNU format and in the PAX formats 0.0, 0.1 and 1.0.
//!
//! Each lists the offsets and lengths of a file's data. The archive stores only that data.

use std::io;

use repo::ImportKind;
use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

use super::{
    blocks::{BLOCK_BYTES, TarBlockReader},
    damaged,
    pax::{PaxRecords, parse_decimal},
};

/// The most numbers in a map, two for each run of data. They take 64 MiB of memory.
const NUMBERS_MAX: usize = 8 << 20;
/// The most digits of a 64-bit number.
const DIGITS_MAX: usize = 20;

/// Decodes a regular file that takes `stored` bytes in the archive, and leaves the input at the start of its data.
pub fn decode_file(
    blocks: &mut TarBlockReader,
    header: &Header,
    records: &PaxRecords,
    stored: u64,
) -> io::Result<ImportKind> {
    if header.entry_type().is_gnu_sparse() {
        let (len, map) = gnu_map(blocks, header)?;
        blocks.start_content(stored);
        return with_holes(len, &map, stored);
    }
    blocks.start_content(stored);
    if records.get("SCHILY.realsize").is_some() || records.get("SUN.holesdata").is_some() {
        return Err(unsupported());
    }
    if !records.iter().any(|(key, _)| key.starts_with(b"GNU.sparse.")) {
        return Ok(ImportKind::File { len: stored, holes: Vec::new() });
    }
    let len = records.number("GNU.sparse.realsize")?.or(records.number("GNU.sparse.size")?).ok_or_else(malformed)?;
    match (records.number("GNU.sparse.major")?, records.number("GNU.sparse.minor")?) {
        (Some(1), Some(0)) => {
            let (map, map_bytes) = map_in_content(blocks)?;
            with_holes(len, &map, stored - map_bytes)
        }
        (None | Some(0), _) => with_holes(len, &map_in_records(records)?, stored),
        _ => Err(unsupported()),
    }
}

/// Reads the file's length and map from a GNU header and the blocks that extend it.
fn gnu_map(blocks: &mut TarBlockReader, header: &Header) -> io::Result<(u64, Vec<u64>)> {
    let gnu = header.as_gnu().ok_or_else(unsupported)?;
    let mut map = Vec::new();
    let mut add = |runs: &[GnuSparseHeader]| -> io::Result<()> {
        for run in runs.iter().filter(|run| !run.is_empty()) {
            map.extend([run.offset()?, run.length()?]);
        }
        if map.len() > NUMBERS_MAX { Err(too_long()) } else { Ok(()) }
    };
    add(&gnu.sparse)?;
    let mut is_extended = gnu.is_extended();
    while is_extended {
        let mut extension = GnuExtSparseHeader::new();
        blocks.read_exact(extension.as_mut_bytes())?;
        add(extension.sparse())?;
        is_extended = extension.is_extended();
    }
    Ok((gnu.real_size()?, map))
}

/// Format 0.0 has a record for each number, and format 0.1 has one record with all of them.
fn map_in_records(records: &PaxRecords) -> io::Result<Vec<u64>> {
    let is_map = |key: &[u8]| matches!(key, b"GNU.sparse.map" | b"GNU.sparse.offset" | b"GNU.sparse.numbytes");
    let values = records.iter().filter(|(key, value)| is_map(key) && !value.is_empty());
    let numbers = values.flat_map(|(_, value)| value.split(|byte| *byte == b','));
    numbers.map(|number| parse_decimal(number).ok_or_else(malformed)).collect()
}

/// Format 1.0 starts the content with the number of runs and then the map, one number on each line, padded to whole
/// blocks. Returns the map and the bytes that it took.
fn map_in_content(blocks: &mut TarBlockReader) -> io::Result<(Vec<u64>, u64)> {
    let mut numbers = Vec::new();
    let mut line = Vec::new();
    let mut bytes = 0;
    loop {
        let mut block = [0; BLOCK_BYTES];
        if blocks.read_content(&mut block)? < BLOCK_BYTES {
            return Err(malformed());
        }
        bytes += BLOCK_BYTES as u64;
        for byte in block {
            if byte != b'\n' && line.len() < DIGITS_MAX {
                line.push(byte);
                continue;
            }
            // The line is longer than any 64-bit number.
            if byte != b'\n' {
                return Err(malformed());
            }
            numbers.push(parse_decimal(&line).ok_or_else(malformed)?);
            line.clear();
            let run_count = numbers[0];
            if run_count > (NUMBERS_MAX / 2) as u64 {
                return Err(too_long());
            }
            if numbers.len() as u64 == 1 + 2 * run_count {
                return Ok((numbers.split_off(1), bytes));
            }
        }
    }
}

/// Turns a map into holes. The runs must be in order, lie within the file, and add up to the stored bytes.
fn with_holes(len: u64, map: &[u64], stored: u64) -> io::Result<ImportKind> {
    let (runs, odd) = map.as_chunks::<2>();
    let mut holes = Vec::new();
    let mut end = 0;
    let mut data = 0;
    for &[offset, length] in runs {
        let run_end = offset.checked_add(length).filter(|run_end| offset >= end && *run_end <= len);
        holes.push(end..offset);
        end = run_end.ok_or_else(malformed)?;
        data += length;
    }
    holes.push(end..len);
    holes.retain(|hole| !hole.is_empty());
    if odd.is_empty() && data == stored { Ok(ImportKind::File { len, holes }) } else { Err(malformed()) }
}

fn malformed() -> io::Error {
    damaged("the map of a sparse file is malformed")
}

fn too_long() -> io::Error {
    io::Error::other("it is a sparse file with too many holes; create the archive without --sparse")
}

fn unsupported() -> io::Error {
    io::Error::other("it is a sparse file in an unsupported format; extract the archive and back up its files instead")
}
