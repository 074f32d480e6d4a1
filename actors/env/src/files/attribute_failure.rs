//! Attributes that could not be read or set, and the one rule by which backups and restores judge their loss.

use std::{fmt, io};

use protocol::limits;

use super::{Limitation, Xattr};

/// The attributes whose loss is reported together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AttributeKind {
    /// The owner and the group.
    Owner,
    /// The permission bits.
    Mode,
    /// The modification time.
    Time,
    /// An extended attribute that decides who has access, such as an ACL or a security label.
    AccessControl,
    /// Any other extended attribute.
    Xattr,
    /// The `chattr` flags, among them immutable and append-only.
    Flags,
    /// The owner, mode or time of the directory that a restore writes into, which is no restored file.
    Destination,
}

impl AttributeKind {
    /// The kind of an extended attribute.
    pub fn of_xattr(name: &[u8]) -> Self {
        if name.starts_with(b"system.") || name.starts_with(b"security.") { Self::AccessControl } else { Self::Xattr }
    }

    /// Its name in a sentence.
    pub fn words(self) -> &'static str {
        match self {
            Self::Owner => "the owner",
            Self::Mode => "the permissions",
            Self::Time => "the modification time",
            Self::AccessControl => "an access control list or security label",
            Self::Xattr => "an extended attribute",
            Self::Flags => "the file flags",
            Self::Destination => "the destination directory's own owner, permissions or time",
        }
    }

    /// The failure to read or set this attribute.
    pub fn failure(self, error: impl Into<io::Error>) -> AttributeFailure {
        let error = error.into();
        AttributeFailure { attribute: self, kind: error.kind(), os_code: error.raw_os_error() }
    }
}

/// An attribute that could not be read or set. It displays as its cause, and equal failures are reported once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AttributeFailure {
    /// The attribute.
    pub attribute: AttributeKind,
    kind: io::ErrorKind,
    os_code: Option<i32>,
}

impl AttributeFailure {
    /// Whether it makes a backup or a restore incomplete. It does if the loss can expose files, or if something is
    /// broken. A refusal of any other attribute only needs a note, because every later run would meet it too.
    pub fn is_error(self) -> bool {
        match self.attribute {
            AttributeKind::Owner | AttributeKind::Mode | AttributeKind::AccessControl => true,
            AttributeKind::Time | AttributeKind::Xattr | AttributeKind::Flags => {
                !matches!(self.kind, io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported)
            }
            AttributeKind::Destination => false,
        }
    }
}

impl fmt::Display for AttributeFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.os_code, self.kind) {
            (Some(code), _) => write!(f, "{}", io::Error::from_raw_os_error(code)),
            (None, io::ErrorKind::FileTooLarge) => write!(f, "they exceed {} bytes", limits::XATTRS_BYTES_MAX),
            (None, kind) => write!(f, "{kind}"),
        }
    }
}

impl From<AttributeFailure> for io::Error {
    fn from(failure: AttributeFailure) -> Self {
        Limitation::Failed(failure).into()
    }
}

/// The payload of an error from a call that has read only some extended attributes.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{failure}")]
pub struct PartialXattrs {
    /// Those that were read, sorted by name.
    pub read: Vec<Xattr>,
    /// The gravest failure among the others.
    pub failure: AttributeFailure,
}

impl PartialXattrs {
    /// Splits the result of reading extended attributes into those that were read, and the failure.
    pub fn split(result: io::Result<Vec<Xattr>>) -> (Vec<Xattr>, Option<AttributeFailure>) {
        let error = match result {
            Ok(xattrs) => return (xattrs, None),
            Err(error) => error,
        };
        match error.downcast::<Self>() {
            Ok(partial) => (partial.read, Some(partial.failure)),
            // An ACL may be among them.
            Err(error) => (Vec::new(), Some(AttributeKind::AccessControl.failure(error))),
        }
    }

    /// The reverse of [`Self::split`].
    pub fn join(read: Vec<Xattr>, failure: Option<AttributeFailure>) -> io::Result<Vec<Xattr>> {
        match failure {
            None => Ok(read),
            Some(failure) => Err(io::Error::new(failure.kind, Self { read, failure })),
        }
    }
}
