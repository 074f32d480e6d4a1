//! The choice of a setup's storage, a directory or a bucket, from flags or from the terminal.

use std::path::{Path, PathBuf};

use env::store::StoreError;
use node_host::{os, remote_fs};
use node_s3::client::{S3Storages, StorageAddress};
use node_session::{
    command,
    error::{CliError, ErrorCode},
    session::absolute_path,
    storage::{location, location::StorageKeys},
    terminal::{input, output::CommandOutput},
};
use protocol::record::{Storage, StorageCredential};

use super::{
    SetupArgs,
    answers::free_port,
    prompt::{PromptError, until_valid},
    rebuild::source::{self, RebuildSource},
    state::{SetupStage, SetupState},
    systemd,
};

/// The name of the storage.
pub const STORAGE_NAME: &str = "main";
/// The directory or prefix that setup stores in.
pub const SUBDIRECTORY: &str = node_session::storage::recovery::SETUP_SUBDIRECTORY;
pub const STORAGE_PORT: u16 = 9300;
/// The weakness of a bucket without versioning, and the way to a better one.
pub const PLAIN_BUCKET_RISK: &str = "This bucket has no versioning, so whoever takes over the server can destroy the \
    backups in it, and pruning needs --irreversible.";
pub const PROVISION_OFFER: &str = "Setup creates a protected bucket and a limited key if you give it the address of a \
    bucket that does not exist yet, and an administrator's key with --admin-credentials-file FILE.";

/// The result of the choice.
pub enum StorageChoice {
    /// A directory, which the state records, or a storage that an earlier run has added.
    Settled,
    /// A bucket to add.
    Bucket(Box<(Storage, StorageKeys)>),
    /// A location that holds a cluster, which the person wants back.
    LostCluster(Box<RebuildSource>),
}

/// Records the storage in `state`. `is_new` says that this machine has no cluster yet, and so could rebuild one.
pub async fn choose(
    args: &SetupArgs,
    state: &mut SetupState,
    is_new: bool,
    output: CommandOutput,
) -> Result<StorageChoice, CliError> {
    let is_typed = args.dir.is_none() && args.storage.is_none();
    if is_typed && is_chosen(state) {
        return Ok(StorageChoice::Settled);
    }
    if is_typed && !input::can_ask(output) {
        return Err(CliError::usage("the storage is missing")
            .hint("Give a directory with --dir, or an S3 address. To rebuild a lost server, give --root-key too."));
    }
    if let Some(path) = &args.dir {
        let path = location::expand_home(path.clone());
        return until_valid(false, async || claim_directory(args, state, &path, is_new, output).await).await;
    }
    let mut text = args.storage.clone();
    // With the address in a flag, only the credential can be typed. `bucket` marks all other errors as fatal.
    until_valid(input::can_ask(output), async || {
        if is_typed {
            let question = "Where should backups be stored? Give a directory (/mnt/backup) or an S3 address \
                (https://HOST/BUCKET).";
            text = Some(input::ask(question, text.as_deref()).map_err(PromptError::Fatal)?);
        }
        let text = text.as_deref().unwrap_or_default();
        let reject = if is_typed { PromptError::WrongAnswer } else { PromptError::Fatal };
        match location::parse(text).map_err(reject)? {
            StorageAddress::Directory(path) => match claim_directory(args, state, &path, is_new, output).await {
                Err(PromptError::WrongAnswer(error)) => Err(reject(error)),
                claimed => claimed,
            },
            StorageAddress::Bucket(_) => Box::pin(choose_bucket(args, state, text, (is_typed, is_new), output)).await,
        }
    })
    .await
}

/// Whether an earlier run has fixed the storage.
fn is_chosen(state: &SetupState) -> bool {
    state.directory.is_some() || state.stage > SetupStage::Begun
}

pub fn other_storage_error() -> CliError {
    CliError::invalid("this server was set up with another storage").hint(format!(
        "Leave the storage out to continue with that one. {} adds a second one.",
        command!("nuthatch storage add")
    ))
}

/// Offers to rebuild the cluster in a location. A script asks for that with a flag.
fn wants_rebuild(location: &str, output: CommandOutput) -> bool {
    input::can_ask(output)
        && input::ask_yes_no(&format!("{location} holds the backups of a cluster. Rebuild its server here?"))
}

