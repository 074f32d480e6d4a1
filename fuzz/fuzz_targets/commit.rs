//! Fuzzes commit objects, both raw and correctly signed.
#![no_main]

use fuzz::{bounded, name, signer};
use libfuzzer_sys::fuzz_target;
use protocol::{
    codec,
    crypto::sign::{self, Signed},
    format::{self, commit::CommitObject},
};

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        open(data);
        let signed = Signed::new(&signer(), sign::COMMIT, data.to_vec());
        let mut bytes = b"nuthcmmt".to_vec();
        bytes.extend_from_slice(&[format::VERSION, 0, 0, 0, 0, 0, 0, 0]);
        bytes.extend_from_slice(&codec::encode(&signed));
        format::finish(&mut bytes);
        open(&bytes);
    });
});

fn open(bytes: &[u8]) {
    let signer = signer();
    if let Ok(body) = CommitObject::verify(bytes, &[signer.public()]) {
        let _ = body.facts(name(1));
        assert_eq!(CommitObject::verify(&CommitObject::sign(&body, &signer), &[signer.public()]), Ok(body));
    }
}
