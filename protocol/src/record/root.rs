//! The chain of root keys after rotations.
//!
//! A cluster is identified by its first root key. A keyset signed by a later one carries the chain that leads to it, in
//! which each key signs the next.
//!
//! Invariant: a node trusts the root key that it knows and that key's successors, never its predecessors. A rotated key
//! is therefore useless against any node that has seen a keyset of its successor.

use serde::{Deserialize, Serialize};

use super::{Keyset, Payload, Record};
use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    crypto::sign::{self, Signed, Signer},
    ids::{ClusterId, PublicKey},
    limits,
};

/// The critical keyset extension that holds the chain, as a sequence of signed `NextRoot`s.
pub(super) const ROOT_CHAIN_TAG: u32 = 1;
const WHAT: &str = "chain of root keys";

/// One link of the chain, signed by the outgoing root key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextRoot {
    /// The cluster.
    pub cluster: ClusterId,
    /// The new root key.
    pub key: PublicKey,
    /// Extension fields.
    pub more: Extensions,
}

impl Keyset {
    /// Appends a link by which `next` replaces `root` as the root key.
    pub fn append_next_root(&mut self, cluster: ClusterId, root: &Signer, next: PublicKey) -> Result<(), DecodeError> {
        let mut line = self.root_chain()?;
        let link = NextRoot { cluster, key: next, more: Extensions::default() };
        line.push(Signed::new(root, sign::NEXT_ROOT, codec::encode(&link)));
        self.more.set(ROOT_CHAIN_TAG, &line);
        self.root_chain().map(drop)
    }

    /// The current root key, if the first was rotated. Nothing is verified, so the keyset must already be trusted.
    pub fn later_root(&self) -> Option<PublicKey> {
        let last = self.root_chain().ok()?.pop()?;
        codec::decode::<NextRoot>(WHAT, &last.body).ok().map(|next| next.key)
    }

    /// Decodes the signed links of the chain of root keys, without verifying them. The chain is empty if the root key
    /// was never rotated.
    fn root_chain(&self) -> Result<Vec<Signed>, DecodeError> {
        let line: Vec<Signed> = self.more.read(WHAT, ROOT_CHAIN_TAG)?.unwrap_or_default();
        if line.len() < limits::ROOTS_MAX {
            Ok(line)
        } else {
            Err(DecodeError::Malformed { what: WHAT, reason: format!("more than {}", limits::ROOTS_MAX) })
        }
    }
}

impl Record {
    /// The record's keyset, if the root key `known` or one of its successors signed it.
    pub fn keyset_trusted_by(&self, known: &PublicKey) -> Option<&Keyset> {
        match self.payload() {
            Payload::Keyset(keyset) if self.verified_roots()?.contains(known) => Some(keyset),
            _ => None,
        }
    }

    /// The root key by which the cluster of this keyset is named.
    pub fn first_root(&self) -> Option<PublicKey> {
        self.verified_roots()?.first().copied()
    }

    /// The verified chain of root keys, from the first to this keyset's author. Returns `None` if the record is not a
    /// keyset or the chain is invalid.
    pub fn verified_roots(&self) -> Option<Vec<PublicKey>> {
        let Payload::Keyset(keyset) = self.payload() else { return None };
        let line = keyset.root_chain().ok()?;
        let mut roots = vec![line.first().map_or(*self.author(), |first| first.author)];
        for link in &line {
            let next: NextRoot = link.verify_and_decode(WHAT, sign::NEXT_ROOT).ok()?;
            next.more.check_critical(WHAT, &[]).ok()?;
            // A repeated key would let two keysets supersede each other in a cycle.
            if roots.last() != Some(&link.author) || next.cluster != self.head.cluster || roots.contains(&next.key) {
                return None;
            }
            roots.push(next.key);
        }
        let is_whole = ClusterId::of_root(roots.first()?) == self.head.cluster && roots.last() == Some(self.author());
        is_whole.then_some(roots)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Version;

    fn root(number: u8) -> Signer {
        Signer::from_seed(&[number; 32])
    }

    /// A keyset for the cluster of root 1, with a chain of `(from, to)` links.
    fn signed(by: u8, line: &[(u8, u8)]) -> Record {
        let cluster = ClusterId::of_root(&root(1).public());
        let (admins, orchestrators, more) = Default::default();
        let mut keyset = Keyset { name: "test".into(), admins, orchestrators, founds: false, release_key: None, more };
        line.iter().for_each(|(from, to)| keyset.append_next_root(cluster, &root(*from), root(*to).public()).unwrap());
        Record::sign(&root(by), cluster, Version::first(9), Payload::Keyset(keyset))
    }

    fn believed_by(record: &Record) -> Vec<u8> {
        (1..10).filter(|known| record.keyset_trusted_by(&root(*known).public()).is_some()).collect()
    }

    #[test]
    fn keyset_is_trusted_under_its_root_or_an_earlier_one() {
        assert_eq!(believed_by(&signed(1, &[])), [1]);
        assert_eq!(believed_by(&signed(3, &[(1, 2), (2, 3)])), [1, 2, 3]);
        // A thief of the first key forks the chain. Nodes that know the second key refuse the fork.
        assert_eq!(believed_by(&signed(9, &[(1, 9)])), [1, 9]);
    }

    #[test]
    fn broken_root_chain_is_refused() {
        for (by, line) in [
            (2, &[][..]),
            (1, &[(1, 2)]),
            (3, &[(2, 3)]),
            (9, &[(1, 2), (1, 9)]),
            (9, &[(1, 2), (9, 9)]),
            (1, &[(1, 2), (2, 1)]),
        ] {
            assert_eq!(believed_by(&signed(by, line)), [0; 0], "{by} by {line:?}");
        }
    }
}
