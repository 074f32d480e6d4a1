//! The options that read snapshots directly from a storage, without orchestrators.

use std::{ffi::OsString, path::PathBuf};

use actors_client::{RingOpener, StorageReader, StoredMachines};
use env::{Env, store::StoreError};
use protocol::{
    names::MARKER,
    record::{Storage, StorageCredential},
};
use repo::{RepoError, RepoErrorKind};

use super::by_recovery_key;
use crate::{
    error::CliError,
    storage::{
        args::{BucketArgs, CredentialArgs},
        recovery::SETUP_SUBDIRECTORY,
    },
    terminal::output::CommandOutput,
};

/// The options for reading directly from a storage.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Reading without orchestrators")]
pub(super) struct FromStorageArgs {
    /// Read directly from this storage: an address as for `storage add`, a directory, or a remote.
    ///
    /// This needs the client's keys (the file `client` in its data directory, or a copy) or --kit-file, and a
    /// credential that can get and list objects. A directory, which is that of the built-in storage or a copy of a
    /// bucket, needs no credential. An sftp: or rclone: address is mounted with your own login. Nothing is written to
    /// the storage.
    #[arg(long = "from-storage", value_name = "URL|DIR")]
    #[arg(conflicts_with_all = ["orchestrators", "token_file"])]
    pub(super) endpoint: Option<String>,
    /// With a recovery key, the machine to read: its name at enrollment, or a prefix of its id. Without this option,
    /// the command lists the machines if there are several.
    #[arg(long, value_name = "NAME", requires_all = ["endpoint", "kit_file"])]
    pub(super) client: Option<String>,
    /// The bucket, if the address does not include it.
    #[arg(long, requires = "endpoint")]
    bucket: Option<String>,
    /// The prefix of all object names in the bucket.
    #[arg(long, default_value = "", hide_default_value = true, requires = "endpoint")]
    prefix: String,
    /// The region for signing requests. Default: the region that the server reports, or us-east-1.
    #[arg(long, requires = "endpoint")]
    region: Option<String>,
    /// Allow plain HTTP to another machine.
    #[arg(long, requires = "endpoint")]
    allow_http: bool,
    #[command(flatten)]
    credential: CredentialArgs,
    /// Put the bucket in the host name instead of the path (virtual-hosted style).
    #[arg(long, requires = "endpoint")]
    virtual_host: bool,
    /// The certificate of the CA that signed the server's certificate, in PEM or DER format.
    #[arg(long, value_name = "FILE", requires = "endpoint")]
    ca_file: Option<PathBuf>,
}

impl FromStorageArgs {
    /// The address and options of the storage, or `None` if the orchestrators are used.
    pub(super) fn location(&self) -> Result<Option<(&str, BucketArgs)>, CliError> {
        let Some(endpoint) = &self.endpoint else {
            return if self.credential.is_given() {
                Err(CliError::usage("a credential is only used with --from-storage"))
            } else {
                Ok(None)
            };
        };
        let options = BucketArgs {
            bucket: self.bucket.clone(),
            allow_http: self.allow_http,
            prefix: self.prefix.clone(),
            region: self.region.clone(),
            credential: self.credential.clone(),
            virtual_host: self.virtual_host,
            ca_file: self.ca_file.clone(),
        };
        Ok(Some((endpoint, options)))
    }

    /// The given options with their values. A flag has an empty value.
    pub(super) fn options(&self) -> Vec<(&'static str, OsString)> {
        let text = |value: &Option<String>| value.clone().map(OsString::from);
        let file = |value: &Option<PathBuf>| value.clone().map(OsString::from);
        let all = [
            ("--from-storage", text(&self.endpoint)),
            ("--client", text(&self.client)),
            ("--bucket", text(&self.bucket)),
            ("--prefix", (!self.prefix.is_empty()).then(|| self.prefix.clone().into())),
            ("--region", text(&self.region)),
            ("--allow-http", self.allow_http.then(OsString::new)),
            ("--virtual-host", self.virtual_host.then(OsString::new)),
            ("--ca-file", file(&self.ca_file)),
            ("--access-key-file", file(&self.credential.access_key_file)),
            ("--secret-key-file", file(&self.credential.secret_key_file)),
            ("--session-token-file", file(&self.credential.session_token_file)),
            ("--credentials-file", file(&self.credential.credentials_file)),
            ("--profile", text(&self.credential.profile)),
            ("--role-config", file(&self.credential.role_config)),
        ];
        all.into_iter().filter_map(|(option, value)| Some((option, value?))).collect()
    }
}

/// Adds the prefix that `setup` adds to an address without one, if the repository is only there.
pub(super) async fn find_repository(env: &Env, given: Storage, credential: &StorageCredential) -> Storage {
    if !given.prefix.is_empty() {
        return given;
    }
    // The key that `setup` creates is refused outside its prefix.
    let marker = find_marker(env, &given, credential).await;
    let is_absent = matches!(marker, Err(StoreError::NotFound { .. } | StoreError::Refused { .. }));
    let of_setup = Storage { prefix: SETUP_SUBDIRECTORY.into(), ..given.clone() };
    if is_absent && find_marker(env, &of_setup, credential).await.is_ok() { of_setup } else { given }
}

async fn find_marker(env: &Env, storage: &Storage, credential: &StorageCredential) -> Result<u64, StoreError> {
    env.storages.store(storage, credential)?.head(MARKER).await
}

/// Opens the storage with the contents of --kit-file. A recovery key reads the machine that `client` names.
pub(super) async fn open_with_keys(
    env: &Env,
    (storage, credential): (&Storage, &StorageCredential),
    kits: &[RingOpener],
    client: Option<&str>,
    output: CommandOutput,
) -> Result<StorageReader, CliError> {
    let recovery_key = kits.iter().find_map(|opener| match opener {
        RingOpener::Kit(words) if words.escrow_key().is_some() => Some(words),
        _ => None,
    });
    match (recovery_key, client) {
        (Some(words), _) => {
            let machines = StoredMachines::find(env, storage, credential, words).await?;
            by_recovery_key::open(machines, client, output).await
        }
        (None, Some(_)) => Err(CliError::invalid("--client needs a recovery key, and this is none").hint(
            "Compare each word with your written copy. A recovery kit reads only its own machine, so give it without \
             --client.",
        )),
        (None, None) => Ok(open_with_kit(env, storage, credential, kits, output).await?),
    }
}

/// Opens the storage with the first kit whose client has snapshots there. A machine that has separated has one kit for
/// each client that it has been.
async fn open_with_kit(
    env: &Env,
    storage: &Storage,
    credential: &StorageCredential,
    kits: &[RingOpener],
    output: CommandOutput,
) -> Result<StorageReader, RepoError> {
    let mut not_found = None;
    for (index, kit) in kits.iter().enumerate() {
        match StorageReader::of_rings(env, storage, credential, kit).await {
            Ok(reader) => {
                let has_earlier_kits = index + 1 < kits.len();
                if has_earlier_kits {
                    output.note(&format!(
                        "Note: these are the snapshots of client {}. The file has another recovery kit, for earlier \
                         snapshots. If those are missing here, put that kit in a separate file.",
                        kit.client_prefix()
                    ));
                }
                return Ok(reader);
            }
            // The newest kit may have no snapshot yet. If no kit has any, the error is about the newest.
            Err(error) if error.kind == RepoErrorKind::NotFound => not_found = not_found.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    Err(not_found.unwrap_or_else(|| RepoError::invalid("there is no recovery kit")))
}
