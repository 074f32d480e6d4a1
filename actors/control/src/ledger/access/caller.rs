//! Commands proposed on a client's behalf, bound to the keys with which it requested them.
//!
//! Invariant: once a key replacement is committed, requests made with the old keys are refused, even if a lagging
//! orchestrator accepted them.

use protocol::{
    codec::{self, blob::Blob},
    failure::Failure,
    ids::PublicKey,
    replicated::Command,
};

use crate::ledger::{Ledger, decode_failure};

/// The number of the key certificate with which a client enrolls.
const FIRST_CERTIFICATE: u64 = 1;

impl Ledger {
    /// Binds a command to the key certificate of the client with this TLS key. First keys need no wrapper.
    pub fn with_key_certificate(&self, key: &PublicKey, command: Command) -> Result<Command, Failure> {
        let certificate_number = self.client_by_key(key).ok_or_else(keys_replaced_failure)?.certificate_number;
        Ok(if certificate_number == FIRST_CERTIFICATE || !self.rules().checks_key_certificates {
            command
        } else {
            Command::UseKeyCertificate { certificate_number, command: Blob(codec::encode(&command)) }
        })
    }

    /// Decodes a wrapped command, and refuses it unless the key certificate is its client's current one.
    pub(in crate::ledger) fn unwrap_command(
        &self,
        certificate_number: u64,
        command: &Blob,
    ) -> Result<Command, Failure> {
        let command: Command = codec::decode("command", &command.0).map_err(decode_failure)?;
        self.check_cluster_version(&command)?;
        let client =
            command.caller().ok_or_else(|| Failure::invalid("this command is not one that a client can request"))?;
        if self.enrollment(&client).is_some_and(|enrollment| enrollment.certificate_number == certificate_number) {
            Ok(command)
        } else {
            Err(keys_replaced_failure())
        }
    }

    /// Refuses an unwrapped command if its client's keys have been replaced.
    pub(in crate::ledger) fn check_has_first_keys(&self, command: &Command) -> Result<(), Failure> {
        let enrollment = command.caller().and_then(|client| self.enrollment(&client));
        let has_later_keys = enrollment.is_some_and(|enrollment| enrollment.certificate_number != FIRST_CERTIFICATE);
        if has_later_keys && self.rules().checks_key_certificates {
            return Err(keys_replaced_failure());
        }
        Ok(())
    }
}

/// This failure is retryable: an orchestrator that has caught up serves new keys, and explains the refusal to old ones.
fn keys_replaced_failure() -> Failure {
    Failure::retry("this client's keys changed while the request was in progress: try again")
}
