//! Errors as they are sent between nodes: a stable code that tells the caller how to react, and a message for a person.

use serde::{Deserialize, Serialize};

/// The kind of a failure, which determines the caller's reaction. Codes are stable: append only. An unknown code
/// decodes as `Invalid` and keeps its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "u32", into = "u32")]
pub enum Code {
    /// Try again, here or at another orchestrator.
    Retry,
    /// The caller's lease has ended, and none was granted since: get a new one and go on.
    Fenced,
    /// The caller may not do this.
    Denied,
    /// The request makes no sense as it is: trying again does not help.
    Invalid,
    /// Stored or received bytes are damaged.
    Corrupt,
    /// A defect, or a broken machine.
    Internal,
    /// The requested item does not exist.
    NotFound,
    /// The caller's lease has ended, as another backup of this client took its place: stop.
    Superseded,
    /// A storage is failing, and another orchestrator would not help: wait, or report it.
    Unavailable,
}

impl Code {
    /// Indexed by wire number.
    const ALL: [Self; 9] = [
        Self::Retry,
        Self::Fenced,
        Self::Denied,
        Self::Invalid,
        Self::Corrupt,
        Self::Internal,
        Self::NotFound,
        Self::Superseded,
        Self::Unavailable,
    ];
}

impl From<u32> for Code {
    fn from(number: u32) -> Self {
        Self::ALL.get(number as usize).copied().unwrap_or(Self::Invalid)
    }
}

impl From<Code> for u32 {
    fn from(code: Code) -> Self {
        code as Self
    }
}

/// A failure: what to do, and what happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The kind of failure.
    pub code: Code,
    /// A message for the user: what happened, to what, and what to do next.
    pub message: String,
}

impl Failure {
    /// A failure of this kind.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
    /// Try again, here or elsewhere.
    pub fn retry(message: impl Into<String>) -> Self {
        Self::new(Code::Retry, message)
    }
    /// The lease has ended.
    pub fn fenced(message: impl Into<String>) -> Self {
        Self::new(Code::Fenced, message)
    }
    /// Another backup took the caller's place.
    pub fn superseded(message: impl Into<String>) -> Self {
        Self::new(Code::Superseded, message)
    }
    /// Not allowed.
    pub fn denied(message: impl Into<String>) -> Self {
        Self::new(Code::Denied, message)
    }
    /// The request is invalid.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(Code::Invalid, message)
    }
    /// Damaged bytes.
    pub fn corrupt(message: impl Into<String>) -> Self {
        Self::new(Code::Corrupt, message)
    }
    /// A defect.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(Code::Internal, message)
    }
    /// Does not exist.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(Code::NotFound, message)
    }
}

impl From<crate::codec::DecodeError> for Failure {
    fn from(error: crate::codec::DecodeError) -> Self {
        Self::corrupt(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn a_later_code_does_not_cost_the_message() {
        for (number, code) in (0..).zip(Code::ALL) {
            assert_eq!((u32::from(code), Code::from(number)), (number, code));
        }
        let later: Failure = codec::decode("failure", &codec::encode(&(77_u32, "do this"))).unwrap();
        assert_eq!(later, Failure::invalid("do this"));
    }
}
