//! The options that select whose snapshots are read, and the opening of the source that they name.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use actors_client::{LocalLink, ShareReader, StorageReader};
use env::Env;
use node_host::{text::path_word, text_file};
use node_s3::client::S3Storages;
use protocol::share::{self, ShareToken};

use super::{
    ChainGaps, KitArgs, ReaderSession, ReaderSource,
    from_storage::{FromStorageArgs, find_repository, open_with_keys},
    source::ReaderEnv,
};
use crate::{
    error::CliError,
    keys::kit,
    local,
    options::args::DataArgs,
    remote::{OpenRemote, RemoteAddress},
    selection::{CautionReporter, FilterArgs, require_job},
    session::{ClientSession, reader_env},
    storage::{args::BucketArgs, location::read_source},
    terminal::{input, output::CommandOutput},
};

/// The options that select whose snapshots are read, and from where.
#[derive(Debug, clap::Args)]
pub struct ReadArgs {
    /// The client's data directory.
    #[command(flatten)]
    pub data: DataArgs,
    /// Read a shared snapshot. FILE holds the output of `nuthatch share create`; `-` reads it from standard input.
    #[arg(long, value_name = "FILE", help_heading = "Location")]
    #[arg(conflicts_with_all = ["endpoint", "kit_file", "orchestrators", "token_file"])]
    share_file: Option<PathBuf>,
    /// Read only from this copy of the storage. `latest` is then the newest snapshot that the copy has, and the exit
    /// code is 3 if the copy lacks a newer one.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["endpoint", "share_file"], help_heading = "Location")]
    from_copy: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    kit: KitArgs,
    #[command(flatten)]
    storage: FromStorageArgs,
}

/// The kind of command that a reader is opened for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReaderPurpose {
    Read,
    Serve,
    Verify,
}

impl ReadArgs {
    /// Whether the snapshots are read directly from a storage.
    pub fn is_from_storage(&self) -> bool {
        self.storage.endpoint.is_some()
    }

    /// Whether only the user's own files are read, because no option names keys and the user has none.
    pub fn is_through_agent(&self) -> bool {
        self.agent().is_some()
    }

    fn agent(&self) -> Option<LocalLink> {
        let needs_keys = self.share_file.is_some() || self.is_from_storage() || self.kit.is_given();
        if needs_keys { None } else { self.data.agent() }
    }

    /// The options with which another command reads the same snapshots, quoted and each after a space.
    pub fn typed_options(&self) -> String {
        let inherited = std::env::var_os("NUTHATCH_DATA_DIR");
        let data_dir = self.data.data_dir.clone().filter(|path| Some(path.as_os_str()) != inherited.as_deref());
        let mut options = Vec::new();
        options.extend(data_dir.map(|path| ("--data-dir", path.into_os_string())));
        options.extend(self.kit.options());
        options.extend(self.share_file.clone().map(|path| ("--share-file", path.into_os_string())));
        options.extend(self.from_copy.clone().map(|name| ("--from-copy", name.into())));
        options.extend(self.storage.options());

        let mut text = String::new();
        for (option, value) in options {
            text += &format!(" {option}");
            if !value.is_empty() {
                text += &format!(" {}", path_word(Path::new(&value)));
            }
        }
        text
    }

    /// Whether an option narrows the snapshots.
    pub fn is_filtered(&self) -> bool {
        self.filter.resolve().is_ok_and(|filter| !filter.is_empty())
    }

    /// Opens the reader that the options select.
    pub async fn open(&self, output: CommandOutput) -> Result<ReaderSession, CliError> {
        Box::pin(self.open_with(ReaderPurpose::Read, output)).await
    }

    /// Like [`Self::open`], for a command that runs for hours. It leaves the cache directory to backups.
    pub async fn open_without_disk_cache(&self, output: CommandOutput) -> Result<ReaderSession, CliError> {
        Box::pin(self.open_with(ReaderPurpose::Serve, output)).await
    }

    /// Like [`Self::open`]. Directly from a storage, it also reads the commits of purged snapshots, to check the chain.
    pub async fn open_to_verify(&self, output: CommandOutput) -> Result<ReaderSession, CliError> {
        Box::pin(self.open_with(ReaderPurpose::Verify, output)).await
    }

