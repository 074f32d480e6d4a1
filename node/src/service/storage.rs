//! The role that serves the built-in storage.

use std::{
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use actors::{NodeRole, StartRole};
use actors_net::tasks::start_error;
use env::{Env, run_blocking};
use node_s3::server::{
    AccessFiles, StorageActor, StorageArguments, StorageMessage, StorageSettings, check_directory_id,
};
use node_session::{error::CliError, settings::StorageRole, terminal::output::print_line};
use protocol::{failure::Failure, record::StorageCredential};
use ractor::Actor as _;

/// The role that serves the built-in storage. After a restart of the role, it binds the same port as at its first
/// start.
pub fn role(env: &Env, role: &StorageRole) -> Result<NodeRole, CliError> {
    let configured_credential = role.key_files.as_ref().map(|(access, secret_key)| {
        Ok::<_, CliError>(StorageCredential::new(read_secret(access)?, read_secret(secret_key)?))
    });
    let configured_credential = configured_credential.transpose()?;
    let scheme = if role.tls.is_some() || !role.names.is_empty() { "https" } else { "http" };
    let env = env.clone();
    let role = role.clone();
    let bound = Arc::new(Mutex::new(None::<SocketAddr>));
    let start: StartRole = Arc::new(move |supervisor| {
        let env = env.clone();
        let bound = bound.clone();
        let role = role.clone();
        let configured_credential = configured_credential.clone();
        Box::pin(async move {
            let listen = bound.lock().unwrap_or_else(PoisonError::into_inner).unwrap_or(role.listen);
            let disk = env.disk.clone();
            let rng = env.rng.clone();
            let prepare = move || {
                // This comes first, so that nothing is written where a disk is not mounted.
                check_directory_id(&role.dir, &*disk, &*rng)?;
                let access = AccessFiles::of(&role.dir);
                let credential = configured_credential.map_or_else(|| access.credential(&*rng), Ok)?;
                let tls = if role.names.is_empty() { role.tls } else { Some(access.certificate(&role.names)?) };
                std::io::Result::Ok(StorageSettings {
                    directory: role.dir,
                    listen,
                    tls,
                    bucket: role.bucket,
                    credential,
                })
            };
            let settings = run_blocking(&*env.blocking, prepare)
                .await
                .map_err(|error| Failure::invalid(format!("cannot start the storage: {error}")))?;
            let arguments = StorageArguments { settings, clock: env.clock.clone() };
            let started = StorageActor::spawn_linked(None, StorageActor, arguments, supervisor).await;
            let (actor, _) = started
                .map_err(|error| Failure::internal(format!("cannot start the storage: {}", start_error(&error))))?;
            let address = ractor::call!(actor, StorageMessage::Address)
                .map_err(|error| Failure::internal(format!("the storage stopped right after starting: {error}")))?;
            let is_first_start = bound.lock().unwrap_or_else(PoisonError::into_inner).replace(address).is_none();
            if is_first_start {
                print_line(&format!("serving {scheme}://{address}"));
            }
            Ok(actor.get_cell())
        })
    });
    Ok(NodeRole { name: "storage", start })
}

fn read_secret(path: &Path) -> Result<String, CliError> {
    node_session::terminal::input::read_secret(path).map(|secret| secret.to_string())
}
