//! Additional helpers for the targets that fuzz the program's own decoders.

use std::{io, sync::Mutex};

use env::disk::DiskLockGuard;
use protocol::{
    crypto::aead::Cipher,
    format::{
        keys::Generation,
        kit::{Kit, OwnSecret},
    },
    ids::{ClientId, DomainId, PublicKey, RepositoryId},
    record::{Chunker, Codec, Domain, Trust},
};

use crate::{KEY, index_keys, signer};

/// The fixed test domain.
pub fn domain() -> Domain {
    Domain {
        id: DomainId([2; 16]),
        name: "fuzz".into(),
        repository: RepositoryId([1; 16]),
        trust: Trust::Trusting,
        chunker: Chunker { min: 256 << 10, average: 1 << 20, max: 4 << 20 },
        codec: Codec::Zstd(1),
        generation: 0,
        index: Default::default(),
        escrow: None, is_removed: false, more: Default::default(),
    }
}

/// That domain's only generation.
pub fn generation() -> Generation {
    Generation { number: 0, cipher: Cipher::Aes256Gcm, secret: [5; 32] }
}

/// A member's keys.
pub fn keys() -> repo::RepoKeys {
    let client = ClientId::of_key(&PublicKey([3; 32]));
    let key_certificate = Kit(KEY).issue_first_certificate(PublicKey([3; 32]), client, signer().public());
    let author = repo::AuthorKeys {
        signer: signer(),
        own_secrets: vec![OwnSecret { number: 1, secret: KEY }],
        key_certificate,
        ring_key: Kit(KEY).first_ring_key(),
    };
    repo::RepoKeys::new(domain(), author, &[generation()], index_keys()).expect("the keys fit the domain")
}

/// A data directory in which every file holds the same bytes.
pub struct OneFile(pub Mutex<Vec<u8>>);

impl OneFile {
    /// Creates the directory with these file contents.
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(Mutex::new(bytes))
    }
}

impl env::Disk for OneFile {
    fn file(&self, _: &str) -> io::Result<Box<dyn redb::StorageBackend>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn exists(&self, _: &str) -> io::Result<bool> {
        Ok(true)
    }
    fn read(&self, _: &str) -> io::Result<Vec<u8>> {
        Ok(self.0.lock().expect("nothing panics while it holds the lock").clone())
    }
    fn replace(&self, _: &str, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn remove(&self, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn lock(&self, _: &str) -> io::Result<Box<dyn DiskLockGuard>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn marker(&self, _: &str) -> io::Result<env::disk::CopyFingerprint> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn space(&self) -> io::Result<env::disk::DiskSpace> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn location(&self) -> String {
        "memory".into()
    }
}
