//! Tests of the code that `Extensible` generates.

use proptest::{collection, prelude::*};

use super::{Extensible, Extensions};
use crate::codec::{self, DecodeError};

#[derive(Debug, Clone, Default, PartialEq, Eq, Extensible)]
#[extensible(stored)]
struct Stored {
    id: u8,
    #[tag(2)]
    limit: Option<u64>,
    #[tag(4)]
    is_marked: bool,
    #[tag(6)]
    list: Vec<u64>,
    #[tag(8, if_malformed = u64::MAX)]
    count: u64,
    more: Extensions,
}

#[derive(Debug, PartialEq, Eq, Extensible)]
struct Reply {
    id: u8,
    #[tag(2)]
    limit: Option<u64>,
    more: Extensions,
}

/// A structure with the id 9 and these extensions.
fn bytes_with(extensions: &[(u32, &[u8])]) -> Vec<u8> {
    codec::encode(&(9_u8, extensions))
}

fn stored(bytes: &[u8]) -> Stored {
    codec::decode("a thing", bytes).unwrap()
}

#[test]
fn fields_are_written_as_extensions_and_defaults_are_omitted() {
    let value = Stored { id: 9, limit: Some(0), is_marked: true, list: vec![7], count: 300, ..Stored::default() };
    let bytes = [9, 4, 2, 1, 0, 4, 0, 6, 2, 1, 7, 8, 2, 0xac, 2];
    assert_eq!(codec::encode(&value), bytes);
    assert_eq!(stored(&bytes), value);
    assert_eq!(codec::encode(&Stored::default()), [0, 0]);
    assert_eq!(stored(&[0, 0]), Stored::default());
}

#[test]
fn unknown_tags_keep_their_order_among_changed_fields() {
    let mut value = stored(&bytes_with(&[(3, &[1]), (6, &[1, 7]), (10, &[2])]));
    assert_eq!(
        value.more.check_critical("a thing", &[]),
        Err(DecodeError::UnknownExtension { what: "a thing", tag: 3 })
    );
    value.is_marked = true;
    value.list.clear();
    assert_eq!(codec::encode(&value), bytes_with(&[(3, &[1]), (4, &[]), (10, &[2])]));
}

#[test]
fn explicit_default_and_overlong_varint_are_kept_until_their_field_changes() {
    let bytes = bytes_with(&[(2, &[0x85, 0]), (6, &[0])]);
    let mut value = stored(&bytes);
    assert_eq!((value.limit, value.list.len(), value.check_extensions()), (Some(5), 0, Ok(())));
    assert_eq!(codec::encode(&value), bytes);

    value.limit = None;
    value.list.push(7);
    assert_eq!(codec::encode(&value), bytes_with(&[(6, &[1, 7])]));
}

#[test]
fn malformed_extension_fails_the_decoding_of_a_reply() {
    let decode = |body| codec::decode::<Reply>("a reply", &bytes_with(&[(2, body)])).map(|reply| reply.limit);
    assert_eq!(decode(&[5]), Ok(Some(5)));
    decode(&[]).unwrap_err();
    decode(&[5, 5]).unwrap_err();
}

#[test]
fn malformed_extension_of_a_stored_value_fails_only_its_check() {
    let value = stored(&bytes_with(&[(2, &[]), (4, &[1]), (8, &[0x80])]));
    assert_eq!((value.limit, value.is_marked, value.count), (None, true, u64::MAX));
    let error = value.check_extensions().unwrap_err();
    assert_eq!(error.to_string(), "malformed Stored: its extension 2 cannot be decoded");
}

fn any_body() -> impl Strategy<Value = Vec<u8>> {
    collection::vec(prop::sample::select(vec![0, 1, 2, 0x80, 0x81]), 0..4)
}

proptest! {
    #[test]
    fn any_extensions_encode_again_to_the_same_bytes(extensions in collection::btree_map(0..10_u32, any_body(), 0..8)) {
        let bytes = codec::encode(&(9_u8, extensions));
        prop_assert_eq!(codec::encode(&stored(&bytes)), bytes);
    }
}
