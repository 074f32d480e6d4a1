//! Fuzzes the files in the operator's directory.
#![no_main]

use std::sync::Arc;

use fuzz::{OneFile, bounded};
use libfuzzer_sys::fuzz_target;
use node_host::passphrase::Passphrase;
use node_session::home::OperatorHome;

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        let home = OperatorHome::on_disk(Arc::new(OneFile::new(data.to_vec())));
        let _ = (home.admin_key_and_cluster(), home.check_vacant(), home.legacy_domain_secrets("laptops"));
        // Skip key derivation: its cost parameters are bounded, but still too high for fuzzing.
        if !data.windows(10).any(|word| word == b"memory_kib") {
            let _ = home.open_root_key(&Passphrase::new("passphrase"));
        }
    });
});
