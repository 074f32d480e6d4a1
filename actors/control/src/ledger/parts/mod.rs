//! Serialization of the ledger in parts, for storing it on disk and sending it to peers.
//!
//! Invariant: equal ledgers have equal parts, and loading all parts into an empty ledger reproduces the original.
//! Changed parts are found by comparing two states, so there is no dirty flag to forget.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use protocol::{
    codec::{self, DecodeError},
    ids::{ClientId, ClusterId, DomainId, Hash, LeaseId, OrderId, RepositoryId, SeriesId, TokenId},
    names::ObjectName,
    record::Slot,
    replicated::{Comparison, Disposition, Enrollment, Extent, SnapshotRecord, audit::AuditEntry, cluster_version},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    Client, Ledger,
    dispositions::Holds,
    history::FailedDays,
    keysets::Admitted,
    lease::Chain,
    pruning::Pruning,
    publish::{Claim, Published, Reuse},
    rebuild::Import,
    results::Results,
    shares::Shares,
};
use crate::damage::SuspectEntry;

/// Snapshots in one part. Each commit rewrites the newest part, which is half full on average.
const SNAPSHOTS_PER_PART: u64 = 16;
/// Dispositions of snapshots in one part.
const DISPOSITIONS_PER_PART: u64 = 256;
/// Extents of snapshots in one part.
const EXTENTS_PER_PART: u64 = 64;
/// Entries of the audit trail in one part.
const AUDIT_ENTRIES_PER_PART: u64 = 64;

/// Identifies a part. The parts of one client sort together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PartKey {
    /// The cluster id, incarnation, applied index, current keyset and rebuild progress.
    Core,
    /// State added after cluster version 1. Absent at that version.
    Later,
    /// The cluster time.
    Time,
    /// Audit entries, grouped by `number / AUDIT_ENTRIES_PER_PART`.
    Audit(u64),
    /// A token's redemptions and refusals.
    Token(TokenId),
    /// A part of a client's state.
    Client(ClientId, OfClient),
    /// A part of a domain's deduplication state in a repository.
    Reuse(RepositoryId, DomainId, OfReuse),
    /// The number of changes that need a prompt ledger backup. Level 3.
    KeyChanges,
    /// The newest generation of a domain. Level 3.
    Rotation(DomainId),
    /// A change of the policies. Level 4.
    Amendment(u64),
    /// An order. Level 4.
    Order(OrderId),
    /// An alert. Level 4.
    Alert(Hash),
    /// The instructions about pruning a storage. Level 5.
    PruneOrders(RepositoryId),
    /// The space that a domain has used in a repository over time. Level 6.
    UsageDays(RepositoryId, DomainId),
    /// The state of a location of a storage. Level 8.
    Location(RepositoryId, Slot),
    /// The weekly report that an alert target has received last. Level 9.
    ReportSent(Hash),
}

/// The parts of a client's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OfClient {
    /// Its enrollment and the machines that use its keys.
    Enrollment,
    /// Its open lease, closed leases and lease attempts in a repository.
    Chain(RepositoryId),
    /// Its snapshots in a repository, grouped by `sequence / SNAPSHOTS_PER_PART`.
    Snapshots(RepositoryId, u64),
    /// Its keeper keys and attestation results.
    Keeping,
    /// Its keys under the key certificate with this number. Level 3.
    Tenure(u64),
    /// The parties that can decrypt its backups. Level 3.
    Custody,
    /// Its shares. Level 3.
    Shares,
    /// Its last run report. Level 4.
    Reported,
    /// Marks of its snapshots in a repository, grouped by `sequence / MARKS_PER_PART`. Level 5.
    Dispositions(RepositoryId, u64),
    /// The statement about its snapshots that has this number. Level 5.
    Statement(u64),
    /// Facts that hold back the expiry of its snapshots. Level 5.
    Holds,
    /// Its measured usage in a repository. Level 5.
    Usage(RepositoryId),
    /// The recent days on which its backups failed. Level 6.
    FailedDays,
    /// Extents of its snapshots in a repository, grouped by `sequence / EXTENTS_PER_PART`. Level 7.
    Extents(RepositoryId, u64),
    /// The terms of the recovery token that introduced the key certificate with this number. Level 9.
    Approval(u64),
    /// The readers that its recovery kit or recovery tokens have admitted. Level 9.
    Readers,
    /// Its passed checks, and its answers to orders. Level 9.
    Results,
    /// Comparisons of its snapshots in a repository, grouped as the extents are. Level 9.
    Comparisons(RepositoryId, u64),
    /// The floor of its chain in a repository. Level 9.
    Floor(RepositoryId),
    /// The summary of one of its series in a repository. Level 9.
    Summary(RepositoryId, SeriesId),
}

