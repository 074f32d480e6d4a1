//! A lost cluster begins again: on new orchestrators, from its ledger's backup.
//!
//! Invariant: each step may be interrupted and the whole repeated. Nothing is believed but
//! what the root signed, or what was signed by an orchestrator that a keyset of the root
//! names; what the storage holds beside the backup counts only with its client's signature.

mod backup;
mod objects;
mod place;
mod roots;
mod search;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use control::RecordSet;
use env::{Env, ObjectStore};
use probe::Point;
use protocol::{
    codec,
    crypto::sign::Signer,
    decided::{
        ledger::{Charter, EMPTY_DIGEST, Item, digest},
        levels,
    },
    failure::{Code, Failure},
    ids::PublicKey,
    limits,
    names::ObjectName,
    record::{
        Admin, Committed, Keyset, Orchestrator, Payload, Record, SecretId, SignedRecord, Storage, StorageCredential,
        Version,
    },
    time::UnixMillis,
    wire,
};

use self::{
    objects::{named, unusable},
    place::Found,
    search::Search,
};
use super::{Candidate, Operator, PATIENCE, PAUSE, Roster, acts::marked, adopt_one, batches, meet, names_the_same};
use crate::{
    client::{Trust, any_port},
    identity::Identity,
    net::{Endpoint, Pace},
};

/// Incarnations that may have begun since a backup was written. Who may only put objects could
/// give one a name of the last incarnation that there can be.
const INCARNATIONS_LATER_MAX: u32 = 1000;
/// Bytes of pieces in one command: far enough below `limits::ENTRY_BYTES_MAX`.
const IMPORT_BYTES: usize = 128 << 10;
/// How often a marker is read that the storage does not give, and how long to wait in between.
const MARKER_READS: usize = 5;
const MARKER_PAUSE: Duration = Duration::from_secs(3);
/// Incarnations that one rebuild begins: more are not its own.
const BEGINNINGS_MAX: usize = 3;
/// How long a new log may take to come to the level of the lost one.
const LEVEL_PATIENCE: Duration = Duration::from_secs(60);
/// Secrets that are sealed and handed over at once.
const SECRETS_AT_ONCE: usize = 32;

/// A storage, and the secret of its credential.
type Place = (Storage, Option<Committed>);

/// What a storage has of a lost cluster.
pub struct Remains {
    /// When the backup was written.
    pub at: UnixMillis,
    /// Its name.
    pub backup: ObjectName,
    /// Which orchestrator wrote it: the name.
    pub author: String,
    /// The newest keyset in it, with its number.
    pub keyset: (u64, Keyset),
    /// The incarnation that begins now.
    pub incarnation: u32,
    /// Backups that are newer, and could not be used: why.
    pub skipped: Vec<String>,
    /// Snapshots that are in the storage and not in the backup: they were committed later.
    pub later: usize,
    /// Clients that have something in the storage, and of whom the backup does not know:
    /// they joined later, and have to join again.
    pub unknown: Vec<String>,
    /// Names of clients that got new keys after it.
    pub succeeded: Vec<String>,
    /// Commits that the storage has damaged, or does not give: if they were snapshots, these are lost.
    pub damaged: Vec<String>,
    /// Whether the lost orchestrators used the credential that was given as well.
    pub same_credential: bool,
    /// The storage, if the lost orchestrators knew it by another address.
    pub moved: Option<Storage>,
    /// Whether its marker is lost, or cannot be read.
    pub is_unmarked: bool,
    /// The level of the lost log.
    level: u8,
    records: RecordSet,
    secrets: BTreeMap<SecretId, Committed>,
    items: Vec<Item>,
}

/// What the operator does not want to begin from.
#[derive(Debug, Clone, Default)]
pub struct Without {
    /// Names of storages that are lost.
    pub storages: Vec<String>,
    /// Names of the ledger's backups.
    pub backups: Vec<ObjectName>,
}

