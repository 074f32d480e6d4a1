//! Fuzzes encrypted tree nodes, both raw and with a correctly encrypted list of needed chunks.
#![no_main]

use fuzz::{KEY, bounded};
use libfuzzer_sys::fuzz_target;
use protocol::{
    crypto::siv,
    format::{
        chunk::{self, ChunkRef, PayloadCodec, Under},
        node::{self, NodeKeys},
    },
};

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        let keys = NodeKeys::new(&KEY);
        let _ = node::decrypt_needs(keys.keeper(), data);
        let start = siv::seal(&keys.keeper().0, b"", &KEY);
        let Ok(needs) = node::decrypt_needs(keys.keeper(), &[start, siv::seal(&KEY, b"", data)].concat()) else {
            return;
        };
        let node = node::Node { needs, body: data.to_vec() };
        let key = keys.message_key(&node);
        let sealed = keys.encrypt(&key, &node.needs, (PayloadCodec::Raw, data));
        let reference = ChunkRef { id: chunk::id_of(&sealed), key, len: data.len() as u32, under: Under::Own(1) };
        let (needs, _, body) = keys.decrypt(&sealed, &reference).expect("what was sealed is opened");
        assert_eq!(node::Node { needs, body }, node);
    });
});
