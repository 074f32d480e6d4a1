//! Admission of keysets to the log, which determines whose signed records are valid in commands.
//!
//! Invariant: the keyset's number never falls, and one number never means two
//! keysets.

use std::collections::BTreeSet;

use protocol::{
    failure::Failure,
    ids::{Hash, PublicKey},
    limits,
    record::{Keyset, Payload, Record, SignedRecord},
};
use serde::{Deserialize, Serialize};

use crate::ledger::{Ledger, decode_failure};

/// The keyset in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct ActiveKeyset {
    /// The version of its record.
    pub number: u64,
    /// The record's hash.
    pub hash: Hash,
    pub keyset: Keyset,
}

impl Ledger {
    /// Activates a keyset unless a newer one is active. Returns the number of the active keyset.
    pub(in crate::ledger) fn admit_keyset(&mut self, signed: &SignedRecord) -> Result<u64, Failure> {
        let record = Record::verify(signed.clone(), &self.cluster).map_err(decode_failure)?;
        let Payload::Keyset(keyset) = record.payload() else {
            return Err(Failure::invalid("this record is not a keyset"));
        };

        let number = record.version().keyset;
        let is_earlier = self.keyset().is_some_and(|(current, _)| number < current);
        // An earlier keyset may be from before a rotation of the root key.
        let root = if is_earlier { self.first_root } else { self.root() };
        if record.keyset_trusted_by(&root).is_none() {
            return Err(Failure::denied("this keyset is not signed by the cluster's root key: sign it with that key"));
        }

        if let Some(current) = &self.keyset {
            // An older keyset is not an error: its proposer has not received the current one yet.
            if number < current.number || *record.hash() == current.hash {
                return Ok(current.number);
            }
            if number == current.number {
                return Err(Failure::invalid(format!(
                    "keyset {number} is already in force: give the new keyset the number {}",
                    number.saturating_add(1)
                )));
            }
        }

        check_roster(keyset)?;
        self.keyset = Some(ActiveKeyset { number, hash: *record.hash(), keyset: keyset.clone() });
        Ok(number)
    }

    /// Whether an admin of the keyset in force has this key.
    pub(crate) fn is_admin(&self, key: &PublicKey) -> bool {
        self.keyset.as_ref().is_some_and(|admitted| admitted.is_admin(key))
    }

    /// Whether the keyset in force gives this key a role.
    pub(in crate::ledger) fn is_in_keyset(&self, key: &PublicKey) -> bool {
        self.keyset.as_ref().is_some_and(|admitted| admitted.is_admin(key) || admitted.is_orchestrator(key))
    }
}

impl ActiveKeyset {
    pub(in crate::ledger) fn is_admin(&self, key: &PublicKey) -> bool {
        self.keyset.admins.iter().any(|admin| admin.key == *key)
    }

    fn is_orchestrator(&self, key: &PublicKey) -> bool {
        self.keyset.orchestrators.iter().any(|orchestrator| orchestrator.key == *key)
    }
}

/// Checks the roster's size, and that its keys and voter ids are unique.
fn check_roster(keyset: &Keyset) -> Result<(), Failure> {
    let roster = &keyset.orchestrators;
    if !(1..=limits::ROSTER_MAX).contains(&roster.len()) {
        return Err(Failure::invalid(format!(
            "a keyset must list 1 to {} orchestrators, but this one lists {}",
            limits::ROSTER_MAX,
            roster.len()
        )));
    }
    let keys: BTreeSet<_> = roster.iter().map(|orchestrator| orchestrator.key).collect();
    let voters: BTreeSet<_> = roster.iter().map(|orchestrator| orchestrator.voter).collect();
    if keys.len() < roster.len() || voters.len() < roster.len() {
        return Err(Failure::invalid("two orchestrators of this keyset have the same key or the same voter id"));
    }
    Ok(())
}
