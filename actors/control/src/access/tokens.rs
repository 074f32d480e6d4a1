//! Decides when a token's enrollment secret is no longer needed, and when a revocation ends a recovery token.

use protocol::{
    failure::Failure,
    ids::TokenId,
    record::{RecoveryTerms, Revoked, TokenTerms},
};

use crate::{Ledger, RecordSet};

/// Whether a token's enrollment secret can be erased: the token is revoked, or all its uses were acknowledged.
pub fn is_secret_unneeded(records: &RecordSet, ledger: &Ledger, token: &TokenId) -> bool {
    let all_welcomed = |terms: &TokenTerms| ledger.welcomed_count(token) >= terms.uses;
    records.is_token_revoked(token) || records.token(token).is_some_and(all_welcomed)
}

/// Refuses a recovery token that was revoked, or whose client was revoked after its creation. The thief of a machine
/// could otherwise undo the revocation with a token that lies on its disk.
pub fn check_revocations(records: &RecordSet, token: &TokenId, recovery: &RecoveryTerms) -> Result<(), Failure> {
    let name = token.short();
    if records.is_token_revoked(token) {
        return Err(Failure::denied(format!("token {name} was revoked: ask an admin for a new one")));
    }
    let revoked = if records.is_client_revoked(&recovery.client) {
        Revoked::Client
    } else if records.are_keys_revoked(&recovery.client, recovery.certificate) {
        Revoked::Keys
    } else {
        Revoked::No
    };
    if revoked > recovery.revoked {
        return Err(Failure::denied(format!(
            "the client of token {name} was revoked after the token was created: ask an admin for a new one"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use protocol::record::{Payload, Revocation};

    use super::*;
    use crate::testing::{ADMINS, ROOT, cluster, empty, key, keyset, record, terms, terms_record, token};

    #[test]
    fn a_token_is_over_when_it_is_revoked_or_used_up() {
        let mut records = RecordSet::new(cluster(), key(ROOT));
        let one = terms(1, 1, 1000);
        let none = terms(2, 0, 1000);
        let known = [terms_record(ADMINS[0], 1, one), terms_record(ADMINS[0], 2, none)];
        let known = known.map(|signed| protocol::record::Record::verify(signed, &cluster()).unwrap());
        records.insert_all([keyset(1)].into_iter().chain(known));
        let is_over = |records: &RecordSet, number| is_secret_unneeded(records, &empty(), &token(number));
        assert!(!is_over(&records, 1) && is_over(&records, 2) && !is_over(&records, 3));
        let revoked = Payload::TokenRevocation(Revocation::new(token(1), "printed and lost"));
        records.insert_all([record(ADMINS[0], 3, revoked)]);
        assert!(is_over(&records, 1));
    }
}
