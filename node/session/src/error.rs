//! The error type and exit codes of commands. An error says what happened, to what, and what to do next.
//!
//! Invariant: codes and exit codes are stable; scripts rely on them.

use std::{error::Error, fmt, io, path::Path, process::ExitCode};

use control::{
    advice::{
        Cure,
        sentences::{self, KeyLockout},
    },
    damage::Rescue,
};
use env::store::StoreError;
use protocol::failure::{Code, Failure};
use repo::{RepoError, RepoErrorKind};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::advice;

/// The program's exit status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandExit {
    /// All well: 0.
    Success,
    /// Failed: 1.
    Failed,
    /// Wrong usage: 2.
    Usage,
    /// Finished, but some files could not be done: 3.
    FileErrors,
}

impl From<CommandExit> for ExitCode {
    fn from(exit: CommandExit) -> Self {
        Self::from(match exit {
            CommandExit::Success => 0,
            CommandExit::Failed => 1,
            CommandExit::Usage => 2,
            CommandExit::FileErrors => 3,
        })
    }
}

/// The kind of a failure. Scripts read it as `code`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorCode {
    /// Something is unreachable, and a later attempt may succeed.
    Retry,
    /// The lease of the work has ended.
    Fenced,
    /// Another backup of this client has taken over.
    Superseded,
    /// A permission is missing, or a key is wrong.
    Denied,
    /// The request is invalid.
    Invalid,
    /// Data is damaged.
    Corrupt,
    /// This program or this machine has failed.
    Internal,
    /// The requested item does not exist.
    NotFound,
    /// The person stopped the command.
    Cancelled,
    /// Another process is doing the same work.
    Busy,
    /// The command line or a configuration file is invalid.
    Usage,
    /// A restore could write nothing, because its target is full.
    NoRoom,
}

impl ErrorCode {
    /// The name that scripts see.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Fenced => "fenced",
            Self::Superseded => "superseded",
            Self::Denied => "denied",
            Self::Invalid => "invalid",
            Self::Corrupt => "corrupt",
            Self::Internal => "internal",
            Self::NotFound => "not_found",
            Self::Cancelled => "cancelled",
            Self::Busy => "busy",
            Self::Usage => "usage",
            Self::NoRoom => "no_room",
        }
    }
}

impl Serialize for ErrorCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl From<Code> for ErrorCode {
    fn from(code: Code) -> Self {
        match code {
            Code::Retry | Code::Unavailable => Self::Retry,
            Code::Fenced => Self::Fenced,
            Code::Superseded => Self::Superseded,
            Code::Denied => Self::Denied,
            Code::Invalid => Self::Invalid,
            Code::Corrupt => Self::Corrupt,
            Code::Internal => Self::Internal,
            Code::NotFound => Self::NotFound,
        }
    }
}

/// The error of a failed command.
#[derive(Debug, Clone)]
pub struct CliError {
    /// The kind of failure.
    pub code: ErrorCode,
    /// A description of the failure.
    pub message: String,
    /// The underlying causes, nearest first, without those that the message contains.
    pub causes: Vec<String>,
    /// Advice on the next step, if the message has none.
    pub hint: Option<String>,
    /// Whether the item to create exists already. The released code for that is `invalid`, so JSON has a key for it.
    pub exists: bool,
}

impl CliError {
    /// An error with this code.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), causes: Vec::new(), hint: None, exists: false }
    }

    /// The request is invalid.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Invalid, message)
    }

    /// The item to create exists already.
    pub fn exists(message: impl Into<String>) -> Self {
        Self { exists: true, ..Self::invalid(message) }
    }

    /// The requested item does not exist.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::NotFound, message)
    }

    /// The command line or a configuration file is invalid.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Usage, message)
    }

    /// A command or an option does not exist on this system.
    pub fn linux_only(what: &str) -> Self {
        Self::usage(format!("{what} is available only on Linux"))
    }

    /// The person stopped it.
    pub fn cancelled(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Cancelled, message)
    }

    /// A permission is missing, or a key is wrong.
    pub fn denied(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Denied, message)
    }

    /// This program or this machine has failed.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Internal, message)
    }

    /// Something is unreachable, and a later attempt may succeed.
    pub fn retry(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Retry, message)
    }

    /// Data is damaged.
    pub fn corrupt(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Corrupt, message)
    }

    /// Another process is doing the same work.
    pub fn busy(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Busy, message)
    }

    /// A file or directory of this machine could not be used.
    pub fn file(verb: &str, path: &Path, error: &io::Error) -> Self {
        let code = if error.kind() == io::ErrorKind::NotFound { ErrorCode::NotFound } else { ErrorCode::Internal };
        Self::new(code, format!("cannot {verb} {}: {error}", path.display()))
    }

    /// Adds advice on the next step.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Adds the chain of causes.
    fn with_causes(mut self, mut source: Option<&(dyn Error + 'static)>) -> Self {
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
    pub(crate) fn with_rendered_advice(&self) -> Self {
        let mut error = self.clone();
        for text in error.causes.iter_mut().chain(&mut error.hint).chain([&mut error.message]) {
            *text = advice::render(text);
        }
        error
    }

    /// The exit status for this error.
    pub fn exit(&self) -> CommandExit {
        if self.code == ErrorCode::Usage { CommandExit::Usage } else { CommandExit::Failed }
    }

    /// As one object, for scripts.
    pub fn json(&self) -> Value {
        let message = if self.causes.is_empty() {
            self.message.clone()
        } else {
            format!("{}: {}", self.message, self.causes.join(": "))
        };
        let mut object = json!({ "ok": false, "code": self.code, "message": message, "hint": self.hint });
        if self.exists {
            object["exists"] = true.into();
        }
        object
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.message)?;
        for cause in &self.causes {
            write!(f, ": {cause}")?;
        }
        match &self.hint {
            Some(hint) => write!(f, "\n  {hint}"),
            None => Ok(()),
        }
    }
}