/// What a cluster came to be that began again.
pub struct Rebuilt {
    /// The roster, once everything is in force.
    pub roster: Roster,
    /// Whom the operator is to believe from now on, and where they are.
    pub trust: Trust,
}

impl Remains {
    /// Reads what is left in a storage, and what clients stored in the others later: but for those
    /// that are lost `without` return. `known` is what the operator knows of the cluster. Nothing
    /// is changed.
    pub async fn read(
        env: &Env,
        storage: &Storage,
        credential: &StorageCredential,
        root: &Signer,
        without: &Without,
        known: &Trust,
    ) -> Result<Self, Failure> {
        let store = env.storages.store(storage, credential).map_err(unusable)?;
        let Search { heads, found, mut skipped } = Search::of(env, &*store, root, without, known).await?;
        let Some(mut remains) = found else {
            let more = match skipped.first() {
                Some(why) => format!(" The newest cannot be used: {why}."),
                None => " Say with --prefix where in the bucket `cluster` and `domain` lie.".into(),
            };
            return Err(Failure::not_found(format!(
                "{}/{} holds no backup of a ledger of this cluster that can be read.{more}",
                storage.bucket, storage.prefix
            )));
        };
        let last = remains.incarnation.saturating_add(INCARNATIONS_LATER_MAX);
        let seen = heads.iter().filter_map(|(path, _)| named(path)).map(|name| name.lease.incarnation);
        remains.incarnation = seen.filter(|seen| *seen <= last).fold(remains.incarnation, u32::max);
        let all = remains.storages();
        let mut marker = marked(&*store).await?;
        for _ in 1..MARKER_READS {
            if matches!(&marker, Err(failure) if failure.code == Code::Retry) {
                env.clock.sleep(MARKER_PAUSE).await;
                marker = marked(&*store).await?;
            }
        }
        // The storage has given other objects.
        let repository = match marker {
            Ok(repository) if all.iter().any(|known| known.repository == repository) => repository,
            unread => {
                remains.is_unmarked = true;
                let same = all.iter().find(|known| place::is_same(known, storage));
                let alike = same.or_else(|| all.iter().find(|known| place::is_alike(known, storage)));
                let unknown =
                    || Failure::invalid("its marker names a storage that the lost orchestrators did not know");
                alike.ok_or_else(|| unread.err().unwrap_or_else(unknown))?.repository
            }
        };
        if let Some(name) = without.storages.iter().find(|name| all.iter().all(|storage| storage.name != **name)) {
            return Err(Failure::not_found(format!("the lost orchestrators knew no storage {name:?}")));
        }
        let is_left_out = |other: &Storage| without.storages.contains(&other.name);
        // The one that was named may have been away, or put back: others may know who was revoked since, and where the
        // others are by now.
        let (mut looked, mut away): (Vec<Place>, Vec<(Place, Failure)>) = Default::default();
        let is_other = |place: &Place| place.0.repository != repository && !is_left_out(&place.0);
        while let Some(place) = remains.places().into_iter().find(|place| is_other(place) && !looked.contains(place)) {
            looked.push(place.clone());
            let search = async { Search::of(env, &*remains.store(env, &place.0)?, root, without, known).await };
            match search.await {
                Ok(search) => {
                    if let Some(newer) = search.found.filter(|found| found.age() > remains.age()) {
                        let (incarnation, is_unmarked) =
                            (remains.incarnation.max(newer.incarnation), remains.is_unmarked);
                        remains = Self { incarnation, is_unmarked, ..newer };
                        skipped = search.skipped;
                    }
                }
                Err(failure) => away.push((place, failure)),
            }
        }
        if let Some((place, failure)) = away.iter().find(|(place, _)| remains.places().contains(place)) {
            return Err(lost_too(&place.0, failure));
        }
        remains.skipped = skipped;
        let last = remains.incarnation.saturating_add(INCARNATIONS_LATER_MAX);
        for other in remains.storages().into_iter().filter(|other| !is_left_out(other)) {
            let store = if other.repository == repository {
                remains.find(env, &other, (storage, credential)).await.unwrap_or_else(|| store.clone())
            } else {
                remains.store(env, &other)?
            };
            let roots = roots::find(&*store, other.repository, &remains.items, &*env.clock, last).await;
            let roots = roots.map_err(|failure| lost_too(&other, &failure))?;
            remains.incarnation = remains.incarnation.max(roots.incarnation);
            remains.later += roots.snapshots;
            remains.unknown.extend(roots.unknown.iter().map(ToString::to_string));
            remains.succeeded.extend(roots.succeeded.iter().cloned());
            remains.damaged.extend_from_slice(&roots.damaged);
            roots.add_to(&mut remains.items);
        }
        remains.incarnation = remains
            .incarnation
            .checked_add(1)
            .ok_or_else(|| Failure::internal("there have been too many incarnations of this ledger"))?;
        Ok(remains)
    }

