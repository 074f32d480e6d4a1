//! The choice of a setup's storage, a directory or a bucket, from flags or from the terminal.

use std::{os::unix::fs::MetadataExt as _, path::Path};

use env::{Storages as _, store::StoreError};
use node_s3::client::{Address, S3Storages};
use node_session::{
    error::CliError,
    session::absolute,
    storage::{location, location::Keys},
    terminal::{input, output::Output},
};
use protocol::record::{Storage, StorageCredential};

use super::{
    Args,
    answers::{free_port, not_ours},
    prompt::{Rejected, until_valid},
    state::{Stage, State},
    systemd,
};

/// The name of the storage.
pub const STORAGE: &str = "main";
/// The directory or prefix that setup stores in.
const SUBDIRECTORY: &str = "nuthatch";
const STORAGE_PORT: u16 = 9300;
/// A prefix without objects. Listing it is a cheap test of an address and a credential.
const EMPTY_PREFIX: &str = "setup-check";

/// Records the storage in `state`. Returns the bucket to add, or none for a directory or a storage that is added.
pub async fn choose(args: &Args, state: &mut State, output: Output) -> Result<Option<(Storage, Keys)>, CliError> {
    let is_typed = args.dir.is_none() && args.storage.is_none();
    if is_typed && is_chosen(state) {
        return Ok(None);
    }
    if is_typed && !input::can_ask(output) {
        return Err(CliError::usage("the storage is missing").hint("Give a directory with --dir, or an S3 address."));
    }
    if let Some(path) = &args.dir {
        let path = location::expand_home(path.clone());
        return until_valid(false, async || claim(args, state, &path, output).map(|()| None)).await;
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
            Address::Directory(path) => match claim(args, state, &path, output) {
                Err(Rejected::Answer(error)) => Err(reject(error)),
                claimed => claimed.map(|()| None),
            },
            Address::Bucket(_) => bucket(args, state, text, is_typed, output).await,
        }
    })
    .await
}

/// Whether an earlier run has fixed the storage.
fn is_chosen(state: &State) -> bool {
    state.directory.is_some() || state.stage > Stage::Begun
}

fn other_storage() -> CliError {
    CliError::invalid("this server was set up with another storage")
        .hint("Leave the storage out to continue with that one. `nuthatch storage add` adds a second one.")
}

/// Chooses the storage's own subdirectory, which must be new.
fn claim(args: &Args, state: &mut State, path: &Path, output: Output) -> Result<(), Rejected> {
    let path = absolute(path)?;
    let own = path.canonicalize().unwrap_or_else(|_| path.clone()).join(SUBDIRECTORY);
    if is_chosen(state) {
        return if state.directory.as_ref() == Some(&own) { Ok(()) } else { Err(Rejected::Fatal(other_storage())) };
    }
    if own.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(not_ours(format!("{} holds files", own.display())).into());
    }
    if state.is_service {
        systemd::check_no_storage().map_err(Rejected::Fatal)?;
        node_session::systemd::check_mountable(&own)?;
    }
    state.storage_port = free_port(args.storage_port.unwrap_or(STORAGE_PORT), "--storage-port", |at| {
        node_host::sockets::tcp_listener(at)?.local_addr()
    })
    .map_err(Rejected::Fatal)?;
    let made =
        std::fs::create_dir_all(&path).and_then(|()| node_host::private_dir(&own)).and_then(|()| own.canonicalize());
    let own = made.map_err(|error| CliError::file("create", &own, &error))?;
    if own.to_str().is_none() {
        return Err(
            CliError::usage(format!("the name of {} is not UTF-8: choose another directory", own.display())).into()
        );
    }
    let device = |path: &Path| path.metadata().map(|metadata| metadata.dev()).ok();
    if device(&own) == device(Path::new("/")) {
        output.note(&format!(
            "Note: {} is on the system disk. If you meant another disk, it is not mounted.",
            path.display()
        ));
    }
    state.directory = Some(own);
    state.bucket = None;
    Ok(())
}

/// A bucket's location, as it is shown and compared.
pub fn location(storage: &Storage) -> String {
    format!("{}/{}/{}", storage.endpoint, storage.bucket, storage.prefix)
}

/// The bucket to add, or none if an earlier run has added it.
async fn bucket(
    args: &Args,
    state: &mut State,
    address: &str,
    is_address_typed: bool,
    output: Output,
) -> Result<Option<(Storage, Keys)>, Rejected> {
    let reject = if is_address_typed { Rejected::Answer } else { Rejected::Fatal };
    let mut storage = location::read_storage(address, &args.options, STORAGE).map_err(reject)?;
    if storage.prefix.is_empty() {
        storage.prefix = SUBDIRECTORY.into();
    }
    if is_chosen(state) {
        let is_same = state.bucket == Some(location(&storage));
        return if is_same { Ok(None) } else { Err(Rejected::Fatal(other_storage())) };
    }
    state.bucket = Some(location(&storage));
    let (keys, is_key_typed) = match Keys::read(&args.options, &args.provision) {
        Err(missing) if missing.code == "usage" && input::can_ask(output) => {
            (Keys::Cluster(ask_credential().map_err(Rejected::Fatal)?), true)
        }
        keys => (keys.map_err(Rejected::Fatal)?, false),
    };
    // The full test of the storage runs later, when the command no longer asks questions. With an administrator's key,
    // the bucket need not exist yet.
    if let Keys::Cluster(credential) = &keys
        && (is_address_typed || is_key_typed)
    {
        output.status("Checking access to the bucket.");
        match Box::pin(try_listing(args, storage.clone(), credential)).await {
            Ok(()) | Err(StoreError::NotFound { .. }) => {}
            Err(error @ StoreError::Refused { .. }) => return Err(Rejected::Answer(error.into())),
            Err(error) => return Err(reject(error.into())),
        }
    }
    Ok(Some((storage, keys)))
}

pub fn ask_credential() -> Result<StorageCredential, CliError> {
    let access = input::ask("What is the access key id? Use a key that is limited to this bucket.", None)?;
    Ok(StorageCredential::new(access, input::read_stdin("Secret key: ")?.trim()))
}

async fn try_listing(args: &Args, mut storage: Storage, credential: &StorageCredential) -> Result<(), StoreError> {
    let storages = S3Storages::standalone()?;
    if args.options.region.is_none() {
        storages.discover_region(&mut storage, credential).await;
    }
    storages.store(&storage, credential)?.list(EMPTY_PREFIX).await.map(drop)
}
