//! Updates a link's list of orchestrators and their addresses from verified records.
//!
//! Invariant: a keyset is accepted only if the root signed it and it is no older than any seen before.

use control::{RecordSet, network::addresses};
use protocol::{
    failure::Failure,
    record::{Keyset, Orchestrator, Payload, Record, SignedRecord},
};

use super::{Link, Trust, lock};

impl Link {
    /// Replaces the orchestrator addresses.
    pub fn set_addresses(&self, addresses: Vec<String>) {
        lock(&self.0.candidates).replace(&addresses);
        lock(&self.0.trust).addresses = addresses;
    }

    /// Picks up addresses that another command has saved meanwhile, since this process may wait for hours.
    pub(super) fn reload_addresses(&self) {
        let saved_trust = (self.0.remedy.read_saved)(&*self.0.env.disk);
        let Some(Trust { addresses, .. }) =
            saved_trust.filter(|saved_trust| saved_trust.keyset_floor >= self.trust().keyset_floor)
        else {
            return;
        };
        if self.note_saved(&addresses) {
            self.set_addresses(addresses);
        }
    }

    /// Records the addresses that are saved on disk. Returns whether they changed.
    pub fn note_saved(&self, addresses: &[String]) -> bool {
        std::mem::replace(&mut *lock(&self.0.saved_addresses), addresses.to_vec()) != addresses
    }

    /// Verifies and applies a keyset that the caller obtained elsewhere.
    pub fn learn_keyset(&self, keyset: SignedRecord) -> Result<(), Failure> {
        self.note_keyset(&self.verify_keyset(keyset)?);
        Ok(())
    }

    /// Like `learn_keyset`, and also applies the address records of orchestrators that have moved.
    pub fn learn(&self, records: &RecordSet) -> Result<(), Failure> {
        let Some(keyset) = records.keyset_record() else { return Ok(()) };
        self.verify_keyset_record(keyset)?;
        self.note_roster(&records.roster());
        Ok(())
    }

    pub(super) fn note_keyset(&self, keyset: &Keyset) {
        self.note_roster(&addresses::keep_known(&keyset.orchestrators, &self.trust().addresses));
    }

    /// Remembers where the orchestrators are.
    fn note_roster(&self, roster: &[Orchestrator]) {
        let reached = lock(&self.0.reached).clone();
        let reached = reached.as_ref().map(|(key, at)| (key, at.as_str()));
        let addresses = addresses::of_roster(roster, reached);
        if addresses != lock(&self.0.trust).addresses {
            self.set_addresses(addresses);
        }
    }

    /// Checks a keyset, and remembers its number.
    pub(super) fn verify_keyset(&self, keyset: SignedRecord) -> Result<Keyset, Failure> {
        self.verify_keyset_record(&Record::open(keyset, &self.0.cluster)?)
    }

    fn verify_keyset_record(&self, record: &Record) -> Result<Keyset, Failure> {
        let mut trust = lock(&self.0.trust);
        let Payload::Keyset(keyset) = record.payload() else {
            return Err(Failure::retry("the orchestrator sent a record that is not a keyset"));
        };
        if record.keyset_under(&trust.newest_root()).is_none() {
            return Err(Failure::retry("the orchestrator's keyset is not signed by this cluster's root key"));
        }
        let number = record.version().keyset;
        if number < trust.keyset_floor {
            return Err(Failure::retry(format!(
                "the orchestrator sent keyset {number}, but keyset {} is already known: it is lagging or compromised",
                trust.keyset_floor
            )));
        }
        trust.keyset_floor = number;
        trust.later_root = keyset.later_root();
        Ok(keyset.clone())
    }
}
