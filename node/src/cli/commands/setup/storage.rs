//! The choice of a setup's storage, a directory or a bucket, from flags or from the terminal.

use std::path::{Path, PathBuf};

use env::store::StoreError;
use node_host::{os, remote_fs};
use node_s3::client::Address;
use node_session::{
    command,
    error::{CliError, ErrorCode},
    session::absolute,
    storage::{location, location::Keys},
    terminal::{input, output::Output},
};
use protocol::record::{Storage, StorageCredential};

use super::{
    Args,
    answers::free_port,
    prompt::{Rejected, until_valid},
    rebuild::source::{self, Source},
    state::{Stage, State},
    systemd,
};

/// The name of the storage.
pub const STORAGE: &str = "main";
/// The directory or prefix that setup stores in.
pub const SUBDIRECTORY: &str = node_session::storage::recovery::SETUP_SUBDIRECTORY;
pub const STORAGE_PORT: u16 = 9300;

/// The result of the choice.
pub enum Chosen {
    /// A directory, which the state records, or a storage that an earlier run has added.
    Settled,
    /// A bucket to add.
    Bucket(Box<(Storage, Keys)>),
    /// A location that holds a cluster, which the person wants back.
    Cluster(Box<Source>),
}

/// Records the storage in `state`. `is_new` says that this machine has no cluster yet, and so could rebuild one.
pub async fn choose(args: &Args, state: &mut State, is_new: bool, output: Output) -> Result<Chosen, CliError> {
    let is_typed = args.dir.is_none() && args.storage.is_none();
    if is_typed && is_chosen(state) {
        return Ok(Chosen::Settled);
    }
    if is_typed && !input::can_ask(output) {
        return Err(CliError::usage("the storage is missing").hint("Give a directory with --dir, or an S3 address."));
    }
    if let Some(path) = &args.dir {
        let path = location::expand_home(path.clone());
        return until_valid(false, async || claim(args, state, &path, is_new, output).await).await;
    }
    let mut text = args.storage.clone();
    // With the address in a flag, only the credential can be typed. `bucket` marks all other errors as fatal.
    until_valid(input::can_ask(output), async || {
        if is_typed {
            let question = "Where should backups be stored? Give a directory (/mnt/backup) or an S3 address \
                (https://HOST/BUCKET).";
            text = Some(input::ask(question, text.as_deref()).map_err(Rejected::Fatal)?);
        }
        let text = text.as_deref().unwrap_or_default();
        let reject = if is_typed { Rejected::Answer } else { Rejected::Fatal };
        match location::parse(text).map_err(reject)? {
            Address::Directory(path) => match claim(args, state, &path, is_new, output).await {
                Err(Rejected::Answer(error)) => Err(reject(error)),
                claimed => claimed,
            },
            Address::Bucket(_) => Box::pin(bucket(args, state, text, (is_typed, is_new), output)).await,
        }
    })
    .await
}

/// Whether an earlier run has fixed the storage.
fn is_chosen(state: &State) -> bool {
    state.directory.is_some() || state.stage > Stage::Begun
}

pub fn other_storage() -> CliError {
    CliError::invalid("this server was set up with another storage").hint(format!(
        "Leave the storage out to continue with that one. {} adds a second one.",
        command!("nuthatch storage add")
    ))
}

/// Offers to rebuild the cluster in a location. A script asks for that with a flag.
fn wants_rebuild(location: &str, output: Output) -> bool {
    input::can_ask(output)
        && input::agrees(&format!("{location} holds the backups of a cluster. Rebuild its server here?"))
}

fn holds_cluster(location: &str) -> CliError {
    CliError::invalid(format!("{location} holds a cluster that this setup did not begin. Nothing was changed"))
        .hint("To rebuild its lost server, give the recovery sheet with --root-key. For a new cluster, choose another storage.")
}

/// Creates the storage's subdirectory on `disk`, and records it in `state`. If the disk holds a cluster and this
/// machine has none (`is_new`), it first offers a rebuild. A directory that an earlier run has chosen cannot change.
async fn claim(args: &Args, state: &mut State, disk: &Path, is_new: bool, output: Output) -> Result<Chosen, Rejected> {
    let directory = subdirectory(disk)?;
    if is_chosen(state) {
        let is_same = state.directory == Some(directory);
        return if is_same { Ok(Chosen::Settled) } else { Err(Rejected::Fatal(other_storage())) };
    }
    if let Some(cluster_dir) = source::recognise(&absolute(disk)?)
        && is_new
    {
        let shown = cluster_dir.display().to_string();
        if wants_rebuild(&shown, output)
            && let Some(source) = Source::in_directory(&cluster_dir).await?
        {
            return Ok(Chosen::Cluster(Box::new(source)));
        }
        if cluster_dir.canonicalize().is_ok_and(|cluster_dir| cluster_dir == directory) {
            return Err(holds_cluster(&shown).into());
        }
    }
    plan_directory(args, state, &new_directory(disk)?, STORAGE_PORT)?;
    create_directory(state)?;
    note_system_disk(&directory, output);
    if remote_fs::has_write_cache(&directory).unwrap_or(false) {
        output.note(&format!("Warning: {}", remote_fs::write_cache_warning(&directory.to_string_lossy())));
    }
    Ok(Chosen::Settled)
}