fn holds_cluster_error(location: &str) -> CliError {
    CliError::invalid(format!("{location} holds a cluster that this setup did not begin. Nothing was changed"))
        .hint("To rebuild its lost server, give the recovery sheet with --root-key. For a new cluster, choose another storage.")
}

/// Creates the storage's subdirectory on `disk`, and records it in `state`. If the disk holds a cluster and this
/// machine has none (`is_new`), it first offers a rebuild. A directory that an earlier run has chosen cannot change.
async fn claim_directory(
    args: &SetupArgs,
    state: &mut SetupState,
    disk: &Path,
    is_new: bool,
    output: CommandOutput,
) -> Result<StorageChoice, PromptError> {
    let directory = subdirectory(disk)?;
    if is_chosen(state) {
        let is_same = state.directory == Some(directory);
        return if is_same { Ok(StorageChoice::Settled) } else { Err(PromptError::Fatal(other_storage_error())) };
    }
    if let Some(cluster_dir) = source::find_cluster_directory(&absolute_path(disk)?)
        && is_new
    {
        let shown = cluster_dir.display().to_string();
        if wants_rebuild(&shown, output)
            && let Some(source) = RebuildSource::in_directory(&cluster_dir).await?
        {
            return Ok(StorageChoice::LostCluster(Box::new(source)));
        }
        if cluster_dir.canonicalize().is_ok_and(|cluster_dir| cluster_dir == directory) {
            return Err(holds_cluster_error(&shown).into());
        }
    }
    plan_directory(args, state, &new_directory(disk)?, STORAGE_PORT)?;
    create_directory(state)?;
    note_system_disk(&directory, output);
    if remote_fs::has_write_cache(&directory).unwrap_or(false) {
        output.note(&format!("Warning: {}", remote_fs::write_cache_warning(&directory.to_string_lossy())));
    }
    Ok(StorageChoice::Settled)
}

/// The storage's own subdirectory on a disk, without symbolic links as far as it exists.
pub fn subdirectory(disk: &Path) -> Result<PathBuf, CliError> {
    let disk = absolute_path(disk)?;
    Ok(disk.canonicalize().unwrap_or(disk).join(SUBDIRECTORY))
}

/// Returns the storage's subdirectory on a disk, and fails if it already has files.
pub fn new_directory(disk: &Path) -> Result<PathBuf, CliError> {
    let directory = subdirectory(disk)?;
    if directory.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(CliError::invalid(format!(
            "{} holds files that this setup did not begin. Nothing was changed",
            directory.display()
        ))
        .hint("Choose another directory, or move that one aside."));
    }
    Ok(directory)
}

/// Records the directory and the port of the built-in storage, if they can be used. It writes nothing.
pub fn plan_directory(
    args: &SetupArgs,
    state: &mut SetupState,
    directory: &Path,
    default_port: u16,
) -> Result<(), PromptError> {
    if directory.to_str().is_none() {
        let error = format!("the name of {} is not UTF-8: choose another directory", directory.display());
        return Err(CliError::usage(error).into());
    }
    if state.is_service {
        systemd::check_no_storage().map_err(PromptError::Fatal)?;
        node_session::systemd::check_mountable(directory)?;
    }
    state.storage_port = free_port(args.storage_port.unwrap_or(default_port), "--storage-port", |at| {
        node_host::sockets::tcp_listener(at)?.local_addr()
    })
    .map_err(PromptError::Fatal)?;
    state.directory = Some(directory.into());
    state.bucket = None;
    Ok(())
}

/// Creates the planned directory. If that fails, `state` has none.
pub fn create_directory(state: &mut SetupState) -> Result<(), CliError> {
    let Some(directory) = state.directory.take() else { return Ok(()) };
    let disk = directory.parent().unwrap_or(&directory);
    let created = std::fs::create_dir_all(disk)
        .and_then(|()| node_host::private_dir(&directory))
        .and_then(|()| directory.canonicalize());
    let created = created.map_err(|error| CliError::file("create", &directory, &error))?;
    state.directory = Some(created);
    Ok(())
}

/// The device on which a directory is, or would be created.
pub fn device_of(directory: &Path) -> Option<u64> {
    directory.ancestors().find_map(|path| os::device(path).ok())
}

