//! Fuzzes records, redemptions and releases, both raw and correctly signed.
#![no_main]

use fuzz::{bounded, message, signer};
use libfuzzer_sys::fuzz_target;
use protocol::{
    codec::{self, blob::Blob},
    crypto::sign::{self, Signed},
    ids::{ClusterId, Hash},
    record::{Record, RecordHead, SignedRecord},
    release::Release,
    replicated::Redemption,
};

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        let cluster = ClusterId::of_root(&signer().public());
        if let Some(signed) = message::<SignedRecord>(data) {
            let _ = Record::verify(signed, &cluster);
        }
        message::<Redemption>(data);
        message::<Release>(data);
        let _ = Release::verify(data, &signer().public(), "1.2.0");
        let Some((mut head, body)) = message::<(RecordHead, Blob)>(data) else { return };
        // Fix the cluster id and body hash, so that decoding gets past those checks.
        head.cluster = cluster;
        head.body = Hash::of(&body.0);
        let head = Signed::new(&signer(), sign::RECORD, codec::encode(&head));
        let Ok(record) = Record::verify(SignedRecord { head, body }, &cluster) else { return };
        assert_eq!(record.subject(), record.payload().subject());
        assert_eq!(record.sign_again(&signer(), record.version()).hash(), record.hash());
    });
});
