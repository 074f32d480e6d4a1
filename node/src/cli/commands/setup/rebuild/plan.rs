//! Reads a lost cluster with its root key, and decides the address and the primary of the new server.
//!
//! Invariant: nothing is written, so a wrong sheet, passphrase or disk changes nothing.

use std::{
    net::{ToSocketAddrs as _, UdpSocket},
    path::{Path, PathBuf},
    sync::Arc,
};

use actors_net::TrustAnchors;
use actors_operator::{RebuildExclusions, RecoveredCluster};
use control::network::addresses;
use env::Env;
use node_admin::cluster::rebuild;
use node_host::{host_name, human, os, passphrase::Passphrase};
use node_s3::client::{S3Storages, StorageAddress};
use node_session::{
    command,
    error::{CliError, ErrorCode},
    home::{EncryptedKeyFile, OperatorHome, key_text},
    keys::root::RootKeyCopy,
    storage::{
        location::{self, StorageKeys},
        recovery::is_built_in,
    },
    terminal::{input, output::CommandOutput},
};
use protocol::{failure::Code, record::Storage};

use super::{
    attached_copies::{AttachedCopies, refuse_unknown_newer_disk},
    source::{RebuildSource, find_cluster_directory},
};
use crate::cli::commands::setup::{
    SetupArgs, answers,
    prompt::{PromptError, until_valid},
    state::{RebuildChoices, SetupState},
    storage::{self, STORAGE_PORT, SUBDIRECTORY},
    web,
};

const TYPE_KEY_ANSWER: &str = "type it";

/// A rebuild that is ready to be confirmed.
pub struct ServerRebuildPlan {
    pub source: RebuildSource,
    pub root_key: RootKeyCopy,
    /// The passphrase of that key, which a page with an admin key needs again.
    pub passphrase: Passphrase,
    pub remains: RecoveredCluster,
    /// The source's objects with their lengths, if they go to a new primary.
    pub objects_to_copy: Option<Vec<(String, u64)>>,
    /// The new primary, if that is a bucket.
    pub new_bucket: Option<(Storage, StorageKeys)>,
}

impl ServerRebuildPlan {
    /// Returns the plan and the server's state. `earlier` is that of an interrupted rebuild.
    pub async fn make(
        args: &SetupArgs,
        (env, home): (&Env, &Path),
        found_source: Option<RebuildSource>,
        earlier: Option<SetupState>,
        output: CommandOutput,
    ) -> Result<(Self, SetupState), CliError> {
        let source = match found_source {
            Some(source) => source,
            None => Box::pin(open_source(args, earlier.as_ref(), output)).await?,
        };
        let (key, passphrase) = unlock_root_key(args, &OperatorHome::of(env), output).await?;
        output.status(&format!("Reading the cluster in {}.", source.address));
        let remains = Box::pin(read_lost_cluster(args, (env, home), &source, &key, output)).await?;
        let mut plan = Self { source, root_key: key, passphrase, remains, objects_to_copy: None, new_bucket: None };

        let repository = plan.remains.lost_storage()?.repository.to_string();
        if earlier.as_ref().is_some_and(|earlier| earlier.repository != repository) {
            return Err(CliError::invalid(format!(
                "{} holds another storage than the one that this machine is rebuilding",
                plan.source.address
            )));
        }
        let is_adopted = match &earlier {
            Some(earlier) => answers::is_adopted(&earlier.data_dir)?,
            None => false,
        };
        // Once the orchestrator is adopted, the cluster that answers, and the newer primary, are the new ones.
        if !is_adopted {
            plan.check_lost(env).await?;
            rebuild::refuse_stale(&plan.remains, "--from")?;
            Box::pin(refuse_unknown_newer_disk(&plan.source, &plan.remains)).await?;
        } else if let Some(earlier) = earlier.as_ref().filter(|earlier| earlier.is_rebuilt_in_place())
            && !plan.old_addresses().contains(&earlier.host_port(earlier.port))
        {
            // The cluster has left this server since the image was taken.
            plan.check_lost(env).await?;
        }
        let mut state = match earlier {
            Some(earlier) => plan.resume(args, answers::require_same_address(args, earlier)?)?,
            None => Box::pin(plan.initial_state(args, home, repository, output)).await?,
        };
        if let Some(rebuild) = &mut state.rebuild {
            plan.remains.may_lack_backups = rebuild.is_in_place;
            if !args.rebuild.keep_admin.is_empty() {
                rebuild.kept_admins.clone_from(&args.rebuild.keep_admin);
            }
            plan.remains.removed_admins = super::lost_keys::admins_to_remove(env, &plan.remains, &rebuild.kept_admins)?;
        }
        if state.rebuild.as_ref().is_some_and(|rebuild| rebuild.has_new_primary) {
            plan.objects_to_copy = Some(plan.source.store.list("").await?);
        }
        Ok((plan, state))
    }

