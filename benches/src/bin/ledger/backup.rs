//! Reads the newest ledger backup from the storage, and builds a large synthetic one from it.
//!
//! Invariant: the result is encrypted, signed, split and named as an orchestrator would do it.

use std::sync::Arc;

use actors_net::identity::Identity;
use benches::error::BenchError;
use control::Ledger;
use env::{Env, ObjectStore, Rng, store::StoreError};
use protocol::{
    codec::{self, blob::Blob},
    crypto::sign::Signer,
    format::{
        commit::CommitFacts,
        keys::KeeperKey,
        kit::KitKeys,
        ledger::{HEADS, Head, Kept, VOLUMES, encrypt_volume, name, open_volume, sealing_key},
    },
    ids::{
        ClientId, ClusterId, DomainId, EncryptionKey, LeaseId, LineageId, PublicKey, RepositoryId, Sha256, SnapshotId,
        TokenId,
    },
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    record::{Payload, Record},
    replicated::{
        ClientKeys, Command, Enrollment, Entry, SnapshotRecord,
        ledger::{Charter, EMPTY_DIGEST, Item, digest},
    },
};

/// Added to the synthetic backup's log index, so that it is newer than any real one.
const ENTRIES_LATER: u64 = 1_000_000;
/// A commit names one segment of the index, as that of a small change does.
const SEGMENTS: usize = 1;
const SNAPSHOT_BYTES: u64 = 10 << 20;

/// Access to a cluster's ledger backups with its root key.
pub struct Backups {
    store: Arc<dyn ObjectStore>,
    root: Signer,
}

/// The head and size of a backup.
pub struct Found {
    pub head: Head,
    /// Bytes of all its volumes.
    pub bytes: u64,
}

impl Backups {
    pub fn new(store: Arc<dyn ObjectStore>, root: Signer) -> Self {
        Self { store, root }
    }

    fn cluster(&self) -> ClusterId {
        ClusterId::of_root(&self.root.public())
    }

    /// The newest head of an incarnation, if there is one.
    pub async fn newest(&self, incarnation: u32) -> Result<Option<Found>, BenchError> {
        let Some((path, _)) = self.list(HEADS).await?.pop() else { return Ok(None) };
        let bytes = self.store.get(&path, limits::OBJECT_BYTES_MAX).await.map_err(|error| trouble(&path, &error))?;
        let (_, head) = Head::open(&bytes, &self.cluster()).map_err(|error| trouble(&path, &error))?;
        if head.incarnation != incarnation {
            return Ok(None);
        }
        let named: std::collections::BTreeSet<String> =
            head.volumes.iter().map(|volume| format!("{VOLUMES}/{volume}")).collect();
        let volumes = self.list(VOLUMES).await?;
        let bytes = volumes.iter().filter(|(path, _)| named.contains(path)).map(|(_, len)| len).sum();
        Ok(Some(Found { head, bytes }))
    }

    async fn list(&self, path: &str) -> Result<Vec<(String, u64)>, BenchError> {
        self.store.list(path).await.map_err(|error| trouble(path, &error))
    }

    /// Everything in a backup of a small cluster.
    pub async fn read(&self, head: &Head) -> Result<Vec<Kept>, BenchError> {
        let mut kept = Vec::new();
        for volume in &head.volumes {
            let path = format!("{VOLUMES}/{volume}");
            let bytes = self.store.get(&path, limits::OBJECT_BYTES_MAX).await;
            let bytes = bytes.map_err(|error| trouble(&path, &error))?;
            kept.extend(open_volume(&self.root.sealing(), &bytes).map_err(|error| trouble(&path, &error))?);
        }
        Ok(kept)
    }

