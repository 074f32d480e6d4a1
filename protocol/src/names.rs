//! Object names and keys in the storage.
//!
//! Invariant: every object but the marker is named `<lease id>-<SHA-256 of its
//! bytes>`. A name is minted under one lease and commits to its bytes, so
//! whatever a storage fails to enforce, an overwrite can only repeat the same
//! bytes (I9).

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::ids::{ClientId, DomainId, LeaseId, ParseIdError, Sha256};

/// The name of one object: the lease it was written under and the hash of its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectName {
    /// The lease under which the name was minted.
    pub lease: LeaseId,
    /// SHA-256 of the object's bytes.
    pub hash: Sha256,
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.lease, self.hash)
    }
}

impl FromStr for ObjectName {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let fail = || ParseIdError { kind: "object name", text: text.into(), digits: 24 + 64 };
        let (lease, hash) = text.split_once('-').ok_or_else(fail)?;
        if hash.bytes().any(|b| b.is_ascii_uppercase()) {
            return Err(fail());
        }
        Ok(Self { lease: lease.parse().map_err(|_| fail())?, hash: hash.parse().map_err(|_| fail())? })
    }
}

/// The part of a repository that an object belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ObjectPrefix {
    /// A domain's packs.
    Pack(DomainId),
    /// A domain's index segments.
    Index(DomainId),
    /// A client's commits.
    Snapshot(ClientId),
}

/// The full address of one object within a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectKey {
    /// The part of the repository.
    pub prefix: ObjectPrefix,
    /// The object's name within it.
    pub name: ObjectName,
}

/// The marker that makes a prefix a repository, relative to it.
pub const MARKER: &str = "nuthatch";

/// Whether a path needs no escaping or normalization, so that all signers and servers agree on it. It must have only
/// unreserved characters, and no empty, `.` or `..` segments.
pub fn is_safe_object_path(path: &str) -> bool {
    path.split('/').all(|segment| !matches!(segment, "" | "." | ".."))
        && path.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._~/".contains(&b))
}

impl ObjectPrefix {
    /// The key of the object with this name under this prefix.
    pub const fn object(self, name: ObjectName) -> ObjectKey {
        ObjectKey { prefix: self, name }
    }
}

/// The path relative to the repository's prefix. Only unreserved characters and
/// `/`, so no signer or server ever has to escape it.
impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match self.prefix {
            ObjectPrefix::Pack(domain) => write!(f, "domain/{domain}/pack/{:02x}/{name}", name.hash.0[0]),
            ObjectPrefix::Index(domain) => write!(f, "domain/{domain}/index/{name}"),
            ObjectPrefix::Snapshot(client) => write!(f, "client/{client}/snapshot/{name}"),
        }
    }
}

impl FromStr for ObjectKey {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let fail = || ParseIdError { kind: "object key", text: text.into(), digits: 24 + 64 };
        let parts: Vec<&str> = text.split('/').collect();
        let key = match parts[..] {
            ["domain", domain, "pack", _, name] => ObjectPrefix::Pack(domain.parse()?).object(name.parse()?),
            ["domain", domain, "index", name] => ObjectPrefix::Index(domain.parse()?).object(name.parse()?),
            ["client", client, "snapshot", name] => ObjectPrefix::Snapshot(client.parse()?).object(name.parse()?),
            _ => return Err(fail()),
        };
        // Accept only the canonical spelling.
        if key.to_string() == text { Ok(key) } else { Err(fail()) }
    }
}
