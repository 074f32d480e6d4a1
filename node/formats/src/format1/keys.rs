//! The file `client` in an old client's data directory, and the keys that are derived from it.
//!
//! The file holds the version byte 1, a postcard value, and the BLAKE3 hash of both.

use std::collections::BTreeMap;

use protocol::{codec, crypto::sign::Signer, ids::PublicKey};
use repo::RepoError;
use serde::Deserialize;
use zeroize::Zeroizing;

use super::{chunk::V1KeyOrigin, object::hex};

/// The number of the only cipher suite, which is an input of the chunk keys.
const SUITE: u8 = 1;

type V1Secret = Zeroizing<[u8; 32]>;

#[derive(Deserialize)]
struct V1KeyFile {
    _tls_seed: [u8; 32],
    commit_seed: [u8; 32],
    _encryption_seed: [u8; 32],
    secret: [u8; 32],
    _token: [u8; 32],
    _root_key: [u8; 32],
    _keyset_floor: u64,
    _addresses: Vec<String>,
    _record_floors: Vec<(V1Subject, u64)>,
    enrollment: Option<V1Enrollment>,
    welcome: Option<V1Welcome>,
}

#[derive(Deserialize)]
#[allow(dead_code, reason = "it is decoded only to reach the fields behind it")]
enum V1Subject {
    Keyset,
    Domain([u8; 16]),
    Storage([u8; 16]),
    /// The number of the secret's kind, and the id of its storage or domain.
    Secret(u32, [u8; 16]),
    Token([u8; 32]),
    TokenRevocation([u8; 32]),
    ClientRevocation([u8; 16]),
}

#[derive(Deserialize)]
struct V1Enrollment {
    client: [u8; 16],
    _public_keys: [[u8; 32]; 3],
    _name: String,
    _token: [u8; 32],
    domain: [u8; 16],
    _tags: Vec<String>,
    _time_ms: u64,
}

#[derive(Deserialize)]
struct V1Welcome {
    /// The domain's convergence secret of each generation.
    convergence: Vec<(u32, [u8; 32])>,
    index_key: [u8; 32],
}

/// The keys of a client of format 1.
pub struct V1Keys {
    pub(super) client: [u8; 16],
    pub(super) domain: [u8; 16],
    pub(super) commit_key: PublicKey,
    secret: V1Secret,
    index_key: V1Secret,
    tree_key: V1Secret,
    chunk_keys: BTreeMap<u32, V1Secret>,
}

impl V1Keys {
    /// The name of the key file in a data directory.
    pub const FILE: &str = "client";

    /// Reads the contents of a key file. `name` is the file's name in error messages.
    pub fn decode(name: &str, bytes: &[u8]) -> Result<Self, RepoError> {
        let damaged = || RepoError::invalid(format!("{name} is damaged, or is not a client's key file"));
        let (content, sum) = bytes.split_last_chunk::<32>().ok_or_else(damaged)?;
        if blake3::hash(content).as_bytes() != sum {
            return Err(damaged());
        }
        let file: V1KeyFile = match content {
            [1, body @ ..] => codec::decode("key file", body).map_err(|error| damaged().because(error))?,
            _ => {
                return Err(RepoError::invalid(format!(
                    "{name} is not in format 1: name the data directory of the old client"
                )));
            }
        };
        let (Some(enrollment), Some(welcome)) = (&file.enrollment, &file.welcome) else {
            return Err(RepoError::invalid(format!(
                "the client of {name} never finished enrolling, so it has no backups"
            )));
        };
        let chunk_key =
            |(number, secret): &(u32, _)| (*number, derive_key("nuthatch 2026 chunk key", secret, &[SUITE]));
        Ok(Self {
            client: enrollment.client,
            domain: enrollment.domain,
            commit_key: Signer::from_seed(&file.commit_seed).public(),
            secret: file.secret.into(),
            index_key: welcome.index_key.into(),
            tree_key: derive_key("nuthatch 2026 tree chunk key", &file.secret, &[SUITE]),
            chunk_keys: welcome.convergence.iter().map(chunk_key).collect(),
        })
    }

    /// The client's id in the old cluster.
    pub fn client_id(&self) -> String {
        hex(&self.client)
    }

    pub(super) fn manifest_key(&self, object_id: &[u8; 32]) -> V1Secret {
        derive_key("nuthatch 2026 manifest key", &self.secret, object_id)
    }

    pub(super) fn pack_table_key(&self, object_id: &[u8; 32]) -> V1Secret {
        derive_key("nuthatch 2026 pack contents key", &self.index_key, object_id)
    }

    /// The key under which the message key of a chunk was computed.
    pub(super) fn chunk_key(&self, keyed_by: V1KeyOrigin) -> Option<&[u8; 32]> {
        match keyed_by {
            V1KeyOrigin::Client => Some(&*self.tree_key),
            V1KeyOrigin::Generation(number) => self.chunk_keys.get(&number).map(|key| &**key),
            V1KeyOrigin::Hole => None,
        }
    }
}

fn derive_key(context: &'static str, secret: &[u8; 32], more: &[u8]) -> V1Secret {
    Zeroizing::new(*blake3::Hasher::new_derive_key(context).update(secret).update(more).finalize().as_bytes())
}
