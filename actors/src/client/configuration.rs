//! What a client works by, as an orchestrator tells it.
//!
//! Invariant: nothing is in it that the newest root key that was seen, or an admin of its keyset, has not signed; and
//! no secret that one of them has not sealed, or committed to (I1).

use std::time::Duration;

use control::RecordSet;
use probe::Plant;
use protocol::{
    codec,
    crypto::sealed::SealingSecret,
    failure::Failure,
    format::{
        escrow::EscrowKey,
        keys::{self, IndexKeys},
    },
    ids::{ClientId, DomainId},
    record::{Committed, Domain, Payload, Record, SecretId, SignedRecord, Storage, Subject, Version},
    token::Welcome,
    wire,
};

use super::Trust;
use crate::net::Peer;

/// How long an orchestrator may take to show its records: it looks them up in memory.
pub const PATIENCE: Duration = Duration::from_secs(5);

/// What a client works by.
pub struct Configuration {
    /// Its domain.
    pub domain: Domain,
    /// Where that stores.
    pub storage: Storage,
    /// All that it was told.
    pub records: RecordSet,
}

impl Configuration {
    /// Reads that of a domain's members.
    pub fn read(signed: Vec<SignedRecord>, trust: &Trust, domain: &DomainId) -> Result<Self, Failure> {
        let mut records = trust.records();
        records.insert_all(signed.into_iter().map(|record| records.open(record)).collect::<Result<Vec<_>, _>>()?);
        let is_old = |number| number < trust.keyset_floor && !probe::planted(Plant::KeysetRollsBack);
        if records.keyset().is_none_or(|(number, _)| is_old(number)) {
            return Err(Failure::denied("the orchestrator answered with an old keyset: it lags, or lies"));
        }
        let domain = records.domain(domain).cloned().ok_or_else(|| forged("the domain of this client"))?;
        let storage = records.storage(&domain.repository).cloned().ok_or_else(|| forged("the domain's storage"))?;
        Ok(Self { domain, storage, records })
    }

    /// The versions of domain and storage.
    pub fn versions(&self) -> [(Subject, Version); 2] {
        let subjects = [Subject::Domain(self.domain.id), Subject::Storage(self.storage.repository)];
        subjects.map(|subject| (subject, self.records.winner(&subject).map(Record::version).unwrap_or_default()))
    }

    /// The key to which the root wants members to seal what opens their backups.
    pub fn escrow(&self) -> Option<EscrowKey> {
        self.domain.escrow(self.records.root())
    }

    /// The newest generation that is believed.
    fn generation(&self) -> u32 {
        self.domain.generation.min(keys::last_generation(self.records.keyset().map_or(0, |(number, _)| number)))
    }

    /// Whether the domain has secrets that are not among these.
    pub fn is_ahead_of(&self, known: &Welcome) -> bool {
        known.generation() < self.generation() || known.index.newest().number < IndexKeys::number_of(self.generation())
    }

    /// Asks the orchestrator that has told this for the domain's index keys. What is sealed for the caller is among the
    /// records then.
    pub async fn ask_secrets(&mut self, peer: &Peer) -> Result<IndexKeys, Failure> {
        let wire::LaterSecrets { generations, index } = peer.call(wire::GetSecrets {}, PATIENCE).await?;
        let is_sealed = |record: &Record| matches!(record.subject(), Subject::MemberSecrets(_));
        let sealed = generations.and_then(|signed| self.records.open(signed).ok()).filter(is_sealed);
        self.records.insert_all(sealed);
        let id = SecretId::DomainIndex(self.domain.id);
        match Committed::from_bytes(&index).ok().filter(|index| index.hash(&id) == self.domain.index) {
            Some(index) => {
                let all: IndexKeys = codec::decode("index keys", index.secret())?;
                let believed = all.iter().filter(|key| key.number <= IndexKeys::number_of(self.generation()));
                IndexKeys::of(believed.cloned().collect()).ok_or_else(|| forged("the domain's index keys"))
            }
            None => Err(Failure::retry("the orchestrator has other index keys than the domain's record names")),
        }
    }

    /// Adds the generations that an admin has sealed for a member, if this key opens them.
    pub fn add_generations(&self, client: ClientId, key: &SealingSecret, known: &mut Welcome) {
        if let Some(Payload::MemberSecrets(sealed)) =
            self.records.winner(&Subject::MemberSecrets(client)).map(Record::payload)
            && let Ok(mut generations) = sealed.open(key, known)
        {
            generations.retain(|generation| generation.number <= self.generation());
            known.add_generations(&generations);
        }
    }
}

fn forged(what: &str) -> Failure {
    Failure::denied(format!(
        "the orchestrator sent no valid record of {what}: no admin of the newest keyset signed one"
    ))
}
