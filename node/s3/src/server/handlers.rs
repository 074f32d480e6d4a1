//! The S3 request handlers, which `s3s` calls after it has verified a request's signature.
//!
//! Invariant: memory per request is bounded by two buffers, whatever the object's
//! length. The length and hash of an upload are checked by the stream that `s3s`
//! hands over, which fails at its end; only then is the object published.

use std::{io, pin::Pin, sync::Arc, time::Duration};

use ::env::{Blocking, run_blocking};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt as _;
use hyper::{StatusCode, header::HeaderValue};
use protocol::{
    limits::{STORAGE_LIST_PAGE_MAX, STORE_STALL_SECS_MAX},
    record::StorageCredential,
};
use s3s::{
    S3, S3Error, S3ErrorCode, S3Request, S3Response, S3Result,
    auth::SimpleAuth,
    dto::{
        CreateBucketInput, CreateBucketOutput, DeleteObjectInput, DeleteObjectOutput, ETag, GetObjectInput,
        GetObjectOutput, HeadBucketInput, HeadBucketOutput, HeadObjectInput, HeadObjectOutput, ListObjectsV2Input,
        ListObjectsV2Output, Object, PutObjectInput, PutObjectOutput, StreamingBlob,
    },
    s3_error,
    service::{S3Service, S3ServiceBuilder},
};
use tokio::time::timeout;

use super::{
    authorization::RequireSignature,
    directory::{BucketKey, ListingQuery, ObjectMetadata, StorageDirectory},
    reading::{ReadLimiter, stream_range},
    temp_file::TempFile,
    trash::StorageTrash,
};
use crate::client::built_in::{CAPACITY_HEADER, FREE_HEADER, FULL_HEADER};

/// Bytes gathered before they are written, and read at once: few enough hops
/// between threads that their cost vanishes beside the disk.
pub const BUFFER_BYTES: usize = 1 << 20;
const STALL_TIMEOUT: Duration = Duration::from_secs(STORE_STALL_SECS_MAX);

/// Builds the S3 service for a directory, authenticated by `credential`.
pub fn service(
    directory: Arc<StorageDirectory>,
    trash: Arc<StorageTrash>,
    blocking: Arc<dyn Blocking>,
    reading: Arc<dyn Blocking>,
    credential: &StorageCredential,
) -> S3Service {
    let mut builder = S3ServiceBuilder::new(S3Handlers {
        directory,
        trash,
        blocking,
        read_threads: reading,
        read_limiter: ReadLimiter::default(),
    });
    builder.set_auth(SimpleAuth::from_single(&*credential.access_key, &*credential.secret_key));
    builder.set_access(RequireSignature);
    builder.build()
}

struct S3Handlers {
    directory: Arc<StorageDirectory>,
    trash: Arc<StorageTrash>,
    blocking: Arc<dyn Blocking>,
    /// The threads that read objects.
    read_threads: Arc<dyn Blocking>,
    read_limiter: ReadLimiter,
}

type PendingWork<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl S3Handlers {
    /// Starts work on the directory at once; the result can be awaited later.
    fn start_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&StorageDirectory) -> T + Send + 'static,
    ) -> PendingWork<T> {
        let directory = self.directory.clone();
        run_blocking(&*self.blocking, move || work(&directory))
    }

    /// Runs blocking work on the directory for one bucket, and converts its error into an S3 error.
    async fn in_bucket<T: Send + 'static>(
        &self,
        bucket: &str,
        work: impl FnOnce(&StorageDirectory, &str) -> io::Result<T> + Send + 'static,
    ) -> S3Result<T> {
        self.in_bucket_on(&*self.blocking, bucket, work).await
    }

    /// Runs blocking work for one bucket on `threads`, and converts its error into an S3 error. It refuses the work if
    /// another disk has been mounted at the directory.
    async fn in_bucket_on<T: Send + 'static>(
        &self,
        threads: &dyn Blocking,
        bucket: &str,
        work: impl FnOnce(&StorageDirectory, &str) -> io::Result<T> + Send + 'static,
    ) -> S3Result<T> {
        let directory = self.directory.clone();
        let bucket = bucket.to_string();
        run_blocking(threads, move || {
            if directory.disk.is_swapped() {
                return Err(s3_error!(
                    ServiceUnavailable,
                    "another disk is mounted in place of this storage's own: mount the right one"
                ));
            }
            match work(&directory, &bucket) {
                Err(error) if error.kind() == io::ErrorKind::NotFound && !directory.has_bucket(&bucket) => {
                    Err(s3_error!(NoSuchBucket, "there is no bucket {bucket}"))
                }
                done => done.map_err(disk_error),
            }
        })
        .await
    }
}

