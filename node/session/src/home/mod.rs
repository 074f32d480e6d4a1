//! The operator's directory: the keys of one cluster.
//!
//! | file | holds |
//! |---|---|
//! | `root.json` | the root key, encrypted with a passphrase |
//! | `root-next.json`, `root-<key>.json` | the next root key during a rotation, and the previous ones |
//! | `sheet-confirmed` | the code of the root key on the recovery sheet that somebody has confirmed |
//! | `sheet-locations` | the locations on that sheet |
//! | `sheet-household` | nothing; it says that the first sheet has the passphrase and the recovery key |
//! | `sheet-service` | the path of the web service's directory, whose `sheet-printed` repeats those two |
//! | `admin.json` | the admin key |
//! | `unlock.json` | in a web service's directory: its admin key, encrypted with a passphrase |
//! | `cluster.json` | the cluster's name, its root's public key, its orchestrators' addresses |
//! | `domain-<hash of the name>.json` | a domain's secrets, from earlier versions; now encrypted in the cluster |
//!
//! Invariant: a key is saved before it is shown to anyone, and is never lost by being overwritten with another.

mod key_file;
pub mod key_text;
mod root;
mod service_key;

use std::{
    io,
    path::{Path, PathBuf},
};

use actors_net::TrustAnchors;
use data_encoding::HEXLOWER;
use env::{Disk, Env, Rng, disk::DiskLockGuard};
use node_host::os;
use protocol::{
    crypto::aead::Cipher,
    failure::Failure,
    format::keys::{Generation, IndexKey, IndexKeys},
    ids::PublicKey,
    token::Welcome,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use zeroize::{Zeroize as _, Zeroizing};

use crate::{command, error::CliError};

pub use self::key_file::{EncryptedKeyFile, KeyKind};

const ADMIN_FILE: &str = "admin.json";
pub(crate) const CLUSTER_FILE: &str = "cluster.json";
const FILE_VERSION: u32 = 2;

/// The operator's directory.
pub struct OperatorHome {
    pub(crate) disk: std::sync::Arc<dyn Disk>,
}

/// The content of `cluster.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterFile {
    version: u32,
    /// The cluster's name, for people.
    pub name: String,
    root: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    later_root: Option<String>,
    keyset_floor: u64,
    orchestrators: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AdminFile {
    version: u32,
    name: String,
    seed: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DomainFile {
    version: u32,
    name: String,
    /// None until the cluster has taken the domain.
    id: Option<String>,
    generations: Vec<GenerationFile>,
    index_keys: Vec<IndexKeyFile>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IndexKeyFile {
    number: u32,
    secret: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct GenerationFile {
    number: u32,
    cipher: Cipher,
    secret: String,
}

/// The default path of the operator's directory.
pub fn default_path() -> Option<PathBuf> {
    os::user_config_dir()
}

impl OperatorHome {
    /// The directory whose disk `env` has.
    pub fn of(env: &Env) -> Self {
        Self::on_disk(env.disk.clone())
    }

    /// The directory that is this disk.
    pub fn on_disk(disk: std::sync::Arc<dyn Disk>) -> Self {
        Self { disk }
    }

    /// Its location, for messages.
    pub fn location(&self) -> String {
        self.disk.location()
    }

    /// Takes the exclusive lock for changes.
    pub fn lock(&self) -> Result<Box<dyn DiskLockGuard>, Failure> {
        self.disk.lock("lock").map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => Failure::retry(format!(
                "another nuthatch command is changing {}: wait for it to finish",
                self.location()
            )),
            _ => self.io_failure("lock", &error),
        })
    }

    /// Makes it readable by its owner only.
    pub fn make_private(&self, path: &Path) -> Result<(), Failure> {
        os::make_dir_private(path).map_err(|error| self.io_failure("protect", &error))
    }

    /// Refuses a directory that has a cluster.
    pub fn check_vacant(&self) -> Result<(), CliError> {
        match self.read_json::<ClusterFile>(CLUSTER_FILE)? {
            None => Ok(()),
            Some(cluster) => Err(CliError::exists(format!(
                "{} already holds the keys of the cluster {:?}: for another cluster, use another --home",
                self.location(),
                cluster.name
            ))),
        }
    }

    /// Creates and saves an admin key, and returns its seed. If the directory has one already, that is returned
    /// instead.
    pub fn create_admin_key(&self, name: &str, rng: &dyn Rng) -> Result<Zeroizing<[u8; 32]>, Failure> {
        if let Some(file) = self.read_json::<AdminFile>(ADMIN_FILE)? {
            return self.admin_seed(file);
        }
        let seed = Zeroizing::new(rng.array::<32>());
        self.write_json(
            ADMIN_FILE,
            &AdminFile { version: FILE_VERSION, name: name.into(), seed: HEXLOWER.encode(&*seed) },
        )?;
        Ok(seed)
    }

    /// The admin key and the cluster that it is for.
    pub fn admin_key_and_cluster(&self) -> Result<(Zeroizing<[u8; 32]>, ClusterFile), Failure> {
        match (self.read_json::<AdminFile>(ADMIN_FILE)?, self.read_json::<ClusterFile>(CLUSTER_FILE)?) {
            (Some(admin), Some(cluster)) => Ok((self.admin_seed(admin)?, cluster)),
            _ => Err(Failure::not_found(format!(
                "{} holds no cluster: give --home the directory with the cluster's keys, or a copy of it. If you have \
                 only root.json, run {admin_recover}. To create a new, unrelated cluster, run {cluster_init}",
                self.location(),
                admin_recover = command!("nuthatch admin recover"),
                cluster_init = command!("nuthatch cluster init")
            ))),
        }
    }

    /// The name of the admin key's owner.
    pub fn admin_name(&self) -> Result<String, Failure> {
        Ok(self.read_json::<AdminFile>(ADMIN_FILE)?.map_or_else(|| "admin".to_owned(), |file| file.name.clone()))
    }

    /// Saves the cluster's name, trust anchors and orchestrator addresses.
    pub fn save_cluster(&self, name: &str, trust: &TrustAnchors) -> Result<(), Failure> {
        let file = ClusterFile {
            version: FILE_VERSION,
            name: name.into(),
            root: trust.root.to_string(),
            later_root: trust.later_root.map(|key| key.to_string()),
            keyset_floor: trust.keyset_floor,
            orchestrators: trust.addresses.clone(),
        };
        self.write_json(CLUSTER_FILE, &file)
    }

    /// The secrets of a domain, if an earlier program has made it here.
    pub fn legacy_domain_secrets(&self, name: &str) -> Result<Option<Welcome>, Failure> {
        self.read_json::<DomainFile>(&domain_file_name(name))?.map(|file| self.decode_secrets(file)).transpose()
    }

    fn decode_secrets(&self, file: DomainFile) -> Result<Welcome, Failure> {
        let mut generations = Vec::new();
        for GenerationFile { number, cipher, secret } in &file.generations {
            let secret = *self.decode_key(&domain_file_name(&file.name), secret)?;
            generations.push(Generation { number: *number, cipher: *cipher, secret });
        }
        let mut index = Vec::new();
        for IndexKeyFile { number, secret } in &file.index_keys {
            index.push(IndexKey { number: *number, secret: *self.decode_key(&domain_file_name(&file.name), secret)? });
        }
        let index = IndexKeys::from_keys(index)
            .ok_or_else(|| self.damaged_file(&domain_file_name(&file.name), "the domain has no index key"))?;
        Ok(Welcome { generations, index, more: Default::default() })
    }

    fn admin_seed(&self, mut file: AdminFile) -> Result<Zeroizing<[u8; 32]>, Failure> {
        let seed = self.decode_key(ADMIN_FILE, &file.seed);
        file.seed.zeroize();
        seed
    }

    fn decode_key(&self, name: &str, hex: &str) -> Result<Zeroizing<[u8; 32]>, Failure> {
        let bytes = HEXLOWER.decode(hex.as_bytes()).map(Zeroizing::new).ok();
        let key = bytes.and_then(|bytes| <[u8; 32]>::try_from(bytes.as_slice()).ok());
        key.map(Zeroizing::new).ok_or_else(|| self.damaged_file(name, "a key must have 64 hexadecimal digits"))
    }

    /// Reads a JSON file of the directory, or returns `None` if it does not exist. A file of another version is an
    /// error.
    fn read_json<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Failure> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let bytes = match self.disk.read(name) {
            Ok(bytes) => Zeroizing::new(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(self.io_failure("read", &error)),
        };
        let damaged = |error: serde_json::Error| self.damaged_file(name, &error.to_string());
        let file_version = serde_json::from_slice::<Versioned>(&bytes).map_err(damaged)?.version;
        if file_version < FILE_VERSION {
            return Err(Failure::invalid(format!(
                "{}/{name} is in format 1, which predates the first release: set up a new cluster, and import each \
                 client's snapshots with {import}",
                self.location(),
                import = command!("nuthatch import nuthatch-v1")
            )));
        }
        if file_version != FILE_VERSION {
            return Err(Failure::invalid(format!(
                "{}/{name} has version {file_version}, but this program knows {FILE_VERSION}: update nuthatch",
                self.location()
            )));
        }
        serde_json::from_slice(&bytes).map(Some).map_err(damaged)
    }

    fn write_json(&self, name: &str, value: &impl Serialize) -> Result<(), Failure> {
        let text = serde_json::to_vec_pretty(value);
        let text = text.map(Zeroizing::new).map_err(|error| Failure::internal(error.to_string()))?;
        self.disk.replace(name, &text).map_err(|error| self.io_failure("write", &error))
    }

    pub(crate) fn io_failure(&self, verb: &str, error: &io::Error) -> Failure {
        Failure::internal(format!("cannot {verb} the operator's directory {}: {error}", self.location()))
    }

    fn damaged_file(&self, name: &str, reason: &str) -> Failure {
        Failure::corrupt(format!("{}/{name} is damaged ({reason}): restore it from a copy", self.location()))
    }
}

impl ClusterFile {
    /// The trust anchors and orchestrator addresses.
    pub fn trust(&self) -> Result<TrustAnchors, Failure> {
        let key = |text: &str| {
            text.parse::<PublicKey>().map_err(|error| Failure::corrupt(format!("{CLUSTER_FILE}: {error}")))
        };
        let later_root = self.later_root.as_deref().map(key).transpose()?;
        Ok(TrustAnchors {
            later_root,
            ..TrustAnchors::new(key(&self.root)?, self.keyset_floor, self.orchestrators.clone())
        })
    }
}

/// Hashes the domain's name, which may not be a valid file name.
fn domain_file_name(name: &str) -> String {
    format!("domain-{}.json", &blake3::hash(name.as_bytes()).to_hex()[..16])
}
