//! Previews of text and pictures.
//!
//! A file's content decides its type, and its name never does. Only raster formats are served as pictures, because
//! they cannot carry script. SVG and HTML are shown as text, like any other source code.

use axum::{
    extract::Query,
    http::header,
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use node_host::text::safe_path;
use protocol::format::tree::EntryContent;

use super::{
    RestorePagesState, SharedRestore, SnapshotItem,
    address::{EntryAddress, stored_path},
    download,
};
use crate::error::PageError;

/// The start of a file that the page shows: about a thousand lines of text.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// The largest picture that is loaded without being asked for. It admits the JPEG files of current cameras.
const PICTURE_BYTES_MAX: u64 = 40 << 20;

/// The preview of one version. It has at most one of a text, a picture and an error.
#[derive(Default)]
pub(super) struct FilePreview {
    pub(super) text: Option<String>,
    pub(super) is_picture: bool,
    pub(super) error: Option<PageError>,
    /// A sentence below the preview, or in its place.
    pub(super) remark: String,
}

impl FilePreview {
    /// Builds the preview from the start of the file. An error becomes part of the preview, so that the page still
    /// offers the other versions.
    pub(super) async fn of(state: &RestorePagesState, item: &SnapshotItem) -> Self {
        let remark = |remark: &str| Self { remark: remark.into(), ..Self::default() };
        let len = match &item.entry.what {
            EntryContent::File { len: 0, .. } => return remark("This file is empty."),
            EntryContent::File { len, .. } => *len,
            EntryContent::Symlink { target } => {
                return remark(&format!("This is a symbolic link to {}.", safe_path(stored_path(&target.0))));
            }
            _ => return remark("This is a special file, which has no content."),
        };
        let start = match read_start(state, item).await {
            Ok(start) => start,
            Err(error) => return Self { error: Some(error), ..Self::default() },
        };
        let is_cut = len > start.len() as u64;
        match picture_type(&start) {
            Some(_) if len > PICTURE_BYTES_MAX => {
                remark("This picture is too large for a preview. Download it instead.")
            }
            Some(_) => Self { is_picture: true, ..Self::default() },
            None => match decode_text(&start, is_cut) {
                None => remark("There is no preview for this type of file. Download it to open it."),
                text if is_cut => Self { text, ..remark("This is the start of the file. Download it to read on.") },
                text => Self { text, ..Self::default() },
            },
        }
    }
}

/// Serves a picture for the `img` element of a preview.
pub(super) async fn picture(state: SharedRestore, Query(address): Query<EntryAddress>) -> Result<Response, PageError> {
    let item = state.item(&address).await?;
    let start = read_start(&state, &item).await?;
    let kind = picture_type(&start).ok_or_else(|| PageError::invalid("this file is not a picture"))?;
    let body = download::stream_file(download::open_file(&state, &item)?, 0, &item.path).await?;
    Ok(([(header::CONTENT_TYPE, kind), (header::CONTENT_SECURITY_POLICY, "sandbox")], body).into_response())
}

async fn read_start(state: &RestorePagesState, item: &SnapshotItem) -> Result<Bytes, PageError> {
    let mut reader = download::open_file(state, item)?;
    Ok(reader.read_at(0, TEXT_BYTES_MAX).await?)
}

/// The media type of a raster picture that browsers show, by its signature.
fn picture_type(start: &[u8]) -> Option<&'static str> {
    let has = |offset: usize, magic: &[u8]| start.get(offset..).is_some_and(|rest| rest.starts_with(magic));
    let types = [
        (has(0, b"\x89PNG\r\n\x1a\n"), "image/png"),
        (has(0, b"\xff\xd8\xff"), "image/jpeg"),
        (has(0, b"GIF87a") || has(0, b"GIF89a"), "image/gif"),
        (has(0, b"RIFF") && has(8, b"WEBP"), "image/webp"),
        (has(4, b"ftypavif"), "image/avif"),
    ];
    types.into_iter().find(|(matches, _)| *matches).map(|(_, kind)| kind)
}

/// Decodes UTF-8, UTF-16 or Latin-1. Returns `None` for binary data. If `is_cut`, the last character may be incomplete.
fn decode_text(start: &[u8], is_cut: bool) -> Option<String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&start.chunks_exact(2).map(|pair| unit([pair[0], pair[1]])).collect::<Vec<_>>())
    };
    let invalid: usize = start.utf8_chunks().map(|chunk| chunk.invalid().len()).sum();
    let multibyte = start.iter().filter(|byte| !byte.is_ascii()).count() - invalid;
    // The text counts as UTF-8 if valid non-ASCII bytes are no fewer than invalid ones, or if only its end is cut.
    let is_utf8 =
        multibyte >= invalid || str::from_utf8(start).is_err_and(|error| is_cut && error.error_len().is_none());
    let text: String = match start {
        _ if start.starts_with(b"%PDF-") => return None,
        // Without a byte order mark, the zero halves of leading ASCII characters show the byte order.
        [0xff, 0xfe, ..] | [1..0x80, 0, 1..0x80, 0, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..0x80, 0, 1..0x80, ..] => utf16(u16::from_be_bytes),
        _ if is_utf8 => String::from_utf8_lossy(start).into_owned(),
        _ => start.iter().map(|byte| latin_1(*byte)).collect(),
    };
    // About one in eight random bytes is a control character. Logs have escape sequences.
    let controls = text.chars().filter(|c| c.is_control() && !c.is_whitespace() && *c != '\x1b').count();
    let is_text = !text.contains('\0') && controls * 32 <= start.len();
    is_text.then(|| text.trim_start_matches('\u{feff}').to_owned())
}

/// Like browsers, this reads Latin-1 as Windows-1252, which has punctuation in place of the second control range.
fn latin_1(byte: u8) -> char {
    const FROM_0X80: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";
    byte.checked_sub(0x80).and_then(|index| FROM_0X80.chars().nth(index.into())).unwrap_or(byte.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_is_text_and_never_a_picture() {
        for markup in ["<svg xmlns='http://www.w3.org/2000/svg' onload='f()'/>", "<!doctype html><script>f()</script>"]
        {
            assert_eq!(
                (picture_type(markup.as_bytes()), decode_text(markup.as_bytes(), false).is_some()),
                (None, true)
            );
        }
        assert_eq!(picture_type(b"RIFF\x10\0\0\0WEBPVP8 "), Some("image/webp"));
        assert_eq!(picture_type(b"RIFF"), None);
    }

    #[test]
    fn common_encodings_are_decoded_and_binary_data_is_not() {
        let encoded: [&[u8]; 5] =
            ["café".as_bytes(), b"caf\xe9", b"\xff\xfec\0a\0f\0\xe9\0", b"\xfe\xff\0c\0a\0f\0\xe9", b"c\0a\0f\0\xe9\0"];
        for bytes in encoded {
            assert_eq!(decode_text(bytes, false).as_deref(), Some("café"), "{bytes:?}");
        }
        assert_eq!(decode_text(b"\x935 \x80\x94\x9f\xa1", false).as_deref(), Some("“5 €”Ÿ¡"));
        assert_eq!(decode_text(b"caf\xc3", true).as_deref(), Some("caf\u{fffd}"));
        assert_eq!(decode_text(b"\x7fELF\x02\x01\x01\0", false), None);
        assert_eq!(decode_text(b"\x9c\xfe\x81a\xc0\xf7", false), None);
    }
}
