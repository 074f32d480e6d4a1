//! Adoption codes: a new node and its operator authenticate each other with a code that only the node's owner can read.
//!
//! Invariant: the code is never sent. Each side's proof is bound to one connection and one node, so it cannot be
//! replayed. The operator signs nothing until the node has proved that it knows the code.

use std::{fmt, str::FromStr};

use data_encoding::BASE32_NOPAD;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

use crate::ids::{Hash, PublicKey};

/// 80 random bits, which resist an offline search against a captured proof.
const LEN: usize = 10;
/// Characters between two dashes.
const GROUP_LEN: usize = 4;

/// The code that a node displays and its operator types.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct AdoptionCode([u8; LEN]);

/// The party that proves knowledge of the code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdoptionSide {
    /// The node, before the operator signs anything.
    Node,
    /// The operator, for this keyset.
    Operator(Hash),
}

impl AdoptionCode {
    /// Creates a code from random bytes.
    pub fn new(random: [u8; LEN]) -> Self {
        Self(random)
    }

    /// The proof that one side has the code. `session` is the exporter of the connection (`wire::ADOPTION_EXPORTER`).
    pub fn prove(&self, side: AdoptionSide, session: &[u8; 32], node: &PublicKey) -> Hash {
        let (side, keyset) = match side {
            AdoptionSide::Node => (0, Hash::default()),
            AdoptionSide::Operator(keyset) => (1, keyset),
        };
        let mut hasher = blake3::Hasher::new_derive_key("nuthatch v2 adoption code");
        hasher.update(&self.0).update(&[side]).update(session).update(&node.0).update(&keyset.0);
        Hash(*hasher.finalize().as_bytes())
    }
}

impl fmt::Display for AdoptionCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = BASE32_NOPAD.encode(&self.0).to_lowercase();
        let groups: Vec<&str> = (0..text.len()).step_by(GROUP_LEN).map(|at| &text[at..at + GROUP_LEN]).collect();
        f.write_str(&groups.join("-"))
    }
}

impl fmt::Debug for AdoptionCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdoptionCode(..)")
    }
}

/// The text is not a valid adoption code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected the code that the node prints at startup: 16 letters and digits, as in k7qm-2xpa-nd4e-w6zt")]
pub struct InvalidAdoptionCode;

impl FromStr for AdoptionCode {
    type Err = InvalidAdoptionCode;

    fn from_str(text: &str) -> Result<Self, InvalidAdoptionCode> {
        let bare: String = text.chars().filter(|c| *c != '-').collect();
        let bytes = BASE32_NOPAD.decode(bare.to_uppercase().as_bytes()).map_err(|_| InvalidAdoptionCode)?;
        bytes.try_into().map(Self).map_err(|_| InvalidAdoptionCode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_is_typed_as_it_is_shown() {
        let code = AdoptionCode::new([0x57, 0xe0, 0xcd, 0x5d, 0xe0, 0x68, 0xf8, 0x4b, 0x7b, 0x33]);
        assert_eq!(code.to_string(), "k7qm-2xpa-nd4e-w6zt");
        for typed in ["k7qm-2xpa-nd4e-w6zt", "K7QM2XPAND4EW6ZT"] {
            assert!(typed.parse::<AdoptionCode>() == Ok(code.clone()), "{typed}");
        }
        for wrong in ["", "k7qm-2xpa-nd4e", "k7qm-2xpa-nd4e-w6z1", "k7qm-2xpa-nd4e-w6zt-aaaa"] {
            assert_eq!(wrong.parse::<AdoptionCode>().err(), Some(InvalidAdoptionCode), "{wrong}");
        }
    }

    #[test]
    fn a_proof_is_for_one_side_session_node_and_keyset() {
        let code = AdoptionCode::new([1; LEN]);
        let other = AdoptionCode::new([2; LEN]);
        let keyset = Hash([3; 32]);
        let node = PublicKey([4; 32]);
        let proofs = [
            code.prove(AdoptionSide::Node, &[5; 32], &node),
            code.prove(AdoptionSide::Operator(keyset), &[5; 32], &node),
            code.prove(AdoptionSide::Operator(Hash([6; 32])), &[5; 32], &node),
            code.prove(AdoptionSide::Operator(keyset), &[6; 32], &node),
            code.prove(AdoptionSide::Operator(keyset), &[5; 32], &PublicKey([6; 32])),
            other.prove(AdoptionSide::Operator(keyset), &[5; 32], &node),
        ];
        let all: std::collections::BTreeSet<Hash> = proofs.into_iter().collect();
        assert_eq!(all.len(), proofs.len());
    }
}
