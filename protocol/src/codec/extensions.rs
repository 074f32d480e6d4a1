//! Extension fields, which let newer versions add data to a type that older versions know.
//!
//! Invariant: an extension with an odd tag must be understood, or the thing that has it is refused; one with
//! an even tag may be skipped. None depends on where the thing stands, so it can be copied along.

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{DeserializeOwned, Error as _},
};

use super::{DecodeError, at_most, blob::Blob};

const COUNT_MAX: usize = 64;
const BYTES_MAX: usize = 64 << 10;

/// One thing more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extension {
    /// What it is: numbered apart for each structure.
    pub tag: u32,
    /// What it says.
    pub body: Blob,
}

/// The last field of whatever may grow. Tags strictly ascend.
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
    /// Refuses those that must be understood, and are not among the `known`.
    pub fn understood(&self, what: &'static str, known: &[u32]) -> Result<(), DecodeError> {
        match self.0.iter().find(|extension| extension.tag % 2 == 1 && !known.contains(&extension.tag)) {
            None => Ok(()),
            Some(extension) => Err(DecodeError::UnknownExtension { what, tag: extension.tag }),
        }
    }

    /// What one of them says.
    pub fn get(&self, tag: u32) -> Option<&[u8]> {
        let at = self.0.binary_search_by_key(&tag, |extension| extension.tag).ok()?;
        self.0.get(at).map(|extension| &*extension.body.0)
    }

    /// The value that one of them has, if it is there.
    pub fn read<T: DeserializeOwned>(&self, what: &'static str, tag: u32) -> Result<Option<T>, DecodeError> {
        self.get(tag).map(|body| super::decode(what, body)).transpose()
    }

    /// Gives one of them a value.
    pub fn set<T: Serialize>(&mut self, tag: u32, value: &T) {
        self.remove(tag);
        let at = self.0.partition_point(|extension| extension.tag < tag);
        self.0.insert(at, Extension { tag, body: Blob(super::encode(value)) });
    }

    /// Takes one of them away.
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
    fn what_must_be_understood_is_refused_by_name() {
        let extensions = read(&[extension(2, 1), extension(3, 2), extension(4, 3)]).unwrap();
        assert_eq!((extensions.get(3), extensions.get(5)), (Some(&[7, 7][..]), None));
        assert_eq!(extensions.understood("a thing", &[3]), Ok(()));
        let refused = extensions.understood("a thing", &[2, 4, 5]).unwrap_err();
        assert_eq!(refused, DecodeError::UnknownExtension { what: "a thing", tag: 3 });
    }

    #[test]
    fn they_come_in_order_and_are_not_too_many() {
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
