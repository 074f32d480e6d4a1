//! Serialization of the ledger in parts, for storing it on disk and sending it to peers.
//!
//! Invariant: equal ledgers have equal parts, and loading all parts into an empty ledger reproduces the original.
//! Changed parts are found by comparing two states, so there is no dirty flag to forget.

pub mod difference;
mod key;
mod load;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use protocol::{
    codec,
    ids::{ClientId, DomainId, RepositoryId},
    names::ObjectName,
    replicated::audit::AuditEntry,
};
use serde::Serialize;

pub use self::key::{ClientPart, DedupPart, PartKey};
use super::{
    ClientState, Ledger,
    access::shares::ClientShares,
    fleet::{LedgerFleetState, daily_history::FailedDays, results::ClientResults, runs::StoredRuns},
    index::publish::DedupState,
    prune::state::DomainPruneState,
    snapshots::{dispositions::ExpiryGuards, lease::SnapshotChain},
};

/// Snapshots in one part. Each commit rewrites the newest part, which is half full on average.
const SNAPSHOTS_PER_PART: u64 = 16;
/// Dispositions of snapshots in one part.
const DISPOSITIONS_PER_PART: u64 = 256;
/// Extents of snapshots in one part.
const EXTENTS_PER_PART: u64 = 64;
/// Entries of the audit trail in one part.
const AUDIT_ENTRIES_PER_PART: u64 = 64;

type EncodedParts = BTreeMap<PartKey, Vec<u8>>;

impl Ledger {
    /// All parts.
    pub fn parts(&self) -> impl Iterator<Item = (PartKey, Vec<u8>)> {
        self.parts_changed_since(None).filter_map(|(key, part)| Some((key, part?)))
    }

    /// The parts that differ from those of an earlier state: their bytes, or none if they are gone.
    pub fn parts_changed_since<'a>(
        &'a self,
        before: Option<&'a Self>,
    ) -> impl Iterator<Item = (PartKey, Option<Vec<u8>>)> + 'a {
        let tokens = changed_entries(before.map(|before| &before.tokens), &self.tokens, PartKey::Token);
        let clients = differing_entries(before.map(|before| &before.clients), &self.clients);
        let clients = clients.flat_map(|(id, before, now)| {
            let parts = |client: Option<&Arc<ClientState>>| client.map(|client| client.parts(*id)).unwrap_or_default();
            changed_parts(parts(before), parts(now))
        });

        let dedup = differing_entries(before.map(|before| &before.dedup_states), &self.dedup_states);
        let dedup = dedup.flat_map(|((repository, domain), before, now)| {
            let parts =
                |dedup: Option<&DedupState>| dedup.map(|dedup| dedup.parts(*repository, *domain)).unwrap_or_default();
            changed_parts(parts(before), parts(now))
        });

        let cluster_parts = changed_parts(before.map(Self::cluster_parts).unwrap_or_default(), self.cluster_parts());
        let key_parts = changed_parts(before.map(Self::key_parts).unwrap_or_default(), self.key_parts());

        let fleet = self.fleet.parts_changed_since(before.map(|before| &before.fleet));

        let prune_orders = changed_entries(
            before.map(|before| &before.prune_instructions),
            &self.prune_instructions,
            PartKey::PruneInstructions,
        );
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
            .chain(dedup)
            .chain(key_parts)
            .chain(fleet)
            .chain(storages)
    }

    /// The cluster-wide parts.
    fn cluster_parts(&self) -> EncodedParts {
        let core = codec::encode(&(self.cluster, self.incarnation, self.applied_index, &self.keyset, &self.rebuild));
        let mut parts =
            EncodedParts::from([(PartKey::Core, core), (PartKey::Time, codec::encode(&self.cluster_clock))]);
        if self.rules().tracks_ledger_backups {
            parts.insert(PartKey::Versioned, codec::encode(&self.versioned));
        }
        let audit =
            self.audit_entries_after(0).map(|entry: &AuditEntry| (entry.number / AUDIT_ENTRIES_PER_PART, entry));
        parts.extend(encode_groups(group_by_key(audit), PartKey::Audit));
        parts
    }

    /// The cluster-wide parts about key changes.
    fn key_parts(&self) -> EncodedParts {
        let mut parts = EncodedParts::new();
        if self.urgent_changes > 0 {
            parts.insert(PartKey::UrgentChanges, codec::encode(&self.urgent_changes));
        }
        for (domain, rotation) in &self.rotations {
            parts.insert(PartKey::Rotation(*domain), codec::encode(rotation));
        }
        parts
    }
}

