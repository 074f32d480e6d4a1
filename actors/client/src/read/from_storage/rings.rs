//! Recovers a client's keys from the key rings in its commits, after its machine is lost.
//!
//! Invariant: a snapshot is read with the ring in its own commit; other rings only add missing keys. An attacker who
//! controlled the machine can forge rings, but these affect only the attacker's own snapshots.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, future::join_all, stream};
use protocol::{
    format::{
        commit::CommitBody,
        escrow::OpenRing,
        kit::{KeyCertificate, Ring, RingKey},
    },
    ids::{ClientId, LeaseId, PublicKey},
    kit_words::KitWords,
    names::{ObjectName, ObjectPrefix},
};
use repo::{RepoError, RepoErrorKind, RepoKeys, RepoObjects as _};

use super::objects::{COMMITS_IN_FLIGHT, StoredObjects};

const OTHER_KIT_MESSAGE: &str = "this location has no backup that was made with this recovery kit. If the kit is new, read \
    through the cluster: give --orchestrator instead of --from-storage. Or make one backup on the machine, and then \
    update a copy with `nuthatch storage copy run NAME`. Until then, only the previous kit opens this location. If \
    you typed the kit, compare each word with your written copy";

/// A secret that decrypts a client's key rings.
#[derive(Clone)]
pub enum RingOpener {
    /// Its recovery kit.
    Kit(KitWords),
    /// Its rings from escrow, oldest first.
    Escrow(Vec<OpenRing>),
}

/// The keys that the rings in a client's commits yield.
pub(super) struct CommitKeys {
    /// Keys, and the commits that are read with them.
    pub groups: Vec<(RepoKeys, Vec<ObjectName>)>,
    /// All secrets in one ring.
    pub merged_ring: Ring,
    /// The commits that were made with keys newer than all that have opened.
    pub under_newer_keys: BTreeSet<ObjectName>,
}

/// The key rings collected so far.
#[derive(Default)]
struct CollectedRings {
    /// Each that differs from the one before it, with its commits.
    rings: Vec<(Ring, Vec<ObjectName>)>,
    /// Commits whose ring does not open.
    unopened_commits: Vec<ObjectName>,
    commit_keys: BTreeSet<PublicKey>,
    /// The highest serial number of a certificate whose ring has opened.
    newest_certificate: u64,
    /// The latest lease of a commit whose ring has opened.
    newest_lease: Option<LeaseId>,
    /// The commits that the opener does not cover, with the serial numbers of their certificates.
    uncovered: BTreeMap<ObjectName, u64>,
}

impl CollectedRings {
    /// Records a commit with its ring, which is `None` if it did not open. A ring from escrow has no commit.
    fn add(&mut self, commit: Option<ObjectName>, opened: Option<(KeyCertificate, Ring)>) {
        let Some((key_certificate, ring)) = opened else { return self.unopened_commits.extend(commit) };
        self.newest_certificate = self.newest_certificate.max(key_certificate.number);
        self.newest_lease = self.newest_lease.max(commit.map(|name| name.lease));
        self.commit_keys.extend(key_certificate.commit_keys());
        match self.rings.last_mut().filter(|(last, _)| *last == ring) {
            Some((_, commits)) => commits.extend(commit),
            None => self.rings.push((ring, commit.into_iter().collect())),
        }
    }

    /// The commits that were made with keys newer than all that have opened. A rebuild that has lost a certificate lets
    /// its serial number be used again, and the lease then decides.
    fn under_newer_keys(&self) -> BTreeSet<ObjectName> {
        let newest = (self.newest_certificate, self.newest_lease);
        let newer = self.uncovered.iter().filter(|(name, number)| (**number, Some(name.lease)) > newest);
        newer.map(|(name, _)| *name).collect()
    }

    /// Builds the keys for each group of commits from its own ring, completed by all others. Commits whose ring did not
    /// open get the merged ring. Returns `None` if no ring has opened, or one yields no valid keys.
    fn into_keys(mut self, client: ClientId) -> Option<CommitKeys> {
        let newer = self.under_newer_keys();
        let mut merged = self.rings.first()?.0.clone();
        for (ring, _) in &self.rings {
            merged.add_missing_keys(ring);
        }
        self.rings.push((merged.clone(), self.unopened_commits));
        let keys = |(mut ring, commits): (Ring, _)| {
            ring.add_missing_keys(&merged);
            Some((RepoKeys::of_ring(&ring, client, self.commit_keys.iter().copied().collect()).ok()?, commits))
        };
        let groups = self.rings.into_iter().map(keys).collect::<Option<_>>()?;
        Some(CommitKeys { groups, merged_ring: merged, under_newer_keys: newer })
    }
}

impl RingOpener {
    /// A prefix of the client's id.
    pub fn client_prefix(&self) -> String {
        match self {
            Self::Kit(words) => words.client_prefix_hex(),
            Self::Escrow(_) => self
                .escrow_rings()
                .next()
                .map(|(key_certificate, _)| key_certificate.client.to_string())
                .unwrap_or_default(),
        }
    }

