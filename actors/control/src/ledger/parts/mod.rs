//! Serialization of the ledger in parts, for storing it on disk and sending it to peers.
//!
//! Invariant: equal ledgers have equal parts, and loading all parts into an empty ledger reproduces the original.
//! Changed parts are found by comparing two states, so there is no dirty flag to forget.

mod load;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use protocol::{
    codec,
    ids::{ClientId, DomainId, Hash, OrderId, RepositoryId, SeriesId, TokenId},
    names::ObjectName,
    record::Slot,
    replicated::{audit::AuditEntry, cluster_version},
};
use serde::{Deserialize, Serialize};

use super::{
    Client, Ledger, dispositions::Holds, history::FailedDays, lease::Chain, pruning::Pruning, publish::Reuse,
    results::Results, runs::Runs, shares::Shares,
};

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
    /// Dispositions of its snapshots in a repository, grouped by `sequence / DISPOSITIONS_PER_PART`. Level 5.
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
    /// The history of its backups. Level 10.
    Runs,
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
    /// Packs that were taken out of the open batch. Level 5.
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
        let tokens = changed_entries(before.map(|before| &before.tokens), &self.tokens, PartKey::Token);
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

        let cluster_parts = changed(before.map(Self::cluster_parts).unwrap_or_default(), self.cluster_parts());
        let key_parts = changed(before.map(Self::key_parts).unwrap_or_default(), self.key_parts());

        let fleet =
            changed_entries(before.map(|before| &before.fleet.amendments), &self.fleet.amendments, PartKey::Amendment)
                .chain(changed_entries(before.map(|before| &before.fleet.orders), &self.fleet.orders, PartKey::Order))
                .chain(changed_entries(before.map(|before| &before.fleet.alerts), &self.fleet.alerts, PartKey::Alert))
                .chain(changed_entries(
                    before.map(|it| &it.fleet.reports_sent),
                    &self.fleet.reports_sent,
                    PartKey::ReportSent,
                ));

        let prune_orders =
            changed_entries(before.map(|before| &before.prune_orders), &self.prune_orders, PartKey::PruneOrders);
        let usage_days =
            changed_entries(before.map(|before| &before.usage_days), &self.usage_days, |(repository, domain)| {
                PartKey::UsageDays(repository, domain)
            });
        let locations =
            changed_entries(before.map(|before| &before.locations), &self.locations, |(repository, slot)| {
                PartKey::Location(repository, slot)
            });
        let storages = prune_orders.chain(usage_days).chain(locations);

        cluster_parts
            .into_iter()
            .chain(tokens)
            .chain(clients)
            .chain(reuse)
            .chain(key_parts)
            .chain(fleet)
            .chain(storages)
    }

    /// The cluster-wide parts.
    fn cluster_parts(&self) -> Parts {
        let core = codec::encode(&(self.cluster, self.incarnation, self.applied, &self.keyset, &self.import));
        let mut parts = Parts::from([(PartKey::Core, core), (PartKey::Time, codec::encode(&self.time))]);
        if self.cluster_version() > cluster_version::FIRST {
            parts.insert(PartKey::Later, codec::encode(&self.later));
        }
        let audit = self.audit(0).map(|entry: &AuditEntry| (entry.number / AUDIT_ENTRIES_PER_PART, entry));
        parts.extend(encoded(grouped(audit), PartKey::Audit));
        parts
    }

    /// The cluster-wide parts about key changes. Level 3.
    fn key_parts(&self) -> Parts {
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
            runs,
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
        parts.extend((*runs != Runs::default()).then(|| part(OfClient::Runs, codec::encode(runs))));

        for (repository, chain) in chains {
            parts.extend(chain.parts(id, *repository));
        }
        parts
    }
}

impl Chain {
    fn parts(&self, client: ClientId, repository: RepositoryId) -> Parts {
        let Self { lease, snapshots, left, attempts, dispositions, usage, extents, comparisons, floor, summaries } =
            self;
        let key = |part| PartKey::Client(client, part);

        let mut parts = Parts::from([(key(OfClient::Chain(repository)), codec::encode(&(lease, left, attempts)))]);
        parts.extend(usage.iter().map(|usage| (key(OfClient::Usage(repository)), codec::encode(usage))));
        parts.extend(floor.iter().map(|floor| (key(OfClient::Floor(repository)), codec::encode(floor))));
        for (series, summary) in summaries {
            parts.insert(key(OfClient::Summary(repository, *series)), codec::encode(summary));
        }

        let snapshots = snapshots.iter().map(|(sequence, snapshot)| (sequence / SNAPSHOTS_PER_PART, snapshot));
        parts.extend(encoded(grouped(snapshots), |number| key(OfClient::Snapshots(repository, number))));
        let dispositions = dispositions.iter().map(|entry| (entry.0 / DISPOSITIONS_PER_PART, entry));
        parts.extend(encoded(grouped(dispositions), |number| key(OfClient::Dispositions(repository, number))));
        let extents = extents.iter().map(|entry| (entry.0 / EXTENTS_PER_PART, entry));
        parts.extend(encoded(grouped(extents), |number| key(OfClient::Extents(repository, number))));
        let comparisons = comparisons.iter().map(|entry| (entry.0 / EXTENTS_PER_PART, entry));
        parts.extend(encoded(grouped(comparisons), |number| key(OfClient::Comparisons(repository, number))));
        parts
    }
}