    /// Reads the cluster again.
    pub async fn read_again(
        &mut self,
        args: &SetupArgs,
        (env, home): (&Env, &Path),
        output: CommandOutput,
    ) -> Result<(), CliError> {
        self.remains = Box::pin(read_lost_cluster(args, (env, home), &self.source, &self.root_key, output)).await?;
        Ok(())
    }

    /// Fails while an orchestrator of the old cluster answers.
    pub async fn check_lost(&self, env: &Env) -> Result<(), CliError> {
        let trust = TrustAnchors { addresses: self.remains.lost_addresses(), ..self.root_key.trust.clone() };
        rebuild::require_cluster_lost(env, env.rng.array(), &trust).await.map_err(|error| {
            error.hint(
                "Two servers would split the backups between them. If this one is to replace it, stop it for good, and \
                 run this command again.",
            )
        })
    }

    /// The `HOST:PORT` at which machines look for the lost orchestrators.
    pub fn old_addresses(&self) -> Vec<String> {
        let lists = self.remains.lost_addresses();
        let all = lists.iter().flat_map(|list| addresses::split_list(list));
        all.filter(|address| !addresses::is_public(address)).map(str::to_owned).collect()
    }

    /// The state of a server that takes the old address and ports, if it can.
    async fn initial_state(
        &mut self,
        args: &SetupArgs,
        home: &Path,
        repository: String,
        output: CommandOutput,
    ) -> Result<SetupState, CliError> {
        let old_addresses = self.old_addresses();
        let own_address = old_addresses.iter().find(|address| is_this_machine(address));
        let address = match own_address.and_then(|address| split_host_port(address)) {
            Some((host, _)) if args.address.is_none() => host.to_owned(),
            _ => answers::choose_address(args, answers::local_address(), output).await?,
        };
        let port =
            own_address.or(old_addresses.first()).and_then(|address| split_host_port(address)).map(|(_, port)| port);
        let mut state = answers::new_state(args, home, address, port).await?;
        state.repository = repository;
        state.choices.name.clone_from(&self.remains.keyset.1.name);

        let has_new_primary = Box::pin(self.choose_primary(args, &mut state, output)).await?;
        let page_may_order = web::former_page_may_order(self.remains.people());
        let source = self.source.address.clone();
        state.rebuild = Some(RebuildChoices { source, has_new_primary, page_may_order, ..RebuildChoices::default() });
        Ok(state)
    }

    /// Records the primary in `state`, and returns whether it is a new one. The source is used again if it is the old
    /// primary, it can be served as it is, and the flags name no other storage.
    async fn choose_primary(
        &mut self,
        args: &SetupArgs,
        state: &mut SetupState,
        output: CommandOutput,
    ) -> Result<bool, CliError> {
        let old_primary = self.remains.lost_storage()?.primary();
        let port = match split_host_port(&old_primary.storage.endpoint) {
            Some((_, old_port)) if is_built_in(&old_primary.storage) => old_port,
            _ => STORAGE_PORT,
        };
        // A disk that the cluster no longer lists is still a copy.
        let is_former_copy = self.source.copy_mount_point().is_some() && !old_primary.settings.is_removable;
        let is_source_primary = self.remains.promoted_storage.is_none() && !is_former_copy;

        let given = new_primary_address(args);
        if given.is_none() && is_source_primary {
            if self.source.is_bucket {
                state.bucket = Some(storage::bucket_location(&self.source.storage));
                return Ok(false);
            }
            if let Some(directory) = &self.source.directory {
                until_valid(false, async || storage::plan_directory(args, state, directory, port)).await?;
                return Ok(false);
            }
        }

        let is_bucket =
            given.as_deref().is_some_and(|given| matches!(location::parse(given), Ok(StorageAddress::Bucket(_))));
        if is_bucket {
            Box::pin(self.plan_bucket(args, state)).await?;
        } else {
            Box::pin(self.plan_new_directory(args, state, port, output)).await?;
        }
        Ok(true)
    }

