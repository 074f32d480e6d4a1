//! Readers in the ledger: the TLS keys that a recovery kit or a recovery token has admitted to a client's snapshots.
//!
//! Invariant: every admission is in the audit trail, and a kit or token adds at most one entry to it a day.

use std::{collections::BTreeMap, sync::Arc};

use protocol::{
    crypto::sign::{self, Signed},
    failure::Failure,
    ids::{ClientId, PublicKey, TokenId},
    limits,
    reader::Admission,
    record::{RecoveryTerms, SignedRecord, Subject, Version},
    replicated::{Enrollment, audit::Act},
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use crate::ledger::{Ledger, decode_failure};

/// The size limit of an admission, with headroom for extensions. The caller is unauthenticated.
const ADMISSION_BYTES_MAX: usize = 1024;

/// The readers of one client, by the key of the kit or token that admitted them.
pub(in crate::ledger) type AdmittedReaders = BTreeMap<PublicKey, AdmittedReader>;

/// An admitted reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct AdmittedReader {
    key: PublicKey,
    /// The time of the admission by the orchestrators' clocks. Unlike cluster time, they recover from a wrong clock.
    admitted_at: UnixMillis,
    /// `None` if the recovery kit admitted it.
    token: Option<ReaderToken>,
}

/// The terms of the recovery token that admitted a reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct ReaderToken {
    author: PublicKey,
    expires: UnixMillis,
    recovery: RecoveryTerms,
}

impl AdmittedReader {
    /// Whether the admission is less than `secs` away from `now`. The distance counts in both directions, so that a
    /// clock that was far ahead cannot extend an admission.
    fn is_younger_than(&self, secs: u64, now: UnixMillis) -> bool {
        now.0.abs_diff(self.admitted_at.0) < secs * 1000
    }
}

/// Evicts the oldest reader that a token has admitted. The kit's reader stays, because the warning about it needs it.
fn remove_oldest_token_reader(readers: &mut AdmittedReaders) {
    let by_token = readers.iter().filter(|(_, reader)| reader.token.is_some());
    let oldest = by_token.min_by_key(|(_, reader)| reader.admitted_at).map(|(author, _)| *author);
    if let Some(author) = oldest {
        readers.remove(&author);
    }
}

impl Ledger {
    /// Decodes an admission for the current keys of a client. The caller must check who signed it.
    pub fn decode_admission(&self, signed: &Signed) -> Result<(Admission, &Enrollment), Failure> {
        const WHAT: &str = "admission";
        if signed.body.len() > ADMISSION_BYTES_MAX {
            return Err(Failure::invalid("the request to read snapshots is too long"));
        }
        let admission: Admission = signed.verify_and_decode(WHAT, sign::ADMISSION).map_err(decode_failure)?;
        admission.more.check_critical(WHAT, &[]).map_err(decode_failure)?;
        let enrollment = if admission.cluster == self.cluster { self.enrollment(&admission.client) } else { None };
        let enrollment = enrollment
            .ok_or_else(|| Failure::denied("the request to read snapshots is not for a client of this cluster"))?;
        if enrollment.certificate_number != admission.certificate {
            return Err(Failure::denied(
                "the client has got new keys since this command began: run it again, with the current recovery kit \
                 or a new token",
            ));
        }
        Ok((admission, enrollment))
    }

    /// Whether an admission from the kit or token `author` would change the ledger at `now`. It fails if the key cannot
    /// be that reader's.
    pub fn is_admission_due(
        &self,
        admission: &Admission,
        author: &PublicKey,
        now: UnixMillis,
    ) -> Result<bool, Failure> {
        let current = self.clients.get(&admission.client).and_then(|client| client.readers.get(author));
        match current {
            Some(current) if current.key == admission.reader => {
                Ok(!current.is_younger_than(limits::ADMISSION_RENEWAL_SECS, now))
            }
            Some(current) if current.is_younger_than(limits::ADMISSION_RENEWAL_SECS, now) => {
                Err(Failure::denied("this recovery kit or token has admitted another reader within the last day"))
            }
            _ if self.is_key_in_use(&admission.reader) => Err(Failure::denied("a reader needs a key of its own")),
            _ => Ok(true),
        }
    }