#[async_trait]
impl S3 for S3Handlers {
    async fn create_bucket(&self, request: S3Request<CreateBucketInput>) -> S3Result<S3Response<CreateBucketOutput>> {
        let created = self.in_bucket(&request.input.bucket, StorageDirectory::create_bucket).await?;
        if created {
            Ok(S3Response::new(CreateBucketOutput::default()))
        } else {
            Err(s3_error!(BucketAlreadyOwnedByYou))
        }
    }

    async fn head_bucket(&self, request: S3Request<HeadBucketInput>) -> S3Result<S3Response<HeadBucketOutput>> {
        let exists =
            self.in_bucket(&request.input.bucket, |directory, bucket| Ok(directory.has_bucket(bucket))).await?;
        if exists { Ok(S3Response::new(HeadBucketOutput::default())) } else { Err(s3_error!(NoSuchBucket)) }
    }

    async fn put_object(&self, request: S3Request<PutObjectInput>) -> S3Result<S3Response<PutObjectOutput>> {
        let input = request.input;
        let key = parse_key(&input.key)?;
        let body = input.body.ok_or_else(|| s3_error!(IncompleteBody))?;
        self.trash.note_write();
        // An existing object or a full disk is refused before the body is read, so that the body need not be sent.
        let key_to_admit = key.clone();
        let len = input.content_length.and_then(|len| u64::try_from(len).ok()).unwrap_or(0);
        let admit = move |directory: &StorageDirectory, bucket: &str| {
            if directory.has_durable_object(bucket, &key_to_admit)? {
                Err(io::ErrorKind::AlreadyExists.into())
            } else {
                directory.reserve.admit(&key_to_admit, len)
            }
        };
        self.in_bucket(&input.bucket, admit).await?;
        let temp_file = self.receive_body(body).await?;
        self.in_bucket(&input.bucket, move |directory, bucket| directory.publish(temp_file, bucket, &key)).await?;
        Ok(S3Response::new(PutObjectOutput::default()))
    }

    async fn get_object(&self, request: S3Request<GetObjectInput>) -> S3Result<S3Response<GetObjectOutput>> {
        let input = request.input;
        let conditions = [
            input.if_match.is_some(),
            input.if_none_match.is_some(),
            input.if_modified_since.is_some(),
            input.if_unmodified_since.is_some(),
            input.part_number.is_some(),
            input.version_id.is_some(),
        ];
        refuse_unsupported(&conditions)?;
        let key = parse_key(&input.key)?;
        let read = self.read_limiter.begin(format!("{}/{}", input.bucket, input.key))?;
        let opening = read.clone();
        let open = move |directory: &StorageDirectory, bucket: &str| {
            opening.run_counted(|| directory.open_object(bucket, &key))
        };
        let (file, metadata) = self.in_bucket_on(&*self.read_threads, &input.bucket, open).await?;
        let range = match input.range {
            None => 0..metadata.len,
            // An empty object has no valid range.
            Some(_) if metadata.len == 0 => return Err(s3_error!(InvalidRange)),
            Some(range) => range.check(metadata.len)?,
        };
        let content_range = input.range.map(|_| format!("bytes {}-{}/{}", range.start, range.end - 1, metadata.len));
        Ok(S3Response::new(GetObjectOutput {
            accept_ranges: Some("bytes".into()),
            content_length: Some(signed_len(range.end - range.start)),
            content_range,
            e_tag: Some(ETag::Strong(metadata.etag())),
            last_modified: Some(metadata.modified_at.into()),
            body: Some(stream_range(self.read_threads.clone(), read, file, range).await?),
            ..Default::default()
        }))
    }