/// The parts of a domain's deduplication state. Objects are sharded by the first byte of their SHA-256, and lost leases
/// by the first byte of the client id, so that a change rewrites little.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OfReuse {
    /// The publisher's claim and the suspect epoch.
    Claim,
    /// Own segments that wait to be published.
    Own(u8),
    /// Published segments.
    Published(u8),
    /// Suspect objects.
    Suspect(u8),
    /// Leases whose packs are to be indexed again.
    Lost(u8),
    /// The state of pruning. Level 5.
    Pruning,
    /// Packs of the open batch. Level 5.
    Retired(u8),
    /// Packs that left it. Level 5.
    Spared(u8),
    /// Packs of the last condemned batch. Level 5.
    Condemned(u8),
    /// Segments that were in use at the fence. Level 5.
    InUse(u8),
    /// Replaced segments that still serve for reading. Level 5.
    Replaced(u8),
    /// Leases whose commit objects are not snapshots. Level 5.
    Ignored,
    /// The measured usage. Level 5.
    Usage,
}

type Parts = BTreeMap<PartKey, Vec<u8>>;

impl Ledger {
    /// All parts.
    pub fn parts(&self) -> impl Iterator<Item = (PartKey, Vec<u8>)> {
        self.changed_since(None).filter_map(|(key, part)| Some((key, part?)))
    }