impl LedgerFleetState {
    fn parts_changed_since<'a>(&'a self, before: Option<&'a Self>) -> impl Iterator<Item = (PartKey, Option<Vec<u8>>)> {
        let amendments = changed_entries(before.map(|before| &before.amendments), &self.amendments, PartKey::Amendment);
        let orders = changed_entries(before.map(|before| &before.orders), &self.orders, PartKey::Order);
        let alerts = changed_entries(before.map(|before| &before.alerts), &self.alerts, PartKey::Alert);
        let reports =
            changed_entries(before.map(|before| &before.reports_sent), &self.reports_sent, PartKey::ReportSent);
        amendments.chain(orders).chain(alerts).chain(reports)
    }
}

impl ClientState {
    fn parts(&self, id: ClientId) -> EncodedParts {
        let Self {
            enrollment,
            is_welcomed: welcomed,
            clone_tracker: machines,
            chains,
            attestation,
            key_history: tenures,
            recovery_approvals: approvals,
            custody,
            shares,
            readers,
            last_report: reported,
            results,
            statements,
            expiry_guards: holds,
            failed_days,
            run_history: runs,
        } = self;
        let enrollment = codec::encode(&(enrollment, welcomed, machines));
        let mut parts = EncodedParts::new();
        let mut add = |part: ClientPart, bytes: Vec<u8>| _ = parts.insert(PartKey::Client(id, part), bytes);

        add(ClientPart::Enrollment, enrollment);
        for tenure in tenures {
            add(ClientPart::Tenure(tenure.number), codec::encode(tenure));
        }
        for (number, terms) in approvals {
            add(ClientPart::Approval(*number), codec::encode(terms));
        }
        for (number, statement) in statements {
            add(ClientPart::Statement(*number), codec::encode(statement));
        }

        // Empty state has no part, so that the ledger of an old log keeps its bytes.
        if !attestation.is_empty() {
            add(ClientPart::Attestation, codec::encode(attestation));
        }
        if let Some(custody) = custody {
            add(ClientPart::Custody, codec::encode(custody));
        }
        if *shares != ClientShares::default() {
            add(ClientPart::Shares, codec::encode(shares));
        }
        if !readers.is_empty() {
            add(ClientPart::Readers, codec::encode(readers));
        }
        if let Some(reported) = reported {
            add(ClientPart::LastReport, codec::encode(reported));
        }
        if *results != ClientResults::default() {
            add(ClientPart::Results, codec::encode(results));
        }
        if *holds != ExpiryGuards::default() {
            add(ClientPart::ExpiryGuards, codec::encode(holds));
        }
        if *failed_days != FailedDays::default() {
            add(ClientPart::FailedDays, codec::encode(failed_days));
        }
        if *runs != StoredRuns::default() {
            add(ClientPart::Runs, codec::encode(runs));
        }

        for (repository, chain) in chains {
            parts.extend(chain.parts(id, *repository));
        }
        parts
    }
}

impl SnapshotChain {
    fn parts(&self, client: ClientId, repository: RepositoryId) -> EncodedParts {
        let Self {
            open_lease: lease,
            snapshots,
            closed_leases: left,
            attempts,
            dispositions,
            usage,
            extents,
            comparisons,
            floor,
            summaries,
        } = self;
        let key = |part| PartKey::Client(client, part);

        let mut parts =
            EncodedParts::from([(key(ClientPart::Chain(repository)), codec::encode(&(lease, left, attempts)))]);
        if let Some(usage) = usage {
            parts.insert(key(ClientPart::Usage(repository)), codec::encode(usage));
        }
        if let Some(floor) = floor {
            parts.insert(key(ClientPart::Floor(repository)), codec::encode(floor));
        }
        for (series, summary) in summaries {
            parts.insert(key(ClientPart::Summary(repository, *series)), codec::encode(summary));
        }

        let snapshots = snapshots.iter().map(|(sequence, snapshot)| (sequence / SNAPSHOTS_PER_PART, snapshot));
        parts.extend(encode_groups(group_by_key(snapshots), |number| key(ClientPart::Snapshots(repository, number))));
        let dispositions = dispositions.iter().map(|entry| (entry.0 / DISPOSITIONS_PER_PART, entry));
        parts.extend(encode_groups(group_by_key(dispositions), |number| {
            key(ClientPart::Dispositions(repository, number))
        }));
        let extents = extents.iter().map(|entry| (entry.0 / EXTENTS_PER_PART, entry));
        parts.extend(encode_groups(group_by_key(extents), |number| key(ClientPart::Extents(repository, number))));
        let comparisons = comparisons.iter().map(|entry| (entry.0 / EXTENTS_PER_PART, entry));
        parts.extend(encode_groups(group_by_key(comparisons), |number| {
            key(ClientPart::Comparisons(repository, number))
        }));
        parts
    }
}

