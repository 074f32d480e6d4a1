//! Reads the cluster's signed records, and signs and submits new versions of them.

use std::{collections::BTreeMap, time::Duration};

use actors_net::PeerConnection;
use control::records::may_author;
use protocol::{
    failure::{Code, Failure},
    limits,
    record::{Committed, Keyset, Payload, Record, SecretId, SharedSecret, SignedRecord, Subject, Version},
    wire,
};

use super::{Operator, RETRY_DELAY, roster};

/// The time that a lagging orchestrator may take to receive the newest keyset.
const LAG_TIMEOUT: Duration = Duration::from_secs(15);
/// Records in one call, as far as they fit: a keyset has room beside them.
const RECORDS_PER_CALL: usize = limits::RECORDS_PER_FRAME_MAX - 1;
const RECORDS_BYTES: usize = limits::RECORDS_BYTES_MAX / 2;

/// Splits records into batches that each fit in one call.
pub(super) fn split_into_batches(records: impl Iterator<Item = SignedRecord>) -> Vec<Vec<SignedRecord>> {
    let mut batches: Vec<Vec<_>> = Vec::new();
    let mut bytes = 0;
    for record in records {
        bytes += record.len_max();
        match batches.last_mut() {
            Some(batch) if bytes <= RECORDS_BYTES && batch.len() < RECORDS_PER_CALL => batch.push(record),
            _ => {
                bytes = record.len_max();
                batches.push(vec![record]);
            }
        }
    }
    batches
}

/// The version that replaces this one under a keyset.
pub(super) fn next_version(present: Version, keyset: u64) -> Result<Version, Failure> {
    present.next(keyset).ok_or_else(|| {
        Failure::invalid(
            "the record has the highest possible version number, which nuthatch never assigns: run `nuthatch audit` \
             to see who signed it, and remove that admin",
        )
    })
}

impl Operator {
    /// Fetches the winning record of each subject, or the general listing if `subjects` is empty. Signatures are
    /// checked, but not whether their authors are authorized.
    #[env::boxed]
    pub async fn records(&self, subjects: Vec<Subject>) -> Result<Vec<Record>, Failure> {
        self.list_records(None, wire::GetRecords::about(subjects)).await
    }

    /// Fetches all pages of a listing, from `peer` if one is given.
    pub(super) async fn list_records(
        &self,
        peer: Option<&PeerConnection>,
        call: wire::GetRecords,
    ) -> Result<Vec<Record>, Failure> {
        let mut records: Vec<Record> = Vec::new();
        loop {
            let after = records.last().map(Record::subject_and_author);
            let call = wire::GetRecords { after, ..call.clone() };
            let page = match peer {
                Some(peer) => peer.call(call, roster::BULK_TIMEOUT).await?,
                None => self.call(call).await?,
            };
            let has_more = page.more && !page.items.is_empty();
            for signed in page.items {
                let record = Record::verify(signed, &self.cluster)?;
                let is_out_of_order = after.is_some_and(|after| record.subject_and_author() <= after);
                if is_out_of_order || records.len() >= limits::LIST_ITEMS_MAX {
                    return Err(Failure::new(
                        Code::Corrupt,
                        "the orchestrator's list of records is out of order or too long",
                    ));
                }
                records.push(record);
            }
            if !has_more {
                return Ok(records);
            }
        }
    }

    /// The newest keyset.
    #[env::boxed]
    pub async fn keyset(&self) -> Result<(u64, Keyset), Failure> {
        let record = self.keyset_record().await?;
        match record.payload() {
            Payload::Keyset(keyset) => Ok((record.version().keyset, keyset.clone())),
            _ => Err(Failure::retry("the orchestrator sent no keyset")),
        }
    }

    /// Fetches and checks the newest keyset's record. It retries for `LAG_TIMEOUT` while the orchestrator has none, or
    /// only one that fails the check.
    pub(super) async fn keyset_record(&self) -> Result<Record, Failure> {
        let deadline = self.env.clock.monotonic() + LAG_TIMEOUT;
        loop {
            let newest = self.records(vec![Subject::Keyset]).await?.into_iter().next();
            let newest = newest.ok_or_else(|| Failure::retry("the orchestrator sent no keyset"));
            match newest.and_then(|newest| self.check_keyset(newest)) {
                // A lagging orchestrator catches up within seconds.
                Err(failure) if failure.code == Code::Retry && self.env.clock.monotonic() < deadline => {
                    self.env.clock.sleep(RETRY_DELAY).await;
                }
                checked => return checked,
            }
        }
    }

