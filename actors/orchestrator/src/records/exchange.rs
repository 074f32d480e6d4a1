//! One reconciliation of records with one peer: fetches those missing here, and pushes those missing there.
//!
//! Invariant: the records are the only lasting state, so the next exchange continues an interrupted one.

use std::time::Duration;

use actors_net::PeerDialer;
use control::records::{
    reconcile::{ReconcileSession, ScanDirection},
    settled_count,
};
use protocol::{
    failure::Failure,
    ids::{Hash, NodeId},
    limits,
    record::{Record, SignedRecord, reconcile::Prefix},
    wire,
};

use super::RecordStore;

/// The timeout of one comparison call.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a frame of records. A full one (`limits::RECORDS_BYTES_MAX`) needs 70 KiB/s.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(30);

/// An exchange of records with a peer.
pub struct RecordExchange {
    pub records: RecordStore,
    pub peers: PeerDialer,
    pub peer: NodeId,
}

impl RecordExchange {
    /// Compares these ranges, and transfers the differences.
    pub async fn run(&self, ranges: Vec<Prefix>, direction: ScanDirection) {
        let mut session = ReconcileSession::new(ranges, direction);
        // A failure is harmless: other peers may have the records, and this one is retried soon.
        if let Err(failure) = self.reconcile(&mut session).await {
            tracing::debug!(peer = %self.peer, %failure, "cannot synchronize records");
        }
    }

    async fn reconcile(&self, session: &mut ReconcileSession) -> Result<(), Failure> {
        loop {
            let next_probes = session.next_probes(self.records.set().read().by_hash());
            let Some(probes) = next_probes else { return Ok(()) };
            let parts = self.peers.call(self.peer, wire::Reconcile { probes }, COMPARE_TIMEOUT).await?;
            let difference = session.process_answer(self.records.set().read().by_hash(), parts)?;
            self.fetch(difference.missing).await?;
            self.push(difference.surplus).await?;
        }
    }

    async fn fetch(&self, missing: Vec<Hash>) -> Result<(), Failure> {
        let mut rest = missing.as_slice();
        while !rest.is_empty() {
            let requested = &rest[..rest.len().min(limits::RECORDS_PER_FRAME_MAX)];
            let call = wire::Fetch { hashes: requested.to_vec() };
            let mut received = self.peers.call(self.peer, call, RECORDS_TIMEOUT).await?;
            rest = &rest[settled_count(requested, received.last().map(SignedRecord::hash))..];
            // Ignore records that were not requested.
            received.retain(|signed| requested.contains(&signed.hash()));
            self.records.verify_and_insert(received).await?;
        }
        Ok(())
    }

    async fn push(&self, surplus: Vec<Hash>) -> Result<(), Failure> {
        let mut rest = surplus.as_slice();
        while !rest.is_empty() {
            let records: Vec<SignedRecord> = {
                let set = self.records.set().read();
                set.fetch(rest).map(Record::signed).cloned().collect()
            };
            rest = &rest[settled_count(rest, records.last().map(SignedRecord::hash))..];
            if !records.is_empty() {
                self.peers.call(self.peer, wire::Push { records }, RECORDS_TIMEOUT).await?;
            }
        }
        Ok(())
    }
}
