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
use protocol::format::tree::What;

use super::{
    Item, Shared, State,
    address::{Address, stored_path},
    download,
};
use crate::error::PageError;

/// The start of a file that the page shows: about a thousand lines of text.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// The largest picture that is loaded without being asked for. It admits the JPEG files of current cameras.
const PICTURE_BYTES_MAX: u64 = 40 << 20;

/// The preview of one version. It has at most one of a text, a picture and an error.
#[derive(Default)]
pub(super) struct Preview {
    pub(super) text: Option<String>,
    pub(super) is_picture: bool,
    pub(super) error: Option<PageError>,
    /// A sentence below the preview, or in its place.
    pub(super) remark: String,
}

impl Preview {
    /// An error becomes part of the preview, so that the page still offers the other versions.
    pub(super) async fn of(state: &State, item: &Item) -> Self {
        let remark = |remark: &str| Self { remark: remark.into(), ..Self::default() };
        let len = match &item.entry.what {
            What::File { len: 0, .. } => return remark("This file is empty."),
            What::File { len, .. } => *len,
            What::Symlink { target } => {
                return remark(&format!("This is a symbolic link to {}.", safe_path(stored_path(&target.0))));
            }
            _ => return remark("This is a special file, which has no content."),
        };
        let start = match read_start(state, item).await {
            Ok(start) => start,
            Err(error) => return Self { error: Some(error), ..Self::default() },
        };
        match picture_type(&start) {
            Some(_) if len > PICTURE_BYTES_MAX => {
                remark("This picture is too large for a preview. Download it instead.")
            }
            Some(_) => Self { is_picture: true, ..Self::default() },
            None if !is_text(&start) => remark("There is no preview for this type of file. Download it to open it."),
            None => {
                let is_cut = len > start.len() as u64;
                let text = Some(String::from_utf8_lossy(&start).into_owned());
                Self {
                    text,
                    ..remark(if is_cut { "This is the start of the file. Download it to read on." } else { "" })
                }
            }
        }
    }
}

/// Serves a picture for the `img` element of a preview.
pub(super) async fn picture(state: Shared, Query(address): Query<Address>) -> Result<Response, PageError> {
    let item = state.item(&address).await?;
    let start = read_start(&state, &item).await?;
    let kind = picture_type(&start).ok_or_else(|| PageError::invalid("this file is not a picture"))?;
    let body = download::body(download::open(&state, &item)?, 0, &item.path).await?;
    Ok(([(header::CONTENT_TYPE, kind), (header::CONTENT_SECURITY_POLICY, "sandbox")], body).into_response())
}

async fn read_start(state: &State, item: &Item) -> Result<Bytes, PageError> {
    let mut reader = download::open(state, item)?;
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

/// Text may have a few bytes that are not UTF-8, as Latin-1 does, but no NUL.
fn is_text(start: &[u8]) -> bool {
    let invalid: usize = start.utf8_chunks().map(|chunk| chunk.invalid().len()).sum();
    !start.contains(&0) && !start.starts_with(b"%PDF-") && invalid * 8 <= start.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_is_text_and_never_a_picture() {
        for markup in ["<svg xmlns='http://www.w3.org/2000/svg' onload='f()'/>", "<!doctype html><script>f()</script>"]
        {
            assert_eq!((picture_type(markup.as_bytes()), is_text(markup.as_bytes())), (None, true));
        }
        assert_eq!(picture_type(b"RIFF\x10\0\0\0WEBPVP8 "), Some("image/webp"));
        assert_eq!(picture_type(b"RIFF"), None);
    }

    #[test]
    fn latin_1_is_text_and_binary_data_is_not() {
        assert!(is_text(b"Un caf\xe9, s'il vous pla\xeet."));
        assert!(!is_text(b"\x7fELF\x02\x01\x01\0"));
        assert!(!is_text(b"\x9c\xfe\x81a\xc0\xf7"));
    }
}
