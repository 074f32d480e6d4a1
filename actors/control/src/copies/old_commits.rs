//! Digests of old commits, by which a round compares two locations without holding a name for every backup ever made.
//!
//! Invariant: a digest only decides whether a client's commits are listed again. Transfers follow from the names.

use std::collections::BTreeMap;

use protocol::{
    codec,
    ids::{ClientId, Hash, LeaseId, RepositoryId},
};

use super::{CopiedObject, ObjectDirectory};
use crate::Ledger;

/// The lease of each client's newest commit at one log position, by which both locations are divided alike.
#[derive(Debug)]
pub struct NewestLeases(BTreeMap<ClientId, LeaseId>);

impl NewestLeases {
    /// Reads them for one repository.
    pub fn of(ledger: &Ledger, repository: &RepositoryId) -> Self {
        let newest =
            ledger.enrollments().filter_map(|enrollment| ledger.history_in(&enrollment.client, repository).next());
        Self(newest.map(|snapshot| (snapshot.client, snapshot.commit.lease)).collect())
    }

    /// Whether an object is a commit from before its client's newest.
    pub fn is_old_commit(&self, object: &CopiedObject) -> bool {
        let ObjectDirectory::Snapshot(client) = object.directory else { return false };
        self.0.get(&client).is_some_and(|newest| object.name.lease < *newest)
    }
}

/// Sums up the objects that were left out of a listing, in constant space for each client.
#[derive(Debug, Default)]
pub struct OldCommitDigests {
    /// The sum of the hashes of each client's commit names and lengths, which does not depend on their order.
    sums: BTreeMap<ClientId, u128>,
    bytes: u64,
}

impl OldCommitDigests {
    /// Adds an object. One that is added twice makes its client differ, which only costs another listing.
    pub fn add(&mut self, object: CopiedObject, len: u64) {
        self.bytes = self.bytes.saturating_add(len);
        let ObjectDirectory::Snapshot(client) = object.directory else { return };
        let hash = Hash::of(&codec::encode(&(object.name, len)));
        let term = u128::from_le_bytes(std::array::from_fn(|index| hash.0[index]));
        let sum = self.sums.entry(client).or_default();
        *sum = sum.wrapping_add(term);
    }

    /// The sum of the lengths.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The clients that have commits here, and not exactly the same ones in `other`.
    pub fn differing_from(&self, other: &Self) -> Vec<ClientId> {
        let differing = self.sums.iter().filter(|(client, sum)| other.sums.get(*client) != Some(*sum));
        differing.map(|(client, _)| *client).collect()
    }
}

#[cfg(test)]
mod tests {
    use protocol::replicated::Command;

    use super::*;
    use crate::testing::*;

    fn commit(owner: u8, index: u64) -> CopiedObject {
        CopiedObject {
            directory: ObjectDirectory::Snapshot(client(owner)),
            name: object(LeaseId { incarnation: 1, index }, 0),
        }
    }

    /// The digests of these indexes and lengths of the first client, and of one commit of the second.
    fn digests(commits: &[(u64, u64)]) -> OldCommitDigests {
        let mut digests = OldCommitDigests::default();
        digests.add(commit(1, 9), 5);
        for (index, len) in commits.iter() {
            digests.add(commit(0, *index), *len);
        }
        digests
    }

    #[test]
    fn a_missing_replaced_or_truncated_commit_makes_only_its_client_differ() {
        let primary = digests(&[(1, 10), (2, 20)]);
        assert_eq!(primary.bytes(), 35);
        assert_eq!(primary.differing_from(&digests(&[(2, 20), (1, 10)])), []);
        let copies: [&[(u64, u64)]; 5] =
            [&[], &[(1, 10)], &[(1, 10), (3, 20)], &[(1, 20), (2, 10)], &[(1, 10), (1, 10)]];
        for copy in copies {
            assert_eq!(primary.differing_from(&digests(copy)), [client(0)], "{copy:?}");
        }
        assert_eq!(digests(&[]).differing_from(&primary), [], "an empty side has nothing to send");
    }

    #[test]
    fn only_a_commit_before_its_clients_newest_is_old() {
        let mut ledger = enrolled(2);
        let [first, newest] = [(); 2].map(|()| {
            let commit = commit_of(&grant(&mut ledger, 0, 1), true);
            apply(&mut ledger, 1, Command::Commit { client: client(0), commit: commit.clone() }).unwrap();
            commit.object
        });
        let leases = NewestLeases::of(&ledger, &repository(1));
        let is_old = |directory, name| leases.is_old_commit(&CopiedObject { directory, name });
        assert!(is_old(ObjectDirectory::Snapshot(client(0)), first));
        assert!(!is_old(ObjectDirectory::Snapshot(client(0)), newest));
        assert!(!is_old(ObjectDirectory::Snapshot(client(1)), first));
        assert!(!is_old(ObjectDirectory::Pack(DOMAIN), first));
    }
}
