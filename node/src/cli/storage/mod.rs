//! Storages: adding, checking and listing them.

mod aws;
mod credential;
pub mod location;
mod new_storage;
pub mod probe;

use protocol::{
    failure::Failure,
    record::{Payload, Record, Storage, StorageFlag},
};
use serde_json::{Value, json};

pub use self::{
    credential::{read_authorities, read_credential},
    location::read_place,
    new_storage::{NewStorage, add},
    probe::check,
};
use super::{args::HomeArgs, choose, session::OperatorSession};
use crate::{
    error::CliError,
    terminal::{human, output::Output},
};

/// The names of a storage's flags in JSON.
const FLAGS: [(StorageFlag, &str); 6] = [
    (StorageFlag::NoCondition, "no_if_none_match"),
    (StorageFlag::NoAcl, "no_acl"),
    (StorageFlag::Checksum, "checksum"),
    (StorageFlag::PlainHttp, "plain_http"),
    (StorageFlag::CopiesUnsigned, "copies_unsigned"),
    (StorageFlag::Archive, "archive"),
];

/// The storages of the cluster.
pub async fn storages(session: &OperatorSession) -> Result<Vec<Storage>, CliError> {
    let records = session.operator.records(Vec::new()).await?;
    let storage = |record: &Record| match record.payload() {
        Payload::Storage(storage) if !storage.has(StorageFlag::Removed) => Some(storage.clone()),
        _ => None,
    };
    Ok(records.iter().filter_map(storage).collect())
}

/// Returns the one storage that a person means by a name or a repository id.
pub fn among<'a>(storages: &'a [Storage], wanted: &str) -> Result<&'a Storage, CliError> {
    choose::choose(storages, wanted, "storage", "nuthatch storage list", |it| &it.name, |it| it.repository.to_string())
}

/// Refuses a policy's `storage` unless it is the name or the whole repository id of exactly one storage.
pub fn check_policy_value(storages: &[Storage], value: &str) -> Result<(), Failure> {
    let meant = storages.iter().filter(|storage| storage.name == value || storage.repository.to_string() == value);
    let ids: Vec<String> = meant.map(|storage| storage.repository.to_string()).collect();
    match ids.len() {
        0 => Err(Failure::not_found(format!("there is no storage {value:?}: `nuthatch storage list` shows them"))),
        1 => Ok(()),
        count => Err(Failure::invalid(format!("{value:?} means {count} storages: give an id ({})", ids.join(", ")))),
    }
}

/// Returns a warning for each name that several storages have.
pub fn shared_names(storages: &[Storage]) -> Vec<String> {
    let named = storages.iter().map(|storage| (storage.name.as_str(), storage.repository.to_string()));
    choose::shared_names(
        "storage",
        named,
        "Commands need the id in place of that name. A policy that gives the name uses the one with the lowest id.",
    )
}

/// Returns a warning for each storage on which tickets can copy other objects.
pub fn weaknesses(storages: &[Storage]) -> Vec<String> {
    let warning = |storage: &Storage| {
        format!(
            "On the storage {:?}, a client can copy any object that the cluster's key may read, because the server obeys \
             an unsigned x-amz-copy-source. Apply the policy from `nuthatch storage policy`, then run `nuthatch storage \
             add` again with --adopt.",
            storage.name
        )
    };
    storages.iter().filter(|storage| storage.has(StorageFlag::CopiesUnsigned)).map(warning).collect()
}

/// `storage list`.
pub async fn list(home: &HomeArgs, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&home.path()?).await?;
    let found = storages(&session).await;
    let found = session.close(found).await?;
    output.result(json!({ "storages": found.iter().map(object).collect::<Vec<_>>() }), || {
        if found.is_empty() {
            return "No storage yet: nuthatch storage add".into();
        }
        let mut rows = vec![["NAME", "ENDPOINT", "BUCKET", "PREFIX", "REPOSITORY"].map(String::from).to_vec()];
        rows.extend(found.iter().map(row));
        human::columns(&rows, &[])
    });
    shared_names(&found).iter().for_each(|warning| output.note(warning));
    Ok(())
}

/// A storage, for scripts.
pub fn object(storage: &Storage) -> Value {
    json!({
        "name": storage.name,
        "repository": storage.repository.to_string(),
        "endpoint": storage.endpoint,
        "region": storage.region,
        "bucket": storage.bucket,
        "prefix": storage.prefix,
        "virtual_host": storage.virtual_host,
        "authorities": storage.authorities.len(),
        "flags": FLAGS.iter().filter(|(flag, _)| storage.has(*flag)).map(|(_, name)| name).collect::<Vec<_>>(),
    })
}

fn row(storage: &Storage) -> Vec<String> {
    vec![
        storage.name.clone(),
        storage.endpoint.clone(),
        storage.bucket.clone(),
        storage.prefix.clone(),
        storage.repository.short(),
    ]
}
