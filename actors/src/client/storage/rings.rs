//! Finding a client's keys in its commits, when its machine is gone.
//!
//! Invariant: what the earliest ring says of a key counts. Whoever had the machine last, a thief or malware, could seal
//! any ring that he liked, and spoils by it nothing that was backed up before.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use protocol::{
    format::{
        commit::CommitBody,
        escrow::OpenRing,
        kit::{Authority, Ring, RingKey},
    },
    ids::{ClientId, PublicKey},
    names::{ObjectName, Place},
    words::KitWords,
};
use repo::{Keys, Kind, Objects as _, RepoError};

use super::objects::StoredObjects;

/// Commits that are read at the same time: they are small, and a client has thousands.
const IN_FLIGHT: usize = 16;

/// What opens a client's key rings.
pub enum RingOpener {
    /// Its recovery kit.
    Kit(KitWords),
    /// What escrow had of it, the earliest first.
    Escrow(Vec<OpenRing>),
}

/// What the rings so far have.
#[derive(Default)]
struct Gathered {
    ring: Option<Ring>,
    commit_keys: BTreeSet<PublicKey>,
}

impl Gathered {
    fn add(&mut self, authority: &Authority, ring: Ring) {
        self.commit_keys.extend(authority.commit_keys());
        match &mut self.ring {
            Some(earlier) => earlier.add(&ring),
            None => self.ring = Some(ring),
        }
    }
}

impl RingOpener {
    /// How the id of its client begins.
    pub fn client(&self) -> String {
        match self {
            Self::Kit(words) => words.client(),
            Self::Escrow(_) => {
                self.opened().next().map(|(authority, _)| authority.client.to_string()).unwrap_or_default()
            }
        }
    }

    /// The rings that come with it.
    fn opened(&self) -> impl Iterator<Item = (Authority, Ring)> {
        let rings = if let Self::Escrow(rings) = self { &rings[..] } else { &[] };
        rings.iter().filter_map(|open| open.ring.open(&open.key).ok())
    }

    /// What opens the ring of a commit, if this answers for its author.
    fn key(&self, commit: &CommitBody, authority: &Authority) -> Option<RingKey> {
        match self {
            Self::Kit(words) => words.kit().ring_key(authority),
            Self::Escrow(rings) => {
                rings.iter().find(|open| open.ring.authority == commit.authority).map(|open| open.key.clone())
            }
        }
    }

    /// All keys that it finds in these commits, which are in the order of their names.
    pub(super) async fn keys(
        &self,
        objects: &StoredObjects,
        client: ClientId,
        commits: &[ObjectName],
    ) -> Result<Keys, RepoError> {
        let (mut gathered, mut failed) = (Gathered::default(), None);
        self.opened()
            .filter(|(authority, _)| authority.client == client)
            .for_each(|(authority, ring)| gathered.add(&authority, ring));
        let get = |name: ObjectName| async move { objects.get(&Place::Snapshot(client).object(name), None).await };
        let mut commits = stream::iter(commits.to_vec()).map(get).buffered(IN_FLIGHT);
        while let Some(commit) = commits.next().await {
            match commit {
                Ok(bytes) => {
                    self.open(&bytes, &client).into_iter().for_each(|(authority, ring)| gathered.add(&authority, ring))
                }
                // One alone may be refused: it lies in an archive.
                Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound | Kind::Denied) => {
                    failed = Some(error)
                }
                Err(error) => return Err(error),
            }
        }
        match gathered.ring {
            Some(ring) => Keys::of_ring(&ring, client, gathered.commit_keys.into_iter().collect()),
            None => {
                Err(failed
                    .unwrap_or_else(|| RepoError::corrupt("it opens the key ring of none of the client's commits")))
            }
        }
    }

    fn open(&self, commit: &[u8], client: &ClientId) -> Option<(Authority, Ring)> {
        let (commit, authority) = CommitBody::with_authority(commit, client).ok()?;
        let ring = authority.open_ring(&self.key(&commit, &authority)?, &commit.ring.0).ok()?;
        Some((authority, ring))
    }
}
