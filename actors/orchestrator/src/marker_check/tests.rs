use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use super::*;

const OURS: RepositoryId = RepositoryId([1; 16]);
const OTHER: RepositoryId = RepositoryId([2; 16]);

/// A bucket in memory.
#[derive(Default)]
pub struct Bucket {
    pub objects: Mutex<BTreeMap<String, Bytes>>,
    marker_reads: AtomicUsize,
    /// The marker is gone after this many readings.
    marker_reads_max: Option<usize>,
    /// Objects are cut to this length when they are stored.
    len_max: Option<usize>,
    /// Every PUT is answered with `Exists`.
    claims_to_exist: bool,
    /// Every GET is refused.
    is_archived: bool,
    /// The DELETE of each of these paths fails with its error.
    pub failing_deletes: Mutex<BTreeMap<String, StoreError>>,
    /// The answers to the next requests about locks. A request after the last one never ends.
    pub lock_answers: Mutex<VecDeque<Result<LockReport, LockError>>>,
    /// The requests about locks so far.
    pub lock_tasks: Mutex<Vec<LockTask>>,
}

impl Bucket {
    pub fn set(&self, path: &str, bytes: impl Into<Bytes>) {
        self.objects.lock().unwrap().insert(path.into(), bytes.into());
    }

    fn find(&self, path: &str) -> Result<Bytes, StoreError> {
        self.objects.lock().unwrap().get(path).cloned().ok_or(StoreError::NotFound { what: path.into() })
    }
}

#[env::boxed]
impl ObjectStore for Bucket {
    fn mint_put(&self, _: &str, _: u64, _: &Sha256, _: UnixMillis) -> Result<PutTicket, StoreError> {
        unreachable!()
    }
    fn mint_get(&self, _: &str, _: UnixMillis) -> Result<ReadTicket, StoreError> {
        unreachable!()
    }
    async fn head(&self, path: &str) -> Result<u64, StoreError> {
        self.find(path).map(|bytes| bytes.len() as u64)
    }
    async fn get(&self, path: &str, _: usize) -> Result<Bytes, StoreError> {
        if self.is_archived {
            return Err(StoreError::Refused { what: path.into(), answer: "InvalidObjectState".into() });
        }
        if path == MARKER && Some(self.marker_reads.fetch_add(1, Relaxed)) == self.marker_reads_max {
            self.objects.lock().unwrap().remove(MARKER);
        }
        self.find(path)
    }
    async fn get_range(&self, path: &str, _: Range<u64>) -> Result<Bytes, StoreError> {
        self.find(path)
    }
    async fn put_new(&self, path: &str, mut body: Bytes) -> Result<(), StoreError> {
        if self.claims_to_exist {
            return Err(StoreError::Exists { what: path.into() });
        }
        body.truncate(self.len_max.unwrap_or(usize::MAX));
        self.set(path, body);
        Ok(())
    }
    async fn list(&self, directory: &str) -> Result<Vec<(String, u64)>, StoreError> {
        let objects = self.objects.lock().unwrap();
        let below = objects.iter().filter(|(path, _)| path.starts_with(directory));
        Ok(below.map(|(path, bytes)| (path.clone(), bytes.len() as u64)).collect())
    }
    async fn delete(&self, path: &str) -> Result<(), StoreError> {
        if let Some(error) = self.failing_deletes.lock().unwrap().get(path) {
            return Err(error.clone());
        }
        self.objects.lock().unwrap().remove(path);
        Ok(())
    }
    async fn locks(&self, task: LockTask) -> Result<LockReport, LockError> {
        self.lock_tasks.lock().unwrap().push(task);
        let answer = self.lock_answers.lock().unwrap().pop_front();
        match answer {
            Some(answer) => answer,
            None => std::future::pending().await,
        }
    }
}

/// Gives the bucket our marker, and guards it.
pub fn guarded(bucket: Bucket) -> (Arc<Bucket>, VerifiedStore) {
    let bucket = Arc::new(bucket);
    bucket.set(MARKER, marker::encode(&OURS));
    let storage = Storage {
        repository: OURS,
        name: "main".into(),
        endpoint: String::new(),
        region: String::new(),
        bucket: String::new(),
        prefix: String::new(),
        virtual_host: false,
        ca_certificates: Vec::new(),
        flags: 0,
        capacity: None,
        public: None,
        more: Default::default(),
        credential: Default::default(),
    };
    (bucket.clone(), VerifiedStore::new(bucket, &storage, testkit::env(Arc::default()).clock))
}

fn four() -> Bytes {
    Bytes::from_static(b"four")
}

#[tokio::test]
async fn nothing_is_written_or_listed_where_the_disk_went_meanwhile() {
    for (reads, is_believed) in [(0, false), (1, false), (2, true)] {
        let storage = || guarded(Bucket { marker_reads_max: Some(reads), ..Bucket::default() }).1;
        assert_eq!(storage().put_new("a", four()).await.is_ok(), is_believed);
        assert_eq!(storage().list("").await.is_ok(), is_believed);
    }
}

