//! The ledger: the state machine of the replicated log.
//!
//! `apply` lists every command, and passes it to the folder of its subject: `enrollment`, `access`, `snapshots`,
//! `index`, `prune`, `storage` or `fleet`. A backup passes through `snapshots::lease`, `snapshots::commit` and
//! `index::publish`. `parts` serializes the state, and `rebuild` restores it from a backup. `replay_rules` says how
//! the entries of earlier cluster versions are applied.
//!
//! Invariant: `apply` reads nothing but this state and the entry, so replicas that applied the same entries are equal,
//! serialized or not. A committed result is never reversed: a token stays redeemed by the keys that came first, a lease
//! ends once, and the record of a snapshot stays until it is purged. Voters check that their leader's state respects
//! this (`continuity`).
//!
//! Proposers check the facts that the log cannot know: that the caller is not revoked (signed records), that the
//! repository belongs to the client's domain, that a redemption arrived over the TLS session it names, and that a
//! commit object exists and matches the claim.

mod access;
mod apply;
mod audit;
mod cluster_version;
mod continuity;
mod enrollment;
mod fleet;
mod index;
mod parts;
mod prune;
mod rebuild;
mod replay_rules;
mod snapshots;
mod stamp;
mod storage;
#[cfg(test)]
mod tests;
mod time;

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use protocol::{
    codec::DecodeError,
    failure::Failure,
    ids::{ClientId, ClusterId, DomainId, LeaseId, PublicKey, RepositoryId, TokenId},
    record::{Keyset, SignedRecord, Slot},
    replicated::{Custody, Enrollment, LocationState, SnapshotRecord, Tenure},
    time::UnixMillis,
};

use self::{
    access::{keysets::ActiveKeyset, readers::AdmittedReaders, rotation::DomainGenerationRecord, shares::ClientShares},
    audit::AuditTrail,
    cluster_version::VersionedState,
    enrollment::{clones::CloneTracker, redeem::TokenUse},
    fleet::{
        LedgerFleetState,
        daily_history::{FailedDays, UsageDays},
        results::ClientResults,
        runs::StoredRuns,
    },
    index::attest::AttestationState,
    prune::orders::PruneInstructions,
    rebuild::RebuildProgress,
    snapshots::{
        dispositions::{AppliedStatement, ExpiryGuards},
        lease::SnapshotChain,
    },
    time::ClusterClock,
};
pub use self::{
    enrollment::redeem::{RefusedRedemptions, check_client_name, read_redemption},
    fleet::{RESTORE_PATH_BYTES_MAX, StoredOrder, StoredReport, check_new_report, runs::StoredRun},
    index::{
        attest::AttestationWork,
        known_damage::KnownDamage,
        pack_sources::PackSources,
        publish::{DedupState, PublishedSegment},
    },
    parts::{ClientPart, PartKey, difference},
    prune::{
        floor::DropCutoffs,
        listed_commits::DroppedCommits,
        orders::PruneTask,
        roots::{MarkInput, MarkRoot, MemberRoots, StrayCommits},
        state::{BatchPhase, DomainPruneState, PruneBatch, WithdrawnPacks},
    },
    rebuild::backup,
    replay_rules::{compares_imports, min_cluster_version},
    snapshots::{
        lease::OpenLease,
        marked::{MarkedSnapshot, is_expired, is_judged},
        protection::RestorableSummary,
        replacements::HistoryEntry,
    },
    stamp::ClientStamp,
    storage::locations::PruneGeneration,
};
pub(crate) use self::{prune::floor::purged_memory_secs, storage::locations::copy_damage};

