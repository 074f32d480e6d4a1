//! Fuzzes the application of log entries to a ledger. No proposal may stop a voter.
//!
//! The commands' payloads are re-signed with one key that acts as root, admin and token, to pass signature checks.
#![no_main]

use control::Ledger;
use fuzz::{bounded, signer};
use libfuzzer_sys::fuzz_target;
use protocol::{
    codec,
    crypto::sign::{self, Signed},
    ids::{ClusterId, Hash, TokenId},
    record::{Admin, Keyset, Payload, Record, RecordHead, SignedRecord, Subject, TokenTerms, Version},
    replicated::{Command, Entry, Redemption},
    time::UnixMillis,
};

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        let root = signer().public();
        let cluster = ClusterId::of_root(&root);
        let admins = vec![Admin::new("admin", root)];
        let name = "fuzz".into();
        let orchestrators = Vec::new();
        let more = Default::default();
        let keyset = Keyset { name, admins, orchestrators, founds: true, release_key: None, more };
        let keyset = Record::sign(&signer(), cluster, Version::first(1), Payload::Keyset(keyset));
        let admit = Command::AdmitKeyset { keyset: keyset.signed().clone() };
        let mut ledger = Ledger::new(cluster, root, 1);
        ledger.apply(1, &Entry { at: Some(UnixMillis(1)), commands: vec![admit] });
        let mut rest = data;
        let mut index = 2;
        while let Ok((mut entry, after)) = postcard::take_from_bytes::<Entry>(rest) {
            entry.commands.iter_mut().for_each(|command| sign(command, cluster));
            let outcomes = ledger.apply(index, &entry);
            assert_eq!(outcomes.len(), entry.commands.len(), "every command has its outcome");
            rest = after;
            index += 1;
        }
        let mut again = Ledger::new(cluster, root, 0);
        ledger.parts().for_each(|(key, part)| again.load_part(&key, &part).expect("what was written is read"));
        assert_eq!(again, ledger);
    });
});

fn sign(command: &mut Command, cluster: ClusterId) {
    match command {
        Command::AdmitKeyset { keyset } => record(keyset, cluster),
        Command::RedeemToken { terms, redemption } => {
            record(terms, cluster);
            let mut body = redemption.body.clone();
            if let Ok(mut read) = codec::decode::<Redemption>("redemption", &body) {
                read.cluster = cluster;
                read.token = TokenId(signer().public().0);
                body = codec::encode(&read);
            }
            *redemption = Signed::new(&signer(), sign::REDEMPTION, body);
        }
        _ => {}
    }
}

fn record(signed: &mut SignedRecord, cluster: ClusterId) {
    let mut head = signed.head.body.clone();
    if let Ok(mut read) = codec::decode::<RecordHead>("record", &head) {
        read.cluster = cluster;
        if let Ok(mut terms) = codec::decode::<TokenTerms>("terms", &signed.body.0) {
            terms.token = TokenId(signer().public().0);
            read.subject = Subject::Token(terms.token);
            signed.body.0 = codec::encode(&terms);
        }
        read.body = Hash::of(&signed.body.0);
        head = codec::encode(&read);
    }
    signed.head = Signed::new(&signer(), sign::RECORD, head);
}
