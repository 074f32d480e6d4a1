//! Fuzzes log entries, replication messages and parts of the ledger.
#![no_main]

use actors_orchestrator::consensus::types::{RaftEntry, TypeConfig};
use control::{
    Ledger,
    ledger::{PartKey, difference::PartChange},
};
use fuzz::{bounded, message, signer};
use libfuzzer_sys::fuzz_target;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use protocol::{
    codec,
    ids::ClusterId,
    replicated::{Applied, Entry},
};

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        message::<Entry>(data);
        message::<Applied>(data);
        message::<RaftEntry>(data);
        message::<AppendEntriesRequest<TypeConfig>>(data);
        message::<VoteRequest<u64>>(data);
        message::<PartChange>(data);
        let root = signer().public();
        let mut ledger = Ledger::new(ClusterId::of_root(&root), root, 0);
        let parts: Vec<(PartKey, Vec<u8>)> = codec::decode("parts", data).unwrap_or_default();
        parts.iter().for_each(|(key, part)| _ = ledger.load_part(key, part));
        ledger.parts().for_each(drop);
    });
});
