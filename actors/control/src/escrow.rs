//! A machine's consent to key escrow.
//!
//! Invariant: a machine wraps its ring key only for the escrow key that its domain names, and a personal machine only
//! if its user has agreed to that key.

use protocol::{
    format::escrow::{Escrow, EscrowKey},
    record::Domain,
    replicated::Ownership,
};
use serde::{Deserialize, Serialize};

/// The choices made on a machine, at enrollment or later.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EscrowConsent {
    /// The machine's ownership.
    pub ownership: Ownership,
    /// The escrow key that was agreed to.
    pub escrow: Option<EscrowKey>,
}

impl EscrowConsent {
    /// The escrow key that the machine uses when its domain requests `requested`.
    pub fn effective_key(&self, requested: Option<EscrowKey>) -> Option<EscrowKey> {
        let follows_domain = self.ownership == Ownership::Company;
        if follows_domain || self.escrow == requested { requested } else { None }
    }
}

/// The terms that a machine follows if its domain offers `offered`, and `pinned` are the newest terms with a hybrid key
/// that it has seen.
///
/// The root's signature on older terms stays valid, so an admin or an orchestrator could offer them again. Such terms
/// never replace a hybrid key: the machine keeps it for the same escrow key, and refuses another escrow key.
pub fn terms_without_downgrade(offered: Escrow, pinned: Option<Escrow>) -> Option<Escrow> {
    match pinned {
        Some(pinned) if !offered.is_hybrid() && offered.set_at < pinned.set_at => {
            (offered.key == pinned.key).then_some(pinned)
        }
        _ => Some(offered),
    }
}

/// Whether a domain's escrow key is a recovery key, so that lists can give it that name.
pub fn has_recovery_key(domain: Option<&Domain>) -> bool {
    domain.and_then(Domain::unverified_escrow).is_some_and(|escrow| escrow.binding.is_some())
}

#[cfg(test)]
mod tests {
    use protocol::{
        codec::blob::Blob,
        crypto::encryption::HybridKey,
        ids::{ClusterId, DomainId, EncryptionKey},
        time::UnixMillis,
    };

    use super::*;

    fn terms(key: u8, set_at: u64) -> Escrow {
        let key = EscrowKey(EncryptionKey([key; 32]));
        let terms = Escrow {
            cluster: ClusterId([1; 32]),
            domain: DomainId([2; 16]),
            key,
            binding: None,
            hybrid: None,
            set_at: Default::default(),
            more: Default::default(),
        };
        Escrow { set_at: UnixMillis(set_at), ..terms }
    }

    #[test]
    fn only_newer_terms_take_a_hybrid_key_away() {
        let hybrid = |terms: Escrow| Escrow { hybrid: Some(HybridKey(Blob(vec![3]))), ..terms };
        let pinned = hybrid(terms(1, 10));
        let followed = |offered| terms_without_downgrade(offered, Some(pinned.clone()));
        assert_eq!(followed(terms(1, 0)), Some(pinned.clone()), "the same key, from before the upgrade");
        assert_eq!(followed(terms(2, 9)), None, "an earlier key");
        assert_eq!(followed(terms(2, 11)), Some(terms(2, 11)));
        assert_eq!(followed(hybrid(terms(2, 9))), Some(hybrid(terms(2, 9))));
        assert_eq!(terms_without_downgrade(terms(1, 0), None), Some(terms(1, 0)));
    }

    #[test]
    fn only_personal_machines_need_consent_to_escrow() {
        let [first, second] = [1, 2].map(|byte| Some(EscrowKey(EncryptionKey([byte; 32]))));
        let seals = |ownership, escrow| {
            [None, first, second].map(|asked| EscrowConsent { ownership, escrow }.effective_key(asked))
        };
        assert_eq!(seals(Ownership::Personal, None), [None, None, None]);
        assert_eq!(seals(Ownership::Personal, first), [None, first, None]);
        assert_eq!(seals(Ownership::Company, None), [None, first, second]);
    }
}
