//! The framing of a tar stream: headers, content padded to whole blocks, and the end-of-archive marker.

use std::io::{self, BufRead as _, BufReader, Read};

use tar::Header;

use super::damaged;

/// The size of a header, and the unit to which content is padded.
pub const BLOCK_BYTES: usize = 512;
/// The most bytes of extended headers for one entry. Attributes take far less, but a sparse map can be this long.
pub const EXTENSION_BYTES_MAX: usize = 16 << 20;
/// The size of the read buffer, which is that of a pipe.
const BUFFER_BYTES: usize = 64 << 10;
/// The first bytes of compressed files, and the programs that decompress them.
const COMPRESSORS: [(&[u8], &str); 7] = [
    (b"\x1f\x8b", "gzip"),
    (b"\x1f\x9d", "gzip"),
    (b"BZh", "bzip2"),
    (b"\xfd7zXZ\0", "xz"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\x04\x22\x4d\x18", "lz4"),
    (b"LZIP", "lzip"),
];

/// The input of an archive.
pub struct TarBlockReader {
    input: BufReader<Box<dyn Read + Send>>,
    /// The number of bytes read so far.
    position: u64,
    /// The unread bytes of the current entry's content.
    content_left: u64,
}

impl TarBlockReader {
    pub fn new(input: Box<dyn Read + Send>) -> Self {
        Self { input: BufReader::with_capacity(BUFFER_BYTES, input), position: 0, content_left: 0 }
    }

    /// Skips the rest of the current entry and reads the next header. Returns `None` at the end of the archive.
    pub fn next_header(&mut self) -> io::Result<Option<Header>> {
        let mut block = [0; BLOCK_BYTES];
        while self.content_left > 0 {
            self.read_content(&mut block)?;
        }
        let padding = self.position.next_multiple_of(BLOCK_BYTES as u64) - self.position;
        self.read_exact(&mut block[..padding as usize])?;
        let start = self.position;
        let mut header = Header::new_old();
        let len = self.fill(header.as_mut_bytes())?;
        let bytes = &header.as_bytes()[..len];
        if len == BLOCK_BYTES && has_valid_checksum(&header) {
            return Ok(Some(header));
        }
        if len == BLOCK_BYTES && bytes.iter().all(|byte| *byte == 0) {
            return self.read_end_marker().map(|()| None);
        }
        Err(match (start, decompressor(&header)) {
            (0, Some(program)) => io::Error::other(format!(
                "the input is compressed. Name the file instead of piping it, or pipe it through `{program} -dc`"
            )),
            (0, None) if len == 0 => io::Error::other("the input is empty"),
            (0, None) => io::Error::other("the input is not a tar archive"),
            _ if len < BLOCK_BYTES => self.truncated_error(),
            _ => damaged(&format!("the header at byte {start} has a wrong checksum")),
        })
    }

    /// Reads what follows the first block of zeros. Anything but more zeros would be entries that are left out.
    fn read_end_marker(&mut self) -> io::Result<()> {
        let marker = self.position - BLOCK_BYTES as u64;
        loop {
            let len = match self.input.fill_buf() {
                Ok([]) if self.position < marker + 2 * BLOCK_BYTES as u64 => None,
                Ok([]) => return Ok(()),
                Ok(bytes) if bytes.iter().all(|byte| *byte == 0) => Some(bytes.len()),
                Ok(_) => {
                    return Err(io::Error::other(format!(
                        "there is data after the end of the archive at byte {marker}. If the input consists of \
                         several archives, import each by itself"
                    )));
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => Some(0),
                Err(error) => return Err(error),
            };
            let len = len.ok_or_else(|| self.truncated_error())?;
            self.input.consume(len);
            self.position += len as u64;
        }
    }

    /// Reads the content of an extended header.
    pub fn read_extension(&mut self, len: u64) -> io::Result<Vec<u8>> {
        if len > EXTENSION_BYTES_MAX as u64 {
            return Err(damaged(&format!("an extended header has {len} bytes")));
        }
        let mut data = vec![0; len as usize];
        self.read_exact(&mut data)?;
        Ok(data)
    }

    /// Declares that the next `len` bytes are the current entry's content.
    pub fn start_content(&mut self, len: u64) {
        self.content_left = len;
    }

    /// Reads content of the current entry. Returns 0 at its end.
    pub fn read_content(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = usize::try_from(self.content_left).unwrap_or(usize::MAX).min(buffer.len());
        self.read_exact(&mut buffer[..len])?;
        self.content_left -= len as u64;
        Ok(len)
    }

    /// Fills the buffer, or fails.
    pub fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        if self.fill(buffer)? == buffer.len() { Ok(()) } else { Err(self.truncated_error()) }
    }

    /// Fills the buffer as far as the input goes.
    fn fill(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.input.read(&mut buffer[filled..]) {
                Ok(0) => break,
                Ok(len) => filled += len,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.position += filled as u64;
        Ok(filled)
    }

    fn truncated_error(&self) -> io::Error {
        io::Error::other(format!("the archive is truncated: it stops after {} bytes, before its end", self.position))
    }
}

/// The program that decompresses an input that starts with this block, if it is compressed.
pub fn decompressor(first: &Header) -> Option<&'static str> {
    let (_, program) = COMPRESSORS.into_iter().find(|(magic, _)| first.as_bytes().starts_with(magic))?;
    // The name of the first entry may start with the same bytes.
    (!has_valid_checksum(first)).then_some(program)
}

/// Checks the sum of a header's bytes, in which the checksum itself counts as spaces. Some old programs summed them as
/// signed numbers.
fn has_valid_checksum(header: &Header) -> bool {
    let bytes = header.as_bytes();
    let summed = || bytes[..148].iter().chain(b"        ").chain(&bytes[156..]);
    let unsigned: i64 = summed().map(|byte| i64::from(*byte)).sum();
    let signed: i64 = summed().map(|byte| i64::from(byte.cast_signed())).sum();
    header.cksum().is_ok_and(|sum| [unsigned, signed].contains(&i64::from(sum)))
}