    async fn head_object(&self, request: S3Request<HeadObjectInput>) -> S3Result<S3Response<HeadObjectOutput>> {
        let input = request.input;
        let conditions = [
            input.if_match.is_some(),
            input.if_none_match.is_some(),
            input.if_modified_since.is_some(),
            input.if_unmodified_since.is_some(),
            input.part_number.is_some(),
            input.range.is_some(),
            input.version_id.is_some(),
        ];
        refuse_unsupported(&conditions)?;
        let key = parse_key(&input.key)?;
        let stat = move |directory: &StorageDirectory, bucket: &str| {
            Ok((directory.object_metadata(bucket, &key)?, directory.reserve.is_reached(), directory.reserve.space()))
        };
        let (metadata, is_full, space) = self.in_bucket(&input.bucket, stat).await?;
        let mut response = S3Response::new(HeadObjectOutput {
            accept_ranges: Some("bytes".into()),
            content_length: Some(signed_len(metadata.len)),
            e_tag: Some(ETag::Strong(metadata.etag())),
            last_modified: Some(metadata.modified_at.into()),
            ..Default::default()
        });
        if let Some(space) = space {
            response.headers.insert(CAPACITY_HEADER, HeaderValue::from(space.total));
            response.headers.insert(FREE_HEADER, HeaderValue::from(space.free));
        }
        if is_full {
            response.headers.insert(FULL_HEADER, HeaderValue::from_static("true"));
        }
        Ok(response)
    }

    async fn delete_object(&self, request: S3Request<DeleteObjectInput>) -> S3Result<S3Response<DeleteObjectOutput>> {
        let input = request.input;
        refuse_unsupported(&[input.version_id.is_some(), input.if_match.is_some()])?;
        let key = parse_key(&input.key)?;
        let trash = self.trash.clone();
        self.in_bucket(&input.bucket, move |directory, bucket| directory.delete(bucket, &key, &trash)).await?;
        Ok(S3Response::new(DeleteObjectOutput::default()))
    }

    async fn list_objects_v2(
        &self,
        request: S3Request<ListObjectsV2Input>,
    ) -> S3Result<S3Response<ListObjectsV2Output>> {
        let input = request.input;
        // An empty delimiter means none. `rclone --fast-list` sends one.
        refuse_unsupported(&[input.delimiter.is_some_and(|delimiter| !delimiter.is_empty())])?;
        let max = input.max_keys.map_or(STORAGE_LIST_PAGE_MAX, |max| usize::try_from(max).unwrap_or(0));
        let query = ListingQuery {
            prefix: input.prefix.clone().unwrap_or_default(),
            // A page goes on behind the last key of the one before, which is its token.
            start_after: input.continuation_token.clone().or(input.start_after).unwrap_or_default(),
            keys_max: max.min(STORAGE_LIST_PAGE_MAX),
        };
        let max_keys = i32::try_from(query.keys_max).ok();
        let page = self.in_bucket(&input.bucket, move |directory, bucket| directory.list(bucket, &query)).await?;
        let next_token = if page.is_truncated { page.objects.last().map(|(key, _)| key.clone()) } else { None };
        let contents: Vec<Object> = page.objects.into_iter().map(listing_entry).collect();
        Ok(S3Response::new(ListObjectsV2Output {
            name: Some(input.bucket),
            prefix: input.prefix,
            max_keys,
            key_count: i32::try_from(contents.len()).ok(),
            continuation_token: input.continuation_token,
            is_truncated: Some(next_token.is_some()),
            next_continuation_token: next_token,
            contents: Some(contents),
            encoding_type: input.encoding_type,
            ..Default::default()
        }))
    }
}

impl S3Handlers {
    /// Writes a body to a temporary file, receiving the next bytes during each write.
    async fn receive_body(&self, mut body: StreamingBlob) -> S3Result<TempFile> {
        let mut writing: PendingWork<io::Result<TempFile>> = self.start_blocking(StorageDirectory::create_temp_file);
        loop {
            let pieces = read_pieces(&mut body).await?;
            let mut temp_file = writing.await.map_err(disk_error)?;
            if pieces.is_empty() {
                return Ok(temp_file);
            }
            writing = self.start_blocking(move |_| temp_file.write(&pieces).map(|()| temp_file));
        }
    }
}

