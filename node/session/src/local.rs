//! The way of an ordinary user's command to the machine's agent, which holds the keys.

use std::time::Duration;

use actors_client::LocalLink;
pub use node_host::local::is_system_enrolled;
use protocol::{
    failure::{Code, Failure},
    local::{Request, Status},
};
use serde::de::DeserializeOwned;

use crate::{
    advice, borrowed,
    error::CliError,
    options::args::DataArgs,
    platform::{AS_ADMIN, SYSTEM_OWNER},
    session::ClientSession,
};

/// The agent answers from local state, so a longer wait means that it hangs.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

impl DataArgs {
    /// A link to the machine's agent, if this user has no client of their own and has named no data directory.
    pub fn agent(&self) -> Option<LocalLink> {
        let has_own_client = || self.path().is_ok_and(|directory| directory.join(::env::client_files::KEYS).exists());
        let uses_agent =
            self.data_dir.is_none() && borrowed::file().is_none() && !has_own_client() && is_system_enrolled();
        uses_agent.then(|| LocalLink::new(node_host::local::dialer()))
    }

    /// Opens the client in the data directory. It fails for a user who can only ask the machine's agent.
    #[env::boxed]
    pub async fn open(&self) -> Result<ClientSession, CliError> {
        if self.agent().is_some() {
            return Err(needs_keys_error());
        }
        ClientSession::open(&self.path()?).await
    }
}

/// Sends a request that the agent answers at once.
pub async fn call_agent<T: DeserializeOwned>(agent: &LocalLink, request: &Request) -> Result<T, Failure> {
    let answered = tokio::time::timeout(ANSWER_TIMEOUT, agent.call(request)).await;
    answered.unwrap_or_else(|_| Err(Failure::new(Code::Unavailable, "this machine's backup agent does not answer")))
}

/// Asks for the state of the machine's backups.
#[env::boxed]
pub async fn status(agent: &LocalLink) -> Result<Status, Failure> {
    call_agent(agent, &Request::Status).await
}

/// Converts the failure of a call to the agent, with advice for its user.
pub fn agent_error(failure: Failure) -> CliError {
    let hint = match failure.code {
        Code::Unavailable => format!("To start the agent, run {}.", advice::start_machine_agent_phrase()),
        Code::Denied => format!("Ask your admin, or run the command {AS_ADMIN}."),
        _ => return CliError { hint: None, ..failure.into() },
    };
    CliError::from(failure).hint(hint)
}

/// The error of a command that needs the machine's keys, for a user who cannot read them.
pub fn needs_keys_error() -> CliError {
    CliError::invalid(format!("this command needs the machine's keys, which belong to {SYSTEM_OWNER}"))
        .hint(format!("Run it {AS_ADMIN}."))
}
