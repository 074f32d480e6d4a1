//! Text encoding of values as a single word, for people to copy.
//!
//! A prefix that says what it is, and lower-case base32 (RFC 4648, no padding) of
//! `version ‖ postcard ‖ first 4 bytes of BLAKE3 of all before`.

use data_encoding::BASE32_NOPAD;
use serde::{Serialize, de::DeserializeOwned};
use zeroize::Zeroizing;

const SUM_LEN: usize = 4;

/// A kind of text-encoded value, such as a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextFormat {
    /// The name in error messages.
    pub what: &'static str,
    /// The prefix that identifies the kind.
    pub prefix: &'static str,
}

/// An error from decoding a text. It never quotes the text, which may be most of a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// The prefix is wrong.
    #[error("this is not a valid {}: it must start with \"{}\"", .0.what, .0.prefix)]
    Other(TextFormat),
    /// Mistyped or cut short.
    #[error("the {} is garbled: a character is wrong or missing; copy all of it again", .0.what)]
    Garbled(TextFormat),
    /// Made by a newer program.
    #[error("the {} has version {}, which this program does not support: upgrade nuthatch", .0.what, .1)]
    UnknownVersion(TextFormat, u8),
}

impl TextFormat {
    /// Encodes a value as text.
    pub fn encode<T: Serialize>(self, version: u8, value: &T) -> String {
        let mut bytes = Zeroizing::new([&[version], &Zeroizing::new(super::encode(value))[..], &[0; SUM_LEN]].concat());
        let end = bytes.len() - SUM_LEN;
        let sum = blake3::hash(&bytes[..end]);
        bytes[end..].copy_from_slice(&sum.as_bytes()[..SUM_LEN]);
        let mut digits = Zeroizing::new(BASE32_NOPAD.encode(&bytes));
        digits.make_ascii_lowercase();
        [self.prefix, &digits].concat()
    }

    /// Reads a value of which there is only version 1.
    pub fn read<T: DeserializeOwned>(self, text: &str) -> Result<T, TextError> {
        match self.decode_versioned(text)? {
            (1, body) => self.decode(&body),
            (version, _) => Err(TextError::UnknownVersion(self, version)),
        }
    }

    /// Checks the prefix and checksum, and returns the version and the encoded value.
    pub fn decode_versioned(self, text: &str) -> Result<(u8, Zeroizing<Vec<u8>>), TextError> {
        let digits = text.trim().strip_prefix(self.prefix).ok_or(TextError::Other(self))?;
        let bytes = BASE32_NOPAD.decode(Zeroizing::new(digits.to_ascii_uppercase()).as_bytes());
        let bytes = Zeroizing::new(bytes.map_err(|_| TextError::Garbled(self))?);
        let (body, sum) = bytes.split_last_chunk::<SUM_LEN>().ok_or(TextError::Garbled(self))?;
        match body.split_first() {
            Some((version, rest)) if blake3::hash(body).as_bytes().starts_with(sum) => {
                Ok((*version, Zeroizing::new(rest.to_vec())))
            }
            _ => Err(TextError::Garbled(self)),
        }
    }

    /// Decodes the bytes that `open` returned.
    pub fn decode<T: DeserializeOwned>(self, body: &[u8]) -> Result<T, TextError> {
        super::decode(self.what, body).map_err(|_| TextError::Garbled(self))
    }

    /// Finds the words with this prefix in arbitrary text.
    pub fn find_in(self, text: &str) -> impl Iterator<Item = &str> {
        text.split(|letter: char| !letter.is_alphanumeric() && letter != '-')
            .filter(move |word| word.starts_with(self.prefix))
    }
}
