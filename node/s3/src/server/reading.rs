//! Object downloads, with a limit on the threads that one hanging object can occupy.

use std::{
    collections::HashMap,
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use ::env::{Blocking, run_blocking};
use bytes::Bytes;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::Frame;
use protocol::limits::STORAGE_CONNECTIONS_MAX;
use s3s::{Body, S3Result, dto::StreamingBlob, s3_error};

use super::handlers::BUFFER_BYTES;

/// Threads that read objects: most are only there when some hang.
pub const READING_THREADS: usize = 4 * STORAGE_CONNECTIONS_MAX;
/// The most threads that one object may occupy.
const READS_MAX: usize = STORAGE_CONNECTIONS_MAX / 2;

/// Counts the threads that read each object. A read can hang for a minute on a bad sector, or forever on a network file
/// system, and each retry by the client would occupy another thread.
#[derive(Default)]
pub struct Reads(Mutex<HashMap<String, Read>>);

/// One object, and how many threads read it.
#[derive(Clone, Default)]
pub struct Read(Arc<AtomicUsize>);

impl Reads {
    /// Refused if too many hang with that object: there would be no threads for the others.
    pub fn begin(&self, object: String) -> S3Result<Read> {
        let mut reads = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if reads.len() >= 2 * STORAGE_CONNECTIONS_MAX {
            reads.retain(|_, read| Arc::strong_count(&read.0) > 1);
        }
        let read = reads.entry(object).or_default().clone();
        if read.0.load(Relaxed) < READS_MAX {
            Ok(read)
        } else {
            Err(s3_error!(SlowDown, "too many concurrent reads of this object"))
        }
    }
}

impl Read {
    /// Counts the thread that does this.
    pub fn during<T>(self, work: impl FnOnce() -> T) -> T {
        self.0.fetch_add(1, Relaxed);
        let done = work();
        self.0.fetch_sub(1, Relaxed);
        done
    }
}

/// The bytes `range` of a file, read as they are taken.
pub fn send(blocking: Arc<dyn Blocking>, read: Read, file: File, range: std::ops::Range<u64>) -> StreamingBlob {
    let frames = stream::try_unfold((Arc::new(file), range), move |(file, range)| {
        let blocking = blocking.clone();
        let read = read.clone();
        async move {
            if range.is_empty() {
                return Ok::<_, io::Error>(None);
            }
            let len = (range.end - range.start).min(BUFFER_BYTES as u64);
            let source = file.clone();
            let piece = move || read.during(|| read_at(&source, range.start, len));
            let bytes = run_blocking(&*blocking, piece).await?;
            Ok(Some((Frame::data(bytes), (file, range.start + len..range.end))))
        }
    });
    Body::http_body_unsync(StreamBody::new(frames)).into()
}

fn read_at(file: &File, offset: u64, len: u64) -> io::Result<Bytes> {
    let mut buffer = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    file.read_exact_at(&mut buffer, offset)?;
    Ok(buffer.into())
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use node_host::ThreadPool;

    use super::*;

    #[test]
    fn no_object_takes_all_threads() {
        let reads = Reads::default();
        let one = reads.begin("one".into()).unwrap();
        let pool = ThreadPool::of(READS_MAX).unwrap();
        let hanging = Arc::new(Barrier::new(READS_MAX + 1));
        for _ in 0..READS_MAX {
            let read = one.clone();
            let hanging = hanging.clone();
            pool.start(Box::new(move || _ = read.during(|| hanging.wait())));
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