/// Points out that the storage's directory is on the system disk. The directory need not exist yet.
pub fn note_system_disk(directory: &Path, output: CommandOutput) {
    if device_of(directory) != device_of(Path::new("/")) {
        return;
    }
    let disk = directory.parent().unwrap_or(directory);
    let is_mount_point = ["/mnt", "/media", "/run/media"].iter().any(|parent| disk.starts_with(parent));
    let hint = if is_mount_point { " If you meant another disk, it is not mounted." } else { "" };
    output.note(&format!("Note: {} is on the system disk.{hint}", disk.display()));
}

/// A bucket's location, as it is shown and compared.
pub fn bucket_location(storage: &Storage) -> String {
    format!("{}/{}/{}", storage.endpoint, storage.bucket, storage.prefix)
}

/// Chooses a bucket, reads its credential, and checks whether it holds a cluster. A wrong address is asked for again
/// only if it was typed. If nothing was typed, an access error is left to the later test of the storage.
async fn choose_bucket(
    args: &SetupArgs,
    state: &mut SetupState,
    address: &str,
    (is_address_typed, is_new): (bool, bool),
    output: CommandOutput,
) -> Result<StorageChoice, PromptError> {
    let reject = if is_address_typed { PromptError::WrongAnswer } else { PromptError::Fatal };
    let mut storage = location::read_storage(address, &args.options, STORAGE_NAME).map_err(reject)?;
    if storage.prefix.is_empty() {
        storage.prefix = SUBDIRECTORY.into();
    }
    if is_chosen(state) {
        let is_same = state.bucket == Some(bucket_location(&storage));
        return if is_same { Ok(StorageChoice::Settled) } else { Err(PromptError::Fatal(other_storage_error())) };
    }
    state.bucket = Some(bucket_location(&storage));
    let (keys, is_key_typed) = match StorageKeys::read(&args.options, &args.provision) {
        Err(missing) if missing.code == ErrorCode::Usage && input::can_ask(output) => {
            (StorageKeys::Cluster(ask_credential().map_err(PromptError::Fatal)?), true)
        }
        keys => (keys.map_err(PromptError::Fatal)?, false),
    };
    // The full test of the storage runs later, when the command no longer asks questions. With an administrator's key,
    // the bucket need not exist yet.
    if let StorageKeys::Cluster(credential) = &keys {
        let is_typed = is_address_typed || is_key_typed;
        if is_typed {
            output.status("Checking access to the bucket.");
        }
        match Box::pin(RebuildSource::in_bucket(args, storage.clone(), credential.clone())).await {
            Ok(Some(source)) if is_new && wants_rebuild(&source.address, output) => {
                return Ok(StorageChoice::LostCluster(Box::new(source)));
            }
            Ok(Some(source)) if is_new => return Err(reject(holds_cluster_error(&source.address))),
            Ok(_) | Err(StoreError::NotFound { .. }) => {}
            Err(_) if !is_typed => {}
            Err(error @ StoreError::Refused { .. }) => return Err(PromptError::WrongAnswer(error.into())),
            Err(error) => return Err(reject(error.into())),
        }
        if args.is_guided(output) && !args.irreversible {
            confirm_plain_bucket(&storage, credential, output).await.map_err(PromptError::Fatal)?;
        }
    }
    Ok(StorageChoice::Bucket(Box::new((storage, keys))))
}

/// Offers a protected bucket in place of a plain one, while nothing has been created yet.
async fn confirm_plain_bucket(
    storage: &Storage,
    credential: &StorageCredential,
    output: CommandOutput,
) -> Result<(), CliError> {
    if !S3Storages::standalone()?.can_provision_safer(storage, credential).await {
        return Ok(());
    }
    output.status(&format!("{PLAIN_BUCKET_RISK} {PROVISION_OFFER}"));
    if input::ask_until_yes_no("Continue with this bucket anyway?") {
        Ok(())
    } else {
        Err(CliError::cancelled("nothing was set up").hint(PROVISION_OFFER))
    }
}

pub fn ask_credential() -> Result<StorageCredential, CliError> {
    let access = input::ask("What is the access key id? Use a key that is limited to this bucket.", None)?;
    Ok(StorageCredential::new(access, input::read_stdin("Secret key: ")?.trim()))
}
