//! Downloads of a file, or of a folder or its ticked entries as an archive.
//!
//! Invariant: a download that fails midway never looks complete. The connection is cut before the announced length or
//! the last HTTP chunk, and an archive lacks its end. Content is always an attachment, which browsers do not render.

use std::io;

use axum::{
    body::Body,
    extract::Query,
    http::{HeaderMap, StatusCode, header},
    response::{AppendHeaders, IntoResponse as _, Response},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use node_formats::archive::{ArchiveFormat, SnapshotExport};
use node_host::text::safe_path;
use node_session::selection::CautionWording;
use protocol::{
    format::tree::EntryContent,
    path::{OsStrExt as _, Path, PathBuf},
};
use repo::{RepoError, SnapshotFileReader};

use super::{
    RestorePagesState, SharedRestore, SnapshotItem,
    address::{EntryAddress, copy_name},
    picks::TickedPaths,
};
use crate::error::PageError;

/// The length of the first read, which happens before the response starts.
const FIRST_READ_BYTES: usize = 64 << 10;

/// Sends a file, or the rest of it if a browser resumes.
pub(super) async fn file(
    state: SharedRestore,
    request: HeaderMap,
    Query(address): Query<EntryAddress>,
) -> Result<Response, PageError> {
    let item = state.item(&address).await?;
    let reader = open_file(&state, &item)?;
    // Without a strong validator, Chromium takes a response that is shorter than its announced length for complete.
    let len = reader.size();
    let etag = format!("\"{}\"", item.snapshot.id);
    let resumed_at = resume_offset(&request, &etag).filter(|offset| *offset < len);
    let offset = resumed_at.unwrap_or(0);
    let body = stream_file(reader, offset, &item.path).await?;
    let mut headers = vec![
        (header::CONTENT_LENGTH, (len - offset).to_string()),
        (header::ACCEPT_RANGES, "bytes".to_owned()),
        (header::ETAG, etag),
    ];
    headers.extend(resumed_at.map(|offset| (header::CONTENT_RANGE, format!("bytes {offset}-{}/{len}", len - 1))));
    let status = if resumed_at.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
    Ok((status, AppendHeaders(headers), attachment(&file_name(&item.path, None), body)).into_response())
}

pub(super) async fn zip(
    state: SharedRestore,
    picks: TickedPaths,
    Query(address): Query<EntryAddress>,
) -> Result<Response, PageError> {
    send_archive(&state, &address, &picks, ArchiveFormat::Zip).await
}

pub(super) async fn tar(
    state: SharedRestore,
    picks: TickedPaths,
    Query(address): Query<EntryAddress>,
) -> Result<Response, PageError> {
    send_archive(&state, &address, &picks, ArchiveFormat::Tar).await
}

async fn send_archive(
    state: &RestorePagesState,
    address: &EntryAddress,
    picks: &TickedPaths,
    format: ArchiveFormat,
) -> Result<Response, PageError> {
    let item = state.item_with_picks(address, picks).await?;
    let mut flaws = item.flaws().await?;
    let SnapshotItem { tree, path, entry, view, picked, .. } = item;
    for caution in &tree.cautions {
        flaws.add(&path, CautionWording::on_page(caution).text);
    }
    let mut export = SnapshotExport::of_entry(view, &tree.snapshot, &path, entry, Some(format))?;
    if state.grant.is_some() {
        export = export.of_granted_folders();
    }
    if !picked.is_empty() {
        export = export.limit_to(picked);
    }
    let name = file_name(&path, Some(format));
    Ok(attachment(&name, Body::from_stream(export.into_stream(flaws).map_err(move |error| log_failure(&path, &error)))))
}

/// Opens the content of a regular file.
pub(super) fn open_file(state: &RestorePagesState, item: &SnapshotItem) -> Result<SnapshotFileReader, PageError> {
    let refuse = || RepoError::invalid(format!("cannot read {} as a regular file", safe_path(&item.path)));
    item.entry.check_critical().map_err(|error| refuse().because(error))?;
    let EntryContent::File { content, .. } = &item.entry.what else { return Err(refuse().into()) };
    Ok(SnapshotFileReader::new(item.view.clone(), state.chunk_cache.clone(), content.clone()))
}

/// Streams a file from `offset`. An error at its start is returned, so that it becomes the response's status.
pub(super) async fn stream_file(mut reader: SnapshotFileReader, offset: u64, path: &Path) -> Result<Body, PageError> {
    let first = reader.read_at(offset, FIRST_READ_BYTES).await.inspect_err(|error| drop(log_failure(path, error)))?;
    let rest = stream::try_unfold(Box::new(reader), |mut reader| async move {
        let bytes = reader.next().await?;
        Ok::<_, RepoError>(bytes.map(|bytes| (bytes, reader)))
    });
    let path = path.to_path_buf();
    Ok(Body::from_stream(stream::iter([Ok(first)]).chain(rest).map_err(move |error| log_failure(&path, &error))))
}

/// Logs the reason for a failed download, because a browser shows only that it failed.
fn log_failure(path: &Path, error: &RepoError) -> io::Error {
    tracing::warn!("the download of {} failed: {}", safe_path(path), error.full_message());
    io::Error::other(error.full_message())
}

/// The start of a range of the form `bytes=N-`. Other ranges get the whole file, as HTTP allows.
fn resume_offset(request: &HeaderMap, etag: &str) -> Option<u64> {
    let is_same_file = request.get(header::IF_RANGE).is_none_or(|wanted| wanted.as_bytes() == etag.as_bytes());
    if !is_same_file {
        return None;
    }
    let range = request.get(header::RANGE)?.to_str().ok()?;
    range.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok()
}

/// The name under which a file, or a folder in an archive format, is saved.
pub(super) fn file_name(path: &Path, format: Option<ArchiveFormat>) -> PathBuf {
    let mut name = copy_name(path).unwrap_or(Path::new("snapshot")).as_os_str().to_os_string();
    name.push(format.map(|format| format!(".{}", format.extension())).unwrap_or_default());
    name.into()
}

fn attachment(name: &Path, body: Body) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_DISPOSITION, content_disposition(name)),
        (header::CONTENT_SECURITY_POLICY, "sandbox".to_owned()),
    ];
    (headers, body).into_response()
}

