//! Token redemption, which enrolls a new client.
//!
//! Invariant: no token is redeemed by more keys than its uses (I4). The first
//! keys win, and the same keys always get the same answer.

use std::sync::Arc;

use protocol::{
    codec,
    crypto::sign::{self, Signed},
    failure::Failure,
    format::kit::{KeyCertificate, KitKeys},
    ids::{ClientId, ClusterId, Hash, PublicKey, TokenId},
    limits,
    record::{Payload, Record, SignedRecord, TokenTerms, Version},
    replicated::{ClientKeys, Enrollment, Redemption},
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use crate::{
    advice::Cure,
    ledger::{ClientState, Ledger, decode_failure},
};

/// The redemption state of one token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct TokenUse {
    /// The newest terms that any redemption brought.
    newest_terms: TermsRank,
    /// The number of clients that have enrolled with it.
    pub redemption_count: u32,
    /// The number of those that have acknowledged the welcome.
    pub welcomed_count: u32,
    pub refusals: Option<RefusedRedemptions>,
}

/// Attempts to redeem a token that had no uses left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedRedemptions {
    /// The number of refused attempts.
    pub count: u64,
    /// The cluster time of the last attempt.
    pub last_at: UnixMillis,
    /// The TLS key of the last attempt.
    pub last_key: PublicKey,
    /// The client name in the last attempt.
    pub last_name: String,
}

/// The precedence among versions of a token's terms, which is the same as among records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct TermsRank {
    version: Version,
    author: PublicKey,
    hash: Hash,
}

impl TermsRank {
    fn of(record: &Record) -> Self {
        Self { version: record.version(), author: *record.author(), hash: *record.hash() }
    }
}

/// Decodes a redemption, and checks the token's signature and the client's name. It does not check the token's terms.
pub fn read_redemption(signed: &Signed) -> Result<Redemption, Failure> {
    const WHAT: &str = "redemption";
    signed.verify(WHAT, sign::REDEMPTION).map_err(decode_failure)?;
    let redemption: Redemption = codec::decode(WHAT, &signed.body).map_err(decode_failure)?;
    redemption.more.check_critical(WHAT, &[]).map_err(decode_failure)?;
    if redemption.token.0 != signed.author.0 {
        return Err(Failure::denied("the enrollment request is not signed with its token's key"));
    }
    check_client_name(&redemption.name)?;
    Ok(redemption)
}

/// Refuses a client name that is empty, is too long or contains control characters.
pub fn check_client_name(name: &str) -> Result<(), Failure> {
    if name.is_empty() || name.len() > limits::LABEL_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "a client's name must have 1 to {} bytes, but this one has {}: choose another",
            limits::LABEL_BYTES_MAX,
            name.len()
        )));
    }
    if name.chars().any(char::is_control) {
        return Err(Failure::invalid("a client's name must not contain control characters: choose another"));
    }
    Ok(())
}

impl Ledger {
    /// Enrolls the keys that redeem a token.
    pub(in crate::ledger) fn redeem_token(
        &mut self,
        terms: &SignedRecord,
        redemption: &Signed,
    ) -> Result<Enrollment, Failure> {
        let redemption = read_redemption(redemption)?;
        if redemption.cluster != self.cluster {
            return Err(Failure::denied("the enrollment request was signed for another cluster"));
        }

        let client = ClientId::of_key(&redemption.keys.tls);
        // Check this before the terms, so that an enrolled client can retry after the token has expired.
        if let Some(enrollment) = self.enrollment(&client) {
            probe::sometimes("a token is redeemed again by the same keys");
            return repeated_redemption(enrollment, &redemption.token, &redemption.keys);
        }

        if self.is_in_keyset(&redemption.keys.tls) {
            return Err(Failure::denied("this key belongs to an orchestrator or an admin: a client needs its own"));
        }
        if self.clients_by_later_key.contains_key(&redemption.keys.tls) {
            return Err(Failure::denied("these keys are already enrolled: to enroll again, create new keys"));
        }

        let kit = self.check_first_certificate(&redemption.key_certificate, &client, &redemption.keys)?;
        let terms = self.accept_token_terms(terms, &redemption.token)?;
        let now = self.cluster_time();
        let name = redemption.token.short();
        if terms.expires <= now {
            return Err(self.token_expired_failure(&name, terms.expires, now));
        }

        let Some(token) = self.tokens.get_mut(&redemption.token) else {
            return Err(Failure::internal(format!("the terms of token {name} were not stored: this is a bug")));
        };
        if token.redemption_count >= terms.uses {
            probe::sometimes("a token is shown by more keys than it has uses");
            token.record_refusal(now, &redemption);
            return Err(Failure::denied(format!(
                "token {name} is spent: it was valid for {} and has no uses left; ask an admin for a new one",
                if terms.uses == 1 { "one client".into() } else { format!("{} clients", terms.uses) }
            )));
        }

        token.redemption_count = token.redemption_count.saturating_add(1);
        let enrollment = Enrollment {
            client,
            keys: redemption.keys,
            kit,
            certificate_number: 1,
            name: redemption.name,
            token: redemption.token,
            domain: terms.domain,
            tags: terms.tags,
            at: now,
            former: None,
            more: Default::default(),
        };
        self.clients.insert(client, Arc::new(ClientState::new(enrollment.clone(), false)));
        Ok(enrollment)
    }