    /// Plans a new primary on the given disk, or asks for one.
    async fn plan_new_directory(
        &self,
        args: &SetupArgs,
        state: &mut SetupState,
        port: u16,
        output: CommandOutput,
    ) -> Result<(), CliError> {
        let mut given = new_primary_address(args);
        let source = &self.source.address;
        let is_typed = given.is_none();
        if is_typed && !input::can_ask(output) {
            return Err(CliError::usage(format!("{source} is a copy, so the server needs a new storage"))
                .hint("Give the copy with --from, and the mount point of an empty disk with --dir."));
        }
        let bytes = self.source.store.list("").await?.iter().map(|(_, len)| len).sum();
        until_valid(is_typed, async || {
            if is_typed {
                let question = "That is a copy, and stays one. In which directory should the new server store backups?";
                given = Some(input::ask(question, None).map_err(PromptError::Fatal)?);
            }
            let disk = location::expand_home(given.clone().unwrap_or_default().into());
            if let Some(cluster_dir) = find_cluster_directory(&disk).filter(|cluster_dir| cluster_dir.ends_with(SUBDIRECTORY)) {
                let error = format!("{} holds a cluster already. Nothing was changed", cluster_dir.display());
                let hint = "If that is the old storage, it is newer than any copy: give it with --dir, and leave --from \
                    out. Otherwise choose an empty disk.";
                return Err(CliError::invalid(error).hint(hint).into());
            }
            let directory = storage::new_directory(&disk)?;
            check_space(&directory, bytes)?;
            storage::plan_directory(args, state, &directory, port)
        })
        .await?;
        Ok(())
    }

    async fn plan_bucket(&mut self, args: &SetupArgs, state: &mut SetupState) -> Result<(), CliError> {
        if self.source.is_bucket {
            return Err(CliError::usage("the S3 options cannot describe both the copy and a new bucket").hint(
                format!(
                    "Give a directory with --dir, or make the copy the primary with {}.",
                    command!("nuthatch cluster rebuild")
                ),
            ));
        }
        let (bucket, keys) = new_bucket(args, args.storage.as_deref().unwrap_or_default())?;
        if let StorageKeys::Cluster(credential) = &keys
            && RebuildSource::in_bucket(args, bucket.clone(), credential.clone()).await?.is_some()
        {
            return Err(CliError::invalid(format!("{} holds a cluster already. Nothing was changed", bucket.url()))
                .hint("Choose an empty bucket or prefix. To rebuild from that bucket, leave --from out."));
        }
        state.bucket = Some(storage::bucket_location(&bucket));
        self.new_bucket = Some((bucket, keys));
        Ok(())
    }

    /// Continues with the primary of an interrupted run, and fails if the flags name another. The source may change
    /// until the orchestrator is adopted.
    fn resume(&mut self, args: &SetupArgs, mut state: SetupState) -> Result<SetupState, CliError> {
        if let Some(directory) = state.directory.as_ref().filter(|directory| !directory.is_dir()) {
            return Err(CliError::not_found(format!("this rebuild stores in {}, which is gone", directory.display()))
                .hint("Mount that disk, and run this command again."));
        }
        if let Some(rebuild) = &mut state.rebuild
            && rebuild.source != self.source.address
            && !rebuild.is_in_place
        {
            // The primary is not filled again once the cluster has begun to use it.
            if answers::is_adopted(&state.data_dir)? {
                return Err(CliError::invalid(format!("this rebuild has begun from {}", rebuild.source))
                    .hint(format!("Connect that location, and continue with {}.", command!("nuthatch setup"))));
            }
            rebuild.source.clone_from(&self.source.address);
        }
        let has_new_primary = state.rebuild.as_ref().is_some_and(|rebuild| rebuild.has_new_primary);
        let is_same = match (&state.directory, &state.bucket) {
            (_, Some(bucket)) if has_new_primary => {
                let (storage, keys) = new_bucket(args, args.storage.as_deref().unwrap_or(bucket))?;
                let is_same = storage::bucket_location(&storage) == *bucket && args.dir.is_none();
                self.new_bucket = Some((storage, keys));
                is_same
            }
            (_, Some(bucket)) => storage::bucket_location(&self.source.storage) == *bucket,
            (Some(directory), _) if has_new_primary => match new_primary_address(args) {
                Some(given) => storage::subdirectory(&location::expand_home(given.into()))? == *directory,
                None => true,
            },
            (directory, _) => *directory == self.source.directory,
        };
        if is_same { Ok(state) } else { Err(storage::other_storage_error()) }
    }

