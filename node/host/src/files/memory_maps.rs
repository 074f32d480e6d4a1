//! Detection of files that a process has mapped for writing.

use std::{
    collections::BTreeSet,
    fs::{OpenOptions, read_dir},
    io::{self, BufRead, BufReader, Read as _},
    os::unix::ffi::OsStrExt as _,
};

/// Bytes kept of each line: enough for the fields before the path, which may have any length.
const FIELDS_BYTES_MAX: u64 = 160;
/// Bytes of lists that are read: that of a busy machine with thousands of processes.
const MAPS_BYTES_MAX: u64 = 512 << 20;

/// The inodes of all files with a shared writable mapping, skipping processes that exit or are inaccessible. Returns
/// `None` if the lists reach `MAPS_BYTES_MAX`.
pub fn writably_mapped_inodes() -> Option<BTreeSet<u64>> {
    let mut inodes = BTreeSet::new();
    let mut bytes_left = MAPS_BYTES_MAX;
    // Where there is no /proc, nothing is known of maps.
    for process in read_dir("/proc").into_iter().flatten().flatten() {
        if process.file_name().as_bytes().iter().all(u8::is_ascii_digit)
            && let Ok(file) = OpenOptions::new().read(true).open(process.path().join("maps"))
        {
            let mut maps = BufReader::new(file.take(bytes_left));
            // Use the part that could be read.
            let _ = collect_mapped_inodes(&mut maps, &mut inodes);
            bytes_left = maps.into_inner().limit();
        }
    }
    (bytes_left > 0).then_some(inodes)
}

/// Adds the inodes of the shared writable mappings in one process's `maps` file.
fn collect_mapped_inodes(maps: &mut impl BufRead, inodes: &mut BTreeSet<u64>) -> io::Result<()> {
    let mut line = Vec::new();
    while maps.by_ref().take(FIELDS_BYTES_MAX).read_until(b'\n', &mut line)? > 0 {
        inodes.extend(writably_mapped_inode(&line));
        if line.last() != Some(&b'\n') {
            maps.skip_until(b'\n')?;
        }
        line.clear();
    }
    Ok(())
}

/// The inode in a line of `maps`, if the mapping is shared and writable, as in `7f07c000-7f07d000 rw-s 00001000 fe:00
/// 1234 /var/lib/file`.
fn writably_mapped_inode(line: &[u8]) -> Option<u64> {
    let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
    let [_, b'w', _, b's'] = fields.nth(1)? else { return None };
    let inode = std::str::from_utf8(fields.nth(2)?).ok()?.parse().ok()?;
    // Memory without a file has none.
    (inode > 0).then_some(inode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_writable_mappings_are_detected() {
        for (line, inode) in [
            ("7f07c000-7f07d000 rw-s 00001000 fe:00 1234                    /a file", Some(1234)),
            ("7f07c000-7f07d000 -w-s 00000000 00:1b 9 /b (deleted)", Some(9)),
            ("7f07c000-7f07d000 rw-p 00000000 fe:00 1234 /private", None),
            ("7f07c000-7f07d000 r--s 00000000 fe:00 1234 /read", None),
            ("7f07c000-7f07d000 rw-s 00000000 00:00 0", None),
            ("", None),
        ] {
            assert_eq!(writably_mapped_inode(line.as_bytes()), inode, "{line}");
        }
    }

    #[test]
    fn lists_may_have_paths_of_any_length() {
        let long = "x".repeat(100_000);
        let list = format!(
            "7f07c000-7f07d000 rw-s 00001000 fe:00 1 /{long}\n7f07c000-7f07d000 rw-s 00001000 fe:00 2 /a\n\
             7f07c000-7f07d000 rw-s 00001000 fe:00 3"
        );
        let mut inodes = BTreeSet::new();
        collect_mapped_inodes(&mut list.as_bytes(), &mut inodes).unwrap();
        assert_eq!(inodes, [1, 2, 3].into());
    }
}
