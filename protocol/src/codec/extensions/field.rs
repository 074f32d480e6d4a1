//! Converts between a tagged field and its extension, for the code that `Extensible` generates.
//!
//! Invariant: decoding and encoding again leaves the body of each extension unchanged, because digests and size limits
//! of the ledger cover such bytes. A body that its field would not reproduce (an explicit default, an overlong varint
//! or a malformed value) stays in `more`, and is written for as long as the field has the value that was read from it.

use serde::{Serialize, de::DeserializeOwned};

use super::Extensions;
use crate::codec::{self, DecodeError};

/// The encoding of one tagged field. A field whose extension is absent has its default.
pub(crate) struct FieldCodec<T> {
    tag: u32,
    /// Returns `None` to omit the extension.
    encode: fn(&T) -> Option<Vec<u8>>,
    /// Returns `None` for a malformed body.
    decode: fn(&[u8]) -> Option<T>,
    if_malformed: fn() -> T,
}

fn decode_body<T: DeserializeOwned>(body: &[u8]) -> Option<T> {
    codec::decode("extension", body).ok()
}

impl<T: Serialize + DeserializeOwned> FieldCodec<Option<T>> {
    /// The body is the value in `Some`.
    pub fn optional(tag: u32) -> Self {
        Self {
            tag,
            encode: |value| value.as_ref().map(codec::encode),
            decode: |body| decode_body(body).map(Some),
            if_malformed: || None,
        }
    }
}

impl FieldCodec<bool> {
    /// The extension is empty, and present if the flag is set.
    pub fn flag(tag: u32) -> Self {
        Self {
            tag,
            encode: |is_set| is_set.then(Vec::new),
            decode: |body| body.is_empty().then_some(true),
            if_malformed: || true,
        }
    }
}

impl<T: Default + PartialEq> FieldCodec<T> {
    /// The body is the value, and the default is omitted.
    pub fn unless_default(tag: u32) -> Self
    where
        T: Serialize + DeserializeOwned,
    {
        Self {
            tag,
            encode: |value| (*value != T::default()).then(|| codec::encode(value)),
            decode: decode_body,
            if_malformed: T::default,
        }
    }

    /// Sets the field's value for a malformed body.
    pub fn if_malformed(self, if_malformed: fn() -> T) -> Self {
        Self { if_malformed, ..self }
    }

    /// Reads the field, and removes its extension if the field reproduces it.
    pub fn take(&self, extensions: &mut Extensions) -> T {
        let Some(body) = extensions.get(self.tag) else { return T::default() };
        let Some(value) = (self.decode)(body) else { return (self.if_malformed)() };
        if (self.encode)(&value).as_deref() == Some(body) {
            extensions.remove(self.tag);
        }
        value
    }

    /// Writes the field, unless the extensions still have the body from which it was read.
    pub fn put(&self, value: &T, extensions: &mut Extensions) {
        let kept = extensions.get(self.tag).map(|body| (self.decode)(body).unwrap_or_else(self.if_malformed));
        if kept.as_ref() == Some(value) {
            return;
        }
        match (self.encode)(value) {
            Some(body) => extensions.insert(self.tag, body),
            None => extensions.remove(self.tag),
        }
    }

    /// Fails if the extensions have a malformed body for this field. `what` names the structure in the error.
    pub fn check(&self, what: &'static str, extensions: &Extensions) -> Result<(), DecodeError> {
        if extensions.get(self.tag).is_some_and(|body| (self.decode)(body).is_none()) {
            return Err(DecodeError::Malformed {
                what,
                reason: format!("its extension {} cannot be decoded", self.tag),
            });
        }
        Ok(())
    }
}
