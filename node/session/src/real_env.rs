//! Assembles the `Env` of a real machine.

use std::{io, path::PathBuf, sync::Arc};

use env::{Clock, Disk, Env};
use node_host::{
    CacheSettings, DataDir, HookRunner, HostFiles, MemoryDir, OsRandom, PageCache, SystemClock, ThisHost, ThreadPool,
    UdpNet, notify::ChannelNotifier,
};
use node_s3::client::S3Storages;

/// The settings for a real `Env`.
#[derive(Debug, Clone)]
pub struct EnvSettings {
    /// The node's own data directory. Made if it does not exist.
    pub data: PathBuf,
    /// The cache for index pages.
    pub cache: CacheSettings,
}

/// The `Env` of a real machine, with what has to be closed at the end.
#[derive(Clone)]
pub struct RealEnv {
    env: Env,
    cache: Arc<PageCache>,
}

impl RealEnv {
    /// Opens the data directory and the cache. Call it within a tokio runtime.
    /// An unusable cache directory is no error: the cache is then in memory only.
    pub async fn open(settings: &EnvSettings) -> io::Result<Self> {
        Self::on(Arc::new(DataDir::open(&settings.data)?), Some(settings.data.clone()), &settings.cache).await
    }

    /// Opens an environment without a data directory. Its small files are kept in memory.
    pub async fn in_memory(cache: &CacheSettings) -> io::Result<Self> {
        Self::on(Arc::new(MemoryDir::default()), None, cache).await
    }

    async fn on(disk: Arc<dyn Disk>, data: Option<PathBuf>, cache: &CacheSettings) -> io::Result<Self> {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let blocking = Arc::new(ThreadPool::new()?);
        let cache = Arc::new(PageCache::open(cache).await?);
        let notifier = Arc::new(ChannelNotifier { clock: clock.clone(), hooks: HookRunner::default() });
        let env = Env {
            clock: clock.clone(),
            rng: Arc::new(OsRandom),
            net: Arc::new(UdpNet),
            disk,
            files: Arc::new(HostFiles::new()),
            storages: Arc::new(S3Storages::new(clock, blocking.clone())),
            cache: cache.clone(),
            blocking,
            host: Arc::new(ThisHost { data_dir: data, hooks: HookRunner::default() }),
            notifier,
        };
        Ok(Self { env, cache })
    }

    /// The environment to pass to actors.
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// Flushes the cache. Skipping this only costs time later.
    #[env::boxed]
    pub async fn close(self) {
        self.cache.close().await;
    }
}
