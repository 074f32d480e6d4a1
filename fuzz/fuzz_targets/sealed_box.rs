//! Fuzzes messages encrypted to a public key.
#![no_main]

use fuzz::{bounded, message};
use libfuzzer_sys::fuzz_target;
use protocol::crypto::encryption::{DecryptionKey, EncryptedBox, encrypt_to};

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        let secret = DecryptionKey::from_seed(&[10; 32]);
        if let Some(sealed) = message::<EncryptedBox>(data) {
            assert!(secret.decrypt(&sealed, b"info").is_err(), "nothing opens that was not sealed");
        }
        let sealed = encrypt_to(&secret.public(), b"info", data, &mut |bytes| bytes.fill(9)).expect("the key is a key");
        assert_eq!(**secret.decrypt(&sealed, b"info").expect("what was sealed opens"), *data);
    });
});