/// The storage's own subdirectory on a disk, without symbolic links as far as it exists.
pub fn subdirectory(disk: &Path) -> Result<PathBuf, CliError> {
    let disk = absolute(disk)?;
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
pub fn plan_directory(args: &Args, state: &mut State, directory: &Path, default_port: u16) -> Result<(), Rejected> {
    if directory.to_str().is_none() {
        let error = format!("the name of {} is not UTF-8: choose another directory", directory.display());
        return Err(CliError::usage(error).into());
    }
    if state.is_service {
        systemd::check_no_storage().map_err(Rejected::Fatal)?;
        node_session::systemd::check_mountable(directory)?;
    }
    state.storage_port = free_port(args.storage_port.unwrap_or(default_port), "--storage-port", |at| {
        node_host::sockets::tcp_listener(at)?.local_addr()
    })
    .map_err(Rejected::Fatal)?;
    state.directory = Some(directory.into());
    state.bucket = None;
    Ok(())
}

/// Creates the planned directory. If that fails, `state` has none.
pub fn create_directory(state: &mut State) -> Result<(), CliError> {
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
pub fn device(directory: &Path) -> Option<u64> {
    directory.ancestors().find_map(|path| os::device(path).ok())
}

/// Points out that the storage's directory is on the system disk. The directory need not exist yet.
pub fn note_system_disk(directory: &Path, output: Output) {
    if device(directory) != device(Path::new("/")) {
        return;
    }
    let disk = directory.parent().unwrap_or(directory);
    let is_mount_point = ["/mnt", "/media", "/run/media"].iter().any(|parent| disk.starts_with(parent));
    let hint = if is_mount_point { " If you meant another disk, it is not mounted." } else { "" };
    output.note(&format!("Note: {} is on the system disk.{hint}", disk.display()));
}

/// A bucket's location, as it is shown and compared.
pub fn location(storage: &Storage) -> String {
    format!("{}/{}/{}", storage.endpoint, storage.bucket, storage.prefix)
}

/// Chooses a bucket, reads its credential, and checks whether it holds a cluster. A wrong address is asked for again
/// only if it was typed. If nothing was typed, an access error is left to the later test of the storage.
async fn bucket(
    args: &Args,
    state: &mut State,
    address: &str,
    (is_address_typed, is_new): (bool, bool),
    output: Output,
) -> Result<Chosen, Rejected> {
    let reject = if is_address_typed { Rejected::Answer } else { Rejected::Fatal };
    let mut storage = location::read_storage(address, &args.options, STORAGE).map_err(reject)?;
    if storage.prefix.is_empty() {
        storage.prefix = SUBDIRECTORY.into();
    }
    if is_chosen(state) {
        let is_same = state.bucket == Some(location(&storage));
        return if is_same { Ok(Chosen::Settled) } else { Err(Rejected::Fatal(other_storage())) };
    }
    state.bucket = Some(location(&storage));
    let (keys, is_key_typed) = match Keys::read(&args.options, &args.provision) {
        Err(missing) if missing.code == ErrorCode::Usage && input::can_ask(output) => {
            (Keys::Cluster(ask_credential().map_err(Rejected::Fatal)?), true)
        }
        keys => (keys.map_err(Rejected::Fatal)?, false),
    };
    // The full test of the storage runs later, when the command no longer asks questions. With an administrator's key,
    // the bucket need not exist yet.
    if let Keys::Cluster(credential) = &keys {
        let is_typed = is_address_typed || is_key_typed;
        if is_typed {
            output.status("Checking access to the bucket.");
        }
        match Box::pin(Source::in_bucket(args, storage.clone(), credential.clone())).await {
            Ok(Some(source)) if is_new && wants_rebuild(&source.address, output) => {
                return Ok(Chosen::Cluster(Box::new(source)));
            }
            Ok(Some(source)) if is_new => return Err(reject(holds_cluster(&source.address))),
            Ok(_) | Err(StoreError::NotFound { .. }) => {}
            Err(_) if !is_typed => {}
            Err(error @ StoreError::Refused { .. }) => return Err(Rejected::Answer(error.into())),
            Err(error) => return Err(reject(error.into())),
        }
    }
    Ok(Chosen::Bucket(Box::new((storage, keys))))
}

pub fn ask_credential() -> Result<StorageCredential, CliError> {
    let access = input::ask("What is the access key id? Use a key that is limited to this bucket.", None)?;
    Ok(StorageCredential::new(access, input::read_stdin("Secret key: ")?.trim()))
}
