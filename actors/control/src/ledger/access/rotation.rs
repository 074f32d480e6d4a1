//! The secrets of each key generation of a domain.
//!
//! Invariant: if two admins rotate concurrently, the loser receives the winner's secrets. A generation number therefore
//! identifies one secret, and the admin who adds the next generation knows all earlier ones.

use protocol::{
    failure::Failure,
    ids::{DomainId, PublicKey},
    record::{Payload, Record, SignedRecord},
};
use serde::{Deserialize, Serialize};

use crate::ledger::{Ledger, decode_failure};

/// The newest committed generation of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct DomainGenerationRecord {
    generation: u32,
    /// `AdminSecrets`.
    secrets: SignedRecord,
}

impl DomainGenerationRecord {
    fn author(&self) -> &PublicKey {
        &self.secrets.head.author
    }
}

impl Ledger {
    /// Commits a domain's next generation unless its number is taken. Returns the newest committed secrets.
    pub(in crate::ledger) fn rotate_domain_secrets(&mut self, signed: &SignedRecord) -> Result<SignedRecord, Failure> {
        let (domain, next) = self.decode_rotation(signed)?;
        // Ignore a removed admin's rotation, so that a stolen key cannot block generation numbers.
        let last = self.rotations.get(&domain).filter(|last| self.is_admin(last.author()));
        if let Some(last) = last.filter(|last| last.generation >= next.generation) {
            return Ok(last.secrets.clone());
        }
        self.rotations.insert(domain, next);
        Ok(signed.clone())
    }

    fn decode_rotation(&self, signed: &SignedRecord) -> Result<(DomainId, DomainGenerationRecord), Failure> {
        let record = Record::verify(signed.clone(), &self.cluster).map_err(decode_failure)?;
        let Payload::AdminSecrets(secrets) = record.payload() else {
            return Err(Failure::invalid("this record does not contain a domain's secrets"));
        };
        if !self.is_admin(record.author()) {
            return Err(Failure::denied("the domain's secrets are not signed by an admin of this cluster"));
        }
        Ok((secrets.domain, DomainGenerationRecord { generation: secrets.generation, secrets: signed.clone() }))
    }
}
