//! Decides when a token's enrollment secret is no longer needed.

use protocol::{ids::TokenId, record::TokenTerms};

use crate::{Ledger, RecordSet};

/// Whether a token's enrollment secret can be erased: the token is revoked, or all its uses were acknowledged.
pub fn is_over(records: &RecordSet, ledger: &Ledger, token: &TokenId) -> bool {
    let all_welcomed = |terms: &TokenTerms| ledger.welcomed(token) >= terms.uses;
    records.token_revoked(token) || records.token(token).is_some_and(all_welcomed)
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
        let known = known.map(|signed| protocol::record::Record::open(signed, &cluster()).unwrap());
        records.insert_all([keyset(1)].into_iter().chain(known));
        let is_over = |records: &RecordSet, number| is_over(records, &empty(), &token(number));
        assert!(!is_over(&records, 1) && is_over(&records, 2) && !is_over(&records, 3));
        let revoked = Payload::TokenRevocation(Revocation::new(token(1), "printed and lost"));
        records.insert_all([record(ADMINS[0], 3, revoked)]);
        assert!(is_over(&records, 1));
    }
}