impl Reuse {
    fn parts(&self, repository: RepositoryId, domain: DomainId) -> Parts {
        let key = |part| PartKey::Reuse(repository, domain, part);
        let mut parts = Parts::from([(key(OfReuse::Claim), codec::encode(&(self.epoch, &self.claim)))]);

        let own = self.own.iter().map(|own| (shard_of(&own.1), own));
        parts.extend(encoded(grouped(own), |number| key(OfReuse::Own(number))));
        let published = self.published.iter().map(|published| (shard_of(published.0), published));
        parts.extend(encoded(grouped(published), |number| key(OfReuse::Published(number))));
        let suspects = self.suspects.all().map(|entry| (shard_of(&entry.suspect.key.name), entry));
        parts.extend(encoded(grouped(suspects), |number| key(OfReuse::Suspect(number))));
        let lost = self.lost.iter().map(|lost| (lost.0.0[0], lost));
        parts.extend(encoded(grouped(lost), |number| key(OfReuse::Lost(number))));

        let Pruning { state, retired, spared, condemned, replaced, in_use, ignored } = &self.pruning;
        let sets = [
            (&**retired, OfReuse::Retired as fn(u8) -> OfReuse),
            (spared, OfReuse::Spared),
            (&**condemned, OfReuse::Condemned),
            (in_use, OfReuse::InUse),
        ];
        for (names, part_of_shard) in sets {
            parts.extend(encoded(grouped(names.iter().map(|name| (shard_of(name), name))), |number| {
                key(part_of_shard(number))
            }));
        }
        let replaced = replaced.iter().map(|replaced| (shard_of(replaced.0), replaced));
        parts.extend(encoded(grouped(replaced), |number| key(OfReuse::Replaced(number))));
        parts.extend((*state != Default::default()).then(|| (key(OfReuse::Pruning), codec::encode(state))));
        parts.extend((!ignored.is_empty()).then(|| (key(OfReuse::Ignored), codec::encode(ignored))));

        let measured = &self.measured;
        parts.extend((*measured != Default::default()).then(|| (key(OfReuse::Usage), codec::encode(measured))));
        parts
    }
}

fn shard_of(name: &ObjectName) -> u8 {
    name.hash.0[0]
}

/// Groups values by key.
fn grouped<N: Ord, T>(all: impl Iterator<Item = (N, T)>) -> BTreeMap<N, Vec<T>> {
    let mut grouped: BTreeMap<N, Vec<T>> = BTreeMap::new();
    all.for_each(|(number, value)| grouped.entry(number).or_default().push(value));
    grouped
}

fn encoded<N, T: Serialize>(
    grouped: BTreeMap<N, Vec<T>>,
    key: impl Fn(N) -> PartKey,
) -> impl Iterator<Item = (PartKey, Vec<u8>)> {
    grouped.into_iter().map(move |(number, group)| (key(number), codec::encode(&group)))
}

/// The entries that differ between two maps, as key, old value and new value.
fn differing<'a, K: Ord, V: PartialEq>(
    before: Option<&'a BTreeMap<K, V>>,
    now: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    let gone = before.into_iter().flatten().filter(|(key, _)| !now.contains_key(key));
    let gone = gone.map(|(key, was)| (key, Some(was), None));
    let present = now.iter().map(move |(key, is)| (key, before.and_then(|before| before.get(key)), Some(is)));
    gone.chain(present.filter(|(_, was, is)| was != is))
}

/// The changed parts of a map in which each entry is one part.
fn changed_entries<'a, K: Ord + Copy, V: PartialEq + Serialize>(
    before: Option<&'a BTreeMap<K, V>>,
    now: &'a BTreeMap<K, V>,
    key: fn(K) -> PartKey,
) -> impl Iterator<Item = (PartKey, Option<Vec<u8>>)> {
    differing(before, now).map(move |(id, _, now)| (key(*id), now.map(codec::encode)))
}

fn changed(mut before: Parts, now: Parts) -> Vec<(PartKey, Option<Vec<u8>>)> {
    let is_changed = |(key, bytes): &(PartKey, Vec<u8>)| before.remove(key).as_ref() != Some(bytes);
    let mut changed: Vec<_> = now.into_iter().filter(is_changed).map(|(key, bytes)| (key, Some(bytes))).collect();
    changed.extend(before.into_keys().map(|key| (key, None)));
    changed
}
