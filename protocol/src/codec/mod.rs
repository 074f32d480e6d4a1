//! Strict postcard: input is refused unless all of it decodes.
//!
//! Invariant: bytes that decode are never re-encoded to be verified. postcard's
//! varints are not canonical, so signatures cover the bytes as they came.

pub mod blob;
pub mod extensions;
pub mod text;

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{DeserializeOwned, Error as _, SeqAccess, Visitor},
};

/// An error from decoding, decrypting or verifying bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not of the expected shape.
    #[error("malformed {what}: {reason}")]
    Malformed {
        /// The name of the value being read.
        what: &'static str,
        /// The defect.
        reason: String,
    },
    /// The value was read, but bytes are left over: a newer writer, or damage.
    #[error("malformed {what}: {extra} bytes after its end")]
    Trailing {
        /// The name of the value being read.
        what: &'static str,
        /// The number of trailing bytes.
        extra: usize,
    },
    /// The bytes announce a version that this program does not know.
    #[error("{what} has version {found}, but this program reads only up to version {known}: upgrade nuthatch")]
    UnknownVersion {
        /// The name of the value being read.
        what: &'static str,
        /// The version announced.
        found: u8,
        /// The newest version known.
        known: u8,
    },
    /// The bytes are in format 1, which predates the first release. Only the importer reads it.
    #[error(
        "{what} is in format 1, which predates the first release: import its snapshots into a new cluster with \
         `nuthatch import nuthatch-v1`"
    )]
    Draft {
        /// The name of the value being read.
        what: &'static str,
    },
    /// The value has a critical extension that this program does not know.
    #[error("{what} uses a feature that this version does not support (extension {tag}): upgrade nuthatch")]
    UnknownExtension {
        /// The name of the value being read.
        what: &'static str,
        /// The extension's tag.
        tag: u32,
    },
    /// The value uses a kind, codec or algorithm that this program does not know.
    #[error("{what} uses a method that this version does not support ({number}): upgrade nuthatch")]
    UnknownKind {
        /// The name of the value being read.
        what: &'static str,
        /// The number of that kind.
        number: u32,
    },
    /// The value is encrypted with a key that this machine does not have.
    #[error("{what} is encrypted with key {number} of its domain, which this machine does not have")]
    MissingKey {
        /// The name of the value being read.
        what: &'static str,
        /// The key's number.
        number: u32,
    },
    /// A signature does not match, or the bytes are of another cluster or kind.
    #[error("{what} is not authentic: {reason}")]
    Forged {
        /// The name of the value being read.
        what: &'static str,
        /// The check that failed.
        reason: &'static str,
    },
}

impl DecodeError {
    /// Whether the error is due to this program's version or keys, so that the bytes may be intact.
    pub fn is_reader_limitation(&self) -> bool {
        matches!(
            self,
            Self::UnknownVersion { .. }
                | Self::UnknownExtension { .. }
                | Self::UnknownKind { .. }
                | Self::MissingKey { .. }
                | Self::Draft { .. }
        )
    }
}

/// Something that has a name for error messages.
pub trait Named {
    /// The name in error messages.
    const NAME: &'static str;
}

/// Writes a value.
///
/// postcard fails only on types that cannot be serialized at all (a sequence of
/// unknown length); none of ours is.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_stdvec(value).unwrap_or_else(|error| unreachable!("every protocol type has a known shape: {error}"))
}

/// Appends the bytes that [`encode`] gives to a buffer.
pub fn append<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    *out = postcard::to_extend(value, std::mem::take(out))
        .unwrap_or_else(|error| unreachable!("every protocol type has a known shape: {error}"));
}

/// Reads a value that must fill `bytes` exactly.
pub fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, DecodeError> {
    let (value, rest) =
        postcard::take_from_bytes(bytes).map_err(|error| DecodeError::Malformed { what, reason: error.to_string() })?;
    match rest.len() {
        0 => Ok(value),
        extra => Err(DecodeError::Trailing { what, extra }),
    }
}

/// Decodes a value from the start of `bytes`, and returns it with the rest. `None` if it is truncated or malformed.
pub fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Option<(T, &[u8])> {
    postcard::take_from_bytes(bytes).ok()
}

/// Reads a list of at most `MAX` items, for `#[serde(deserialize_with)]`. The frame limit alone is too weak when an
/// item takes a hundred times more memory than its shortest encoding.
pub fn at_most<'de, const MAX: usize, T, D>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    struct Items<const MAX: usize, T>(PhantomData<T>);

    impl<'de, const MAX: usize, T: Deserialize<'de>> Visitor<'de> for Items<MAX, T> {
        type Value = Vec<T>;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "at most {MAX} items")
        }
        fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
            let mut list = Vec::new();
            while let Some(item) = items.next_element()? {
                if list.len() == MAX {
                    return Err(A::Error::custom("a list is too long"));
                }
                list.push(item);
            }
            Ok(list)
        }
    }

    deserializer.deserialize_seq(Items::<MAX, T>(PhantomData))
}
