//! An S3 storage for all contenders, and a path to it with added latency.

use std::{sync::Arc, time::Duration};

use benches::{error::BenchError, relay::Relay};
use env::{ObjectStore, Storages as _};
use node_host::{SystemClock, ThreadPool};
use node_s3::client::S3Storages;
use protocol::{
    ids::RepositoryId,
    record::{Storage, StorageCredential},
};

/// Where everybody stores, if not on the disk.
#[derive(Debug, Clone, clap::Args)]
pub struct RemoteArguments {
    /// Store in a bucket of this S3 server, as `http://127.0.0.1:7480`, with the keys in AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY. What is stored stays there. Only nuthatch, restic and vykar can.
    #[arg(long, value_name = "URL", requires = "bucket")]
    s3: Option<String>,
    /// Its bucket.
    #[arg(long, value_name = "NAME", requires = "s3")]
    bucket: Option<String>,
    /// The milliseconds that an answer of the S3 server takes longer, as if it were far away.
    #[arg(long, value_name = "MS", default_value_t = 0, requires = "s3")]
    pub delay_ms: u64,
}

/// A bucket and its credential.
#[derive(Debug, Clone)]
pub struct Remote {
    pub endpoint: String,
    pub bucket: String,
    pub credential: StorageCredential,
    /// The prefix of this round's repositories.
    pub prefix: String,
}

impl RemoteArguments {
    /// The storage that was asked for, if any. A relay to it runs until this program ends.
    pub fn open(&self) -> Result<Option<Remote>, BenchError> {
        let (Some(url), Some(bucket)) = (&self.s3, &self.bucket) else { return Ok(None) };
        let key = |name| std::env::var(name).map_err(|_| BenchError(format!("--s3 needs {name} in the environment")));
        let credential = StorageCredential::new(&key("AWS_ACCESS_KEY_ID")?, &key("AWS_SECRET_ACCESS_KEY")?);
        let mut endpoint = url.trim_end_matches('/').to_owned();
        if self.delay_ms > 0 {
            let relay = Relay::start(&endpoint)?;
            relay.set_round_trip(Duration::from_millis(self.delay_ms));
            endpoint = relay.endpoint();
        }
        Ok(Some(Remote::new(endpoint, bucket, credential)))
    }
}

impl Remote {
    /// A whole bucket.
    pub fn new(endpoint: String, bucket: &str, credential: StorageCredential) -> Self {
        Self { endpoint, bucket: bucket.into(), credential, prefix: String::new() }
    }

    /// The same bucket, with `name` appended to the prefix.
    pub fn below(&self, name: &str) -> Self {
        Self { prefix: format!("{}{name}/", self.prefix), ..self.clone() }
    }

    /// Opens the repository there.
    pub fn store(&self) -> Result<Arc<dyn ObjectStore>, BenchError> {
        let failed = |error: &dyn std::fmt::Display| BenchError(format!("cannot open the bucket: {error}"));
        let storage = Storage {
            repository: RepositoryId([0; 16]),
            name: "main".into(),
            endpoint: self.endpoint.clone(),
            region: "us-east-1".into(),
            bucket: self.bucket.clone(),
            prefix: self.prefix.trim_end_matches('/').into(),
            virtual_host: false,
            ca_certificates: Vec::new(),
            flags: 0,
            capacity: None,
            public: None,
            more: Default::default(),
            credential: Default::default(),
        };
        let pool = ThreadPool::new().map_err(|error| failed(&error))?;
        let storages = S3Storages::new(Arc::new(SystemClock::new()), Arc::new(pool));
        storages.store(&storage, &self.credential).map_err(|error| failed(&error))
    }

    /// Bytes that are stored there.
    pub fn bytes(&self) -> Result<u64, BenchError> {
        let failed = |error: &dyn std::fmt::Display| BenchError(format!("cannot list the bucket: {error}"));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let store = self.store()?;
        let listed =
            runtime.map_err(|error| failed(&error))?.block_on(store.list("")).map_err(|error| failed(&error))?;
        Ok(listed.iter().map(|(_, len)| len).sum())
    }
}
