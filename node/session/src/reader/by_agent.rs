//! Reading through the machine's agent, for a user who has no keys.

use actors_client::{LocalLink, LocalReader, Reader as _};
use tempfile::TempDir;

use super::by_kit::scratch_directory;
use crate::{error::CliError, local, real_env::RealEnv, session::reader_env};

/// The reader of a user's own files, with its environment.
pub struct AgentSession {
    /// The environment.
    pub real: RealEnv,
    /// The reader.
    pub reader: LocalReader,
    /// The empty stand-in for the data directory, which must outlive the environment.
    pub scratch: TempDir,
}

impl AgentSession {
    /// Makes a session without contacting the agent.
    pub async fn new(agent: &LocalLink) -> Result<Self, CliError> {
        let scratch = scratch_directory()?;
        let real = reader_env(scratch.path()).await?;
        Ok(Self { reader: LocalReader::new(real.env(), agent), real, scratch })
    }

    /// Makes a session, or fails with advice if the agent is absent or refuses.
    pub(super) async fn open(agent: &LocalLink) -> Result<Self, CliError> {
        let session = Self::new(agent).await?;
        match session.reader.snapshots().await {
            Ok(_) => Ok(session),
            Err(failure) => {
                session.real.close().await;
                Err(local::explain(failure))
            }
        }
    }
}