/// The header that names a download (RFC 6266). Browsers need UTF-8, so other bytes become underscores.
fn content_disposition(name: &Path) -> String {
    let name = String::from_utf8_lossy(name.as_os_str().as_bytes());
    let name = name.replace(|character: char| character.is_control() || character == char::REPLACEMENT_CHARACTER, "_");
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    let escape =
        |byte: u8| if is_plain(char::from(byte)) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    let ascii = name.replace(|character| !is_plain(character), "_");
    let escaped: String = name.bytes().map(escape).collect();
    format!("attachment; filename=\"{ascii}\"; filename*=UTF-8''{escaped}")
}

#[cfg(test)]
mod tests {
    use super::{super::address::stored_path, *};

    #[test]
    fn a_name_cannot_break_out_of_its_header() {
        assert_eq!(
            content_disposition(stored_path(b"a\"; b\r\n\xff\xc3\xbc.txt")),
            "attachment; filename=\"a___b____.txt\"; filename*=UTF-8''a%22%3B%20b___%C3%BC.txt"
        );
    }

    #[test]
    fn only_an_open_range_of_the_same_file_resumes() {
        let offset = |pairs: &[(&str, &str)]| {
            let headers: HeaderMap =
                pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
            resume_offset(&headers, "\"a\"")
        };
        assert_eq!(offset(&[("range", "bytes=7-"), ("if-range", "\"a\"")]), Some(7));
        assert_eq!(offset(&[("range", "bytes=7-"), ("if-range", "\"b\"")]), None);
        assert_eq!(offset(&[("range", "bytes=1-2,7-")]), None);
        assert_eq!(offset(&[]), None);
    }
}
