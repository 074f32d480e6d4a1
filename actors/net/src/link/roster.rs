//! Updates a link's list of orchestrators and their addresses from verified records and handshakes.
//!
//! Invariant: a keyset is accepted only if the root signed it and it is no older than any seen before.

use control::{
    RecordSet,
    network::address_book::{self, AddressBook},
};
use futures_util::future::join_all;
use protocol::{
    failure::Failure,
    record::{Keyset, Orchestrator, Payload, Record, SignedRecord},
};

use super::{ClusterLink, TrustAnchors, lock};
use crate::PeerConnection;

impl ClusterLink {
    /// The orchestrators of the newest keyset, each with all its known addresses. Empty until one has answered.
    pub fn roster(&self) -> Vec<Orchestrator> {
        let book = lock(&self.0.address_book);
        book.roster(&self.trust().addresses)
    }

    /// Remembers the address of an orchestrator that the caller has dialed itself.
    pub fn note_reached(&self, peer: &PeerConnection) {
        self.update_addresses(|book| book.record_handshake(peer.key(), peer.address()));
    }

    /// Finds the owners of the initial addresses that the first keyset does not list, which would otherwise be lost.
    pub(super) async fn probe_initial_addresses(&self) {
        let given = lock(&self.0.initial_addresses).clone();
        let unlisted = address_book::unlisted(&given, &self.trust().addresses);
        let probes = unlisted.iter().map(|address| async move {
            match self.dial_and_verify(address).await {
                Ok((peer, _)) => peer.close(),
                Err(failure) => tracing::debug!(%address, %failure, "dropping an address without an orchestrator"),
            }
        });
        join_all(probes).await;
        lock(&self.0.initial_addresses).clear();
    }

    /// Adds the addresses that another command has saved meanwhile, since this process may wait for hours.
    pub(super) fn reload_addresses(&self) {
        let Some(saved) = (self.0.advice.read_saved_trust)(&*self.0.env.disk) else { return };
        let _book = lock(&self.0.address_book);
        let own = self.trust();
        if saved.root != own.root {
            return;
        }
        self.adopt_anchors(&saved);
        self.set_addresses(if saved.keyset_floor > own.keyset_floor {
            address_book::merge(&saved.addresses, &own.addresses)
        } else {
            address_book::merge(&own.addresses, &saved.addresses)
        });
    }

    /// Takes saved trust anchors with a newer keyset. The machine's owner may have accepted a
    /// rebuilt cluster, whose root key this link would refuse.
    fn adopt_anchors(&self, saved: &TrustAnchors) {
        let mut own = lock(&self.0.trust);
        if saved.keyset_floor > own.keyset_floor {
            own.keyset_floor = saved.keyset_floor;
            own.later_root = saved.later_root;
        }
    }

    /// Verifies and applies a keyset that the caller obtained elsewhere.
    pub fn learn_keyset(&self, keyset: SignedRecord) -> Result<(), Failure> {
        let keyset = self.verify_keyset(keyset)?;
        self.update_addresses(|book| book.set_roster(&keyset.orchestrators));
        Ok(())
    }

    /// Like `learn_keyset`, and also applies the address records of orchestrators that have moved.
    pub fn learn_records(&self, records: &RecordSet) -> Result<(), Failure> {
        let Some(keyset) = records.keyset_record() else { return Ok(()) };
        self.verify_keyset_record(keyset)?;
        self.update_addresses(|book| book.update_from_records(records));
        Ok(())
    }

    /// Changes the address book, and applies it to the addresses in use.
    pub(super) fn update_addresses(&self, change: impl FnOnce(&mut AddressBook)) {
        let mut book = lock(&self.0.address_book);
        change(&mut book);
        self.set_addresses(book.entries(&self.trust().addresses));
    }

    fn set_addresses(&self, addresses: Vec<String>) {
        lock(&self.0.candidates).set_addresses(&addresses);
        lock(&self.0.trust).addresses = addresses;
    }

    /// Checks a keyset, and remembers its number.
    pub(super) fn verify_keyset(&self, keyset: SignedRecord) -> Result<Keyset, Failure> {
        self.verify_keyset_record(&Record::verify(keyset, &self.0.cluster)?)
    }

    /// Checks that the newest known root key vouches for a keyset, and that no later keyset is known. Its number and
    /// its root key then become the link's trust anchors.
    fn verify_keyset_record(&self, record: &Record) -> Result<Keyset, Failure> {
        let mut trust = lock(&self.0.trust);
        let Payload::Keyset(keyset) = record.payload() else {
            return Err(Failure::retry("the orchestrator sent a record that is not a keyset"));
        };
        if record.keyset_trusted_by(&trust.newest_root()).is_none() {
            if record.keyset_trusted_by(&trust.root).is_some() {
                return Err(self.outdated_cluster_error("the orchestrator uses a root key that has been replaced"));
            }
            return Err(Failure::retry("the orchestrator's keyset is not signed by this cluster's root key"));
        }
        let number = record.version().keyset;
        if number < trust.keyset_floor {
            let known = trust.keyset_floor;
            return Err(self.outdated_cluster_error(&format!(
                "the orchestrator sent keyset {number}, but keyset {known} is already known"
            )));
        }
        trust.keyset_floor = number;
        trust.later_root = keyset.later_root();
        Ok(keyset.clone())
    }

    /// The refusal of an orchestrator that is behind the trust anchors.
    fn outdated_cluster_error(&self, finding: &str) -> Failure {
        Failure::retry(format!(
            "{finding}: it is lagging or compromised, or the cluster was rebuilt from an older \
             backup. Only if an admin confirms such a rebuild, {}",
            self.0.advice.after_rebuild
        ))
    }
}