    /// Checks a new client's first key certificate, and returns the public keys of its recovery kit.
    pub(super) fn check_first_certificate(
        &self,
        signed: &Signed,
        client: &ClientId,
        keys: &ClientKeys,
    ) -> Result<KitKeys, Failure> {
        let key_certificate = KeyCertificate::verify(signed).map_err(decode_failure)?;
        let named = (
            ClusterId::of_root(&key_certificate.root),
            key_certificate.client,
            key_certificate.number,
            key_certificate.commit,
        );
        if named == (self.cluster, *client, 1, keys.commit) {
            Ok(key_certificate.kit)
        } else {
            Err(Failure::denied("the recovery kit's key certificate does not match this client and its keys"))
        }
    }

    /// The error for an expired token. It states both times, since either may be wrong.
    pub(in crate::ledger) fn token_expired_failure(&self, name: &str, expires: UnixMillis, now: UnixMillis) -> Failure {
        let is_clock_fault = expires > self.cluster_clock.wall_time() && self.cluster_clock.is_ahead();
        let expires = expires.utc();
        let now = now.utc();
        if is_clock_fault {
            return Failure::denied(format!(
                "token {name} is valid until {expires}, but the cluster's time is {now} because a clock was once \
                 wrong: ask an admin to run {}, then try again",
                Cure::SetTime
            ));
        }
        Failure::denied(format!(
            "token {name} has expired: it was valid until {expires}, and the time is now {now}; ask an admin \
             for a new one"
        ))
    }

    /// Notes that a client has opened the welcome of the token that it redeemed.
    /// Noting it again changes nothing.
    pub(in crate::ledger) fn acknowledge_welcome(&mut self, client: &ClientId, token: &TokenId) -> Result<(), Failure> {
        let not_redeemed = || Failure::denied(format!("this client did not enroll with token {}", token.short()));
        let client_state = self.clients.get_mut(client).map(Arc::make_mut).ok_or_else(not_redeemed)?;
        if client_state.enrollment.token != *token {
            return Err(not_redeemed());
        }
        if client_state.is_welcomed {
            return Ok(());
        }
        client_state.is_welcomed = true;
        if let Some(token_use) = self.tokens.get_mut(token) {
            token_use.welcomed_count += 1;
        }
        Ok(())
    }

    /// Decodes a token's terms, which must be signed by a current admin and be the newest that the log has seen. Their
    /// rank is stored even if the redemption then fails, so that replaying older terms cannot extend the token.
    fn accept_token_terms(&mut self, signed: &SignedRecord, token: &TokenId) -> Result<TokenTerms, Failure> {
        let record = Record::verify(signed.clone(), &self.cluster).map_err(decode_failure)?;
        let Payload::Token(terms) = record.payload() else {
            return Err(Failure::invalid("this record does not contain a token's terms"));
        };
        if !self.is_admin(record.author()) {
            return Err(Failure::denied(format!(
                "the terms of token {} are not signed by an admin of this cluster: ask an admin to sign them again",
                token.short()
            )));
        }

        if terms.token != *token {
            return Err(Failure::invalid("these are the terms of another token"));
        }
        if terms.recovery.is_some() {
            return Err(Failure::denied(format!(
                "a recovery token cannot enroll a machine: use it with {}",
                Cure::Recover
            )));
        }
        if !(1..=limits::TOKEN_USES_MAX).contains(&terms.uses) {
            return Err(Failure::invalid(format!(
                "a token must allow 1 to {} uses, but this one allows {}",
                limits::TOKEN_USES_MAX,
                terms.uses
            )));
        }

        let rank = TermsRank::of(&record);
        match self.tokens.get_mut(token) {
            None => {
                self.tokens.insert(
                    *token,
                    TokenUse { newest_terms: rank, redemption_count: 0, welcomed_count: 0, refusals: None },
                );
            }
            // Newer terms take precedence only while their author is still an admin.
            Some(token_use)
                if token_use.newest_terms > rank
                    && self
                        .keyset
                        .as_ref()
                        .is_some_and(|admitted| admitted.is_admin(&token_use.newest_terms.author)) =>
            {
                return Err(Failure::retry(format!(
                    "this orchestrator does not have the newest terms of token {} yet: try another orchestrator",
                    token.short()
                )));
            }
            Some(token_use) => token_use.newest_terms = rank,
        }
        Ok(terms.clone())
    }
}

impl TokenUse {
    fn record_refusal(&mut self, at: UnixMillis, redemption: &Redemption) {
        self.refusals = Some(RefusedRedemptions {
            count: self.refusals.as_ref().map_or(0, |refusals| refusals.count).saturating_add(1),
            last_at: at,
            last_key: redemption.keys.tls,
            last_name: redemption.name.clone(),
        });
    }
}

/// Answers a repeated redemption by a key that is already enrolled.
fn repeated_redemption(enrollment: &Enrollment, token: &TokenId, keys: &ClientKeys) -> Result<Enrollment, Failure> {
    // The ledger does not know a name that the client was given later.
    let client = enrollment.client.short();
    if enrollment.keys != *keys {
        return Err(Failure::denied(format!(
            "this TLS key is already enrolled as client {client} with other keys: enroll with keys that are all new"
        )));
    }
    if enrollment.token != *token {
        return Err(Failure::denied(format!(
            "these keys are already enrolled as client {client} with token {}: to enroll again, create new keys",
            enrollment.token.short()
        )));
    }
    Ok(enrollment.clone())
}