/// The state that results from applying the committed log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ledger {
    cluster: ClusterId,
    /// The first root key.
    first_root: PublicKey,
    incarnation: u32,
    /// Index of the last entry that was applied.
    applied_index: Option<u64>,
    cluster_clock: ClusterClock,
    keyset: Option<ActiveKeyset>,
    tokens: BTreeMap<TokenId, TokenUse>,
    /// Copy-on-write, so that cloning the ledger for a Raft snapshot does not duplicate every client.
    clients: BTreeMap<ClientId, Arc<ClientState>>,
    /// An index of the open leases, which are stored in their chains.
    open_lease_index: BTreeMap<LeaseId, (ClientId, RepositoryId)>,
    /// The deduplication state of each domain in each repository.
    dedup_states: BTreeMap<(RepositoryId, DomainId), DedupState>,
    /// The progress of the rebuild, if this ledger replaces a lost one.
    rebuild: Option<RebuildProgress>,
    audit: AuditTrail,
    versioned: VersionedState,
    /// An index from the TLS keys that successions introduced to their clients, derived from `key_history`.
    clients_by_later_key: BTreeMap<PublicKey, ClientId>,
    /// An index from share keys to the sharing clients, derived from `shares`.
    clients_by_guest_key: BTreeMap<PublicKey, ClientId>,
    /// An index from the TLS keys of readers to the clients that they read, derived from `readers`.
    clients_by_reader_key: BTreeMap<PublicKey, ClientId>,
    /// The newest generation of each domain that was rotated.
    rotations: BTreeMap<DomainId, DomainGenerationRecord>,
    /// The number of changes that must be backed up soon, such as depositions, successions and pins.
    urgent_changes: u64,
    /// Policies, orders and alerts.
    fleet: LedgerFleetState,
    /// The instructions about pruning each storage.
    prune_instructions: BTreeMap<RepositoryId, PruneInstructions>,
    /// The space that each domain has used in each repository over time.
    usage_days: BTreeMap<(RepositoryId, DomainId), Arc<UsageDays>>,
    /// The state of copying and scrubbing in each location.
    locations: BTreeMap<(RepositoryId, Slot), LocationState>,
}

/// One enrolled client.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ClientState {
    enrollment: Enrollment,
    /// Whether it has opened its token's welcome.
    is_welcomed: bool,
    chains: BTreeMap<RepositoryId, SnapshotChain>,
    /// The machines that use its keys, for clone detection.
    clone_tracker: CloneTracker,
    /// Its keeper keys and attestation results.
    attestation: AttestationState,
    /// Its key history, with the current keys last. Empty until it has deposited a key ring.
    key_history: Vec<Tenure>,
    /// The signed terms of the recovery tokens that replaced its keys, by the number of the new key certificate.
    recovery_approvals: BTreeMap<u64, SignedRecord>,
    /// The parties that can decrypt its backups.
    custody: Option<Custody>,
    shares: ClientShares,
    readers: AdmittedReaders,
    /// Its last run report.
    last_report: Option<StoredReport>,
    /// Its passed checks, and its answers to orders.
    results: ClientResults,
    /// The signed statements about its snapshots, by their numbers from 1.
    statements: BTreeMap<u64, AppliedStatement>,
    /// Facts that keep its snapshots from expiring.
    expiry_guards: ExpiryGuards,
    /// The recent days on which its backups failed.
    failed_days: FailedDays,
    /// The history of its backups.
    run_history: StoredRuns,
}

impl ClientState {
    fn new(enrollment: Enrollment, welcomed: bool) -> Self {
        Self {
            enrollment,
            is_welcomed: welcomed,
            chains: BTreeMap::new(),
            clone_tracker: CloneTracker::default(),
            attestation: AttestationState::default(),
            key_history: Vec::new(),
            recovery_approvals: BTreeMap::new(),
            custody: None,
            shares: ClientShares::default(),
            readers: AdmittedReaders::new(),
            last_report: None,
            results: ClientResults::default(),
            statements: BTreeMap::new(),
            expiry_guards: ExpiryGuards::default(),
            failed_days: FailedDays::default(),
            run_history: StoredRuns::default(),
        }
    }
}

/// A command's position in the log, which makes lease ids unique.
#[derive(Debug, Clone, Copy)]
struct LogPosition {
    index: u64,
    position: usize,
}

impl Ledger {
    /// The ledger of a cluster before its first entry.
    pub fn new(cluster: ClusterId, root: PublicKey, incarnation: u32) -> Self {
        Self {
            cluster,
            first_root: root,
            incarnation,
            applied_index: None,
            cluster_clock: ClusterClock::default(),
            keyset: None,
            tokens: BTreeMap::new(),
            clients: BTreeMap::new(),
            open_lease_index: BTreeMap::new(),
            dedup_states: BTreeMap::new(),
            rebuild: None,
            audit: AuditTrail::default(),
            versioned: VersionedState::default(),
            clients_by_later_key: BTreeMap::new(),
            clients_by_guest_key: BTreeMap::new(),
            clients_by_reader_key: BTreeMap::new(),
            rotations: BTreeMap::new(),
            urgent_changes: 0,
            fleet: LedgerFleetState::default(),
            prune_instructions: BTreeMap::new(),
            usage_days: BTreeMap::new(),
            locations: BTreeMap::new(),
        }
    }

