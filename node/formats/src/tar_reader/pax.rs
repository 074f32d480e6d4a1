//! The records of PAX extended headers, each of the form `LENGTH KEY=VALUE\n`.

use std::io;

use protocol::time::FileTime;

use super::{blocks::EXTENSION_BYTES_MAX, damaged};

/// The keys of a global header that apply to entries. Others, such as a comment, describe the archive.
const GLOBAL_KEYS: [&[u8]; 5] = [b"uid", b"gid", b"uname", b"gname", b"mtime"];

/// Records in the order of the archive. A later one overrides an earlier one with the same key.
#[derive(Clone, Default)]
pub struct PaxRecords {
    all: Vec<(Vec<u8>, Vec<u8>)>,
    bytes: usize,
}

impl PaxRecords {
    /// Adds the records of an extended header.
    pub fn parse(&mut self, mut data: &[u8]) -> io::Result<()> {
        // Some programs pad the records with NULs.
        while data.first().is_some_and(|byte| *byte != 0) {
            let (key, value, rest) = split_record(data).ok_or_else(|| damaged("a PAX record is malformed"))?;
            self.push(key, value)?;
            data = rest;
        }
        Ok(())
    }

    /// Adds those records of a global header that apply to entries.
    pub fn parse_global(&mut self, data: &[u8]) -> io::Result<()> {
        let mut parsed = Self::default();
        parsed.parse(data)?;
        for (key, value) in parsed.iter().filter(|(key, _)| GLOBAL_KEYS.contains(key)) {
            self.all.retain(|(old, _)| old != key);
            self.push(key, value)?;
        }
        Ok(())
    }

    /// Adds one record.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.bytes += key.len() + value.len() + 1;
        if self.bytes > EXTENSION_BYTES_MAX {
            return Err(damaged("the extended headers of an entry are too long"));
        }
        self.all.push((key.to_vec(), value.to_vec()));
        Ok(())
    }

    /// All keys and values.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.all.iter().map(|(key, value)| (key.as_slice(), value.as_slice()))
    }

    /// The value of a key. An empty value means that the key is not set.
    pub fn get(&self, key: &str) -> Option<&[u8]> {
        let (_, value) = self.all.iter().rfind(|(record_key, _)| record_key == key.as_bytes())?;
        (!value.is_empty()).then_some(value.as_slice())
    }

    /// The value of a key, as a decimal number.
    pub fn number(&self, key: &str) -> io::Result<Option<u64>> {
        self.get(key).map(|value| parse_decimal(value).ok_or_else(|| invalid(key))).transpose()
    }

    /// The value of a key, as seconds with an optional fraction.
    pub fn time(&self, key: &str) -> io::Result<Option<FileTime>> {
        self.get(key).map(|value| parse_time(value).ok_or_else(|| invalid(key))).transpose()
    }
}

/// Parses a decimal number.
pub fn parse_decimal(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// Returns the key and value of the first record, and the bytes after it.
fn split_record(data: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let space = data.iter().position(|byte| *byte == b' ')?;
    let (record, rest) = data.split_at_checked(usize::try_from(parse_decimal(&data[..space])?).ok()?)?;
    let pair = record.get(space + 1..)?.strip_suffix(b"\n")?;
    let equals = pair.iter().position(|byte| *byte == b'=')?;
    Some((&pair[..equals], &pair[equals + 1..], rest))
}

fn parse_time(text: &[u8]) -> Option<FileTime> {
    let text = str::from_utf8(text).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let secs: i64 = whole.parse().ok()?;
    let nanos: u32 = format!("{fraction:0<9.9}").parse().ok()?;
    // The fraction of a negative time counts backwards, but `nanos` always counts forwards.
    if whole.starts_with('-') && nanos > 0 {
        Some(FileTime { secs: secs.checked_sub(1)?, nanos: 1_000_000_000 - nanos })
    } else {
        Some(FileTime { secs, nanos })
    }
}

fn invalid(key: &str) -> io::Error {
    damaged(&format!("the PAX record {key} is not a valid number"))
}