    /// Writes a newer backup with the records and secrets of `before` and a synthetic fleet. Calls `stored` for each
    /// commit object.
    pub async fn inflate(
        &self,
        env: &Env,
        before: &Head,
        author: &Identity,
        fleet: &Fleet,
        mut stored: impl FnMut(&ObjectKey) -> Result<(), BenchError>,
    ) -> Result<(), BenchError> {
        let mut fill = |bytes: &mut [u8]| env.rng.fill(bytes);
        let root = sealing_key(&self.root.public()).map_err(|error| trouble(VOLUMES, &error))?;
        let ledger = self.ledger(&*env.rng, before.incarnation, fleet, &mut stored)?;
        let mut head = Head {
            applied: before.applied + ENTRIES_LATER,
            level: ledger.cluster_version(),
            at: env.clock.now(),
            clients: fleet.clients,
            snapshots: fleet.snapshots,
            volumes: Vec::new(),
            ..before.clone()
        };
        let part = |(key, part)| Kept::Part { key: Blob(codec::encode(&key)), part: Some(Blob(part)) };
        let parts = ledger.parts().map(part);
        let mut volume = Vec::new();
        let mut volume_bytes = 0;
        let others = self.read(before).await?.into_iter().filter(|one| !matches!(one, Kept::Part { .. }));
        let mut kept = others.chain(parts).peekable();
        while let Some(one) = kept.next() {
            volume_bytes += codec::encode(&one).len();
            volume.push(one);
            if volume_bytes >= limits::LEDGER_VOLUME_BYTES || kept.peek().is_none() {
                let sealed = encrypt_volume(&root, &std::mem::take(&mut volume), &mut fill);
                let sealed = sealed.map_err(|error| trouble(VOLUMES, &error))?;
                head.volumes.push(self.put(VOLUMES, &head, sealed).await?);
                volume_bytes = 0;
            }
        }
        let sealed = head.seal(&author.signer());
        self.put(HEADS, &head, sealed).await.map(drop)
    }

    /// Builds the fleet's ledger by importing it as a rebuild does.
    fn ledger(
        &self,
        rng: &dyn Rng,
        incarnation: u32,
        fleet: &Fleet,
        stored: &mut impl FnMut(&ObjectKey) -> Result<(), BenchError>,
    ) -> Result<Ledger, BenchError> {
        let items: Vec<Item> = (0..fleet.clients).flat_map(|number| fleet.client(rng, number)).collect();
        for item in &items {
            if let Item::Snapshot(SnapshotRecord { client, commit, .. }) = item {
                stored(&ObjectKey { place: ObjectPrefix::Snapshot(*client), name: commit.object })?;
            }
        }
        let digest = items.iter().fold(EMPTY_DIGEST, |before, item| digest(&before, item));
        let charter = Charter {
            cluster: self.cluster(),
            incarnation,
            items: items.len() as u64,
            digest,
            more: Default::default(),
        };
        let mut ledger = Ledger::new(self.cluster(), self.root.public(), 0);
        let found = Command::BeginRebuild { charter: charter.sign(&self.root) };
        let places = (0..).step_by(limits::IMPORT_ITEMS_MAX);
        let imports = places.zip(items.chunks(limits::IMPORT_ITEMS_MAX));
        let imports = imports.map(|(from, items)| Command::ImportItems { from, items: items.to_vec() });
        for (index, command) in (1..).zip(std::iter::once(found).chain(imports)) {
            for outcome in ledger.apply(index, &Entry { at: None, commands: vec![command] }) {
                outcome.map_err(|error| trouble("the ledger that is made up", &error))?;
            }
        }
        Ok(ledger)
    }

    async fn put(&self, place: &str, head: &Head, bytes: Vec<u8>) -> Result<ObjectName, BenchError> {
        let hash = Sha256::of(&bytes);
        let named = name(head.incarnation, head.applied, hash);
        let path = format!("{place}/{named}");
        match self.store.put_new(&path, bytes.into()).await {
            Ok(()) | Err(StoreError::Exists { .. }) => Ok(named),
            Err(error) => Err(trouble(&path, &error)),
        }
    }
}

