//! Fuzzes ledger backups: heads, both raw and correctly signed, and volumes, both raw and correctly encrypted.
#![no_main]

use fuzz::{bounded, signer};
use libfuzzer_sys::fuzz_target;
use protocol::{
    codec,
    crypto::sign::{self, Signed},
    format::{
        self,
        ledger::{LedgerBackupHead, VolumeItem, decrypt_volume, encrypt_volume, encryption_key},
    },
    ids::ClusterId,
};

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        head(data);
        head(&object(b"nuthledg", codec::encode(&Signed::new(&signer(), sign::LEDGER, data.to_vec()))));
        volume(data);
        if let Ok(kept) = codec::decode::<Vec<VolumeItem>>("volume", data) {
            let root = encryption_key(&signer().public()).expect("a key of ours is one");
            let sealed = encrypt_volume(&root, &kept, &mut |bytes| bytes.fill(1)).expect("it can be sealed to");
            assert_eq!(decrypt_volume(&signer().decryption_key(), &sealed), Ok(kept));
        }
    });
});

fn object(magic: &[u8; 8], body: Vec<u8>) -> Vec<u8> {
    let mut bytes = magic.to_vec();
    bytes.extend_from_slice(&[format::VERSION, 0, 0, 0, 0, 0, 0, 0]);
    bytes.extend_from_slice(&body);
    format::finish(&mut bytes);
    bytes
}

fn head(bytes: &[u8]) {
    let cluster = ClusterId::of_root(&signer().public());
    if let Ok((_, head)) = LedgerBackupHead::verify(bytes, &cluster) {
        assert_eq!(LedgerBackupHead::verify(&head.sign(&signer()), &cluster), Ok((signer().public(), head)));
    }
}

fn volume(bytes: &[u8]) {
    let _ = decrypt_volume(&signer().decryption_key(), bytes);
}