    /// Admits a reader, or renews its admission.
    pub(in crate::ledger) fn admit_reader(
        &mut self,
        signed: &Signed,
        terms: Option<&SignedRecord>,
    ) -> Result<(), Failure> {
        let (admission, enrollment) = self.decode_admission(signed)?;
        let token = terms.map(|terms| self.check_reader_token(terms, &signed.author, &admission)).transpose()?;
        if token.is_none() && signed.author != enrollment.kit.signing {
            return Err(Failure::denied("the request to read snapshots is not signed by the current recovery kit"));
        }
        let now = self.cluster_clock.wall_time();
        if !self.is_admission_due(&admission, &signed.author, now)? {
            return Ok(());
        }

        let client = admission.client;
        let mut readers = self.enrolled_client_mut(&client)?.readers.clone();
        readers
            .retain(|author, reader| *author != signed.author && reader.is_younger_than(limits::ADMISSION_SECS, now));
        if readers.len() >= limits::READERS_MAX {
            remove_oldest_token_reader(&mut readers);
        }
        readers.insert(signed.author, AdmittedReader { key: admission.reader, admitted_at: now, token });
        self.set_readers(&client, readers);

        let name = if token.is_some() { format!("token {}", signed.author.short()) } else { "a recovery kit".into() };
        self.record_act(Act::Signed {
            author: signed.author,
            name,
            subject: Subject::Reader(client),
            version: Version::default(),
            hash: signed.hash(),
            record: None,
        });
        Ok(())
    }

    /// Checks that a recovery token is valid and is for the admission's client, and returns the terms to store.
    fn check_reader_token(
        &self,
        signed: &SignedRecord,
        key: &PublicKey,
        admission: &Admission,
    ) -> Result<ReaderToken, Failure> {
        let (terms, recovery) = self.check_recovery_token(signed, key, self.cluster_time())?;
        if recovery.client != admission.client {
            return Err(Failure::denied(format!("token {} is for another client", terms.token.short())));
        }
        Ok(ReaderToken { author: signed.head.author, expires: terms.expires, recovery })
    }

    /// Replaces a client's readers, and updates the index of their keys. Returns `None` if the client is not enrolled.
    pub(in crate::ledger) fn set_readers(&mut self, client: &ClientId, readers: AdmittedReaders) -> Option<()> {
        let client_state = self.clients.get_mut(client).map(Arc::make_mut)?;
        for reader in client_state.readers.values() {
            self.clients_by_reader_key.remove(&reader.key);
        }
        self.clients_by_reader_key.extend(readers.values().map(|reader| (reader.key, *client)));
        client_state.readers = readers;
        Some(())
    }

    /// The client whose reader has this TLS key. The admission may have expired.
    pub fn client_of_reader(&self, key: &PublicKey) -> Option<ClientId> {
        self.clients_by_reader_key.get(key).copied()
    }

    /// Checks that a reader's admission holds at `now`, and returns its token if it has one. The caller must check
    /// revocations, which the ledger does not know.
    pub fn check_reader(&self, key: &PublicKey, now: UnixMillis) -> Result<Option<(TokenId, RecoveryTerms)>, Failure> {
        let client = self.clients_by_reader_key.get(key).and_then(|client| self.clients.get(client));
        let entry = client.and_then(|client| client.readers.iter().find(|(_, reader)| reader.key == *key));
        let admitted = entry.filter(|(_, reader)| reader.is_younger_than(limits::ADMISSION_SECS, now));
        let Some((author, reader)) = admitted else {
            return Err(Failure::denied("the permission to read these snapshots has ended: run the command again"));
        };

        let Some(token) = reader.token else { return Ok(None) };
        let name = author.short();
        if token.expires <= now {
            return Err(self.token_expired_failure(&name, token.expires, now));
        }
        if !self.is_admin(&token.author) {
            return Err(Failure::denied(format!(
                "the admin who created token {name} was removed: ask an admin for a new one"
            )));
        }
        Ok(Some((TokenId(author.0), token.recovery)))
    }

    /// The time at which a client's recovery kit last admitted a reader, if that was within the last day.
    pub fn last_read_by_kit(&self, client: &ClientId, now: UnixMillis) -> Option<UnixMillis> {
        let reader = self.clients.get(client)?.readers.values().find(|reader| reader.token.is_none())?;
        reader.is_younger_than(limits::ADMISSION_RENEWAL_SECS, now).then_some(reader.admitted_at)
    }
}
