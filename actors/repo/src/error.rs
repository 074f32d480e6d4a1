//! The data plane's error type. Its kinds tell the caller how to react.

use std::{fmt, sync::Arc};

use env::store::StoreError;
use protocol::{
    codec::DecodeError,
    failure::{Code, Failure},
};

/// The category of an error, which determines how the caller reacts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepoErrorKind {
    /// Try the whole run again later: storage or network did not answer.
    Retry,
    /// The lease has ended: get a new one and go on.
    Fenced,
    /// The lease has ended, as another backup of this client took its place: stop.
    Superseded,
    /// Another operation on this machine is under way: wait for it.
    Busy,
    /// The storage or an orchestrator refused; a person must act (quota, rights).
    Denied,
    /// The request is invalid.
    Invalid,
    /// Stored bytes are damaged.
    Corrupt,
    /// Chunks that the run reused are lost or corrupt: back up again without the suspect packs.
    Poisoned,
    /// A defect, or a broken machine.
    Internal,
    /// The requested item does not exist.
    NotFound,
    /// The run's owner cancelled it.
    Cancelled,
}

/// An error that ends a data plane run.
#[derive(Clone)]
pub struct RepoError {
    /// The category of an error, which determines how the caller reacts.
    pub kind: RepoErrorKind,
    /// A message for the user that names the failure, its subject and the next step.
    pub message: String,
    source: Option<Arc<dyn std::error::Error + Send + Sync>>,
    is_archived_on_purpose: bool,
    is_missing_source: bool,
    is_unconnected: bool,
}

impl RepoError {
    /// An error of this kind.
    pub fn new(kind: RepoErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            source: None,
            is_archived_on_purpose: false,
            is_missing_source: false,
            is_unconnected: false,
        }
    }

    /// With the error that caused it; its text is not repeated in `message`.
    pub fn because(mut self, source: impl std::error::Error + Send + Sync + 'static) -> Self {
        self.source = Some(Arc::new(source));
        self
    }

    /// Whether an object cannot be read because an admin has it archived on purpose.
    pub fn is_archived_on_purpose(&self) -> bool {
        self.is_archived_on_purpose
    }

    /// Whether no connection to the storage could be opened.
    pub fn is_unconnected(&self) -> bool {
        self.is_unconnected
    }

    /// A path to back up does not exist.
    pub(crate) fn missing_source(message: String) -> Self {
        Self { is_missing_source: true, ..Self::new(RepoErrorKind::NotFound, message) }
    }

    /// Whether the missing thing is a path to back up, and not stored data.
    pub fn is_missing_source(&self) -> bool {
        self.is_missing_source
    }

    /// The request is invalid.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(RepoErrorKind::Invalid, message)
    }

    /// Stored bytes are damaged.
    pub fn corrupt(message: impl Into<String>) -> Self {
        Self::new(RepoErrorKind::Corrupt, message)
    }

    /// A defect.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(RepoErrorKind::Internal, message)
    }

    /// The run was cancelled.
    pub fn cancelled() -> Self {
        Self::new(RepoErrorKind::Cancelled, "cancelled")
    }

    /// A decoding error in the named object.
    pub(crate) fn decoding(object: impl fmt::Display, error: DecodeError) -> Self {
        match error {
            // The program is too old, not the bytes damaged.
            _ if error.is_reader_limitation() => {
                Self::new(RepoErrorKind::Invalid, format!("cannot read {object}")).because(error)
            }
            _ => Self::corrupt(format!("{object} is damaged")).because(error),
        }
    }

    /// Whether an object is encrypted with a key that this machine does not have.
    pub(crate) fn is_missing_key(&self) -> bool {
        let cause = self.source.as_deref().and_then(|source| source.downcast_ref::<DecodeError>());
        matches!(cause, Some(DecodeError::MissingKey { .. }))
    }

    /// The error with its causes, in one line, for a person.
    pub fn full_message(&self) -> String {
        let mut text = self.message.clone();
        let mut source = std::error::Error::source(self);
        while let Some(cause) = source {
            text.push_str(": ");
            text.push_str(&cause.to_string());
            source = cause.source();
        }
        text
    }

    /// The error code on the wire.
    pub fn code(&self) -> Code {
        match self.kind {
            RepoErrorKind::Retry | RepoErrorKind::Busy | RepoErrorKind::Cancelled => Code::Retry,
            RepoErrorKind::Fenced => Code::Fenced,
            RepoErrorKind::Superseded => Code::Superseded,
            RepoErrorKind::Denied => Code::Denied,
            RepoErrorKind::Invalid => Code::Invalid,
            RepoErrorKind::Corrupt | RepoErrorKind::Poisoned => Code::Corrupt,
            RepoErrorKind::Internal => Code::Internal,
            RepoErrorKind::NotFound => Code::NotFound,
        }
    }
}

impl fmt::Display for RepoError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl fmt::Debug for RepoError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.full_message())
    }
}

impl std::error::Error for RepoError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.source.as_ref().map(|source| &**source as &(dyn std::error::Error + 'static))
    }
}

impl From<Failure> for RepoError {
    fn from(failure: Failure) -> Self {
        let kind = match failure.code {
            Code::Retry | Code::Unavailable => RepoErrorKind::Retry,
            Code::Fenced => RepoErrorKind::Fenced,
            Code::Superseded => RepoErrorKind::Superseded,
            Code::Denied => RepoErrorKind::Denied,
            Code::Invalid => RepoErrorKind::Invalid,
            Code::Corrupt => RepoErrorKind::Corrupt,
            Code::Internal => RepoErrorKind::Internal,
            Code::NotFound => RepoErrorKind::NotFound,
        };
        Self::new(kind, failure.message)
    }
}

impl From<StoreError> for RepoError {
    fn from(error: StoreError) -> Self {
        let kind = match &error {
            StoreError::NotFound { .. } => RepoErrorKind::NotFound,
            // Names contain the content hash, so uploaders treat `Exists` as success. Here it means a bad request.
            StoreError::Exists { .. } | StoreError::Invalid { .. } => RepoErrorKind::Invalid,
            StoreError::Refused { .. } | StoreError::Full { .. } => RepoErrorKind::Denied,
            StoreError::Unclear { is_unconnected, .. } => {
                return Self { is_unconnected: *is_unconnected, ..Self::new(RepoErrorKind::Retry, error.to_string()) };
            }
            StoreError::TooLong { .. } => RepoErrorKind::Corrupt,
            // Runs go on without it, as they do without a damaged object.
            StoreError::Archived { is_intended, .. } => {
                return Self { is_archived_on_purpose: *is_intended, ..Self::corrupt(error.to_string()) };
            }
        };
        Self::new(kind, error.to_string())
    }
}

impl From<RepoError> for Failure {
    fn from(error: RepoError) -> Self {
        Self::new(error.code(), error.full_message())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_format_is_not_reported_as_corrupt() {
        let newer = RepoError::decoding("a pack", DecodeError::UnknownVersion { what: "pack", found: 9, known: 2 });
        assert_eq!(newer.kind, RepoErrorKind::Invalid);
        assert!(newer.full_message().contains("upgrade nuthatch"), "{}", newer.full_message());
        let cut = RepoError::decoding("a pack", DecodeError::Trailing { what: "pack", extra: 1 });
        assert_eq!(cut.kind, RepoErrorKind::Corrupt);
    }
}