impl DedupState {
    fn parts(&self, repository: RepositoryId, domain: DomainId) -> EncodedParts {
        let key = |part| PartKey::Dedup(repository, domain, part);
        let mut parts =
            EncodedParts::from([(key(DedupPart::Claim), codec::encode(&(self.suspect_epoch, &self.publisher_claim)))]);

        let own = self.unpublished.iter().map(|own| (shard_of(&own.1), own));
        parts.extend(encode_groups(group_by_key(own), |number| key(DedupPart::Unpublished(number))));
        let published = self.published.iter().map(|published| (shard_of(published.0), published));
        parts.extend(encode_groups(group_by_key(published), |number| key(DedupPart::Published(number))));
        let suspects = self.suspects.all().map(|entry| (shard_of(&entry.suspect.key.name), entry));
        parts.extend(encode_groups(group_by_key(suspects), |number| key(DedupPart::Suspect(number))));
        let lost = self.leases_to_reindex.iter().map(|lost| (lost.0.0[0], lost));
        parts.extend(encode_groups(group_by_key(lost), |number| key(DedupPart::LeasesToReindex(number))));

        parts.extend(self.pruning.parts(repository, domain));
        if self.usage_state != Default::default() {
            parts.insert(key(DedupPart::Usage), codec::encode(&self.usage_state));
        }
        parts
    }
}

impl DomainPruneState {
    fn parts(&self, repository: RepositoryId, domain: DomainId) -> EncodedParts {
        let Self {
            core: state,
            retired_packs: retired,
            spared_packs: spared,
            condemned_packs: condemned,
            replaced_segments: replaced,
            segments_at_fence: in_use,
            ignored_commits: ignored,
        } = self;
        let key = |part| PartKey::Dedup(repository, domain, part);
        let mut parts = EncodedParts::new();

        parts.extend(encode_groups(group_by_shard(retired), |shard| key(DedupPart::Retired(shard))));
        parts.extend(encode_groups(group_by_shard(spared), |shard| key(DedupPart::Spared(shard))));
        parts.extend(encode_groups(group_by_shard(condemned), |shard| key(DedupPart::Condemned(shard))));
        parts.extend(encode_groups(group_by_shard(in_use), |shard| key(DedupPart::InUse(shard))));
        let replaced = replaced.iter().map(|(name, segment)| (shard_of(name), (name, segment)));
        parts.extend(encode_groups(group_by_key(replaced), |shard| key(DedupPart::Replaced(shard))));

        if *state != Default::default() {
            parts.insert(key(DedupPart::Pruning), codec::encode(state));
        }
        if !ignored.is_empty() {
            parts.insert(key(DedupPart::Ignored), codec::encode(ignored));
        }
        parts
    }
}

fn shard_of(name: &ObjectName) -> u8 {
    name.hash.0[0]
}

fn group_by_shard(names: &BTreeSet<ObjectName>) -> BTreeMap<u8, Vec<&ObjectName>> {
    group_by_key(names.iter().map(|name| (shard_of(name), name)))
}

fn group_by_key<N: Ord, T>(all: impl Iterator<Item = (N, T)>) -> BTreeMap<N, Vec<T>> {
    let mut grouped: BTreeMap<N, Vec<T>> = BTreeMap::new();
    for (number, value) in all {
        grouped.entry(number).or_default().push(value);
    }
    grouped
}

/// Encodes each group as one part.
fn encode_groups<N, T: Serialize>(
    grouped: BTreeMap<N, Vec<T>>,
    key: impl Fn(N) -> PartKey,
) -> impl Iterator<Item = (PartKey, Vec<u8>)> {
    grouped.into_iter().map(move |(number, group)| (key(number), codec::encode(&group)))
}

/// The entries that differ between two maps, as key, old value and new value.
fn differing_entries<'a, K: Ord, V: PartialEq>(
    before: Option<&'a BTreeMap<K, V>>,
    now: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    let gone = before.into_iter().flatten().filter(|(key, _)| !now.contains_key(key));
    let gone = gone.map(|(key, old)| (key, Some(old), None));
    let present = now.iter().map(move |(key, new)| (key, before.and_then(|before| before.get(key)), Some(new)));
    gone.chain(present.filter(|(_, old, new)| old != new))
}

/// The changed parts of a map in which each entry is one part.
fn changed_entries<'a, K: Ord + Copy, V: PartialEq + Serialize>(
    before: Option<&'a BTreeMap<K, V>>,
    now: &'a BTreeMap<K, V>,
    key: fn(K) -> PartKey,
) -> impl Iterator<Item = (PartKey, Option<Vec<u8>>)> {
    differing_entries(before, now).map(move |(id, _, now)| (key(*id), now.map(codec::encode)))
}

/// The parts that are new or different with their bytes, followed by those that are gone.
fn changed_parts(mut before: EncodedParts, now: EncodedParts) -> Vec<(PartKey, Option<Vec<u8>>)> {
    let mut changed = Vec::new();
    for (key, bytes) in now {
        let old_bytes = before.remove(&key);
        if old_bytes.as_ref() != Some(&bytes) {
            changed.push((key, Some(bytes)));
        }
    }
    changed.extend(before.into_keys().map(|key| (key, None)));
    changed
}
