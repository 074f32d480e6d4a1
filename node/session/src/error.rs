//! The error type and exit codes of commands. An error says what happened, to what, and what to do next.
//!
//! Invariant: codes and exit codes are stable; scripts rely on them.

use std::{error::Error, fmt, io, path::Path, process::ExitCode};

use control::{
    advice::{
        Cure,
        sentences::{self, Lockout},
    },
    damage::Rescue,
};
use env::store::StoreError;
use protocol::failure::{Code, Failure};
use repo::{Kind, RepoError};
use serde_json::{Value, json};

use crate::advice;

/// The program's exit status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// All well: 0.
    Success,
    /// Failed: 1.
    Failed,
    /// Wrong usage: 2.
    Usage,
    /// Finished, but some files could not be done: 3.
    FileErrors,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(match exit {
            Exit::Success => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::FileErrors => 3,
        })
    }
}

/// The error of a failed command.
#[derive(Debug, Clone)]
pub struct CliError {
    /// For scripts: `retry`, `fenced`, `superseded`, `denied`, `invalid`, `corrupt`, `internal`,
    /// `not_found`, `cancelled`, `busy`, `usage`; `no_room`, where a restore could put nothing.
    pub code: &'static str,
    /// A description of the failure.
    pub message: String,
    /// The underlying causes, nearest first, without those that the message contains.
    pub causes: Vec<String>,
    /// Advice on the next step, if the message has none.
    pub hint: Option<String>,
}

impl CliError {
    /// An error with this code.
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), causes: Vec::new(), hint: None }
    }

    /// The request is invalid.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new("invalid", message)
    }

    /// The requested item does not exist.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new("not_found", message)
    }

    /// The command line or a configuration file is invalid.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new("usage", message)
    }

    /// A command or an option does not exist on this system.
    pub fn linux_only(what: &str) -> Self {
        Self::usage(format!("{what} is available only on Linux"))
    }

    /// The person stopped it.
    pub fn cancelled(message: impl Into<String>) -> Self {
        Self::new("cancelled", message)
    }

    /// A file or directory of this machine could not be used.
    pub fn file(verb: &str, path: &Path, error: &io::Error) -> Self {
        let code = if error.kind() == io::ErrorKind::NotFound { "not_found" } else { "internal" };
        Self::new(code, format!("cannot {verb} {}: {error}", path.display()))
    }

    /// Adds advice on the next step.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Adds the chain of causes.
    fn because(mut self, mut source: Option<&(dyn Error + 'static)>) -> Self {
        while let Some(error) = source {
            let text = error.to_string();
            if !self.message.contains(&text) && !self.causes.iter().any(|cause| cause.contains(&text)) {
                self.causes.push(text);
            }
            source = error.source();
        }
        self
    }

    /// The same error, with its commands adapted to the reader.
    pub(crate) fn rendered(&self) -> Self {
        let mut error = self.clone();
        for text in error.causes.iter_mut().chain(&mut error.hint).chain([&mut error.message]) {
            *text = advice::render(text);
        }
        error
    }

    /// The exit status for this error.
    pub fn exit(&self) -> Exit {
        if self.code == "usage" { Exit::Usage } else { Exit::Failed }
    }

    /// As one object, for scripts.
    pub fn json(&self) -> Value {
        let message = if self.causes.is_empty() {
            self.message.clone()
        } else {
            format!("{}: {}", self.message, self.causes.join(": "))
        };
        json!({ "ok": false, "code": self.code, "message": message, "hint": self.hint })
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.message)?;
        self.causes.iter().try_for_each(|cause| write!(f, ": {cause}"))?;
        match &self.hint {
            Some(hint) => write!(f, "\n  {hint}"),
            None => Ok(()),
        }
    }
}

/// The hint for unreachable orchestrators or storage.
const AGAIN: &str = "No stored data was lost. Try again when the network, the orchestrators and the storage are up.";

fn code_of(code: Code) -> &'static str {
    match code {
        Code::Retry | Code::Unavailable => "retry",
        Code::Fenced => "fenced",
        Code::Superseded => "superseded",
        Code::Denied => "denied",
        Code::Invalid => "invalid",
        Code::Corrupt => "corrupt",
        Code::Internal => "internal",
        Code::NotFound => "not_found",
    }
}

fn hint_of(code: &str) -> Option<String> {
    match code {
        "retry" => Some(AGAIN.into()),
        "fenced" => Some("No stored data was lost. Run the command again to continue.".into()),
        "superseded" => Some(
            "Another backup of this client was started with --take-over, or from a copy of its data directory. It \
             reuses the data that this backup uploaded."
                .into(),
        ),
        "busy" => Some("Add --wait to wait for it, or --take-over to stop it and continue its work.".into()),
        "corrupt" => Some(format!(
            "{} Run {verify_data} to list the affected files.",
            Rescue::AnyCopy,
            verify_data = Cure::VerifyData
        )),
        _ => None,
    }
}

/// Completes the advice to a machine that is locked out. A revoked one is not told whether the revocation is
/// permanent, and the kit of a replaced one is of no use after a recovery by token.
fn lockout_hint(code: &str, message: &str) -> Option<String> {
    let lockout = sentences::lockout(message).filter(|_| code == "denied")?;
    Some(match lockout {
        Lockout::Revoked => format!(
            "If only its keys were revoked, run {} here instead, which keeps its snapshots.",
            Cure::RecoverWithNewKit
        ),
        Lockout::Replaced => format!(
            "If the client has a newer recovery kit by now, you need the recovery key or keys from escrow: \
             ask an admin to run {recovery_token}, and then run {recover_by_token}.",
            recovery_token = Cure::RecoveryToken,
            recover_by_token = Cure::RecoverByToken
        ),
    })
}

impl From<Failure> for CliError {
    fn from(failure: Failure) -> Self {
        let code = code_of(failure.code);
        // Damaged bytes of a call are not damaged bytes of the repository.
        let hint = if code == "corrupt" { None } else { hint_of(code) };
        let hint = hint.or_else(|| lockout_hint(code, &failure.message));
        Self { hint, ..Self::new(code, failure.message) }
    }
}

impl From<RepoError> for CliError {
    fn from(error: RepoError) -> Self {
        let code = match error.kind {
            Kind::Cancelled => "cancelled",
            Kind::Busy => "busy",
            _ => code_of(error.code()),
        };
        let hint = hint_of(code).or_else(|| lockout_hint(code, &error.message));
        Self { hint, ..Self::new(code, error.message.clone()) }.because(error.source())
    }
}

impl From<StoreError> for CliError {
    fn from(error: StoreError) -> Self {
        Self::from(RepoError::from(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_follow_the_message_and_repeat_nothing() {
        let error = RepoError::corrupt("pack 1 is damaged").because(RepoError::corrupt("it ends early"));
        assert_eq!(CliError::from(error).json()["message"], "pack 1 is damaged: it ends early");
        let error = RepoError::corrupt("pack 1: it ends early").because(RepoError::corrupt("it ends early"));
        assert_eq!(CliError::from(error).json()["message"], "pack 1: it ends early");
    }
}
