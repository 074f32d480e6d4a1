//! Extension fields, which let newer versions add data to a type that older versions know.
//!
//! Invariant: a reader must refuse a value with an unknown odd (critical) tag, and may skip an unknown even tag. No
//! extension depends on where its value is stored, so it can be copied with the value.
//!
//! A structure that derives [`Extensible`] has its extensions as ordinary fields; `field` has their encoding.

mod field;
#[cfg(test)]
mod field_tests;

pub(crate) use protocol_derive::Extensible;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{DeserializeOwned, Error as _},
};

pub(crate) use self::field::FieldCodec;
use super::{DecodeError, at_most, blob::Blob};

const COUNT_MAX: usize = 64;
const BYTES_MAX: usize = 64 << 10;

/// One extension field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extension {
    /// The field's number. Each structure has its own numbering.
    pub tag: u32,
    /// The encoded value.
    pub body: Blob,
}

/// The last field of every extensible structure. Tags strictly ascend.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Extensions(Vec<Extension>);

impl<'de> Deserialize<'de> for Extensions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let list: Vec<Extension> = at_most::<COUNT_MAX, _, _>(deserializer)?;
        if list.iter().map(|extension| extension.body.0.len()).sum::<usize>() > BYTES_MAX {
            return Err(D::Error::custom("its extensions are too long"));
        }
        if !list.is_sorted_by(|a, b| a.tag < b.tag) {
            return Err(D::Error::custom("its extensions are not in order"));
        }
        Ok(Self(list))
    }
}

impl Extensions {
    /// Fails if a critical (odd) tag is not in `known`. `what` names the value in the error.
    pub fn check_critical(&self, what: &'static str, known: &[u32]) -> Result<(), DecodeError> {
        match self.0.iter().find(|extension| extension.tag % 2 == 1 && !known.contains(&extension.tag)) {
            None => Ok(()),
            Some(extension) => Err(DecodeError::UnknownExtension { what, tag: extension.tag }),
        }
    }

    /// Whether all extensions, critical or not, are among the `known`.
    pub fn has_only(&self, known: &[u32]) -> bool {
        self.0.iter().all(|extension| known.contains(&extension.tag))
    }

    /// The encoded value of an extension.
    pub fn get(&self, tag: u32) -> Option<&[u8]> {
        let at = self.0.binary_search_by_key(&tag, |extension| extension.tag).ok()?;
        self.0.get(at).map(|extension| &*extension.body.0)
    }

    /// Decodes an extension, if it is present.
    pub fn read<T: DeserializeOwned>(&self, what: &'static str, tag: u32) -> Result<Option<T>, DecodeError> {
        self.get(tag).map(|body| super::decode(what, body)).transpose()
    }

    /// Adds or replaces an extension.
    pub fn set<T: Serialize>(&mut self, tag: u32, value: &T) {
        self.insert(tag, super::encode(value));
    }

    fn insert(&mut self, tag: u32, body: Vec<u8>) {
        self.remove(tag);
        let at = self.0.partition_point(|extension| extension.tag < tag);
        self.0.insert(at, Extension { tag, body: Blob(body) });
    }

    /// Removes an extension.
    pub fn remove(&mut self, tag: u32) {
        self.0.retain(|extension| extension.tag != tag);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    fn extension(tag: u32, len: usize) -> Extension {
        Extension { tag, body: Blob(vec![7; len]) }
    }

    fn read(list: &[Extension]) -> Result<Extensions, DecodeError> {
        codec::decode("a thing", &codec::encode(&list))
    }

    #[test]
    fn none_take_one_byte() {
        assert_eq!(codec::encode(&Extensions::default()), [0]);
        assert_eq!(read(&[]), Ok(Extensions::default()));
    }

    #[test]
    fn unknown_critical_extension_is_refused_with_its_tag() {
        let extensions = read(&[extension(2, 1), extension(3, 2), extension(4, 3)]).unwrap();
        assert_eq!((extensions.get(3), extensions.get(5)), (Some(&[7, 7][..]), None));
        assert_eq!(extensions.check_critical("a thing", &[3]), Ok(()));
        let refused = extensions.check_critical("a thing", &[2, 4, 5]).unwrap_err();
        assert_eq!(refused, DecodeError::UnknownExtension { what: "a thing", tag: 3 });
    }

    #[test]
    fn extensions_must_be_sorted_and_bounded() {
        for list in [
            vec![extension(2, 1), extension(2, 1)],
            vec![extension(4, 1), extension(2, 1)],
            (0..65).map(|tag| extension(tag * 2, 0)).collect(),
            vec![extension(2, 40_000), extension(4, 40_000)],
        ] {
            read(&list).unwrap_err();
        }
        read(&(0..64).map(|tag| extension(tag * 2, 1024)).collect::<Vec<_>>()).unwrap();
    }
}