    /// The cluster.
    pub fn cluster(&self) -> &ClusterId {
        &self.cluster
    }

    /// The root key that has signed the keyset in force.
    pub fn root(&self) -> PublicKey {
        self.keyset().and_then(|(_, keyset)| keyset.later_root()).unwrap_or(self.first_root)
    }

    /// The ledger's incarnation, which rises with every rebuild.
    pub fn incarnation(&self) -> u32 {
        self.incarnation
    }

    /// Index of the last entry that was applied.
    pub fn applied_index(&self) -> Option<u64> {
        self.applied_index
    }

    /// The keyset in force for commands, with its number.
    pub fn keyset(&self) -> Option<(u64, &Keyset)> {
        self.keyset.as_ref().map(|admitted| (admitted.number, &admitted.keyset))
    }

    /// A client's enrollment.
    pub fn enrollment(&self, client: &ClientId) -> Option<&Enrollment> {
        self.clients.get(client).map(|client| &client.enrollment)
    }

    /// The client that authenticates with this TLS key.
    pub fn client_by_key(&self, key: &PublicKey) -> Option<&Enrollment> {
        self.client_by_any_key(key).filter(|enrollment| enrollment.keys.tls == *key)
    }

    /// Everyone who is enrolled, by client id.
    pub fn enrollments(&self) -> impl ExactSizeIterator<Item = &Enrollment> {
        self.clients.values().map(|client| &client.enrollment)
    }

