//! Storage code that several commands share: lookup, addresses, credentials, probes and the state of pruning.

pub mod args;
mod aws;
mod credential;
pub mod location;
mod new_domain;
mod new_storage;
pub mod probe;
pub mod pruning;
pub mod recovery;

use protocol::{
    failure::Failure,
    record::{Payload, Record, Storage, StorageFlag},
};
use schemars::JsonSchema;
use serde::Serialize;

pub use self::{
    credential::{read_ca_certificates, read_credential},
    location::read_location,
    new_storage::{AddedStorage, NewStorage, is_reachable, name_taken},
};
use super::session::OperatorSession;
use crate::{command, error::CliError, lookup::choose};

/// The names of a storage's flags in JSON.
const FLAG_NAMES: [(StorageFlag, &str); 7] = [
    (StorageFlag::NoCondition, "no_if_none_match"),
    (StorageFlag::NoAcl, "no_acl"),
    (StorageFlag::Checksum, "checksum"),
    (StorageFlag::PlainHttp, "plain_http"),
    (StorageFlag::CopiesUnsigned, "copies_unsigned"),
    (StorageFlag::Archive, "archive"),
    (StorageFlag::Role, "role"),
];

/// The storages of the cluster.
#[env::boxed]
pub async fn storages(session: &OperatorSession) -> Result<Vec<Storage>, CliError> {
    let records = session.operator.records(Vec::new()).await?;
    let storage = |record: &Record| match record.payload() {
        Payload::Storage(storage) if !storage.has_flag(StorageFlag::Removed) => Some(storage.clone()),
        _ => None,
    };
    Ok(records.iter().filter_map(storage).collect())
}

/// Returns the one storage that a person means by a name or a repository id.
pub fn find_among<'a>(storages: &'a [Storage], wanted: &str) -> Result<&'a Storage, CliError> {
    choose::choose(
        storages,
        wanted,
        "storage",
        "nuthatch storage list",
        |storage| &storage.name,
        |storage| storage.repository.to_string(),
    )
}

/// Returns the named storage, or the only one if no name is given.
pub fn find_or_only(storages: &[Storage], name: Option<&str>) -> Result<Storage, CliError> {
    match (name, storages) {
        (Some(name), _) => find_among(storages, name).cloned(),
        (None, [one]) => Ok(one.clone()),
        (None, []) => Err(CliError::not_found("there is no storage yet")
            .hint(format!("Add one: {}", command!("nuthatch storage add").line()))),
        (None, several) => {
            let names: Vec<&str> = several.iter().map(|storage| storage.name.as_str()).collect();
            Err(CliError::usage("there are several storages").hint(format!("Name one of them: {}.", names.join(", "))))
        }
    }
}

/// Refuses a policy's `storage` unless it is the name or the whole repository id of exactly one storage.
pub fn check_policy_value(storages: &[Storage], value: &str) -> Result<(), Failure> {
    let meant = storages.iter().filter(|storage| storage.name == value || storage.repository.to_string() == value);
    let ids: Vec<String> = meant.map(|storage| storage.repository.to_string()).collect();
    match ids.len() {
        0 => Err(Failure::not_found(format!(
            "there is no storage {value:?}: {} lists the storages",
            command!("nuthatch storage list").as_written()
        ))),
        1 => Ok(()),
        count => Err(Failure::invalid(format!("{value:?} matches {count} storages: give an id ({})", ids.join(", ")))),
    }
}

/// A storage in JSON output.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StorageJson {
    name: String,
    repository: String,
    endpoint: String,
    region: String,
    bucket: String,
    prefix: String,
    virtual_host: bool,
    /// The number of CA certificates.
    authorities: usize,
    flags: Vec<&'static str>,
}

/// Describes a storage for JSON output.
pub fn storage_json(storage: &Storage) -> StorageJson {
    StorageJson {
        name: storage.name.clone(),
        repository: storage.repository.to_string(),
        endpoint: storage.endpoint.clone(),
        region: storage.region.clone(),
        bucket: storage.bucket.clone(),
        prefix: storage.prefix.clone(),
        virtual_host: storage.virtual_host,
        authorities: storage.ca_certificates.len(),
        flags: FLAG_NAMES.iter().filter(|(flag, _)| storage.has_flag(*flag)).map(|(_, name)| *name).collect(),
    }
}