/// Reads about `BUFFER_BYTES` of a body. The result is empty at the end of the body, which is reached only if its
/// length and hash are those that were signed.
async fn read_pieces(body: &mut StreamingBlob) -> S3Result<Vec<Bytes>> {
    let mut pieces = Vec::new();
    let mut len = 0;
    while len < BUFFER_BYTES {
        match timeout(STALL_TIMEOUT, body.next()).await {
            Ok(Some(Ok(piece))) => {
                len += piece.len();
                pieces.push(piece);
            }
            Ok(Some(Err(error))) => {
                return Err(s3_error!(BadDigest, "the body does not match its signature: {error}"));
            }
            Ok(None) => break,
            Err(_) => return Err(s3_error!(RequestTimeout, "no data was received for {STORE_STALL_SECS_MAX} seconds")),
        }
    }
    Ok(pieces)
}

fn listing_entry((key, metadata): (String, ObjectMetadata)) -> Object {
    Object {
        e_tag: Some(ETag::Strong(metadata.etag())),
        last_modified: Some(metadata.modified_at.into()),
        size: Some(signed_len(metadata.len)),
        key: Some(key),
        ..Default::default()
    }
}

fn parse_key(text: &str) -> S3Result<BucketKey> {
    BucketKey::parse(text).ok_or_else(|| {
        s3_error!(
            InvalidArgument,
            "an object key may contain only letters, digits, '-', '.', '_', '~', and single slashes between them"
        )
    })
}

/// Fails with `NotImplemented` if any flag is true. Each flag says that the request uses an unsupported option.
fn refuse_unsupported(uses_option: &[bool]) -> S3Result<()> {
    if uses_option.contains(&true) {
        Err(s3_error!(NotImplemented, "this storage does not support the request"))
    } else {
        Ok(())
    }
}

/// S3 writes lengths as signed numbers; no file is longer than those reach.
fn signed_len(len: u64) -> i64 {
    i64::try_from(len).unwrap_or(i64::MAX)
}

fn exists_already() -> S3Error {
    s3_error!(PreconditionFailed, "the object already exists")
}

/// Converts a disk error to an S3 error without revealing paths.
fn disk_error(error: io::Error) -> S3Error {
    match error.kind() {
        io::ErrorKind::NotFound => s3_error!(NoSuchKey, "the object does not exist"),
        io::ErrorKind::AlreadyExists => exists_already(),
        io::ErrorKind::InvalidInput => s3_error!(InvalidBucketName),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            let code = S3ErrorCode::Custom("InsufficientStorage".into());
            let mut full = S3Error::with_message(code, "the storage's disk is full");
            full.set_status_code(StatusCode::INSUFFICIENT_STORAGE);
            full
        }
        kind => {
            tracing::error!(target: "node::s3_server::handlers", %error, "the storage's disk failed");
            // The system's own words name the cause. Any other text may name a path, which clients must not learn.
            let cause = error.raw_os_error().map_or_else(|| kind.into(), io::Error::from_raw_os_error);
            S3Error::with_message(S3ErrorCode::InternalError, format!("the storage's disk failed: {cause}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_failure_has_the_words_of_the_system() {
        let unplugged = || io::Error::from_raw_os_error(5);
        assert_eq!(disk_error(unplugged()).message().unwrap(), format!("the storage's disk failed: {}", unplugged()));
    }

    #[test]
    fn a_full_disk_has_a_status_of_its_own() {
        let error = disk_error(io::Error::from(rustix::io::Errno::NOSPC));
        assert_eq!(error.status_code(), Some(StatusCode::INSUFFICIENT_STORAGE));
        assert_eq!(
            disk_error(io::Error::from(rustix::io::Errno::DQUOT)).status_code(),
            Some(StatusCode::INSUFFICIENT_STORAGE)
        );
        assert_eq!(disk_error(io::Error::from(rustix::io::Errno::IO)).code().as_str(), "InternalError");
    }
}