    /// Which of two backups is newer.
    fn age(&self) -> (u64, UnixMillis) {
        (self.keyset.0, self.at)
    }

    /// Another storage, with the credential that the lost orchestrators had.
    fn store(&self, env: &Env, other: &Storage) -> Result<Arc<dyn ObjectStore>, Failure> {
        let name = &other.name;
        let sealed = self.secrets.get(&SecretId::StorageMinting(other.repository)).ok_or_else(|| {
            Failure::corrupt(format!("the backup lacks the credential of {name:?}: leave it out by --without {name}"))
        })?;
        let credential: StorageCredential = codec::decode("storage credential", sealed.secret())?;
        env.storages.store(other, &credential).map_err(unusable)
    }

    /// Finds out where the storage is that the operator `named`. Some if it is where it was, and what
    /// was named is not.
    async fn find(
        &mut self,
        env: &Env,
        known: &Storage,
        (named, credential): (&Storage, &StorageCredential),
    ) -> Option<Arc<dyn ObjectStore>> {
        let secret = SecretId::StorageMinting(known.repository);
        let lost = self.secrets.get(&secret).cloned();
        self.same_credential = lost.as_ref().is_some_and(|lost| lost.secret() == codec::encode(credential));
        let lost = lost.and_then(|lost| codec::decode::<StorageCredential>("storage credential", lost.secret()).ok());
        let committed = |credential| Committed::new(env.rng.array(), codec::encode(credential));
        if !place::is_same(known, named) {
            let credentials: Vec<&StorageCredential> = [credential].into_iter().chain(&lost).collect();
            match place::look(env, known, named, &credentials, !self.is_unmarked).await {
                Found::There(store, credential) => {
                    self.secrets.insert(secret, committed(&credential));
                    return Some(store);
                }
                Found::Hidden => {}
                Found::Moved => {
                    let (repository, name) = (known.repository, known.name.clone());
                    self.moved = Some(Storage { repository, name, ..named.clone() });
                }
            }
        }
        // The credential that was given takes the place of the one that is lost.
        self.secrets.insert(secret, committed(credential));
        None
    }

    /// The storages of the cluster.
    fn storages(&self) -> Vec<Storage> {
        self.records.storages().cloned().collect()
    }

    /// Where they are, and what opens them.
    fn places(&self) -> Vec<Place> {
        let secret = |storage: &Storage| self.secrets.get(&SecretId::StorageMinting(storage.repository)).cloned();
        self.records.storages().map(|storage| (storage.clone(), secret(storage))).collect()
    }

    /// The records that count, as they are handed over: not the keyset, and none of who is lost.
    fn handed_over(&self, operator: &Operator) -> Vec<SignedRecord> {
        let is_admins = |record: &&Record| self.keyset.1.admins.iter().any(|admin| admin.key == *record.author());
        // Clients believe none that is older than one that they have seen: of the new keyset, all are newer.
        let version = Version::first(operator.trust().keyset_floor);
        let renewed = |record: &Record| match record.payload() {
            Payload::Storage(_) | Payload::Domain(_) => operator.sign_again(record, version),
            _ => Some(record.signed().clone()),
        };
        self.records.winners().filter(is_admins).filter_map(renewed).collect()
    }