/// The hint for unreachable orchestrators or storage.
const RETRY_HINT: &str =
    "No stored data was lost. Try again when the network, the orchestrators and the storage are up.";

fn default_hint(code: ErrorCode) -> Option<String> {
    match code {
        ErrorCode::Retry => Some(RETRY_HINT.into()),
        ErrorCode::Fenced => Some("No stored data was lost. Run the command again to continue.".into()),
        ErrorCode::Superseded => Some(
            "Another backup of this client was started with --take-over, or from a copy of its data directory. It \
             reuses the data that this backup uploaded."
                .into(),
        ),
        ErrorCode::Busy => Some("Add --wait to wait for it, or --take-over to stop it and continue its work.".into()),
        ErrorCode::Corrupt => Some(format!(
            "{} Run {verify_data} to list the affected files.",
            Rescue::AnyCopy,
            verify_data = Cure::VerifyData
        )),
        _ => None,
    }
}

/// Completes the advice to a machine that is locked out. A revoked one is not told whether the revocation is
/// permanent, and the kit of a replaced one is of no use after a recovery by token.
fn lockout_hint(code: ErrorCode, message: &str) -> Option<String> {
    if code != ErrorCode::Denied {
        return None;
    }
    Some(match sentences::classify_lockout(message)? {
        KeyLockout::Revoked => format!(
            "If only its keys were revoked and it has no malware, run {} here instead, which keeps its snapshots.",
            Cure::RecoverWithNewKit
        ),
        KeyLockout::Replaced => format!(
            "If the client has a newer recovery kit by now, you need the recovery key or keys from escrow: \
             ask an admin to run {recovery_token}, and then run {recover_by_token}.",
            recovery_token = Cure::RecoveryToken,
            recover_by_token = Cure::RecoverByToken
        ),
    })
}

impl From<Failure> for CliError {
    fn from(failure: Failure) -> Self {
        let code = ErrorCode::from(failure.code);
        // Damaged bytes of a call are not damaged bytes of the repository.
        let hint = if code == ErrorCode::Corrupt { None } else { default_hint(code) };
        let hint = hint.or_else(|| lockout_hint(code, &failure.message));
        Self { hint, ..Self::new(code, failure.message) }
    }
}

impl From<RepoError> for CliError {
    fn from(error: RepoError) -> Self {
        let code = match error.kind {
            RepoErrorKind::Cancelled => ErrorCode::Cancelled,
            RepoErrorKind::Busy => ErrorCode::Busy,
            _ => ErrorCode::from(error.code()),
        };
        let hint = default_hint(code).or_else(|| lockout_hint(code, &error.message));
        Self { hint, ..Self::new(code, error.message.clone()) }.with_causes(error.source())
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
    fn codes_keep_their_released_names_in_json() {
        use ErrorCode::*;
        for (code, name) in [
            (Retry, "retry"),
            (Fenced, "fenced"),
            (Superseded, "superseded"),
            (Denied, "denied"),
            (Invalid, "invalid"),
            (Corrupt, "corrupt"),
            (Internal, "internal"),
            (NotFound, "not_found"),
            (Cancelled, "cancelled"),
            (Busy, "busy"),
            (Usage, "usage"),
            (NoRoom, "no_room"),
        ] {
            assert_eq!(CliError::new(code, "it failed").json()["code"], name);
        }
    }

    #[test]
    fn causes_follow_the_message_and_repeat_nothing() {
        let error = RepoError::corrupt("pack 1 is damaged").because(RepoError::corrupt("it ends early"));
        assert_eq!(CliError::from(error).json()["message"], "pack 1 is damaged: it ends early");
        let error = RepoError::corrupt("pack 1: it ends early").because(RepoError::corrupt("it ends early"));
        assert_eq!(CliError::from(error).json()["message"], "pack 1: it ends early");
    }
}
