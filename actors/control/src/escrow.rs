//! A machine's consent to key escrow.
//!
//! Invariant: a person's own machine seals to no key but one that somebody there has agreed to, and no machine to one
//! that its domain does not name.

use protocol::{format::escrow::EscrowKey, replicated::Ownership};
use serde::{Deserialize, Serialize};

/// What was said at a machine: when it joined, or later.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consent {
    /// Whose it is.
    pub ownership: Ownership,
    /// The escrow key that was agreed to.
    pub escrow: Option<EscrowKey>,
}

impl Consent {
    /// To which key the machine seals while its domain names this one.
    pub fn seals_to(&self, asked: Option<EscrowKey>) -> Option<EscrowKey> {
        let follows = self.ownership == Ownership::Company;
        asked.filter(|_| follows || self.escrow == asked)
    }
}

#[cfg(test)]
mod tests {
    use protocol::ids::EncryptionKey;

    use super::*;

    #[test]
    fn a_companys_machine_follows_and_a_persons_is_asked() {
        let [first, second] = [1, 2].map(|byte| Some(EscrowKey(EncryptionKey([byte; 32]))));
        let seals =
            |ownership, escrow| [None, first, second].map(|asked| Consent { ownership, escrow }.seals_to(asked));
        assert_eq!(seals(Ownership::Personal, None), [None, None, None]);
        assert_eq!(seals(Ownership::Personal, first), [None, first, None]);
        assert_eq!(seals(Ownership::Company, None), [None, first, second]);
    }
}
