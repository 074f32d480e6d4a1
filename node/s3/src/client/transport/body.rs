//! HTTP bodies, which are sent in slices and received completely or not at all.

use std::{
    convert::Infallible,
    io,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use ::env::store::{StoreError, Throttle};
use bytes::Bytes;
use futures_util::stream;
use protocol::limits::STORE_ERROR_BYTES_MAX;
use tokio::io::AsyncReadExt as _;

use super::{
    body_buffers::BodyBuffer,
    connection::{StorageConnection, StorageResponse},
    response::unclear_error,
};

/// Bytes passed to the connection at once, which is the granularity of stall detection.
const SLICE_BYTES: usize = 64 << 10;

/// Streams a body in throttled slices without copying, and counts progress in `sent_bytes`.
pub fn stream_in_slices(
    body: Bytes,
    sent_bytes: Arc<AtomicUsize>,
    throttle: Option<Arc<dyn Throttle>>,
) -> impl stream::Stream<Item = Result<Bytes, Infallible>> {
    stream::unfold(body, move |mut rest| {
        let slice = rest.split_to(rest.len().min(SLICE_BYTES));
        let sent_bytes = sent_bytes.clone();
        let throttle = throttle.clone();
        Box::pin(async move {
            if let Some(throttle) = throttle {
                throttle.admit(slice.len()).await;
            }
            sent_bytes.fetch_add(slice.len(), Relaxed);
            (!slice.is_empty()).then_some((Ok(slice), rest))
        })
    })
}

/// Reads a body of at most `len_max` bytes. Fails if its length differs from its `Content-Length`. `what` names the
/// object in errors.
pub async fn read_body(
    connection: &StorageConnection,
    what: &str,
    mut response: StorageResponse,
    len_max: usize,
) -> Result<Bytes, StoreError> {
    let header = response.headers().get("content-length").and_then(|value| value.to_str().ok());
    let content_length: Option<usize> = header.and_then(|text| text.parse().ok());
    let too_long = || Err(StoreError::TooLong { what: what.to_string(), len_max });
    if content_length.is_some_and(|len| len > len_max) {
        return too_long();
    }
    // One spare byte lets the last read detect the end without growing the buffer.
    let mut buffer = BodyBuffer::new(content_length.unwrap_or(SLICE_BYTES) + 1);
    let body = &mut buffer.bytes;
    loop {
        if body.capacity() == body.len() {
            body.reserve(SLICE_BYTES);
        }
        let read = connection.with_stall_timeout(what, &response.route, response.stream.read_buf(body)).await?;
        let read = match read {
            // The storage has closed the connection, and TLS's words for that would point at the network.
            Err(error) if content_length.is_some() && is_early_end(&error) => break,
            read => read.map_err(|error| unclear_error(what, &error))?,
        };
        if body.len() > len_max {
            return too_long();
        }
        if read == 0 {
            break;
        }
    }
    match content_length {
        Some(len) if len != body.len() => {
            let reason = format!("the answer broke off after {} of {len} bytes", body.len());
            Err(StoreError::unclear(what, reason))
        }
        _ => Ok(buffer.freeze()),
    }
}

/// Whether an error, or one of its causes, is the unexpected end of the stream.
fn is_early_end(error: &io::Error) -> bool {
    let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    causes.any(|cause| {
        cause.downcast_ref::<io::Error>().is_some_and(|io_error| io_error.kind() == io::ErrorKind::UnexpectedEof)
    })
}

/// Reads the answer to a range, which must be all of the range that exists.
pub async fn read_range_body(
    connection: &StorageConnection,
    what: &str,
    response: StorageResponse,
    range: &Range<u64>,
    len_max: usize,
) -> Result<Bytes, StoreError> {
    let header = response.headers().get("content-range").and_then(|value| value.to_str().ok());
    let is_requested =
        |&(start, last, total): &(u64, u64, u64)| start == range.start && last + 1 == range.end.min(total);
    let Some((start, last, total)) = header.and_then(parse_content_range).filter(is_requested) else {
        let reason =
            format!("asked for bytes {} to {}, it sent {}", range.start, range.end, header.unwrap_or("something else"));
        return Err(StoreError::unclear(what, reason));
    };
    let body = read_body(connection, what, response, len_max).await?;
    if body.len() as u64 == last + 1 - start {
        Ok(body)
    } else {
        let reason = format!("of bytes {start} to {last} of {total} it sent {}", body.len());
        Err(StoreError::unclear(what, reason))
    }
}

/// First, last and total of `bytes 0-9/20`.
fn parse_content_range(header: &str) -> Option<(u64, u64, u64)> {
    let (range, total) = header.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    let first = first.parse().ok()?;
    let last = last.parse().ok()?;
    let total = total.parse().ok()?;
    (first <= last && last < total).then_some((first, last, total))
}

/// The part of a whole object that a range names, as far as it exists.
pub fn slice_range(whole: Bytes, range: &Range<u64>) -> Bytes {
    let clamp = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX).min(whole.len());
    whole.slice(clamp(range.start)..clamp(range.end))
}

/// The body of an error response, or of another short response. It is empty if it cannot be read, because the status
/// says enough.
pub async fn read_error_body(connection: &StorageConnection, what: &str, mut response: StorageResponse) -> Bytes {
    if let Some(document) = response.error_document.take() {
        return document;
    }
    read_body(connection, what, response, STORE_ERROR_BYTES_MAX).await.unwrap_or_default()
}
