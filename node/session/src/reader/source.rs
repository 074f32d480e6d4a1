//! A reader that has been opened, with the environment that must outlive it.

use actors_client::{LocalLink, LocalReader, SnapshotReader};
use env::Env;

use super::ChainGaps;
use crate::{
    error::CliError,
    real_env::RealEnv,
    remote::OpenRemote,
    session::{ClientSession, memory_env},
};

/// The environment of a reader.
pub(super) struct ReaderEnv {
    real: RealEnv,
    /// The mount that the reader reads from.
    _remote: Option<OpenRemote>,
}

impl ReaderEnv {
    pub fn of(real: RealEnv) -> Self {
        Self { real, _remote: None }
    }

    /// Keeps a remote mounted until this workspace is closed.
    pub fn with_remote(self, remote: Option<OpenRemote>) -> Self {
        Self { _remote: remote, ..self }
    }

    /// An environment without a data directory.
    pub async fn in_memory() -> Result<Self, CliError> {
        Ok(Self::of(memory_env().await?))
    }

    pub fn env(&self) -> &Env {
        self.real.env()
    }

    /// Joins the environment to its reader, or closes it if the reader could not be opened.
    pub async fn with_reader<R>(self, opened: Result<R, impl Into<CliError>>) -> Result<ReaderSource<R>, CliError> {
        match opened {
            Ok(reader) => Ok(ReaderSource::new(self, Box::new(reader))),
            Err(error) => {
                self.close().await;
                Err(error.into())
            }
        }
    }

    #[env::boxed]
    pub async fn close(self) {
        self.real.close().await;
    }
}

/// The source of a [`ReaderSession`](super::ReaderSession).
pub struct ReaderSource<R: ?Sized = dyn SnapshotReader> {
    pub(super) workspace: ReaderEnv,
    /// The reader.
    pub reader: Box<R>,
    pub(super) gaps: ChainGaps,
}

impl<R: ?Sized> ReaderSource<R> {
    fn new(workspace: ReaderEnv, reader: Box<R>) -> Self {
        Self { workspace, reader, gaps: ChainGaps::default() }
    }
}

impl<R: SnapshotReader + 'static> ReaderSource<R> {
    /// Hides the type of the reader, once that has been configured.
    pub fn erase_type(self) -> ReaderSource {
        ReaderSource { workspace: self.workspace, reader: self.reader, gaps: self.gaps }
    }
}

impl ReaderSource {
    /// This machine's snapshots, through the orchestrators.
    pub fn of_client(session: ClientSession) -> Self {
        let (real, client) = session.into_parts();
        Self::new(ReaderEnv::of(real), Box::new(client))
    }

    /// The user's own files. The agent is not contacted yet.
    #[env::boxed]
    pub async fn of_agent(agent: &LocalLink) -> Result<Self, CliError> {
        let workspace = ReaderEnv::in_memory().await?;
        let reader = LocalReader::new(workspace.env(), agent);
        Ok(Self::new(workspace, Box::new(reader)))
    }

    /// The folders that were granted to this account. The agent is not contacted yet.
    #[env::boxed]
    pub async fn of_grant(agent: &LocalLink) -> Result<Self, CliError> {
        let workspace = ReaderEnv::in_memory().await?;
        let reader = LocalReader::of_grant(workspace.env(), agent);
        Ok(Self::new(workspace, Box::new(reader)))
    }

    /// Returns the source, or closes it if its preparation has failed.
    pub(super) async fn close_if_failed<E>(self, prepared: Result<(), E>) -> Result<Self, E> {
        let Err(failure) = prepared else { return Ok(self) };
        // The first failure is the one to report.
        let _ = self.reader.close().await;
        self.workspace.close().await;
        Err(failure)
    }
}