    /// The decrypted rings from escrow. A recovery kit has none.
    fn escrow_rings(&self) -> impl Iterator<Item = (KeyCertificate, Ring)> {
        let rings = if let Self::Escrow(rings) = self { &rings[..] } else { &[] };
        rings.iter().filter_map(|open| open.ring.decrypt(&open.key).ok())
    }

    /// The key of a commit's ring, if this opener covers the commit's author.
    pub(crate) fn ring_key_for(&self, commit: &CommitBody, key_certificate: &KeyCertificate) -> Option<RingKey> {
        match self {
            Self::Kit(words) => words.kit().ring_key(key_certificate),
            Self::Escrow(rings) => rings
                .iter()
                .find(|open| open.ring.key_certificate == commit.key_certificate)
                .map(|open| open.key.clone()),
        }
    }

    /// The newest key ring that it opens, and the lease of that commit. The commits are in the order of their names.
    pub(super) async fn newest_ring(
        &self,
        objects: &StoredObjects,
        client: ClientId,
        commits: &[ObjectName],
    ) -> Result<Option<(LeaseId, Ring)>, RepoError> {
        let (older, newest) = commits.split_at(commits.len().saturating_sub(1));
        let batches: Vec<&[ObjectName]> = std::iter::once(newest).chain(older.rchunks(COMMITS_IN_FLIGHT)).collect();
        for batch in batches {
            let keys: Vec<_> = batch.iter().rev().map(|name| ObjectPrefix::Snapshot(client).object(*name)).collect();
            let reads = join_all(keys.iter().map(|key| objects.get(key, None))).await;
            for (key, read) in keys.iter().zip(reads) {
                match read.map(|bytes| self.decrypt_ring(&bytes, &client)) {
                    Ok(Some((_, ring))) => return Ok(Some((key.name.lease, ring))),
                    Ok(None) => {}
                    Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {}
                    // The storage may deny all, which `keys_for_commits` finds out.
                    Err(error) if error.kind == RepoErrorKind::Denied => return Ok(None),
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(None)
    }

    /// The keys that it finds for these commits, which are in the order of their names.
    pub(super) async fn keys_for_commits(
        &self,
        objects: &StoredObjects,
        client: ClientId,
        commits: &[ObjectName],
    ) -> Result<CommitKeys, RepoError> {
        let mut collected = CollectedRings::default();
        let mut last_error = None;
        for ring in self.escrow_rings().filter(|(key_certificate, _)| key_certificate.client == client) {
            collected.add(None, Some(ring));
        }
        let get = |name: ObjectName| async move {
            (name, objects.get(&ObjectPrefix::Snapshot(client).object(name), None).await)
        };
        let commit_count = commits.len();
        let mut commits = stream::iter(commits.to_vec()).map(get).buffered(COMMITS_IN_FLIGHT);
        while let Some((name, commit)) = commits.next().await {
            match commit {
                Ok(bytes) => {
                    collected
                        .uncovered
                        .extend(self.uncovered_certificate(&bytes, &client).map(|number| (name, number)));
                    collected.add(Some(name), self.decrypt_ring(&bytes, &client));
                }
                // A single object may be denied because it is archived.
                Err(error)
                    if matches!(
                        error.kind,
                        RepoErrorKind::Corrupt | RepoErrorKind::NotFound | RepoErrorKind::Denied
                    ) =>
                {
                    collected.add(Some(name), None);
                    last_error = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        let is_other_kit = collected.uncovered.len() == commit_count;
        let no_keys_error = || {
            if is_other_kit {
                RepoError::invalid(OTHER_KIT_MESSAGE)
            } else {
                RepoError::corrupt("their keys cannot be read")
            }
        };
        collected.into_keys(client).ok_or_else(|| last_error.unwrap_or_else(no_keys_error))
    }

    /// The serial number of a commit's certificate, if this opener does not cover it.
    fn uncovered_certificate(&self, commit: &[u8], client: &ClientId) -> Option<u64> {
        let (commit, key_certificate) = CommitBody::verify_self_certified(commit, client).ok()?;
        self.ring_key_for(&commit, &key_certificate).is_none().then_some(key_certificate.number)
    }

    /// Decrypts the key ring in a commit. Returns `None` if the commit is invalid or this opener cannot decrypt it.
    fn decrypt_ring(&self, commit: &[u8], client: &ClientId) -> Option<(KeyCertificate, Ring)> {
        let (commit, key_certificate) = CommitBody::verify_self_certified(commit, client).ok()?;
        let ring = key_certificate.unwrap_ring(&self.ring_key_for(&commit, &key_certificate)?, &commit.ring.0).ok()?;
        Some((key_certificate, ring))
    }
}

#[cfg(test)]
mod tests {
    use protocol::ids::Sha256;

    use super::*;

    #[test]
    fn a_later_commit_with_a_reused_serial_number_is_newer() {
        let commit = |index| ObjectName { lease: LeaseId { incarnation: 1, index }, hash: Sha256([0; 32]) };
        let gathered = CollectedRings {
            newest_certificate: 2,
            newest_lease: Some(commit(5).lease),
            uncovered: [(commit(1), 3), (commit(4), 2), (commit(6), 2), (commit(7), 1)].into(),
            ..CollectedRings::default()
        };
        assert_eq!(gathered.under_newer_keys(), [commit(1), commit(6)].into());
    }
}
