//! The log file of the Windows service, which is rotated by size.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Read, Write as _},
    path::Path,
};

/// A longer line is written in pieces, so that a hook's output cannot exhaust memory.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// Appends the lines of `source` to a file until `source` ends. At `bytes_max`, the file replaces `NAME.1.log`.
pub fn record(source: impl Read, path: &Path, bytes_max: u64) {
    let mut source = BufReader::new(source);
    let mut line = Vec::new();
    while let Ok(1..) = source.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
        // A full disk must not block or stop the agent.
        let _ = append(path, &line, bytes_max);
        line.clear();
    }
}

fn append(path: &Path, line: &[u8], bytes_max: u64) -> io::Result<()> {
    if path.metadata().is_ok_and(|file| file.len() >= bytes_max) {
        // A viewer that has the file open can prevent this. The next line tries again.
        let _ = fs::rename(path, path.with_extension("1.log"));
    }
    File::options().append(true).create(true).open(path)?.write_all(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_keeps_the_newest_lines_in_two_files() {
        let dir = tempfile::tempdir().unwrap();
        for lines in ["one\ntwo\nthree\n", "four\nfive"] {
            record(lines.as_bytes(), &dir.path().join("agent.log"), 7);
        }
        let texts = ["agent.1.log", "agent.log"].map(|name| fs::read_to_string(dir.path().join(name)).unwrap());
        assert_eq!(texts, ["three\nfour\n", "five"]);
    }
}