#[tokio::test]
async fn an_object_that_is_said_to_exist_must_be_whole() {
    for (stored, exists) in [(None, false), (Some("fou"), false), (Some("four"), true)] {
        let (bucket, storage) = guarded(Bucket { claims_to_exist: true, ..Bucket::default() });
        if let Some(stored) = stored {
            bucket.set("a", stored);
        }
        let put = storage.put_new("a", four()).await.unwrap_err();
        assert_eq!(matches!(put, StoreError::Exists { .. }), exists, "{stored:?}: {put}");
    }
}

#[tokio::test]
async fn a_truncated_object_does_not_count_as_written() {
    let (_, storage) = guarded(Bucket { len_max: Some(3), ..Bucket::default() });
    let error = storage.put_new("a", four()).await.unwrap_err();
    assert!(error.to_string().contains("3 of 4 bytes"), "{error}");
}

#[tokio::test]
async fn another_repository_is_neither_changed_nor_trusted() {
    let (bucket, storage) = guarded(Bucket::default());
    bucket.set(MARKER, marker::encode(&OTHER));
    bucket.set("theirs", four());
    let errors = [
        storage.put_new("a", four()).await.unwrap_err(),
        storage.delete("theirs").await.unwrap_err(),
        storage.list("").await.unwrap_err(),
        storage.head(MARKER).await.unwrap_err(),
        storage.head("ours").await.unwrap_err(),
        storage.get("ours", 4).await.unwrap_err(),
        storage.get_range("ours", 0..1).await.unwrap_err(),
    ];
    for error in errors {
        assert!(matches!(&error, StoreError::Unclear { reason, .. } if reason.contains(&OTHER.to_string())), "{error}");
    }
    assert!(bucket.find("a").is_err() && bucket.find("theirs").is_ok());
    bucket.set(MARKER, marker::encode(&OURS));
    assert_eq!(storage.put_new("a", four()).await, Ok(()));
}

#[tokio::test]
async fn uploads_stop_while_another_repository_is_there() {
    let (bucket, storage) = guarded(Bucket::default());
    for _ in 0..10 {
        assert_eq!(storage.check_uploads().await, Ok(()));
    }
    assert_eq!(bucket.marker_reads.load(Relaxed), 1, "uploads share one reading");
    for (repository, expected) in [(OTHER, Err(Code::Unavailable)), (OURS, Ok(()))] {
        bucket.set(MARKER, marker::encode(&repository));
        storage.clock.sleep(TICKET_CHECK_INTERVAL).await;
        assert_eq!(storage.check_uploads().await.map_err(|failure| failure.code), expected);
    }
}

#[tokio::test]
async fn uploads_reuse_a_recent_reading_of_the_marker() {
    let (bucket, storage) = guarded(Bucket::default());
    assert_eq!(storage.refresh_marker().await, Ok(MarkerReading::Ours));
    assert_eq!(storage.check_uploads().await, Ok(()));
    assert_eq!(bucket.marker_reads.load(Relaxed), 1);
    storage.clock.sleep(TICKET_CHECK_INTERVAL).await;
    assert_eq!(storage.check_uploads().await, Ok(()));
    assert_eq!(bucket.marker_reads.load(Relaxed), 2);
}

#[tokio::test]
async fn an_unreadable_marker_changes_nothing() {
    let (_, archived) = guarded(Bucket { is_archived: true, ..Bucket::default() });
    assert_eq!(archived.refresh_marker().await, Ok(MarkerReading::Ours));
    for (repository, expected) in [(OURS, MarkerReading::Ours), (OTHER, MarkerReading::Foreign(OTHER))] {
        let (bucket, storage) = guarded(Bucket::default());
        bucket.set(MARKER, marker::encode(&repository));
        assert_eq!(storage.refresh_marker().await, Ok(expected));
        bucket.set(MARKER, "damaged");
        assert_eq!(storage.refresh_marker().await, Ok(expected));
    }
}

#[tokio::test]
async fn objects_of_another_repository_are_neither_locked_nor_deleted() {
    let (bucket, storage) = guarded(Bucket::default());
    bucket.set(MARKER, marker::encode(&OTHER));
    bucket.set("theirs", four());
    for task in [LockTask::Test, LockTask::Renew] {
        bucket.lock_answers.lock().unwrap().push_back(Ok(LockReport::default()));
        assert!(storage.locks(task).await.is_err(), "{task:?}");
    }
    assert!(storage.delete("theirs").await.is_err() && storage.deletion().await.is_err());
    assert!(bucket.lock_tasks.lock().unwrap().is_empty() && bucket.find("theirs").is_ok());
}
