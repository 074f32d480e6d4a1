//! The chain of root keys after rotations.
//!
//! A cluster is named by its first root key. A keyset that a later one signs has the line that leads to it: each key's
//! word for the next.
//!
//! Invariant: who knows a root key believes it, and those that follow it; never one before it. So a key that was
//! followed is worth nothing wherever a keyset of its successor has been seen.

use serde::{Deserialize, Serialize};

use super::{Keyset, Payload, Record};
use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    crypto::sign::{self, Signed, Signer},
    ids::{ClusterId, PublicKey},
    limits,
};

/// The extension of a keyset that has the line: a sequence of signed `NextRoot`s. It must be understood.
pub(super) const LINE: u32 = 1;
const WHAT: &str = "chain of root keys";

/// A root key's word for the one that follows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextRoot {
    /// Of which cluster.
    pub cluster: ClusterId,
    /// The next one.
    pub key: PublicKey,
    /// Room to grow.
    pub more: Extensions,
}

impl Keyset {
    /// From this keyset on, `next` is the root key in the place of `root`.
    pub fn follow_root(&mut self, cluster: ClusterId, root: &Signer, next: PublicKey) -> Result<(), DecodeError> {
        let mut line = self.line()?;
        let word = NextRoot { cluster, key: next, more: Extensions::default() };
        line.push(Signed::new(root, sign::NEXT_ROOT, codec::encode(&word)));
        self.more.set(LINE, &line);
        self.line().map(drop)
    }

    /// The root key that signs it, unless that is the first. For keysets that are believed already.
    pub fn later_root(&self) -> Option<PublicKey> {
        let last = self.line().ok()?.pop()?;
        codec::decode::<NextRoot>(WHAT, &last.body).ok().map(|next| next.key)
    }

    fn line(&self) -> Result<Vec<Signed>, DecodeError> {
        let line: Vec<Signed> = self.more.read(WHAT, LINE)?.unwrap_or_default();
        match line.len() < limits::ROOTS_MAX {
            true => Ok(line),
            false => Err(DecodeError::Malformed { what: WHAT, reason: format!("more than {}", limits::ROOTS_MAX) }),
        }
    }
}

impl Record {
    /// The keyset that this is, if the root key `known` has signed it, or one that follows that.
    pub fn keyset_under(&self, known: &PublicKey) -> Option<&Keyset> {
        match self.payload() {
            Payload::Keyset(keyset) if self.roots()?.contains(known) => Some(keyset),
            _ => None,
        }
    }

    /// The root key by which the cluster of this keyset is named.
    pub fn first_root(&self) -> Option<PublicKey> {
        self.roots()?.first().copied()
    }

    /// The root keys of its cluster, from the first to the one that has signed this. None if this is no keyset, or
    /// its author none of them.
    pub fn roots(&self) -> Option<Vec<PublicKey>> {
        let Payload::Keyset(keyset) = self.payload() else { return None };
        let line = keyset.line().ok()?;
        let mut roots = vec![line.first().map_or(*self.author(), |first| first.author)];
        for word in &line {
            let next: NextRoot = word.open(WHAT, sign::NEXT_ROOT).ok()?;
            next.more.understood(WHAT, &[]).ok()?;
            // A key that came back would let two keysets follow each other in a circle.
            if roots.last() != Some(&word.author) || next.cluster != self.head.cluster || roots.contains(&next.key) {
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

    /// A keyset of the cluster of root 1, with these words of one root for another.
    fn signed(by: u8, line: &[(u8, u8)]) -> Record {
        let cluster = ClusterId::of_root(&root(1).public());
        let (admins, orchestrators, more) = Default::default();
        let mut keyset = Keyset { name: "test".into(), admins, orchestrators, founds: false, more };
        line.iter().for_each(|(from, to)| keyset.follow_root(cluster, &root(*from), root(*to).public()).unwrap());
        Record::sign(&root(by), cluster, Version::first(9), Payload::Keyset(keyset))
    }

    fn believed_by(record: &Record) -> Vec<u8> {
        (1..10).filter(|known| record.keyset_under(&root(*known).public()).is_some()).collect()
    }

    #[test]
    fn a_root_is_believed_by_who_knows_it_or_one_before_it() {
        assert_eq!(believed_by(&signed(1, &[])), [1]);
        assert_eq!(believed_by(&signed(3, &[(1, 2), (2, 3)])), [1, 2, 3]);
        // The thief of the first names a successor of his own: nobody believes him who has seen the second.
        assert_eq!(believed_by(&signed(9, &[(1, 9)])), [1, 9]);
    }

    #[test]
    fn a_line_with_a_gap_leads_nowhere() {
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
