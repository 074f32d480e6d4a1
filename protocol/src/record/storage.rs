//! Storage records: the location of a repository, and its credential.

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

use crate::{
    codec::extensions::{Extensible, Extensions},
    ids::{Hash, RepositoryId},
};

/// An object storage, and where in it the repository lies.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
pub struct Storage {
    /// The repository there.
    pub repository: RepositoryId,
    /// The display name, unique among storages that are not removed.
    pub name: String,
    /// `https://host[:port]`; plain `http` only for loopback addresses, or with `StorageFlag::PlainHttp`.
    pub endpoint: String,
    /// The region that signatures name.
    pub region: String,
    /// The bucket.
    pub bucket: String,
    /// The prefix of all object paths, without leading or trailing slashes. It may be empty.
    pub prefix: String,
    /// Whether the bucket is named in the host name instead of the path.
    pub virtual_host: bool,
    /// The CA certificates to trust for the server, in DER and at most `STORAGE_CA_BYTES_MAX` in total. If there are
    /// none, the machine's trust store is used.
    pub ca_certificates: Vec<Vec<u8>>,
    /// The `Committed::hash` of the storage's credential.
    pub credential: Hash,
    /// The bits of its [`StorageFlag`]s.
    #[tag(2)]
    pub flags: u64,
    /// The capacity in bytes that an admin has stated. It causes warnings, and refuses nothing.
    #[tag(6)]
    pub capacity: Option<u64>,
    /// The unchecked text of [`Self::public_address`].
    #[tag(8)]
    pub public: Option<String>,
    /// The other extensions.
    pub more: Extensions,
}

/// A property of a storage. The numbers are bits on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageFlag {
    /// Uploads omit `If-None-Match`, because the server rejects it.
    NoCondition = 1,
    /// Uploads omit `x-amz-acl`, because the server rejects it.
    NoAcl = 2,
    /// Uploads have `x-amz-checksum-sha256`, which Object Lock requires.
    Checksum = 4,
    /// An admin has allowed plain HTTP to another machine.
    PlainHttp = 8,
    /// The server obeys an unsigned `x-amz-copy-source` header beside a ticket.
    CopiesUnsigned = 16,
    /// An admin has said that objects are moved to an archive class on purpose.
    Archive = 32,
    /// An admin has removed the storage. Records cannot be deleted, so this one stays as a tombstone.
    Removed = 64,
    /// Each orchestrator gets its credential from a role of its own. The recorded one is `StorageCredential::role`.
    Role = 128,
}

impl Storage {
    /// Whether it has this property.
    pub fn has_flag(&self, flag: StorageFlag) -> bool {
        self.flags & flag as u64 != 0
    }

    /// Sets or clears a property.
    pub fn set_flag(&mut self, flag: StorageFlag, is_set: bool) {
        self.flags = if is_set { self.flags | flag as u64 } else { self.flags & !(flag as u64) };
    }

    /// The credential to record for this storage, which an admin has reached with `used`. A storage with a role
    /// records no key, and one that was reached through a role gets that flag.
    pub fn credential_to_record(&mut self, used: &StorageCredential) -> StorageCredential {
        if used.is_role() {
            self.set_flag(StorageFlag::Role, true);
        }
        if self.has_flag(StorageFlag::Role) { StorageCredential::role() } else { used.clone() }
    }
}

/// An S3 credential. Records contain it only in encrypted form.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct StorageCredential {
    /// S3's access key id.
    pub access_key: String,
    /// S3's secret access key.
    pub secret_key: String,
    /// S3's session token, if the two keys are temporary.
    pub session_token: Option<String>,
}

impl StorageCredential {
    /// A long-term credential, without a session token.
    pub fn new(access_key: impl Into<String>, secret_key: impl Into<String>) -> Self {
        Self { access_key: access_key.into(), secret_key: secret_key.into(), session_token: None }
    }

    /// The placeholder for the credential that each process gets from its own role. It holds no secret.
    pub fn role() -> Self {
        Self::new("(role)", "")
    }

    /// Whether this is the placeholder for a role.
    pub fn is_role(&self) -> bool {
        *self == Self::role()
    }
}

impl std::fmt::Debug for StorageCredential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StorageCredential({}, ..)", self.access_key)
    }
}
