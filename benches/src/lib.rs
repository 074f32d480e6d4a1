//! Micro and whole-program benchmarks.
//!
//! `cargo bench -p benches` measures the throughput of chunking, encryption and packing. `just compare` runs Nuthatch
//! and other backup programs on the same files.
//!
//! `just load` enrolls a simulated fleet at three orchestrators, keeps part of it connected, and measures resource
//! usage and the latency of policy changes. Orchestrators and clients share the machine, so other load skews the times.
//!
//! `just ledger` rebuilds a cluster from a large synthetic ledger backup, then restarts one orchestrator and replaces
//! another.
//!
//! `just history` measures the rate of backups that a cluster completes, and the costs that grow with its age.
//!
//! The results are in `docs/reference/performance.md`.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a benchmark measures the real machine"
)]

pub mod cluster;
pub mod error;
pub mod ledger_backup;
pub mod machine;
pub mod minio;
pub mod node;
pub mod operator;
pub mod process;
pub mod relay;
pub mod requests;
pub mod setting;
pub mod site;
pub mod synthetic;
pub mod target;
pub mod web;

use protocol::{
    crypto::{aead::Cipher, sign::Signer},
    format::{
        keys::{Generation, IndexKeys},
        kit::{Kit, OwnSecret},
    },
    ids::{ClientId, DomainId, PublicKey, RepositoryId},
    record::{Chunker, Codec, Domain, Trust},
};
use repo::{AuthorKeys, RepoError, RepoKeys};

/// A domain with the defaults.
pub fn domain() -> Domain {
    Domain {
        id: DomainId([2; 16]),
        name: "bench".into(),
        repository: RepositoryId([1; 16]),
        trust: Trust::Trusting,
        chunker: Chunker::default(),
        codec: Codec::default(),
        generation: 0,
        escrow: None,
        is_removed: false,
        more: Default::default(),
        index: Default::default(),
    }
}

/// Its only generation.
pub fn generation() -> Generation {
    Generation { number: 0, cipher: Cipher::Aes256Gcm, secret: [5; 32] }
}

/// A client of that domain.
pub fn keys() -> Result<RepoKeys, RepoError> {
    RepoKeys::new(domain(), author(), &[generation()], index_keys())
}

/// The keys with which that client writes.
pub fn author() -> AuthorKeys {
    let client = ClientId::of_key(&PublicKey([3; 32]));
    let signer = Signer::from_seed(&[4; 32]);
    let kit = Kit([9; 32]);
    let key_certificate = kit.issue_first_certificate(PublicKey([8; 32]), client, signer.public());
    AuthorKeys {
        signer,
        own_secrets: vec![OwnSecret { number: 1, secret: [7; 32] }],
        key_certificate,
        ring_key: kit.first_ring_key(),
    }
}

/// The keys of that domain's index.
pub fn index_keys() -> IndexKeys {
    IndexKeys::new([6; 32])
}

/// Bytes that do not compress.
pub fn random(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

/// Bytes that compress about as source text does: words of a small vocabulary, and numbers.
pub fn text(len: usize) -> Vec<u8> {
    let noise = random(len / 4 + 1024);
    let mut bytes = Vec::with_capacity(len + 32);
    let mut at = 0;
    while bytes.len() < len {
        let [a, b] = [noise[at % noise.len()], noise[(at + 1) % noise.len()]];
        at += 2;
        let word = u16::from_le_bytes([a, b]) % 2000;
        bytes.extend_from_slice(format!("w{:x}", u32::from(word) * 40_503 % 65_521).as_bytes());
        bytes.push(if a % 9 == 0 { b'\n' } else { b' ' });
        if a % 31 == 0 {
            bytes.extend_from_slice(format!("= {};", u32::from(b) * 7919 + u32::from(a)).as_bytes());
        }
    }
    bytes.truncate(len);
    bytes
}
