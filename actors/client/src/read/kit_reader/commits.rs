//! Searches a client's commits for the facts that the ledger's key rings cannot give.

use control::snapshots::{UnlistedSnapshot, UnreadableReason};
use futures_util::future::join_all;
use protocol::{
    format::{commit::CommitBody, kit::KeyCertificate},
    names::{ObjectKey, ObjectPrefix},
    replicated::SnapshotRecord,
};
use repo::{RepoContext, RepoError, RepoErrorKind};

use super::KitReader;
use crate::read::ledger::list_snapshots;

/// Commits that are read at the same time: they are small, and a client has thousands.
const COMMITS_IN_FLIGHT: usize = 16;

impl KitReader {
    /// Leaves out the snapshots that were made under later keys than those in the ring.
    pub(super) async fn exclude_later_keys(&mut self) -> Result<(), RepoError> {
        let commit_keys = self.certificate.commit_keys();
        let newest = self.find_newest_commit(|_, _, certificate| commit_keys.contains(&certificate.commit)).await?;
        let last_readable_lease = newest.map(|(commit, _)| commit.lease);
        let snapshots = self.own_snapshots().await?;
        let later = snapshots.into_iter().filter(|snapshot| Some(snapshot.commit.lease) > last_readable_lease);
        self.undecryptable =
            later.map(|snapshot| UnlistedSnapshot::of(snapshot, UnreadableReason::LaterKeys)).collect();
        self.decrypts_until = self.undecryptable.iter().map(|snapshot| snapshot.lease).min();
        Ok(())
    }

    /// Adds the former identities from the ring in a commit. The ledger keeps only the first ring of each key
    /// certificate, and the rings of some stored ledgers name no former identities.
    pub(super) async fn find_former_identities(&mut self) -> Result<(), RepoError> {
        let identities_in = |reader: &Self, commit: &CommitBody, certificate: &KeyCertificate| {
            let mut openers = std::iter::once(&reader.deposited_rings).chain(&reader.opener);
            let key = openers.find_map(|opener| opener.ring_key_for(commit, certificate));
            let ring = key.and_then(|key| certificate.unwrap_ring(&key, &commit.ring.0).ok());
            ring.map(|ring| ring.former_identities()).unwrap_or_default()
        };
        let found = self
            .find_newest_commit(|reader, commit, certificate| !identities_in(reader, commit, certificate).is_empty())
            .await?;
        if let Some((commit, certificate)) = found {
            let identities = identities_in(self, &commit, &certificate);
            self.ring.add_former_identities(identities);
        }
        Ok(())
    }

    /// The client's snapshots without those of its former identities, oldest first.
    async fn own_snapshots(&self) -> Result<Vec<SnapshotRecord>, RepoError> {
        let mut snapshots = list_snapshots(&self.link).await?;
        snapshots.retain(|snapshot| snapshot.client == self.certificate.client);
        Ok(snapshots)
    }

    /// The newest readable commit that is wanted, with its key certificate.
    async fn find_newest_commit(
        &mut self,
        is_wanted: impl Fn(&Self, &CommitBody, &KeyCertificate) -> bool + Send,
    ) -> Result<Option<(CommitBody, KeyCertificate)>, RepoError> {
        let configuration = self.configure().await?;
        let mut snapshots = self.own_snapshots().await?;
        snapshots.retain(|snapshot| configuration.storage_of(&snapshot.repository).is_ok());
        snapshots.reverse();
        for batch in snapshots.chunks(COMMITS_IN_FLIGHT) {
            let mut reads = Vec::new();
            for snapshot in batch {
                let keys = self.keys(&configuration, snapshot)?;
                let context = self.locations.read_context(&configuration, keys, snapshot, true)?;
                let key = ObjectPrefix::Snapshot(snapshot.client).object(snapshot.commit.object);
                reads.push(read_commit(context, key));
            }
            for read in join_all(reads).await {
                if let Some((commit, certificate)) = read?
                    && is_wanted(self, &commit, &certificate)
                {
                    return Ok(Some((commit, certificate)));
                }
            }
        }
        Ok(None)
    }
}

/// Returns `None` if the commit is lost, damaged or archived. A listing reports that.
async fn read_commit(context: RepoContext, key: ObjectKey) -> Result<Option<(CommitBody, KeyCertificate)>, RepoError> {
    match context.objects.get(&key, None).await {
        Ok(bytes) => Ok(CommitBody::verify_self_certified(&bytes, &context.keys.client()).ok()),
        Err(error)
            if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound | RepoErrorKind::Denied) =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
