//! Fuzzes manifests, both encrypted and decrypted.
#![no_main]

use fuzz::{KEY, bounded, name};
use libfuzzer_sys::fuzz_target;
use protocol::{
    format::manifest::{self, Manifest},
    ids::ChunkId,
};

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        let _ = manifest::decrypt(&KEY, &name(1).lease, data);
        for count in 0..3 {
            let nodes: Vec<ChunkId> = (0..count).map(|number| ChunkId([number; 32])).collect();
            let Ok(manifest) = Manifest::decode(data, &nodes) else { continue };
            let (bytes, nodes) = manifest.encode();
            assert_eq!(Manifest::decode(&bytes, &nodes), Ok(manifest));
        }
    });
});
