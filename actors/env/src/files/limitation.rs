//! The things that a file system cannot store, as typed errors, so that a restore reports each kind only once.

use std::{fmt, io};

use super::AttributeFailure;

/// One thing that an entry has, and that it cannot have where it is restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Limitation {
    /// Its name, such as one with a colon on exFAT.
    #[error("the file system does not allow this name")]
    Name,
    /// Its type, which is a symbolic link.
    #[error("the file system cannot store symbolic links")]
    Symlink,
    /// Its type, which is a pipe, socket or device.
    #[error("the file system cannot store named pipes, sockets or devices")]
    SpecialFile,
    /// Its POSIX ACL.
    #[error("the file system cannot store access control lists")]
    AccessList,
    /// The POSIX ACL of the directory that a restore writes into, where the restore may not change who has access.
    #[error("the directory keeps its own permissions, and does not get the access control list")]
    DestinationAccessList,
    /// Its owner.
    #[error("the file system does not accept the owner")]
    Owner,
    /// The permissions of its group, because it cannot have that group.
    #[error("the group cannot be set, so its permissions were dropped")]
    GroupAccess,
    /// Its permission bits.
    #[error("the file system does not keep the permissions")]
    Mode,
    /// Its modification time.
    #[error("the file system does not keep the modification time")]
    Time,
    /// The holes of a sparse file.
    #[error("the file system does not keep holes")]
    Holes,
    /// An attribute that could not be set for another reason.
    #[error("{} could not be set: {}", .0.attribute.words(), .0)]
    Failed(AttributeFailure),
}

impl Limitation {
    /// Whether it makes a restore incomplete. The loss of an ACL does, because it changes who has access.
    pub fn is_error(self) -> bool {
        match self {
            Self::Failed(failure) => failure.is_error(),
            other => matches!(
                other,
                Self::Name | Self::Symlink | Self::SpecialFile | Self::AccessList | Self::DestinationAccessList
            ),
        }
    }
}

impl From<Limitation> for io::Error {
    fn from(limitation: Limitation) -> Self {
        Self::new(io::ErrorKind::Unsupported, UnsupportedMetadata { limitations: vec![limitation], attribute: None })
    }
}

/// The payload of an error from a call that has done everything except what cannot be stored there.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct UnsupportedMetadata {
    /// The kinds that the call has met.
    pub limitations: Vec<Limitation>,
    /// The description of one further attribute, such as an extended one.
    pub attribute: Option<String>,
}

impl UnsupportedMetadata {
    /// The payload of an error, if it has this type.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// Adds a limitation, unless the call has met it already.
    pub fn add(&mut self, limitation: Limitation) {
        if !self.limitations.contains(&limitation) {
            self.limitations.push(limitation);
        }
    }

    /// Fails unless everything was stored.
    pub fn into_result(self) -> io::Result<()> {
        if self == Self::default() { Ok(()) } else { Err(io::Error::new(io::ErrorKind::Unsupported, self)) }
    }
}

impl fmt::Display for UnsupportedMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut reasons: Vec<String> = self.limitations.iter().map(ToString::to_string).collect();
        reasons.extend(self.attribute.iter().map(|attribute| format!("{attribute} cannot be stored here")));
        f.write_str(&reasons.join(", and "))
    }
}

impl std::error::Error for UnsupportedMetadata {}
