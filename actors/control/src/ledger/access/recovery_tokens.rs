//! Validation of recovery tokens, with which an admin approves the use of a client's backups without its recovery kit.
//!
//! Invariant: a token is valid only for the key certificate that its terms name, so it replaces keys at most once. A
//! refusal changes nothing.

use protocol::{
    failure::Failure,
    format::kit::KeyCertificate,
    ids::{PublicKey, TokenId},
    record::{Payload, Record, RecoveryTerms, SignedRecord, TokenTerms},
    replicated::Enrollment,
    time::UnixMillis,
};

use crate::{
    advice::Cure,
    ledger::{Ledger, decode_failure},
};

/// The decoded terms of a recovery token.
struct RecoveryApproval {
    author: PublicKey,
    terms: TokenTerms,
    recovery: RecoveryTerms,
}

impl Ledger {
    /// Checks that a current admin has signed these terms for the recovery token with this key, and that it is
    /// neither spent nor expired at `now`. The caller must check revocations, which the ledger does not know.
    pub fn check_recovery_token(
        &self,
        signed: &SignedRecord,
        key: &PublicKey,
        now: UnixMillis,
    ) -> Result<(TokenTerms, RecoveryTerms), Failure> {
        let RecoveryApproval { author, terms, recovery } = self.decode_approval(signed)?;
        let name = terms.token.short();
        if terms.token != TokenId(key.0) {
            return Err(Failure::denied("the request is not signed with its token's key"));
        }
        if !self.is_admin(&author) {
            return Err(Failure::denied(format!(
                "token {name} was not created by a current admin of this cluster: ask an admin for a new one"
            )));
        }

        let enrollment = self.enrollment(&recovery.client).filter(|enrollment| enrollment.domain == terms.domain);
        let enrollment = enrollment.ok_or_else(|| {
            Failure::denied(format!("token {name} is not for a client of this cluster: ask an admin for a new one"))
        })?;
        if enrollment.certificate_number != recovery.certificate {
            return Err(Failure::denied(format!(
                "token {name} is spent: its client has got new keys since it was created; ask an admin for a new one"
            )));
        }
        if terms.expires <= now {
            return Err(self.token_expired_failure(&name, terms.expires, now));
        }
        Ok((terms, recovery))
    }

    /// Checks that the token with this key may give a client the next key certificate, and has handed over to its kit.
    pub(super) fn check_approval(
        &self,
        signed: &SignedRecord,
        key: &PublicKey,
        enrollment: &Enrollment,
        next: &KeyCertificate,
    ) -> Result<(), Failure> {
        let (terms, recovery) = self.check_recovery_token(signed, key, self.cluster_time())?;
        let name = terms.token.short();
        if recovery.client != enrollment.client {
            return Err(Failure::denied(format!("token {name} is for another client")));
        }
        if !recovery.may_replace {
            return Err(Failure::denied(format!(
                "token {name} is read-only: ask an admin for one that was created without --read-only"
            )));
        }
        if !next.is_handed_over_by(key) {
            return Err(Failure::denied(format!("token {name} has not certified the new recovery kit")));
        }
        Ok(())
    }

    /// Whether this ledger holds the terms of a recovery token that was allowed to introduce this key certificate.
    /// Their author must have been an admin in this ledger, in the `earlier` one, or possibly in between.
    pub(in crate::ledger) fn has_approval_for(&self, earlier: &Self, certificate: &KeyCertificate) -> bool {
        let Some(client) = self.clients.get(&certificate.client) else { return false };
        let Some(signed) = client.recovery_approvals.get(&certificate.number) else { return false };
        let Ok(RecoveryApproval { author, terms, recovery }) = self.decode_approval(signed) else { return false };

        let was_admin = self.may_have_been_admin(earlier, &author);
        let is_next = recovery.certificate.checked_add(1) == Some(certificate.number);
        was_admin
            && is_next
            && recovery.may_replace
            && recovery.client == certificate.client
            && certificate.is_handed_over_by(&PublicKey(terms.token.0))
    }

    /// The number of times that a token was used. A recovery token is spent once its client has new keys.
    pub fn token_use_count(&self, terms: &TokenTerms) -> u32 {
        let Some(recovery) = terms.recovery else { return self.redemption_count(&terms.token) };
        let enrollment = self.enrollment(&recovery.client);
        enrollment.is_some_and(|enrollment| enrollment.certificate_number != recovery.certificate).into()
    }

    fn decode_approval(&self, signed: &SignedRecord) -> Result<RecoveryApproval, Failure> {
        let record = Record::verify(signed.clone(), &self.cluster).map_err(decode_failure)?;
        let Payload::Token(terms) = record.payload() else {
            return Err(Failure::invalid("this record does not contain a token's terms"));
        };
        let recovery = terms.recovery.ok_or_else(|| {
            Failure::denied(format!("this token only enrolls machines: ask an admin to run {}", Cure::RecoveryToken))
        })?;
        Ok(RecoveryApproval { author: *record.author(), terms: terms.clone(), recovery })
    }
}