    /// Accepts a keyset only if the root key signed it and it is no older than any seen before, because the next keyset
    /// is built on it. A keyset of a rotated root key also updates the operator's trust.
    pub(super) fn check_keyset(&self, record: Record) -> Result<Record, Failure> {
        let trust = self.trust();
        if record.keyset_trusted_by(&trust.newest_root()).is_none() {
            return Err(Failure::retry("the orchestrator sent a keyset that the root key did not sign"));
        }
        let number = record.version().keyset;
        if number < trust.keyset_floor {
            return Err(Failure::retry(format!(
                "the orchestrator sent keyset {number}, but keyset {} is already known: it is lagging or compromised",
                trust.keyset_floor
            )));
        }
        if *record.author() != trust.newest_root() {
            self.link.learn_keyset(record.signed().clone())?;
        }
        Ok(record)
    }

    /// Signs each payload with the next version of its record, and submits them together.
    #[env::boxed]
    pub async fn submit(&self, payloads: Vec<Payload>) -> Result<(), Failure> {
        self.call(self.sign_submission(payloads).await?).await
    }

    /// Signs each payload with the next version of its record, and returns the call that submits them.
    pub(super) async fn sign_submission(&self, payloads: Vec<Payload>) -> Result<wire::Submit, Failure> {
        let (keyset_number, current_versions) =
            self.newest_versions(payloads.iter().map(Payload::subject).collect()).await?;
        // Use the time as the version, so that a secret and the record that commits to it win together, even against a
        // concurrent renewal. The later pair wins if the clocks are right.
        let counter_min = if payloads.iter().any(|payload| matches!(payload, Payload::Secret(_))) {
            self.env.clock.now().0
        } else {
            0
        };
        let records = payloads.into_iter().map(|payload| {
            let version = current_versions.get(&payload.subject()).copied().unwrap_or_default();
            let next = next_version(version, keyset_number)?;
            Ok(self.sign(Version { counter: next.counter.max(counter_min), ..next }, payload))
        });
        Ok(wire::Submit { records: records.collect::<Result<_, Failure>>()? })
    }

    /// The newest version of each of these records that any orchestrator has. All are asked, because one that was offline
    /// may lack it, and a new record that reuses a version number may lose against the existing one.
    /// Orchestrators that do not answer are left out, and so are records without an authorized signature.
    /// The result includes the keyset's number.
    async fn newest_versions(&self, subjects: Vec<Subject>) -> Result<(u64, BTreeMap<Subject, Version>), Failure> {
        let call = wire::GetRecords { all: true, ..wire::GetRecords::about(subjects) };
        let mut records = self.list_records(None, call.clone()).await?;
        let keyset_record = self.keyset_record().await?;
        let keyset = roster::keyset_of(&keyset_record)?;
        let nodes = self.locate_orchestrators(&keyset_record).await?;
        let calls = nodes.iter().map(|node| self.call_node(node, call.clone()));
        for page in futures_util::future::join_all(calls).await.into_iter().flatten() {
            records.extend(page.items.into_iter().filter_map(|signed| Record::verify(signed, &self.cluster).ok()));
        }
        let number = keyset_record.version().keyset;
        let root = self.trust().newest_root();
        let mut versions = BTreeMap::new();
        let is_counted = |record: &&Record| {
            // Secrets of different authors do not compete, so only this admin's own version matters.
            let is_relevant =
                !matches!(record.subject(), Subject::Secret(_)) || *record.author() == self.signer.public();
            let is_authorized = || may_author(&keyset, &root, &record.subject(), record.author());
            is_relevant && record.version().keyset <= number && is_authorized()
        };
        for record in records.iter().filter(is_counted) {
            let version: &mut Version = versions.entry(record.subject()).or_default();
            *version = record.version().max(*version);
        }
        Ok((number, versions))
    }

    /// Signs a record with the admin key.
    pub(super) fn sign(&self, version: Version, payload: Payload) -> SignedRecord {
        Record::sign_with(&self.signer, self.cluster, version, payload, self.person_claim()).signed().clone()
    }

    /// Re-signs another author's record with the admin key. Returns None if the result would be invalid.
    pub(super) fn sign_again(&self, record: &Record, version: Version) -> Option<SignedRecord> {
        let signed = record.sign_again(&self.signer, version).signed().clone();
        if signed.head.body.len() <= limits::RECORD_HEAD_BYTES_MAX {
            return Some(signed);
        }
        // The head is now too long. Re-encode the payload, unless it is unknown and would lose its meaning.
        let is_known = !matches!(record.payload(), Payload::Unknown(..));
        is_known.then(|| self.sign(version, record.payload().clone()))
    }

    /// A secret for orchestrators to share, to which a record can commit.
    pub fn salted_secret(&self, secret: Vec<u8>) -> Committed {
        Committed::new(self.env.rng.array(), secret)
    }

    /// Seals a secret to every orchestrator of the newest keyset.
    #[env::boxed]
    pub async fn encrypt_for_orchestrators(&self, id: SecretId, secret: &Committed) -> Result<SharedSecret, Failure> {
        let (_, keyset) = self.keyset().await?;
        Ok(SharedSecret::encrypt(id, secret, keyset.orchestrators.iter().map(|node| node.sealing))?)
    }
}
