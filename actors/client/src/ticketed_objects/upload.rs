//! Uploads an object with a fresh ticket for each attempt.

use std::ops::Range;

use bytes::Bytes;
use env::store::StoreError;
use protocol::{
    failure::Failure,
    ids::LeaseId,
    names::ObjectKey,
    replicated::Cause,
    wire::{MintPuts, PutRequest, PutTicket},
};
use repo::{MeteredUpload, RepoError, RepoErrorKind};

use super::{TicketedObjects, mismatched_ticket_error, no_ticket_error, retry::AttemptError};
use crate::metered_upload;

/// Bytes at the end of an object by which it is recognised.
const TAIL_LEN: usize = 64;

impl TicketedObjects {
    pub(super) async fn upload(
        &self,
        key: ObjectKey,
        body: Bytes,
        transfer: Option<&MeteredUpload>,
    ) -> Result<(), RepoError> {
        let unwritable = || Failure::internal("cannot upload without a lease");
        let lease = self.upload_settings.as_ref().ok_or_else(unwritable)?.lease;
        self.retry(|| self.put_once(lease, key, &body, transfer)).await
    }

    async fn put_once(
        &self,
        lease: LeaseId,
        key: ObjectKey,
        body: &Bytes,
        transfer: Option<&MeteredUpload>,
    ) -> Result<(), AttemptError> {
        let objects = vec![PutRequest { key, len: body.len() as u64 }];
        let call = MintPuts { lease, repository: self.repository, objects };
        let tickets = self.link.call_checked(call, |tickets| self.check_put_ticket(&key, body.len(), tickets)).await;
        let tickets = tickets.map_err(|failure| self.classify_call_failure(failure))?;
        let ticket = tickets.first().ok_or_else(|| self.classify_call_failure(no_ticket_error()))?;

        let throttle = self.upload_settings.as_ref().and_then(|upload_settings| upload_settings.throttle.clone());
        let stored = metered_upload::put(&*self.store, ticket, body.clone(), throttle, transfer).await;
        if let (Some(upload_settings), Err(error)) = (&self.upload_settings, &stored) {
            upload_settings.progress.set_wait_cause(match error {
                StoreError::Full { .. } => Some(Cause::STORAGE_FULL),
                StoreError::Refused { .. } => Some(Cause::REFUSED),
                _ => None,
            });
        }

        match stored {
            Ok(()) => Ok(()),
            Err(StoreError::Exists { .. }) => self.verify_existing(&key, body).await,
            Err(error) => Err(AttemptError::classify_put(error)),
        }
    }

    /// Verifies that the ticket matches the request, since an upload to another path would be lost. A mismatch causes
    /// failover.
    fn check_put_ticket(&self, key: &ObjectKey, len: usize, tickets: &[PutTicket]) -> Result<(), Failure> {
        let fits = |ticket: &PutTicket| ticket_matches(ticket, self.store.object_at(&ticket.path).as_deref(), key, len);
        match tickets {
            [ticket] if fits(ticket) => Ok(()),
            _ => Err(mismatched_ticket_error(key)),
        }
    }

    /// Verifies an object that already exists. The usual cause is a lost response, but it may be a truncated upload.
    async fn verify_existing(&self, key: &ObjectKey, body: &Bytes) -> Result<(), AttemptError> {
        probe::sometimes("an object exists already when it is stored");
        let (range, expected_tail) = identifying_tail(body);
        // This read takes no permit, because the reads that hold them may be waiting for this upload.
        match self.get_without_permit(key, Some(range)).await {
            Ok(stored_tail) if stored_tail == expected_tail => Ok(()),
            Ok(_) => Err(AttemptError::Permanent(RepoError::corrupt(format!(
                "the storage holds different content under the name {key} and refuses to replace it: contact its \
                 administrator"
            )))),
            Err(AttemptError::Permanent(error)) if error.kind == RepoErrorKind::NotFound => {
                Err(AttemptError::Transient(RepoError::new(
                    RepoErrorKind::Retry,
                    format!("the storage reports that {key} exists, but cannot return it"),
                )))
            }
            Err(error) => Err(error),
        }
    }
}

/// The range and bytes that identify an object. The range extends one byte past the end to detect a longer object.
fn identifying_tail(body: &[u8]) -> (Range<u64>, &[u8]) {
    let start = body.len().saturating_sub(TAIL_LEN);
    (start as u64..body.len() as u64 + 1, body.get(start..).unwrap_or_default())
}

/// Whether a ticket, whose destination is `destination`, matches this object and length.
fn ticket_matches(ticket: &PutTicket, destination: Option<&str>, key: &ObjectKey, len: usize) -> bool {
    destination == Some(&*key.to_string()) && ticket.hash == key.name.hash && ticket.len == len as u64
}

#[cfg(test)]
mod tests {
    use protocol::{
        ids::{DomainId, LeaseId, Sha256},
        names::{ObjectName, ObjectPrefix},
        time::UnixMillis,
    };

    use super::*;

    #[test]
    fn tail_matches_only_the_exact_object() {
        for len in [0, 10, TAIL_LEN, 10 * TAIL_LEN] {
            let body: Vec<u8> = (0..len).map(|offset| offset as u8).collect();
            let (range, expected) = identifying_tail(&body);
            let is_known = |stored: &[u8]| {
                let end = stored.len().min(range.end as usize);
                stored.get(range.start as usize..end).unwrap_or_default() == expected
            };
            assert!(is_known(&body), "{len}");
            assert!(!is_known(&[&body[..], b"x"].concat()), "{len}: more");
            assert!(len == 0 || !is_known(&body[..len - 1]), "{len}: less");
        }
    }

    #[test]
    fn a_storage_whose_disk_is_away_is_waited_for() {
        let missing = || StoreError::NotFound { what: "a pack".into() };
        assert!(
            matches!(AttemptError::classify_put(missing()), AttemptError::Transient(error) if error.kind == RepoErrorKind::Retry)
        );
        assert!(
            matches!(AttemptError::classify(missing()), AttemptError::Permanent(error) if error.kind == RepoErrorKind::NotFound)
        );
    }

    #[test]
    fn a_ticket_for_something_else_is_not_used() {
        let name = |hash| ObjectName { lease: LeaseId { incarnation: 1, index: 2 }, hash: Sha256([hash; 32]) };
        let key = ObjectPrefix::Pack(DomainId([3; 16])).object(name(4));
        let own = key.to_string();
        let other = ObjectPrefix::Pack(DomainId([3; 16])).object(name(5)).to_string();
        let ticket =
            PutTicket { path: own.clone(), len: 10, hash: key.name.hash, headers: Vec::new(), expires: UnixMillis(0) };
        assert!(ticket_matches(&ticket, Some(&own), &key, 10));
        assert!(!ticket_matches(&ticket, Some(&other), &key, 10) && !ticket_matches(&ticket, None, &key, 10));
        assert!(!ticket_matches(&ticket, Some(&own), &key, 11));
        assert!(!ticket_matches(&PutTicket { hash: Sha256([5; 32]), ..ticket }, Some(&own), &key, 10));
    }
}