    /// The parts that differ from those of an earlier state: their bytes, or none if they are gone.
    pub fn changed_since<'a>(
        &'a self,
        before: Option<&'a Self>,
    ) -> impl Iterator<Item = (PartKey, Option<Vec<u8>>)> + 'a {
        let tokens = each(before.map(|before| &before.tokens), &self.tokens, PartKey::Token);
        let clients = differing(before.map(|before| &before.clients), &self.clients);
        let clients = clients.flat_map(|(id, before, now)| {
            let parts = |client: Option<&Arc<Client>>| client.map(|client| client.parts(*id)).unwrap_or_default();
            changed(parts(before), parts(now))
        });
        let reuse = differing(before.map(|before| &before.reuse), &self.reuse);
        let reuse = reuse.flat_map(|((repository, domain), before, now)| {
            let parts =
                |reuse: Option<&Reuse>| reuse.map(|reuse| reuse.parts(*repository, *domain)).unwrap_or_default();
            changed(parts(before), parts(now))
        });
        let of_cluster = before.map(Self::of_cluster).unwrap_or_default();
        let of_keys = changed(before.map(Self::of_keys).unwrap_or_default(), self.of_keys());
        let fleet = each(before.map(|before| &before.fleet.amendments), &self.fleet.amendments, PartKey::Amendment)
            .chain(each(before.map(|before| &before.fleet.orders), &self.fleet.orders, PartKey::Order))
            .chain(each(before.map(|before| &before.fleet.alerts), &self.fleet.alerts, PartKey::Alert))
            .chain(each(before.map(|it| &it.fleet.reports_sent), &self.fleet.reports_sent, PartKey::ReportSent));
        let first = changed(of_cluster, self.of_cluster()).into_iter().chain(tokens);
        let prune_orders = each(before.map(|before| &before.prune_orders), &self.prune_orders, PartKey::PruneOrders);
        let usage_days = each(before.map(|before| &before.usage_days), &self.usage_days, |(repository, domain)| {
            PartKey::UsageDays(repository, domain)
        });
        let locations = each(before.map(|before| &before.locations), &self.locations, |(repository, slot)| {
            PartKey::Location(repository, slot)
        });
        let storages = prune_orders.chain(usage_days).chain(locations);
        first.chain(clients).chain(reuse).chain(of_keys).chain(fleet).chain(storages)
    }

    /// Loads a part. Loading all parts into an empty ledger reproduces the original, if each client's come in order.
    pub fn put_part(&mut self, key: &PartKey, bytes: &[u8]) -> Result<(), DecodeError> {
        match *key {
            PartKey::Core => {
                let core: (ClusterId, u32, Option<u64>, Option<Admitted>, Option<Import>) = read(bytes)?;
                if core.0 != self.cluster {
                    return Err(misplaced("it belongs to another cluster"));
                }
                (_, self.incarnation, self.applied, self.keyset, self.import) = core;
            }
            PartKey::Later => self.later = read(bytes)?,
            PartKey::Time => self.time = read(bytes)?,
            PartKey::Audit(_) => self.audit.take(read(bytes)?),
            PartKey::Token(token) => _ = self.tokens.insert(token, read(bytes)?),
            PartKey::Client(id, OfClient::Enrollment) => {
                let (enrollment, welcomed, machines): (Enrollment, _, _) = read(bytes)?;
                if enrollment.client != id {
                    return Err(misplaced("it belongs to another client"));
                }
                self.clients.insert(id, Arc::new(Client { machines, ..Client::new(enrollment, welcomed) }));
            }
            PartKey::Client(id, OfClient::Chain(repository)) => {
                let chain: Chain = read_chain(bytes)?;
                self.open.extend(chain.lease.iter().map(|lease| (lease.id, (id, repository))));
                self.client_mut(&id)?.chains.insert(repository, chain);
            }
            PartKey::Client(id, OfClient::Snapshots(repository, _)) => {
                let snapshots: Vec<SnapshotRecord> = read(bytes)?;
                if snapshots.iter().any(|snapshot| (snapshot.client, snapshot.repository) != (id, repository)) {
                    return Err(misplaced("its snapshots belong to another client or repository"));
                }
                let chain = self.chain_mut(&id, &repository)?;
                chain.snapshots.extend(snapshots.into_iter().map(|snapshot| (snapshot.commit.sequence, snapshot)));
            }
            PartKey::Client(id, OfClient::Keeping) => self.client_mut(&id)?.keeping = read(bytes)?,
            PartKey::Client(id, OfClient::Tenure(_)) => self.put_tenure(&id, read(bytes)?).ok_or_else(no_client)?,
            PartKey::Client(id, OfClient::Approval(number)) => {
                self.client_mut(&id)?.approvals.insert(number, read(bytes)?);
            }
            PartKey::Client(id, OfClient::Custody) => self.client_mut(&id)?.custody = Some(read(bytes)?),
            PartKey::Client(id, OfClient::Shares) => self.put_shares(&id, read(bytes)?).ok_or_else(no_client)?,
            PartKey::Client(id, OfClient::Readers) => self.put_readers(&id, read(bytes)?).ok_or_else(no_client)?,
            PartKey::Client(id, OfClient::Reported) => self.client_mut(&id)?.reported = Some(read(bytes)?),
            PartKey::Client(id, OfClient::Results) => self.client_mut(&id)?.results = read(bytes)?,
            PartKey::Client(id, OfClient::Dispositions(repository, _)) => {
                let dispositions: Vec<(u64, Disposition)> = read(bytes)?;
                let chain = self.chain_mut(&id, &repository)?;
                if dispositions.iter().any(|(sequence, _)| !chain.snapshots.contains_key(sequence)) {
                    return Err(misplaced("it marks a snapshot that does not exist"));
                }
                chain.dispositions.extend(dispositions);
            }
            PartKey::Client(id, OfClient::Statement(number)) => {
                self.client_mut(&id)?.statements.insert(number, read(bytes)?);
            }
            PartKey::Client(id, OfClient::Holds) => self.client_mut(&id)?.holds = read(bytes)?,
            PartKey::Client(id, OfClient::Usage(repository)) => {
                self.chain_mut(&id, &repository)?.usage = Some(read(bytes)?)
            }
            PartKey::Client(id, OfClient::FailedDays) => self.client_mut(&id)?.failed_days = read(bytes)?,
            PartKey::Client(id, OfClient::Extents(repository, _)) => {
                self.chain_mut(&id, &repository)?.extents.extend(read::<Vec<(u64, Extent)>>(bytes)?);
            }
            PartKey::Client(id, OfClient::Comparisons(repository, _)) => {
                self.chain_mut(&id, &repository)?.comparisons.extend(read::<Vec<(u64, Comparison)>>(bytes)?);
            }
            PartKey::Client(id, OfClient::Floor(repository)) => {
                self.chain_mut(&id, &repository)?.floor = Some(read(bytes)?);
            }
            PartKey::Client(id, OfClient::Summary(repository, series)) => {
                self.chain_mut(&id, &repository)?.summaries.insert(series, read(bytes)?);
            }
            PartKey::UsageDays(repository, domain) => _ = self.usage_days.insert((repository, domain), read(bytes)?),
            PartKey::Location(repository, slot) => _ = self.locations.insert((repository, slot), read(bytes)?),
            PartKey::PruneOrders(repository) => _ = self.prune_orders.insert(repository, read(bytes)?),
            PartKey::Amendment(entry) => _ = self.fleet.amendments.insert(entry, read(bytes)?),
            PartKey::Order(id) => _ = self.fleet.orders.insert(id, read(bytes)?),
            PartKey::Alert(key) => _ = self.fleet.alerts.insert(key, read(bytes)?),
            PartKey::ReportSent(target) => _ = self.fleet.reports_sent.insert(target, read(bytes)?),
            PartKey::KeyChanges => self.key_changes = read(bytes)?,
            PartKey::Rotation(domain) => _ = self.rotations.insert(domain, read(bytes)?),
            PartKey::Reuse(repository, domain, part) => {
                self.reuse.entry((repository, domain)).or_default().put_part(part, bytes)?;
            }
        }
        Ok(())
    }

    fn client_mut(&mut self, id: &ClientId) -> Result<&mut Client, DecodeError> {
        self.clients.get_mut(id).map(Arc::make_mut).ok_or_else(no_client)
    }

    fn chain_mut(&mut self, id: &ClientId, repository: &RepositoryId) -> Result<&mut Chain, DecodeError> {
        self.client_mut(id)?
            .chains
            .get_mut(repository)
            .ok_or_else(|| misplaced("its snapshots come before their chain"))
    }

    /// The cluster-wide parts.
    fn of_cluster(&self) -> Parts {
        let core = codec::encode(&(self.cluster, self.incarnation, self.applied, &self.keyset, &self.import));
        let mut parts = Parts::from([(PartKey::Core, core), (PartKey::Time, codec::encode(&self.time))]);
        if self.cluster_version() > cluster_version::FIRST {
            parts.insert(PartKey::Later, codec::encode(&self.later));
        }
        let audit = self.audit(0).map(|entry: &AuditEntry| (entry.number / AUDIT_ENTRIES_PER_PART, entry));
        parts.extend(encoded(gathered(audit), PartKey::Audit));
        parts
    }

    /// The cluster-wide parts about key changes. Level 3.
    fn of_keys(&self) -> Parts {
        let changes = (self.key_changes > 0).then(|| (PartKey::KeyChanges, codec::encode(&self.key_changes)));
        let rotations = self.rotations.iter().map(|(domain, last)| (PartKey::Rotation(*domain), codec::encode(last)));
        changes.into_iter().chain(rotations).collect()
    }
}