    /// The enrollments with a client id greater than `after`, in order.
    pub fn enrollments_after(&self, after: Option<ClientId>) -> impl Iterator<Item = &Enrollment> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.clients.range((start, Bound::Unbounded)).map(|(_, client)| &client.enrollment)
    }

    /// The number of clients that have redeemed a token.
    pub fn redemption_count(&self, token: &TokenId) -> u32 {
        self.tokens.get(token).map_or(0, |token_use| token_use.redemption_count)
    }

    /// Whether a client redeemed a token. The lookup is by client, because a token may have 100,000 uses.
    pub fn has_redeemed(&self, client: &ClientId, token: &TokenId) -> bool {
        self.tokens.contains_key(token) && self.enrollment(client).is_some_and(|enrollment| enrollment.token == *token)
    }

    /// Whether a client has acknowledged that it opened its token's welcome.
    pub fn is_welcomed(&self, client: &ClientId) -> bool {
        self.clients.get(client).is_some_and(|client| client.is_welcomed)
    }

    /// The number of clients that have decrypted a token's welcome. Once it equals the token's uses, the enrollment
    /// secret is no longer needed.
    pub fn welcomed_count(&self, token: &TokenId) -> u32 {
        self.tokens.get(token).map_or(0, |token_use| token_use.welcomed_count)
    }

    /// The tokens that more keys have tried to redeem than they have uses. Such a token may have been stolen.
    pub fn refused_redemptions(&self) -> impl Iterator<Item = (&TokenId, &RefusedRedemptions)> {
        self.tokens
            .iter()
            .filter_map(|(token, token_use)| token_use.refusals.as_ref().map(|refusals| (token, refusals)))
    }

    /// The client's open lease in a repository.
    pub fn lease(&self, client: &ClientId, repository: &RepositoryId) -> Option<&OpenLease> {
        self.chain(client, repository)?.open_lease.as_ref()
    }

    /// A client's open leases, by repository.
    pub fn open_leases_of(&self, client: &ClientId) -> impl Iterator<Item = &OpenLease> {
        self.chains(client).filter_map(|chain| chain.open_lease.as_ref())
    }

    /// The open lease of this id.
    pub fn open_lease(&self, lease: &LeaseId) -> Option<&OpenLease> {
        let (client, repository) = self.open_lease_index.get(lease)?;
        self.lease(client, repository)
    }

    /// All open leases, the oldest first.
    pub fn open_leases(&self) -> impl Iterator<Item = &OpenLease> {
        self.open_lease_index.values().filter_map(|(client, repository)| self.lease(client, repository))
    }

    /// Open leases that have expired at `now` and should be closed, oldest first.
    pub fn overdue_leases(&self, now: UnixMillis) -> impl Iterator<Item = &OpenLease> {
        self.open_leases().filter(move |lease| self.lease_expiry(lease) <= now)
    }

    /// A client's snapshots in all repositories, oldest first, without the forgotten ones.
    pub fn visible_snapshots(&self, client: &ClientId) -> Vec<&SnapshotRecord> {
        self.history(client).into_iter().filter(|snapshot| !self.is_forgotten(snapshot)).collect()
    }

    /// A client's snapshots in all repositories, oldest first, including the forgotten ones.
    pub fn history(&self, client: &ClientId) -> Vec<&SnapshotRecord> {
        let mut snapshots: Vec<_> = self.chains(client).flat_map(|chain| chain.snapshots.values()).collect();
        snapshots.sort_by_key(|snapshot| (snapshot.at, snapshot.commit.lease));
        snapshots
    }

    /// The number of a client's snapshots, without the forgotten ones.
    pub fn snapshots_count(&self, client: &ClientId) -> usize {
        self.chains(client).map(|chain| chain.snapshots.len()).sum::<usize>() - self.forgotten_snapshots(client).count()
    }

    /// The sum of `snapshots_count` over all clients.
    pub fn snapshots_total(&self) -> u64 {
        self.clients.keys().map(|client| self.snapshots_count(client) as u64).sum()
    }

    /// The time at which a client's newest complete snapshot was taken. An import counts with its original time.
    pub fn last_taken_at(&self, client: &ClientId) -> Option<UnixMillis> {
        self.chains(client).filter_map(SnapshotChain::last_taken_at).max()
    }

    /// The newest complete snapshot of a client that is not an import.
    pub fn newest_complete_backup(&self, client: &ClientId) -> Option<&SnapshotRecord> {
        self.chains(client)
            .filter_map(SnapshotChain::newest_complete_backup)
            .max_by_key(|snapshot| (snapshot.at, snapshot.commit.lease))
    }

    /// A client's last snapshot in each repository that it has left for another.
    pub fn last_snapshots_before_moves(&self, client: &ClientId) -> impl Iterator<Item = &SnapshotRecord> {
        let newest = self.newest_complete_backup(client).map(|newest| newest.commit.lease);
        self.chains(client).filter_map(SnapshotChain::newest).filter(move |last| Some(last.commit.lease) < newest)
    }

    /// Whether members of a domain have stored anything in a repository.
    pub fn has_stored(&self, repository: &RepositoryId, domain: &DomainId) -> bool {
        self.dedup_states.contains_key(&(*repository, *domain))
    }

    /// Returns an enrolled client for modification.
    fn enrolled_client_mut(&mut self, client: &ClientId) -> Result<&mut ClientState, Failure> {
        let client_state = self.clients.get_mut(client).map(Arc::make_mut);
        client_state
            .ok_or_else(|| Failure::denied(format!("client {} is not enrolled: enroll it first", client.short())))
    }

    /// A client's leases and snapshots in one repository.
    fn chain(&self, client: &ClientId, repository: &RepositoryId) -> Option<&SnapshotChain> {
        self.clients.get(client)?.chains.get(repository)
    }

    /// A client's chains in all repositories.
    fn chains(&self, client: &ClientId) -> impl Iterator<Item = &SnapshotChain> {
        self.clients.get(client).into_iter().flat_map(|client| client.chains.values())
    }
}

/// Whether a snapshot is a finished backup of the machine itself, as opposed to a partial snapshot or an import.
fn is_complete_backup(snapshot: &SnapshotRecord) -> bool {
    snapshot.commit.complete && snapshot.original_time().is_none()
}

/// Maps a forgery to `Denied`, and any other decoding error to `Invalid`.
fn decode_failure(error: DecodeError) -> Failure {
    match error {
        DecodeError::Forged { .. } => Failure::denied(error.to_string()),
        _ => Failure::invalid(error.to_string()),
    }
}