    /// The lines of the preview.
    pub fn preview_lines(&self, state: &SetupState) -> Vec<String> {
        let mut would = rebuild::describe_steps(&self.remains, &[&host_name()]);
        let source = &self.source.address;
        let primary = state.directory.as_ref().map(|path| path.display().to_string()).or(state.bucket.clone());
        let primary = primary.unwrap_or_default();
        match &self.objects_to_copy {
            Some(objects) => {
                let bytes = human::bytes(objects.iter().map(|(_, len)| len).sum());
                would.push(format!("copy {bytes} from {source} to {primary}, and store new backups there"));
            }
            None => would.push(format!("store new backups in {primary} again")),
        }
        if self.objects_to_copy.is_none() && self.source.is_bucket {
            would.extend(rebuild::describe_storage_changes(&self.remains));
        }
        let address = state.host_port(state.port);
        would.push(if self.old_addresses().contains(&address) {
            format!("serve at the old address {address}, where the remaining machines continue by themselves")
        } else {
            format!("serve at the new address {address}, which each remaining machine must be told")
        });
        would.extend(super::lost_keys::preview_line(&self.remains));
        would
    }
}

/// The address of the new primary. Without `--from` there is none, because the storage argument then names the source.
fn new_primary_address(args: &SetupArgs) -> Option<String> {
    if args.rebuild.from.is_some() { args.storage_address() } else { None }
}

async fn open_source(
    args: &SetupArgs,
    earlier: Option<&SetupState>,
    output: CommandOutput,
) -> Result<RebuildSource, CliError> {
    let address = source_address(args, earlier, output)?;
    RebuildSource::open(args, &address, output).await.map_err(|error| match earlier {
        Some(earlier) => advise_mount(error, &address, earlier),
        None => error,
    })
}

/// Adds the way to continue, if `address` is the directory from which an interrupted run has begun, and is gone.
fn advise_mount(error: CliError, address: &str, earlier: &SetupState) -> CliError {
    let Some(rebuild) = earlier.rebuild.as_ref().filter(|rebuild| rebuild.source == address) else { return error };
    let source = Path::new(address);
    if !source.is_absolute() || source.exists() {
        return error;
    }
    let may_move = rebuild.has_new_primary && answers::is_adopted(&earlier.data_dir).is_ok_and(|adopted| !adopted);
    let elsewhere = if may_move { " If it is now mounted elsewhere, add --from with that mount point." } else { "" };
    error.hint(format!("This rebuild has begun from that disk. Mount it there, and run this command again.{elsewhere}"))
}

/// The location to read: that of the flags, of an interrupted run, or of an answer.
fn source_address(args: &SetupArgs, earlier: Option<&SetupState>, output: CommandOutput) -> Result<String, CliError> {
    let remembered = earlier.and_then(|state| Some(state.rebuild.as_ref()?.source.clone()));
    match args.rebuild.from.clone().or(remembered).or_else(|| args.storage_address()) {
        Some(address) => Ok(address),
        None if input::can_ask(output) => {
            input::ask("Where are the backups? Give the disk's mount point or an S3 address.", None)
        }
        None => Err(CliError::usage("the location to rebuild from is missing")
            .hint("Give the old storage with --dir or as an S3 address, or a copy with --from.")),
    }
}

/// The root key: that of the flag, of the operator's directory, or of an answer.
pub async fn encrypted_key(
    args: &SetupArgs,
    home: &OperatorHome,
    output: CommandOutput,
) -> Result<EncryptedKeyFile, CliError> {
    if let Some(file) = &args.rebuild.root_key {
        return key_text::read(file);
    }
    if let Some(key) = home.encrypted_root_key()? {
        return Ok(key);
    }
    if !input::can_ask(output) {
        return Err(CliError::usage("a rebuild needs the root key")
            .hint("Give the recovery sheet or a copy of root.json with --root-key FILE."));
    }
    until_valid(true, async || {
        let question = "Which file has the recovery sheet or root.json? Press Enter to type the key from paper.";
        let answer = input::ask(question, Some(TYPE_KEY_ANSWER)).map_err(PromptError::Fatal)?;
        let file = if answer == TYPE_KEY_ANSWER { PathBuf::from("-") } else { location::expand_home(answer.into()) };
        Ok(key_text::read(&file)?)
    })
    .await
}

