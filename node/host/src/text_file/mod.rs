//! The one reader for small text files: tokens, keys, passphrases, pattern lists and TOML.
//!
//! It accepts files as editors and mail programs save them: UTF-8 with or without a byte order mark, UTF-16, and any of
//! the three line endings. Errors never quote the content, which may be a secret.

#[cfg(test)]
mod tests;

use std::{
    fs::OpenOptions,
    io::{self, Read},
    path::Path,
};

use control::policy::abbreviate;
use protocol::codec::text::TextFormat;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

const BYTE_ORDER_MARK: char = '\u{feff}';
/// Lines that one wrapped word may span: 16 KiB at 64 columns.
const WRAPPED_LINES_MAX: usize = 256;
/// Bytes of a TOML error with its excerpt. Beyond this the line is too long to show.
const EXCERPT_BYTES_MAX: usize = 800;

/// Reads the bytes of a file, and refuses one that is longer than the limit.
pub fn read_bytes(path: &Path, len_max: u64) -> io::Result<Zeroizing<Vec<u8>>> {
    read_bounded(OpenOptions::new().read(true).open(path)?, len_max)
}

/// Reads to the end, and refuses input that is longer than the limit.
pub fn read_bounded(reader: impl Read, len_max: u64) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::new());
    reader.take(len_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 <= len_max { Ok(bytes) } else { Err(invalid(format!("it is longer than {len_max} bytes"))) }
}

/// Reads a file that is either PEM, which is decoded like any text, or binary DER.
pub fn read_pem_or_der(path: &Path, len_max: u64) -> io::Result<Vec<u8>> {
    let bytes = read_bytes(path, len_max)?;
    Ok(decode(&bytes).map_or_else(|_| bytes.to_vec(), |text| text.as_bytes().to_vec()))
}

/// Decodes the bytes of a text file. `str::lines` splits the result correctly.
pub fn decode(bytes: &[u8]) -> io::Result<Zeroizing<String>> {
    let text = match bytes {
        // Without a byte order mark, the zero half of a leading ASCII character shows the byte order.
        [0xff, 0xfe, ..] | [1..0x80, 0, ..] => decode_utf16(bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..0x80, ..] => decode_utf16(bytes, u16::from_be_bytes)?,
        _ => decode_utf8(bytes)?,
    };
    if text.contains('\0') {
        return Err(invalid("it holds no text in UTF-8 or UTF-16: is it the right file?"));
    }
    // Files that were concatenated have a mark at the start of each part.
    let text = Zeroizing::new(text.trim_start_matches(BYTE_ORDER_MARK).replace("\n\u{feff}", "\n"));
    // A lone CR ends a line only where LF does not. Elsewhere it is data, as in a pattern for macOS's `Icon\r` files.
    Ok(if text.trim_end().contains('\n') {
        text
    } else {
        Zeroizing::new(text.replace("\r\n", "\n").replace('\r', "\n"))
    })
}

fn decode_utf8(bytes: &[u8]) -> io::Result<Zeroizing<String>> {
    str::from_utf8(bytes).map(|text| Zeroizing::new(text.to_owned())).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        invalid(format!("it holds no text in UTF-8 or UTF-16 (line {line}): if it is the right file, save it as UTF-8"))
    })
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<Zeroizing<String>> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    match text.map(Zeroizing::new) {
        Ok(text) if rest.is_empty() => Ok(text),
        _ => Err(invalid("it begins like UTF-16 but is not valid UTF-16: save it as UTF-8")),
    }
}

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}

/// Returns the first line that is not blank, without the white space around it.
pub fn first_line(text: &str) -> Option<&str> {
    text.lines().map(str::trim).find(|line| !line.is_empty())
}

/// Finds the tokens, shares or escrow keys of one kind in a text, also where mail has wrapped or quoted them.
///
/// Lines are joined until the word's checksum is right. If it never is, the first piece is returned, so that the parser
/// reports a garbled word.
pub fn find_encoded_words(kind: TextFormat, text: &str) -> Vec<Zeroizing<String>> {
    let lower = Zeroizing::new(text.to_ascii_lowercase());
    let pieces = lower.split(|c: char| !c.is_alphanumeric() && c != '-').filter(|piece| !piece.is_empty());
    let pieces: Vec<&str> = pieces.collect();
    let word_at = |start: usize| {
        let mut word = Zeroizing::new(String::new());
        let mut garbled = None;
        for piece in pieces[start..].iter().take(WRAPPED_LINES_MAX) {
            if !word.is_empty() && piece.starts_with(kind.prefix) {
                break;
            }
            word.push_str(piece);
            // The line may also break at a hyphen of the prefix.
            if kind.prefix.starts_with(word.as_str()) {
                continue;
            }
            if !word.starts_with(kind.prefix) {
                break;
            }
            if kind.decode_versioned(&word).is_ok() {
                return Some(word);
            }
            garbled.get_or_insert_with(|| word.clone());
        }
        garbled
    };
    (0..pieces.len()).filter_map(word_at).collect()
}

/// Returns the first intact word of a kind, or else the text that makes the parser name what is wrong.
pub fn find_encoded_word(kind: TextFormat, text: &str) -> Zeroizing<String> {
    find_encoded_words(kind, text)
        .into_iter()
        .min_by_key(|word| kind.decode_versioned(word).is_err())
        .unwrap_or_default()
}

/// Parses TOML. An error names the line, and is short even if that line is very long.
pub fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    toml::from_str(text).map_err(|error| match error.to_string() {
        with_excerpt if with_excerpt.len() <= EXCERPT_BYTES_MAX => with_excerpt,
        _ => {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            abbreviate(format!("TOML parse error at line {}: {}", before.split('\n').count(), error.message()))
        }
    })
}