fn trouble(path: &str, error: &dyn std::fmt::Display) -> BenchError {
    BenchError(format!("the ledger's backup, {path}: {error}"))
}

/// Synthetic clients and snapshots.
pub struct Fleet {
    pub clients: u64,
    /// The total for all clients.
    pub snapshots: u64,
    pub repository: RepositoryId,
    pub domain: DomainId,
}

impl Fleet {
    /// A fleet of the cluster whose backup this is, with one storage and one domain. None if
    /// the domain is not in it yet.
    pub fn of(kept: &[Kept], cluster: &ClusterId, clients: u64, snapshots: u64) -> Option<Self> {
        let domain = kept.iter().find_map(|one| {
            let Kept::Record(signed) = one else { return None };
            match Record::open(signed.clone(), cluster).ok()?.payload() {
                Payload::Domain(domain) => Some(domain.clone()),
                _ => None,
            }
        })?;
        Some(Self { clients, snapshots, repository: domain.repository, domain: domain.id })
    }

    /// The ledger items of one client, with an even share of the snapshots.
    fn client(&self, rng: &dyn Rng, number: u64) -> Vec<Item> {
        let tls = PublicKey(rng.array());
        let client = ClientId::of_key(&tls);
        let enrollment = Enrollment {
            client,
            keys: ClientKeys { tls, commit: PublicKey(rng.array()), sealing: EncryptionKey(rng.array()) },
            kit: KitKeys { opening: EncryptionKey(rng.array()), signing: PublicKey(rng.array()) },
            authority: 1,
            name: format!("machine-{number:06}"),
            token: TokenId([7; 32]),
            domain: self.domain,
            tags: vec!["fleet".into()],
            at: protocol::time::UnixMillis::default(),
            former: None,
            more: Default::default(),
        };
        let mut items = vec![Item::Client { enrollment, welcomed: true, keepers: vec![KeeperKey(rng.array())] }];
        let lineage = LineageId(rng.array());
        let mut previous = None;
        let count = self.snapshots * (number + 1) / self.clients - self.snapshots * number / self.clients;
        for sequence in 1..=count {
            let lease = LeaseId { incarnation: 1, index: (sequence * self.clients + number) << 16 };
            let object = ObjectName { lease, hash: Sha256(rng.array()) };
            let id = SnapshotId(object.hash.0);
            let segments = (0..SEGMENTS).map(|_| ObjectName { lease, hash: Sha256(rng.array()) }).collect();
            let commit = CommitFacts {
                lease,
                object,
                sequence,
                previous,
                lineage,
                complete: true,
                segments,
                bytes_stored: SNAPSHOT_BYTES,
            };
            let at = protocol::time::UnixMillis(sequence);
            items.push(Item::Snapshot(SnapshotRecord {
                id,
                client,
                repository: self.repository,
                at,
                epoch: 0,
                commit,
                adopted: Vec::new(),
                more: Default::default(),
            }));
            previous = Some(id);
        }
        items
    }
}

#[cfg(test)]
mod tests {
    use benches::machine::Seeded;

    use super::*;

    #[test]
    fn synthetic_snapshots_add_up_and_form_chains() {
        let fleet = Fleet { clients: 7, snapshots: 24, repository: RepositoryId([1; 16]), domain: DomainId([2; 16]) };
        let rng = Seeded::new(1, "fleet");
        let mut all = 0;
        for number in 0..fleet.clients {
            let items = fleet.client(&rng, number);
            assert!(matches!(items[0], Item::Client { .. }));
            let mut before = None;
            for (sequence, item) in (1..).zip(&items[1..]) {
                let Item::Snapshot(snapshot) = item else { panic!("{item:?}") };
                assert_eq!((snapshot.commit.sequence, snapshot.commit.previous), (sequence, before));
                before = Some(snapshot.id);
                all += 1;
            }
        }
        assert_eq!(all, fleet.snapshots);
    }
}
