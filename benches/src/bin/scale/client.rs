//! A client without a cluster: the real thread pool and page cache, and a storage that keeps everything but packs.

use std::{
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use benches::error::BenchError;
use bytes::Bytes;
use node_host::client_cache;
use node_session::real_env::{EnvSettings, RealEnv};
use protocol::names::{ObjectKey, ObjectName, ObjectPrefix};
use repo::{ExpectedObject, RepoContext, RepoError, RepoObjects};
use tempfile::TempDir;

/// The context of a job, and the parts behind it.
pub struct Client {
    pub context: RepoContext,
    pub storage: Arc<Storage>,
    real: RealEnv,
}

impl Client {
    /// Opens a client with an empty cache in `work`, which also holds the stored objects.
    pub async fn open(work: &Path) -> Result<Self, BenchError> {
        let settings = EnvSettings { data: work.join("data"), cache: client_cache(&work.join("cache")) };
        let real = RealEnv::open(&settings).await.map_err(|error| BenchError::about("work in", work, &error))?;
        let storage = Arc::new(Storage { directory: work.into(), reads: AtomicU64::new(0) });
        let context = RepoContext::new(real.env(), storage.clone(), Arc::new(benches::keys()?));
        Ok(Self { context, storage, real })
    }

    /// Stops the cache, so that its directory can be removed.
    pub async fn close(self) {
        self.real.close().await;
    }
}

/// Makes a directory that is removed with the result.
pub fn work_directory() -> Result<TempDir, BenchError> {
    TempDir::with_prefix("nuthatch-scale-").map_err(|error| BenchError::about("work in", &std::env::temp_dir(), &error))
}

/// The file of an object.
pub fn object_path(work: &Path, name: &ObjectName) -> PathBuf {
    work.join(name.to_string())
}

/// Keeps index segments and commits in a directory, and discards packs, which a first backup never reads.
pub struct Storage {
    directory: PathBuf,
    reads: AtomicU64,
}

impl Storage {
    /// The number of read requests so far.
    pub fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    fn read(&self, name: &ObjectName, range: Range<u64>) -> io::Result<Bytes> {
        let file = File::open(object_path(&self.directory, name))?;
        let mut bytes = vec![0; range.end.min(file.metadata()?.len()).saturating_sub(range.start) as usize];
        file.read_exact_at(&mut bytes, range.start)?;
        Ok(bytes.into())
    }
}

#[env::boxed]
impl RepoObjects for Storage {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        if matches!(key.prefix, ObjectPrefix::Pack(_)) {
            return Ok(());
        }
        let written = fs::write(object_path(&self.directory, &key.name), body);
        written.map_err(|error| RepoError::internal(format!("cannot write {key}: {error}")))
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let read = self.read(&key.name, range.unwrap_or(0..u64::MAX));
        read.map_err(|error| RepoError::internal(format!("cannot read {key}: {error}")))
    }

    async fn find_lost(&self, _: &[ExpectedObject]) -> Result<Vec<ExpectedObject>, RepoError> {
        Ok(Vec::new())
    }
}