impl Client {
    fn parts(&self, id: ClientId) -> Parts {
        let Self {
            enrollment,
            welcomed,
            machines,
            chains,
            keeping,
            tenures,
            approvals,
            custody,
            shares,
            readers,
            reported,
            results,
            statements,
            holds,
            failed_days,
        } = self;
        let enrollment = codec::encode(&(enrollment, welcomed, machines));
        let mut parts = Parts::from([(PartKey::Client(id, OfClient::Enrollment), enrollment)]);
        if !keeping.is_empty() {
            parts.insert(PartKey::Client(id, OfClient::Keeping), codec::encode(keeping));
        }
        let part = |of: OfClient, bytes| (PartKey::Client(id, of), bytes);
        parts.extend(tenures.iter().map(|tenure| part(OfClient::Tenure(tenure.number), codec::encode(tenure))));
        parts.extend(approvals.iter().map(|(number, terms)| part(OfClient::Approval(*number), codec::encode(terms))));
        parts.extend(custody.iter().map(|custody| part(OfClient::Custody, codec::encode(custody))));
        parts.extend((*shares != Shares::default()).then(|| part(OfClient::Shares, codec::encode(shares))));
        parts.extend((!readers.is_empty()).then(|| part(OfClient::Readers, codec::encode(readers))));
        parts.extend(reported.iter().map(|reported| part(OfClient::Reported, codec::encode(reported))));
        parts.extend((*results != Results::default()).then(|| part(OfClient::Results, codec::encode(results))));
        parts.extend(statements.iter().map(|(number, it)| part(OfClient::Statement(*number), codec::encode(it))));
        parts.extend((*holds != Holds::default()).then(|| part(OfClient::Holds, codec::encode(holds))));
        let has_failed = *failed_days != FailedDays::default();
        parts.extend(has_failed.then(|| part(OfClient::FailedDays, codec::encode(failed_days))));
        for (repository, chain) in chains {
            let Chain { lease, snapshots, left, attempts, dispositions, usage, extents, comparisons, floor, summaries } =
                chain;
            parts.extend(floor.iter().map(|floor| part(OfClient::Floor(*repository), codec::encode(floor))));
            for (series, summary) in summaries {
                parts.insert(PartKey::Client(id, OfClient::Summary(*repository, *series)), codec::encode(summary));
            }
            let comparisons = gathered(comparisons.iter().map(|entry| (entry.0 / EXTENTS_PER_PART, entry)));
            parts
                .extend(encoded(comparisons, |number| PartKey::Client(id, OfClient::Comparisons(*repository, number))));
            let extents = gathered(extents.iter().map(|extent| (extent.0 / EXTENTS_PER_PART, extent)));
            parts.extend(encoded(extents, |number| PartKey::Client(id, OfClient::Extents(*repository, number))));
            let dispositions =
                dispositions.iter().map(|disposition| (disposition.0 / DISPOSITIONS_PER_PART, disposition));
            parts.extend(encoded(gathered(dispositions), |number| {
                PartKey::Client(id, OfClient::Dispositions(*repository, number))
            }));
            parts.extend(usage.iter().map(|usage| part(OfClient::Usage(*repository), codec::encode(usage))));
            let chain = codec::encode(&(lease, left, attempts));
            parts.insert(PartKey::Client(id, OfClient::Chain(*repository)), chain);
            let snapshots = snapshots.iter().map(|(sequence, snapshot)| (sequence / SNAPSHOTS_PER_PART, snapshot));
            let key = |number| PartKey::Client(id, OfClient::Snapshots(*repository, number));
            parts.extend(encoded(gathered(snapshots), key));
        }
        parts
    }
}