    /// Where the lost orchestrators were.
    pub fn addresses(&self) -> Vec<String> {
        self.records.roster().into_iter().map(|node| node.address).collect()
    }

    /// How many clients there are.
    pub fn clients(&self) -> usize {
        self.items.iter().filter(|item| matches!(item, Item::Client { .. })).count()
    }

    /// How many snapshots there are, with those that were found beside the backup.
    pub fn snapshots(&self) -> usize {
        self.items.iter().filter(|item| matches!(item, Item::Snapshot(_))).count()
    }

    /// Makes waiting nodes the orchestrators of the cluster, with all of this.
    pub async fn rebuild(
        &self,
        env: &Env,
        candidates: &[Candidate],
        root: &Signer,
        (admin_seed, admin_name): ([u8; 32], &str),
        known: &Trust,
    ) -> Result<Rebuilt, Failure> {
        let addresses: Vec<String> = candidates.iter().map(|candidate| candidate.address.clone()).collect();
        let identity = Identity::of_operator(admin_seed);
        let endpoint = Endpoint::bind(env, &identity, any_port(&addresses), false)?;
        let founded = self.adopt(env, &endpoint, candidates, root, (identity.key(), admin_name), known).await;
        endpoint.close().await;
        let trust = Trust { later_root: self.keyset.1.later_root(), ..Trust::new(known.root, founded?, addresses) };
        let operator = Operator::new(env, admin_seed, trust)?;
        let done = self.fill(&operator, root).await;
        let trust = operator.trust();
        operator.close().await;
        Ok(Rebuilt { roster: done?, trust })
    }

    /// Has the nodes adopted by the next keyset. Its number.
    async fn adopt(
        &self,
        env: &Env,
        endpoint: &Endpoint,
        candidates: &[Candidate],
        root: &Signer,
        (admin, admin_name): (PublicKey, &str),
        known: &Trust,
    ) -> Result<u64, Failure> {
        let (mut orchestrators, mut adopted): (Vec<Orchestrator>, Option<Record>) = (Vec::new(), None);
        for candidate in candidates {
            let met = meet(endpoint, candidate, &known.root).await?;
            orchestrators.push(met.0);
            adopted = adopted.or(met.1);
        }
        let (number, last) = &self.keyset;
        let mut keyset = Keyset { orchestrators: orchestrators.clone(), founds: true, ..last.clone() };
        if keyset.admins.iter().all(|other| other.key != admin) {
            // That of the machine which is lost may have the same name.
            let is_taken = keyset.admins.iter().any(|other| other.name == admin_name);
            let name = if is_taken { format!("{admin_name}-{}", admin.short()) } else { admin_name.into() };
            keyset.admins.push(Admin::new(name, admin));
        }
        let record = match adopted {
            // An earlier attempt came this far.
            Some(record) if names_the_same(&record, &keyset) => record,
            Some(_) => {
                return Err(Failure::invalid(
                    "one of these nodes is an orchestrator of this cluster already: start it with an empty data directory",
                ));
            }
            None => {
                let version = Version::first(known.keyset_floor.max(*number) + 1);
                Record::sign(root, known.cluster(), version, Payload::Keyset(keyset))
            }
        };
        for (node, candidate) in orchestrators.iter().zip(candidates) {
            adopt_one(env, endpoint, node, &record, &candidate.code)
                .await
                .map_err(|failure| Failure::new(failure.code, format!("{}: {}", node.address, failure.message)))?;
        }
        Ok(record.version().keyset)
    }

