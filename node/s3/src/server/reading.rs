//! Object downloads, with a limit on the threads that one hanging object can occupy.
//!
//! Once an answer has begun, a read error can only close the connection. The first piece is therefore read before the
//! answer, and so is a later piece that has failed before. The client's next attempt then learns the cause.

use std::{
    collections::{HashMap, VecDeque},
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt as _,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use ::env::{Blocking, run_blocking};
use bytes::Bytes;
use futures_util::{StreamExt as _, future::ready, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use protocol::limits::STORAGE_CONNECTIONS_MAX;
use s3s::{Body, S3Error, S3ErrorCode, S3Result, dto::StreamingBlob, s3_error};

use super::handlers::BUFFER_BYTES;

/// Threads that read objects: most are only there when some hang.
pub const READING_THREADS: usize = 4 * STORAGE_CONNECTIONS_MAX;
/// The most threads that one object may occupy.
const READS_PER_OBJECT_MAX: usize = STORAGE_CONNECTIONS_MAX / 2;
const READ_FAILED: &str = "read error on the storage's disk";
/// The failed pieces that are remembered. A client repeats its request within seconds.
const FAILED_PIECES_MAX: usize = 256;

/// The pieces that the disk could not read, each with its object, oldest first.
type FailedPieces = Arc<Mutex<VecDeque<(String, Range<u64>)>>>;

/// Counts the threads that read each object. A read can hang for a minute on a bad sector, or forever on a network file
/// system, and each retry by the client would occupy another thread.
#[derive(Default)]
pub struct ReadLimiter {
    threads_by_object: Mutex<HashMap<String, Arc<AtomicUsize>>>,
    failed_pieces: FailedPieces,
}

/// One object, and how many threads read it.
#[derive(Clone)]
pub struct CountedRead {
    object: String,
    thread_count: Arc<AtomicUsize>,
    failed_pieces: FailedPieces,
}

impl ReadLimiter {
    /// Starts a read of an object. Fails with `SlowDown` if `READS_PER_OBJECT_MAX` threads are reading it already, so
    /// that threads remain for other objects.
    pub fn begin(&self, object: String) -> S3Result<CountedRead> {
        let mut reads = self.threads_by_object.lock().unwrap_or_else(PoisonError::into_inner);
        if reads.len() >= 2 * STORAGE_CONNECTIONS_MAX {
            reads.retain(|_, threads| Arc::strong_count(threads) > 1);
        }
        let threads = reads.entry(object.clone()).or_default().clone();
        if threads.load(Relaxed) < READS_PER_OBJECT_MAX {
            Ok(CountedRead { object, thread_count: threads, failed_pieces: self.failed_pieces.clone() })
        } else {
            Err(s3_error!(SlowDown, "too many concurrent reads of this object"))
        }
    }
}

impl CountedRead {
    /// Runs `work`, and meanwhile counts this thread as a reader of the object.
    pub fn run_counted<T>(self, work: impl FnOnce() -> T) -> T {
        self.thread_count.fetch_add(1, Relaxed);
        let done = work();
        self.thread_count.fetch_sub(1, Relaxed);
        done
    }

    /// The part of `range` in which this object has failed last.
    fn failed_piece(&self, range: &Range<u64>) -> Option<Range<u64>> {
        let failed = self.failed_pieces.lock().unwrap_or_else(PoisonError::into_inner);
        let pieces = failed.iter().rev().filter(|(object, _)| *object == self.object);
        let mut overlaps = pieces.map(|(_, piece)| piece.start.max(range.start)..piece.end.min(range.end));
        overlaps.find(|overlap| !overlap.is_empty())
    }

    /// Remembers a piece that could not be read as the newest failure. It is logged unless it is remembered already.
    fn record_failure(&self, piece: Range<u64>, error: &io::Error) {
        let failure = (self.object.clone(), piece);
        let mut failed = self.failed_pieces.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(index) = failed.iter().position(|earlier| *earlier == failure) {
            failed.remove(index);
        } else {
            let (object, piece) = &failure;
            tracing::error!(target: "node::s3_server::handlers", object, ?piece, %error, "{READ_FAILED}");
        }
        if failed.len() >= FAILED_PIECES_MAX {
            failed.pop_front();
        }
        failed.push_back(failure);
    }
}

/// An open object.
#[derive(Clone)]
struct OpenObject {
    blocking: Arc<dyn Blocking>,
    read: CountedRead,
    file: Arc<File>,
}

impl OpenObject {
    /// Reads the start of a range, up to `BUFFER_BYTES`.
    async fn read_piece(&self, range: Range<u64>) -> io::Result<Bytes> {
        let piece = range.start..range.end.min(range.start + BUFFER_BYTES as u64);
        let Range { start, end } = piece;
        let read = self.read.clone();
        let file = self.file.clone();
        let bytes =
            run_blocking(&*self.blocking, move || read.run_counted(|| read_at(&file, start, end - start))).await;
        bytes.inspect_err(|error| self.read.record_failure(piece, error))
    }
}

/// The bytes `range` of a file, read as they are taken.
pub async fn stream_range(
    blocking: Arc<dyn Blocking>,
    read: CountedRead,
    file: File,
    range: Range<u64>,
) -> S3Result<StreamingBlob> {
    let source = OpenObject { blocking, read, file: Arc::new(file) };
    if let Some(piece) = source.read.failed_piece(&range) {
        source.read_piece(piece).await.map_err(|error| read_failure(&error))?;
    }
    let first = source.read_piece(range.clone()).await.map_err(|error| read_failure(&error))?;

    let rest = stream::try_unfold(range.start + first.len() as u64..range.end, move |rest| {
        let source = source.clone();
        async move {
            if rest.is_empty() {
                return Ok::<_, io::Error>(None);
            }
            let bytes = source.read_piece(rest.clone()).await?;
            let start = rest.start + bytes.len() as u64;
            Ok(Some((Frame::data(bytes), start..rest.end)))
        }
    });
    let frames = stream::once(ready(Ok(Frame::data(first)))).chain(rest);
    Ok(Body::http_body_unsync(StreamBody::new(frames)).into())
}

fn read_failure(error: &io::Error) -> S3Error {
    S3Error::with_message(S3ErrorCode::InternalError, format!("{READ_FAILED}: {error}"))
}

fn read_at(file: &File, offset: u64, len: u64) -> io::Result<Bytes> {
    let mut buffer = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    file.read_exact_at(&mut buffer, offset)?;
    Ok(buffer.into())
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use futures_util::TryStreamExt as _;
    use node_host::ThreadPool;

    use super::*;

    #[tokio::test]
    async fn read_error_is_named_at_once_or_in_the_next_answer() {
        const PIECE: u64 = BUFFER_BYTES as u64;
        // Reads beyond the end of this file fail, as those of a bad sector do.
        let file = tempfile::tempfile().unwrap();
        file.set_len(PIECE + 10).unwrap();
        let reads = ReadLimiter::default();
        let pool: Arc<dyn Blocking> = Arc::new(ThreadPool::with_threads_max(1).unwrap());
        // The inner error is a closed connection.
        let get = async |range| {
            let read = reads.begin("object".into()).unwrap();
            let body = stream_range(pool.clone(), read, file.try_clone().unwrap(), range).await?;
            let len = body.try_fold(0, |len, bytes| ready(Ok(len + bytes.len() as u64))).await;
            Ok::<_, S3Error>(len.map_err(drop))
        };

        assert_eq!(get(0..2 * PIECE).await.unwrap(), Err(()));
        for range in [0..2 * PIECE, 3 * PIECE..4 * PIECE] {
            let error = get(range).await.unwrap_err();
            assert!(error.message().unwrap().starts_with(READ_FAILED), "{error}");
        }
        assert_eq!(get(5..PIECE + 10).await.unwrap(), Ok(PIECE + 5), "the bytes beside it are readable");
        file.set_len(2 * PIECE).unwrap();
        assert_eq!(get(0..2 * PIECE).await.unwrap(), Ok(2 * PIECE), "the error was temporary");
    }

    #[test]
    fn no_object_takes_all_threads() {
        let reads = ReadLimiter::default();
        let one = reads.begin("one".into()).unwrap();
        let pool = ThreadPool::with_threads_max(READS_PER_OBJECT_MAX).unwrap();
        let hanging = Arc::new(Barrier::new(READS_PER_OBJECT_MAX + 1));
        for _ in 0..READS_PER_OBJECT_MAX {
            let read = one.clone();
            let hanging = hanging.clone();
            pool.start(Box::new(move || _ = read.run_counted(|| hanging.wait())));
        }
        while reads.begin("one".into()).is_ok() {
            std::thread::yield_now();
        }
        assert!(reads.begin("other".into()).is_ok());
        hanging.wait();
        while reads.begin("one".into()).is_err() {
            std::thread::yield_now();
        }
    }
}