fn read_chain(bytes: &[u8]) -> Result<Chain, DecodeError> {
    let (lease, left, attempts) = read(bytes)?;
    Ok(Chain { lease, left, attempts, ..Chain::default() })
}

impl Reuse {
    fn parts(&self, repository: RepositoryId, domain: DomainId) -> Parts {
        let key = |part| PartKey::Reuse(repository, domain, part);
        let mut parts = Parts::from([(key(OfReuse::Claim), codec::encode(&(self.epoch, &self.claim)))]);
        let own = self.own.iter().map(|own| (of_object(&own.1), own));
        parts.extend(encoded(gathered(own), |number| key(OfReuse::Own(number))));
        let published = self.published.iter().map(|published| (of_object(published.0), published));
        parts.extend(encoded(gathered(published), |number| key(OfReuse::Published(number))));
        let suspects = self.suspects.all().map(|entry| (of_object(&entry.suspect.key.name), entry));
        parts.extend(encoded(gathered(suspects), |number| key(OfReuse::Suspect(number))));
        let lost = self.lost.iter().map(|lost| (lost.0.0[0], lost));
        parts.extend(encoded(gathered(lost), |number| key(OfReuse::Lost(number))));
        let Pruning { state, retired, spared, condemned, replaced, in_use, ignored } = &self.pruning;
        let sets = [
            (&**retired, OfReuse::Retired as fn(u8) -> OfReuse),
            (spared, OfReuse::Spared),
            (&**condemned, OfReuse::Condemned),
            (in_use, OfReuse::InUse),
        ];
        for (names, of) in sets {
            parts.extend(encoded(gathered(names.iter().map(|name| (of_object(name), name))), |number| key(of(number))));
        }
        let replaced = replaced.iter().map(|replaced| (of_object(replaced.0), replaced));
        parts.extend(encoded(gathered(replaced), |number| key(OfReuse::Replaced(number))));
        parts.extend((*state != Default::default()).then(|| (key(OfReuse::Pruning), codec::encode(state))));
        parts.extend((!ignored.is_empty()).then(|| (key(OfReuse::Ignored), codec::encode(ignored))));
        let measured = &self.measured;
        parts.extend((*measured != Default::default()).then(|| (key(OfReuse::Usage), codec::encode(measured))));
        parts
    }