    /// Hands over everything that was kept.
    async fn fill(&self, operator: &Operator, root: &Signer) -> Result<Roster, Failure> {
        if Self::is_done(operator).await? {
            probe::sometimes("a rebuild finds that an earlier one has handed over everything");
            return operator.settled().await;
        }
        for records in batches(self.handed_over(operator).into_iter()) {
            operator.call(wire::Submit { records }).await?;
        }
        let of_domains = |(id, _): &(&SecretId, &Committed)| matches!(id, SecretId::DomainIndex(_));
        let secrets: Vec<(&SecretId, &Committed)> = self.secrets.iter().filter(of_domains).collect();
        for some in secrets.chunks(SECRETS_AT_ONCE) {
            let mut sealed = Vec::new();
            for (id, secret) in some {
                sealed.push(Payload::Secret(operator.seal(**id, secret).await?));
            }
            operator.submit(sealed).await?;
        }
        // Also if an earlier attempt was told of another place.
        let now = |known: &Storage| self.moved.iter().find(|moved| moved.repository == known.repository).cloned();
        for known in self.storages() {
            let id = SecretId::StorageMinting(known.repository);
            let (mut storage, mut payloads) = (now(&known).unwrap_or(known), Vec::new());
            if let Some(secret) = self.secrets.get(&id) {
                storage.credential = secret.hash(&id);
                payloads.push(Payload::Secret(operator.seal(id, secret).await?));
            }
            payloads.push(Payload::Storage(storage));
            operator.submit(payloads).await?;
        }
        operator.seal_for_admins(root).await?;
        self.await_level(operator).await?;
        self.import(operator, root).await?;
        operator.settled().await
    }