    /// Opens the first source that applies: the machine's agent, a share, a storage, a recovery kit, or this machine's
    /// client.
    async fn open_with(&self, purpose: ReaderPurpose, output: CommandOutput) -> Result<ReaderSession, CliError> {
        let filter = self.filter.resolve()?;
        let location = self.storage.location()?;
        let mut source = if let Some(agent) = self.agent() {
            Box::pin(self.open_agent(&agent)).await?
        } else if let Some(share_file) = &self.share_file {
            Box::pin(open_share(share_file)).await?
        } else if let Some((address, options)) = location {
            Box::pin(self.open_storage(address, &options, purpose, output)).await?
        } else if let Some(mut source) = Box::pin(self.kit.open(&self.data, output)).await? {
            let copy_selected = match &self.from_copy {
                Some(name) => source.reader.read_from_copy(name).await,
                None => Ok(()),
            };
            source.erase_type().close_if_failed(copy_selected).await?
        } else {
            Box::pin(self.open_client(purpose)).await?
        };
        let checked = require_job(&mut *source.reader, filter.job.as_ref()).await;
        let source = source.close_if_failed(checked).await?;
        Ok(ReaderSession::new(source, filter, CautionReporter::new(output, self.typed_options())))
    }

    async fn open_agent(&self, agent: &LocalLink) -> Result<ReaderSource, CliError> {
        if self.from_copy.is_some() {
            return Err(local::needs_keys_error());
        }
        let source = ReaderSource::of_agent(agent).await?;
        let listed = source.reader.snapshots().await;
        source.close_if_failed(listed.map(drop)).await.map_err(local::agent_error)
    }

    async fn open_client(&self, purpose: ReaderPurpose) -> Result<ReaderSource, CliError> {
        let path = self.data.path()?;
        // For a missing directory, `ClientSession::open` has the right error: the machine is not enrolled.
        let mut session = if purpose != ReaderPurpose::Serve || !path.is_dir() {
            ClientSession::open(&path).await?
        } else {
            ClientSession::of(reader_env(&path).await?)?
        };
        // A verification vouches for all snapshots and reports damage, so it needs the current ledger.
        if purpose != ReaderPurpose::Verify {
            session.client.link().accept_isolated();
        }
        let copy_selected = match &self.from_copy {
            Some(name) => session.client.read_from_copy(name).await,
            None => Ok(()),
        };
        Ok(ReaderSource::of_client(session).close_if_failed(copy_selected).await?)
    }

    /// Opens a reader directly on a bucket, a directory or a remote, with the keys of `--kit-file` or else those in the
    /// data directory.
    async fn open_storage(
        &self,
        address: &str,
        options: &BucketArgs,
        purpose: ReaderPurpose,
        output: CommandOutput,
    ) -> Result<ReaderSource, CliError> {
        let (storage, credential, remote) = if RemoteAddress::has_remote_scheme(address) {
            let remote = Box::pin(OpenRemote::open(&RemoteAddress::parse(address)?)).await?;
            let located = read_source(&remote.repository_parent().to_string_lossy(), options).await;
            let (storage, credential) = located.map_err(|_| remote.not_a_copy())?;
            (storage, credential, Some(remote))
        } else {
            let (storage, credential) = read_source(address, options).await?;
            (storage, credential, None)
        };
        let kits = self.kit.kit_file.as_deref().map(kit::read_openers).transpose()?;
        let workspace = match kits {
            Some(_) => ReaderEnv::in_memory().await?,
            None => ReaderEnv::of(reader_env(&self.data.path()?).await?),
        };
        let workspace = workspace.with_remote(remote);
        let storages = S3Storages::new(workspace.env().clock.clone(), workspace.env().blocking.clone());
        let env = Env { storages: Arc::new(storages.with_directories()), ..workspace.env().clone() };

        let opening = async {
            let storage = find_repository(&env, storage, &credential).await;
            let mut reader = match &kits {
                Some(kits) => {
                    open_with_keys(&env, (&storage, &credential), kits, self.storage.client.as_deref(), output).await?
                }
                None => StorageReader::open(&env, &storage, &credential).await?,
            };
            if purpose == ReaderPurpose::Verify {
                reader.read_all_commits().await?;
            }
            Ok::<_, CliError>(reader)
        };
        let opened = Box::pin(opening).await;

        let mut source = workspace.with_reader(opened).await?;
        source.gaps = ChainGaps::of(&source.reader);
        source.gaps.report(output);
        Ok(source.erase_type())
    }
}

async fn open_share(file: &Path) -> Result<ReaderSource, CliError> {
    let share = read_share(file)?;
    let workspace = ReaderEnv::in_memory().await?;
    let opened = ShareReader::open(workspace.env(), &share).await;
    Ok(workspace.with_reader(opened).await?.erase_type())
}

/// Reads a share from a file that may hold other text too, or from standard input if the path is `-`.
fn read_share(path: &Path) -> Result<ShareToken, CliError> {
    let text = if path.as_os_str() == "-" { input::read_stdin("Share: ")? } else { input::read_file(path)? };
    text_file::find_encoded_word(share::TEXT, &text).parse().map_err(|error| CliError::invalid(format!("{error}")))
}
