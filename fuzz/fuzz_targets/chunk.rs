//! Fuzzes chunks, both as raw ciphertext and as correctly encrypted payloads.
//!
//! The first two bytes are the low bits of the length that the reference claims.
#![no_main]

use std::sync::LazyLock;

use fuzz::{bounded_by, generation, keys};
use libfuzzer_sys::fuzz_target;
use protocol::{
    format::{
        chunk::{self, ChunkRef, MessageKey, NONCE_LEN, Under},
        keys::chunk_key,
    },
    limits,
};
use repo::ChunkDecryptor;

static KEYS: LazyLock<repo::RepoKeys> = LazyLock::new(keys);

fuzz_target!(|data: &[u8]| {
    let Some((claimed, payload)) = data.split_first_chunk() else { return };
    let len = u32::from(u16::from_le_bytes(*claimed));
    LazyLock::force(&KEYS);
    // The output is never longer than the reference claims.
    bounded_by(2 * (limits::CHUNK_BYTES_MAX + data.len()), || {
        let mut opener = ChunkDecryptor::new().expect("there is memory for a context");
        let id = chunk::id_of(payload);
        let key = MessageKey([1; 32]);
        let wrong = ChunkRef { id, key, len, under: Under::Generation(0) };
        assert!(opener.decrypt_chunk(&KEYS, payload, &wrong).is_err(), "no key opens what it did not seal");
        // Encrypt with the key that matches the plaintext, and with a wrong one.
        for key in [chunk_key(&generation()).message_key(payload.get(1..).unwrap_or_default()), key] {
            let mut sealed = [&[0; NONCE_LEN], payload].concat();
            let id = chunk::seal(generation().cipher, &key, &mut sealed, 0);
            for under in [Under::Generation(0), Under::Generation(1), Under::Own(1), Under::Own(2)] {
                for len in [len, payload.len() as u32, u32::MAX, limits::CHUNK_BYTES_MAX as u32] {
                    if let Ok(plain) = opener.decrypt_chunk(&KEYS, &sealed, &ChunkRef { id, key, len, under }) {
                        assert_eq!(plain.len(), len as usize);
                    }
                }
            }
        }
    });
});
