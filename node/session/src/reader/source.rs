//! A reader that has been opened, with the environment that must outlive it.

use actors_client::{LocalLink, LocalReader, Reader};
use env::Env;

use super::ChainGaps;
use crate::{
    error::CliError,
    real_env::RealEnv,
    remote::OpenRemote,
    session::{ClientSession, memory_env},
};

/// The environment of a reader.
pub(super) struct Workspace {
    real: RealEnv,
    /// The mount that the reader reads from.
    _remote: Option<OpenRemote>,
}

impl Workspace {
    pub fn of(real: RealEnv) -> Self {
        Self { real, _remote: None }
    }

    /// Keeps a remote mounted until this workspace is closed.
    pub fn with_remote(self, remote: Option<OpenRemote>) -> Self {
        Self { _remote: remote, ..self }
    }

    /// An environment without a data directory.
    pub async fn scratch() -> Result<Self, CliError> {
        Ok(Self::of(memory_env().await?))
    }

    pub fn env(&self) -> &Env {
        self.real.env()
    }

    /// Joins the environment to its reader, or closes it if the reader could not be opened.
    pub async fn with_reader<R>(self, opened: Result<R, impl Into<CliError>>) -> Result<Source<R>, CliError> {
        match opened {
            Ok(reader) => Ok(Source::new(self, Box::new(reader))),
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
pub struct Source<R: ?Sized = dyn Reader> {
    pub(super) workspace: Workspace,
    /// The reader.
    pub reader: Box<R>,
    pub(super) gaps: ChainGaps,
}

impl<R: ?Sized> Source<R> {
    fn new(workspace: Workspace, reader: Box<R>) -> Self {
        Self { workspace, reader, gaps: ChainGaps::default() }
    }
}

impl<R: Reader + 'static> Source<R> {
    /// Hides the type of the reader, once that has been configured.
    pub fn erased(self) -> Source {
        Source { workspace: self.workspace, reader: self.reader, gaps: self.gaps }
    }
}

impl Source {
    /// This machine's snapshots, through the orchestrators.
    pub fn of_client(session: ClientSession) -> Self {
        let (real, client) = session.into_parts();
        Self::new(Workspace::of(real), Box::new(client))
    }

    /// The user's own files. The agent is not contacted yet.
    #[env::boxed]
    pub async fn of_agent(agent: &LocalLink) -> Result<Self, CliError> {
        let workspace = Workspace::scratch().await?;
        let reader = LocalReader::new(workspace.env(), agent);
        Ok(Self::new(workspace, Box::new(reader)))
    }

    /// The folders that were granted to this account. The agent is not contacted yet.
    #[env::boxed]
    pub async fn of_grant(agent: &LocalLink) -> Result<Self, CliError> {
        let workspace = Workspace::scratch().await?;
        let reader = LocalReader::of_grant(workspace.env(), agent);
        Ok(Self::new(workspace, Box::new(reader)))
    }

    /// Returns the source, or closes it if its preparation has failed.
    pub(super) async fn unless_failed<E>(self, prepared: Result<(), E>) -> Result<Self, E> {
        let Err(failure) = prepared else { return Ok(self) };
        // The first failure is the one to report.
        let _ = self.reader.close().await;
        self.workspace.close().await;
        Err(failure)
    }
}
