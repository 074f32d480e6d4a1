//! Matches the storage location that the operator gave with the storages in the ledger backup.

use std::{net::IpAddr, sync::Arc};

use env::{Env, ObjectStore, store::StoreError};
use protocol::{
    failure::Failure,
    format::marker,
    ids::RepositoryId,
    limits,
    names::MARKER,
    record::{Storage, StorageCredential},
};

/// The number of attempts to reach a location.
const ATTEMPTS: usize = 3;

/// The state of a storage's recorded location.
pub enum RecordedLocation {
    /// It still works with this credential. The given location is a copy or an alias.
    StillWorks(Arc<dyn ObjectStore>, StorageCredential),
    /// It is unreachable from here, and the given location is local to this machine.
    UnreachableFromHere,
    /// It is where the operator says.
    Moved,
}

/// Probes a storage's recorded location with each credential. `is_marked` means that a marker has confirmed the given
/// location's repository.
#[env::boxed]
pub async fn probe_recorded(
    env: &Env,
    recorded: &Storage,
    given: &Storage,
    credentials: &[&StorageCredential],
    is_marked: bool,
) -> RecordedLocation {
    // The cluster will use this directory's objects, whatever answers at the recorded address.
    if is_directory(given) {
        return RecordedLocation::Moved;
    }
    let mut has_answered = false;
    for _ in 0..ATTEMPTS {
        for credential in credentials {
            let Ok(store) = env.storages.store(recorded, credential) else { continue };
            match store.get(MARKER, limits::MARKER_BYTES_MAX).await {
                Ok(marker) if marker::decode(&marker).is_ok_and(|repository| repository == recorded.repository) => {
                    return RecordedLocation::StillWorks(store, (*credential).clone());
                }
                Ok(_) | Err(StoreError::NotFound { .. }) => has_answered = true,
                Err(_) => {}
            }
        }
        if has_answered && is_marked {
            return RecordedLocation::Moved;
        }
    }
    // A local endpoint means a tunnel, or that this machine hosts the storage.
    if is_local_endpoint(&given.endpoint) && !is_local_endpoint(&recorded.endpoint) {
        RecordedLocation::UnreachableFromHere
    } else {
        RecordedLocation::Moved
    }
}

/// Returns the recorded storage with the `given` one's CA, if that CA now verifies the server at the known address. If
/// the operator gave no CA, the known one stays for as long as it works, because other machines may need it.
pub async fn with_new_ca(
    env: &Env,
    recorded: &Storage,
    given: &Storage,
    credential: &StorageCredential,
) -> Option<Storage> {
    if recorded.ca_certificates == given.ca_certificates || !recorded.endpoint.starts_with("https://") {
        return None;
    }
    if given.ca_certificates.is_empty() && does_answer(env, recorded, credential).await {
        return None;
    }
    let renewed = Storage { ca_certificates: given.ca_certificates.clone(), ..recorded.clone() };
    (has_same_address(recorded, given) || does_answer(env, &renewed, credential).await).then_some(renewed)
}

/// Whether a storage answers a request for its marker.
async fn does_answer(env: &Env, storage: &Storage, credential: &StorageCredential) -> bool {
    let Ok(store) = env.storages.store(storage, credential) else { return false };
    for _ in 0..ATTEMPTS {
        if matches!(store.get(MARKER, limits::MARKER_BYTES_MAX).await, Ok(_) | Err(StoreError::NotFound { .. })) {
            return true;
        }
    }
    false
}

/// Whether a storage is a directory that the operator's machine reads without a server.
pub fn is_directory(storage: &Storage) -> bool {
    storage.endpoint.starts_with("file://")
}

/// Whether two storages have the same endpoint, bucket and prefix.
pub fn has_same_address(one: &Storage, other: &Storage) -> bool {
    one.endpoint.trim_end_matches('/') == other.endpoint.trim_end_matches('/') && has_same_bucket(one, other)
}

/// Whether two storages have the same bucket and prefix.
pub fn has_same_bucket(one: &Storage, other: &Storage) -> bool {
    (&one.bucket, &one.prefix) == (&other.bucket, &other.prefix)
}

/// Whether an endpoint is this machine's own.
pub fn is_local_endpoint(endpoint: &str) -> bool {
    let rest = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    let authority = rest.split('/').next().unwrap_or(rest);
    let host = match authority.strip_prefix('[') {
        Some(ipv6) => ipv6.split(']').next().unwrap_or(ipv6),
        None => authority.split(':').next().unwrap_or(authority),
    };
    host == "localhost" || host.ends_with(".localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns the repository of the one storage that has this name or this id.
pub(super) fn repository_by_name(all: &[Storage], text: &str) -> Result<RepositoryId, Failure> {
    let is_meant = |storage: &&Storage| storage.name == text || storage.repository.to_string() == text;
    let matching: Vec<RepositoryId> = all.iter().filter(is_meant).map(|storage| storage.repository).collect();
    match matching[..] {
        [one] => Ok(one),
        [] => Err(Failure::not_found(format!("the ledger backup has no storage or copy named {text:?}"))),
        _ => {
            let ids: Vec<String> = matching.iter().map(ToString::to_string).collect();
            Err(Failure::invalid(format!("{text:?} matches {} storages: give an id ({})", ids.len(), ids.join(", "))))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_endpoints_are_recognized() {
        for (endpoint, expected) in [
            ("http://127.0.0.1:9000", true),
            ("https://localhost/x", true),
            ("http://[::1]:9000/", true),
            ("s3.localhost:80", true),
            ("http://10.0.0.1:9000", false),
            ("https://s3.example.org", false),
            ("http://[fd00::1]", false),
        ] {
            assert_eq!(is_local_endpoint(endpoint), expected, "{endpoint}");
        }
    }
}