    fn put_part(&mut self, part: OfReuse, bytes: &[u8]) -> Result<(), DecodeError> {
        match part {
            OfReuse::Claim => (self.epoch, self.claim) = read::<(u64, Option<Claim>)>(bytes)?,
            OfReuse::Own(_) => self.own.extend(read::<BTreeSet<(ClientId, ObjectName)>>(bytes)?),
            OfReuse::Published(_) => self.published.extend(read::<Vec<(ObjectName, Published)>>(bytes)?),
            OfReuse::Suspect(_) => {
                read::<Vec<SuspectEntry>>(bytes)?.into_iter().for_each(|entry| self.suspects.insert(entry));
            }
            OfReuse::Lost(_) => self.lost.extend(read::<BTreeSet<(ClientId, LeaseId)>>(bytes)?),
            OfReuse::Pruning => self.pruning.state = read(bytes)?,
            OfReuse::Retired(_) => Arc::make_mut(&mut self.pruning.retired).extend(read::<Vec<ObjectName>>(bytes)?),
            OfReuse::Spared(_) => self.pruning.spared.extend(read::<Vec<ObjectName>>(bytes)?),
            OfReuse::Condemned(_) => Arc::make_mut(&mut self.pruning.condemned).extend(read::<Vec<ObjectName>>(bytes)?),
            OfReuse::InUse(_) => self.pruning.in_use.extend(read::<Vec<ObjectName>>(bytes)?),
            OfReuse::Replaced(_) => self.pruning.replaced.extend(read::<Vec<(ObjectName, Published)>>(bytes)?),
            OfReuse::Ignored => self.pruning.ignored = read(bytes)?,
            OfReuse::Usage => self.measured = read(bytes)?,
        }
        Ok(())
    }
}

fn of_object(name: &ObjectName) -> u8 {
    name.hash.0[0]
}

/// Groups values by key.
fn gathered<N: Ord, T>(all: impl Iterator<Item = (N, T)>) -> BTreeMap<N, Vec<T>> {
    let mut gathered: BTreeMap<N, Vec<T>> = BTreeMap::new();
    all.for_each(|(number, one)| gathered.entry(number).or_default().push(one));
    gathered
}

fn encoded<N, T: Serialize>(
    gathered: BTreeMap<N, Vec<T>>,
    key: impl Fn(N) -> PartKey,
) -> impl Iterator<Item = (PartKey, Vec<u8>)> {
    gathered.into_iter().map(move |(number, some)| (key(number), codec::encode(&some)))
}

/// The entries that differ between two maps, as key, old value and new value.
fn differing<'a, K: Ord, V: PartialEq>(
    before: Option<&'a BTreeMap<K, V>>,
    now: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    let gone = before.into_iter().flatten().filter(|(key, _)| !now.contains_key(key));
    let gone = gone.map(|(key, was)| (key, Some(was), None));
    let there = now.iter().map(move |(key, is)| (key, before.and_then(|before| before.get(key)), Some(is)));
    gone.chain(there.filter(|(_, was, is)| was != is))
}

/// The changed parts of a map in which each entry is one part.
fn each<'a, K: Ord + Copy, V: PartialEq + Serialize>(
    before: Option<&'a BTreeMap<K, V>>,
    now: &'a BTreeMap<K, V>,
    key: fn(K) -> PartKey,
) -> impl Iterator<Item = (PartKey, Option<Vec<u8>>)> {
    differing(before, now).map(move |(id, _, now)| (key(*id), now.map(codec::encode)))
}

fn changed(mut before: Parts, now: Parts) -> Vec<(PartKey, Option<Vec<u8>>)> {
    let is_other = |(key, bytes): &(PartKey, Vec<u8>)| before.remove(key).as_ref() != Some(bytes);
    let mut changed: Vec<_> = now.into_iter().filter(is_other).map(|(key, bytes)| (key, Some(bytes))).collect();
    changed.extend(before.into_keys().map(|key| (key, None)));
    changed
}

const WHAT: &str = "part of the ledger";

fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    codec::decode(WHAT, bytes)
}

fn no_client() -> DecodeError {
    misplaced("it refers to a client that does not exist")
}

fn misplaced(reason: &str) -> DecodeError {
    DecodeError::Malformed { what: WHAT, reason: reason.into() }
}
