//! A machine's consent to key escrow.
//!
//! Invariant: a machine wraps its ring key only for the escrow key that its domain names, and a personal machine only
//! if its user has agreed to that key.

use protocol::{format::escrow::EscrowKey, replicated::Ownership};
use serde::{Deserialize, Serialize};

/// The choices made on a machine, at enrollment or later.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consent {
    /// The machine's ownership.
    pub ownership: Ownership,
    /// The escrow key that was agreed to.
    pub escrow: Option<EscrowKey>,
}

impl Consent {
    /// The escrow key that the machine uses when its domain requests `asked`.
    pub fn effective_key(&self, asked: Option<EscrowKey>) -> Option<EscrowKey> {
        let follows = self.ownership == Ownership::Company;
        asked.filter(|_| follows || self.escrow == asked)
    }
}

#[cfg(test)]
mod tests {
    use protocol::ids::EncryptionKey;

    use super::*;

    #[test]
    fn only_personal_machines_need_consent_to_escrow() {
        let [first, second] = [1, 2].map(|byte| Some(EscrowKey(EncryptionKey([byte; 32]))));
        let seals =
            |ownership, escrow| [None, first, second].map(|asked| Consent { ownership, escrow }.effective_key(asked));
        assert_eq!(seals(Ownership::Personal, None), [None, None, None]);
        assert_eq!(seals(Ownership::Personal, first), [None, first, None]);
        assert_eq!(seals(Ownership::Company, None), [None, first, second]);
    }
}