    /// Waits until the new log may have what the lost one had.
    async fn await_level(&self, operator: &Operator) -> Result<(), Failure> {
        let give_up = operator.env.clock.monotonic() + LEVEL_PATIENCE;
        while self.level >= levels::KEYS_CHANGE && operator.call(wire::Speak {}).await?.active < Some(self.level) {
            if operator.env.clock.monotonic() >= give_up {
                return Err(Failure::retry(format!(
                    "the new log does not come to level {}: all of its orchestrators have to run, with a program as new as \
                     the lost ones had",
                    self.level
                )));
            }
            operator.env.clock.sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Whether an earlier attempt has handed over everything, and was interrupted after that.
    async fn is_done(operator: &Operator) -> Result<bool, Failure> {
        let seen = operator.call(wire::Inspect {}).await?;
        Ok(seen.readiness == wire::Readiness::Open && !seen.importing)
    }

    /// Has the log begin again with these pieces. How many of them it has. An earlier attempt
    /// may have begun with others, since it looked at the storage at another time: what it
    /// handed over is dropped by beginning in one more incarnation.
    async fn begin(&self, operator: &Operator, root: &Signer) -> Result<u64, Failure> {
        let mut charter = Charter {
            cluster: operator.cluster,
            incarnation: self.incarnation,
            items: self.items.len() as u64,
            digest: self.items.iter().fold(EMPTY_DIGEST, |before, item| digest(&before, item)),
            more: Default::default(),
        };
        for _ in 0..BEGINNINGS_MAX {
            match operator.call(wire::Found { charter: charter.sign(root) }).await {
                Err(failure) if failure.code == Code::Invalid => {
                    if Self::is_done(operator).await? {
                        return Ok(charter.items);
                    }
                    probe::sometimes("a rebuild begins in one more incarnation");
                    let seen = operator.call(wire::Inspect {}).await?;
                    charter.incarnation = charter.incarnation.max(seen.incarnation).checked_add(1).ok_or(failure)?;
                }
                begun => return begun,
            }
        }
        Err(Failure::retry("the ledger begins again by another hand as well: make sure that only one does it"))
    }

    async fn import(&self, operator: &Operator, root: &Signer) -> Result<(), Failure> {
        let mut place = self.begin(operator, root).await?;
        while let Some(rest) = self.items.get(usize::try_from(place).unwrap_or(usize::MAX)..)
            && !rest.is_empty()
        {
            let most = if probe::buggify(Point::PieceByPiece) { 1 } else { limits::IMPORT_ITEMS_MAX };
            let items = fitting(rest, most).to_vec();
            let after = operator.call(wire::Import { from: place, items }).await?;
            if after <= place {
                return Err(Failure::new(Code::Internal, "the import does not go on: run the same command again"));
            }
            place = after;
            if probe::buggify(Point::RebuildBreaksOff) {
                return Err(Failure::retry("the operator's machine went away"));
            }
        }
        Ok(())
    }
}

/// The first of these pieces, as far as they go into one command; one at least.
fn fitting(rest: &[Item], most: usize) -> &[Item] {
    let mut bytes = 0;
    let fits = |item: &&Item| {
        bytes += codec::encode(*item).len();
        bytes <= IMPORT_BYTES
    };
    let count = rest.iter().take(most).take_while(fits).count().max(1);
    rest.get(..count).unwrap_or(rest)
}

/// Looks whether any of the old orchestrators is still at work. Its address, if so: while
/// one is left, nothing is lost.
pub async fn survivor(env: &Env, admin_seed: [u8; 32], trust: &Trust) -> Result<Option<String>, Failure> {
    let identity = Identity::of_operator(admin_seed);
    let endpoint = Endpoint::bind(env, &identity, any_port(&trust.addresses), false)?;
    let looks = trust.addresses.iter().map(|address| async {
        let peer = endpoint.dial(address, None, Pace::Busy, PATIENCE).await.ok()?;
        let at_work = match peer.call(wire::Inspect {}, PATIENCE).await {
            Ok(seen) => seen.readiness == wire::Readiness::Open && !seen.importing,
            // Who has nothing but the root key is no admin to it.
            Err(refusal) if matches!(refusal.code, Code::Denied | Code::Retry) => {
                let shown = peer.call(wire::Hello { agent: crate::AGENT.into() }, PATIENCE).await;
                let shown = shown.ok().and_then(|welcome| Record::open(welcome.keyset?, &trust.cluster()).ok());
                let is_stranger = |keyset: &Keyset| keyset.admins.iter().all(|admin| admin.key != identity.key());
                shown.is_some_and(|record| record.keyset_under(&trust.root).is_some_and(is_stranger))
            }
            Err(_) => false,
        };
        peer.close();
        at_work.then(|| address.clone())
    });
    let found = futures_util::future::join_all(looks).await.into_iter().flatten().next();
    endpoint.close().await;
    Ok(found)
}

/// What to say when another storage than the one that was named does not answer.
fn lost_too(other: &Storage, failure: &Failure) -> Failure {
    let name = &other.name;
    Failure::new(
        failure.code,
        format!(
            "{name}: {failure}; if the storage {name:?} is lost too, say --without {name}: what was stored there after the \
             backup was written is then not known"
        ),
    )
}

#[cfg(test)]
mod tests {
    use protocol::{
        decided::Doubt,
        ids::{ClientId, DomainId, LeaseId, RepositoryId, Sha256},
        names::{ObjectName, Place},
    };

    use super::*;

    #[test]
    fn what_is_handed_over_at_once_fits_a_command() {
        let (repository, domain) = (RepositoryId([1; 16]), DomainId([2; 16]));
        let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([3; 32]) };
        let doubt = Doubt { key: Place::Pack(domain).object(name), is_missing: true };
        let item = Item::Doubted { repository, domain, doubt, epoch: 1, own: Some(ClientId([4; 16])) };
        let one = codec::encode(&item).len();
        let items = vec![item; 2 * IMPORT_BYTES / one];
        assert_eq!(fitting(&items, usize::MAX).len(), IMPORT_BYTES / one);
        assert_eq!([fitting(&items, 7).len(), fitting(&items[..3], usize::MAX).len()], [7, 3]);
    }
}
