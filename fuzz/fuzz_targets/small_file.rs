//! Fuzzes the small files of a data directory, both raw and with a correct checksum.
#![no_main]

use actors_client::ClientProfile;
use fuzz::{OneFile, bounded};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        let _ = ClientProfile::load_enrolled(&OneFile::new(data.to_vec()));
        let mut bytes = data.to_vec();
        let sum = blake3::hash(&bytes);
        bytes.extend_from_slice(sum.as_bytes());
        let _ = ClientProfile::load_enrolled(&OneFile::new(bytes));
    });
});
