//! Commands proposed on a client's behalf, bound to the keys with which it requested them.
//!
//! Invariant: once a succession is decided, nothing is on the word of the keys before it, however far the orchestrator
//! lags that took it.

use protocol::{
    codec::{self, blob::Blob},
    failure::Failure,
    ids::PublicKey,
    replicated::{Command, cluster_version},
};

use super::{Ledger, refused};

/// The number of the authority with which a client joins.
const FIRST: u64 = 1;

impl Ledger {
    /// A command as it is proposed for the client that has this TLS key.
    pub fn under(&self, key: &PublicKey, command: Command) -> Result<Command, Failure> {
        let authority = self.client_by_key(key).ok_or_else(replaced)?.authority;
        Ok(match authority == FIRST || self.level() < cluster_version::FLEET {
            true => command,
            false => Command::UseKeyCertificate { authority, command: Blob(codec::encode(&command)) },
        })
    }

    /// What was asked under an authority, if that is the client's of now.
    pub(super) fn unwrap(&self, authority: u64, command: &Blob) -> Result<Command, Failure> {
        let command: Command = codec::decode("command", &command.0).map_err(refused)?;
        self.check_level(&command)?;
        let client =
            command.caller().ok_or_else(|| Failure::invalid("this command is not one that a client can request"))?;
        match self.enrollment(&client).is_some_and(|enrollment| enrollment.authority == authority) {
            true => Ok(command),
            false => Err(replaced()),
        }
    }

    /// Refuses what names no authority, if its client has had a second one.
    pub(super) fn check_first_keys(&self, command: &Command) -> Result<(), Failure> {
        match command.caller().and_then(|client| self.enrollment(&client)) {
            Some(enrollment) if enrollment.authority != FIRST && self.level() >= cluster_version::FLEET => {
                Err(replaced())
            }
            _ => Ok(()),
        }
    }
}

/// Whoever asks again meets an orchestrator that has caught up, and is told why not; or served, if the keys are the new ones.
fn replaced() -> Failure {
    Failure::retry("this client's keys changed while the request was in progress: try again")
}