/// Decrypts the root key. A mistyped passphrase is asked again, because the key may have been typed too.
async fn unlock_root_key(
    args: &SetupArgs,
    home: &OperatorHome,
    output: CommandOutput,
) -> Result<(RootKeyCopy, Passphrase), CliError> {
    let encrypted = encrypted_key(args, home, output).await?;
    until_valid(args.is_guided(output), async || {
        let passphrase = args.root.passphrase().map_err(PromptError::Fatal)?;
        let opened = RootKeyCopy::of(home, encrypted.clone(), &passphrase, &[]);
        opened.map(|key| (key, passphrase)).map_err(|error| {
            if error.code == ErrorCode::Denied { PromptError::WrongAnswer(error) } else { PromptError::Fatal(error) }
        })
    })
    .await
}

async fn read_lost_cluster(
    args: &SetupArgs,
    (env, home): (&Env, &Path),
    source: &RebuildSource,
    key: &RootKeyCopy,
    output: CommandOutput,
) -> Result<RecoveredCluster, CliError> {
    let storages = Arc::new(S3Storages::new(env.clock.clone(), env.blocking.clone()).with_directories());
    let remains = Box::pin(read_through(args, Env { storages: storages.clone(), ..env.clone() }, source, key)).await?;
    // Only the ledger backup says which copies there are, so comparing them takes a second reading.
    let Some(attached) = Box::pin(AttachedCopies::find(&remains, home, storages, output)).await else {
        return Ok(remains);
    };
    Box::pin(read_through(args, Env { storages: Arc::new(attached), ..env.clone() }, source, key)).await
}

async fn read_through(
    args: &SetupArgs,
    env: Env,
    source: &RebuildSource,
    key: &RootKeyCopy,
) -> Result<RecoveredCluster, CliError> {
    let without = RebuildExclusions { storages: args.rebuild.without.clone(), backups: Vec::new() };
    let read = RecoveredCluster::read(&env, &source.storage, &source.credential, &key.root, &without, &key.trust).await;
    read.map_err(|failure| match failure.code {
        Code::NotFound => CliError::from(failure).hint(format!(
            "Nothing was changed. Check that this sheet belongs to {}. If the root key was rotated after the last \
             update of that location, use the previous sheet.",
            source.address
        )),
        _ => failure.into(),
    })
}

fn new_bucket(args: &SetupArgs, address: &str) -> Result<(Storage, StorageKeys), CliError> {
    let mut bucket = location::read_storage(address, &args.options, storage::STORAGE_NAME)?;
    if bucket.prefix.is_empty() {
        bucket.prefix = SUBDIRECTORY.into();
    }
    Ok((bucket, StorageKeys::read(&args.options, &args.provision)?))
}

/// Fails if the disk of `directory` has less than `bytes` free. If the free space is unknown, the check passes.
fn check_space(directory: &Path, bytes: u64) -> Result<(), CliError> {
    let Some(space) = directory.ancestors().find_map(|path| os::space(path).ok()) else { return Ok(()) };
    if space.free >= bytes {
        return Ok(());
    }
    Err(CliError::invalid(format!(
        "the copy holds {}, but only {} are free for {}. Nothing was changed",
        human::bytes(bytes),
        human::bytes(space.free),
        directory.display()
    ))
    .hint("Mount a larger disk."))
}

/// The host and the port of an address or an endpoint.
fn split_host_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

/// Whether `HOST:PORT` leads to an interface of this machine. Binding sends nothing.
fn is_this_machine(address: &str) -> bool {
    address.to_socket_addrs().is_ok_and(|mut sockets| sockets.any(|socket| UdpSocket::bind((socket.ip(), 0)).is_ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rebuild_whose_disk_is_gone_says_how_to_continue() {
        let directory = tempfile::tempdir().unwrap();
        let source = directory.path().join("usb").display().to_string();
        let hint = |address: &str, has_new_primary| {
            let rebuild = RebuildChoices { source: source.clone(), has_new_primary, ..RebuildChoices::default() };
            let earlier = SetupState {
                data_dir: directory.path().join("server"),
                rebuild: Some(rebuild),
                ..SetupState::default()
            };
            advise_mount(CliError::not_found("cannot read it"), address, &earlier).hint
        };

        assert!(hint(&source, true).unwrap().contains("add --from"));
        assert!(hint(&source, false).unwrap().ends_with("run this command again."), "the primary cannot move");
        assert!(hint("/mistyped", true).is_none());
        std::fs::create_dir(&source).unwrap();
        assert!(hint(&source, true).is_none(), "a mounted disk fails for another reason");
    }
}
