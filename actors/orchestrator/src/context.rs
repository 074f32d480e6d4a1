//! The state that the components of an adopted orchestrator share.
//!
//! Requests and tasks depend on this module, and never on each other.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
};

use actors_net::{IncomingConnections, PeerDialer, ReceivedBytes, identity::NodeIdentity, shared::SingleWriter};
use control::{CallerRole, Ledger, health::issues, retention::SignedCommits};
use env::Env;
use protocol::{
    crypto::sign::Signed,
    failure::Failure,
    ids::{ClientId, DomainId, Hash, NodeId, PublicKey, RepositoryId},
    record::SignedRecord,
    replicated::{HealthIssue, cluster_version::ClusterVersions},
    time::UnixMillis,
    wire::BackupStatus,
};
use tokio::sync::watch;

use crate::{
    audit::AuditQueue,
    configurations::WatchedConfigurations,
    consensus::{LedgerForgery, RaftLog, log_marker::LogMarker},
    enrollment_secrets::EnrollmentSecrets,
    gossip::GossipHandle,
    records::RecordStore,
    scrubber::ObjectScrubber,
    secrets::SharedSecrets,
    state::{
        CopyBackupStates, RejectedRecipients, address::AddressSightings, health::HealthState, rescues::RescueSchedules,
        rollback::RollbackState,
    },
};

/// The incarnation of a ledger that was never rebuilt.
pub const FIRST_INCARNATION: u32 = 1;

/// Handles to the orchestrator's components. Clones are cheap.
#[derive(Clone)]
pub struct Context {
    pub env: Env,
    /// This node.
    pub me: NodeId,
    /// Its keys.
    pub identity: NodeIdentity,
    /// The signed records, which are eventually consistent.
    pub records: RecordStore,
    /// Client configurations, for long polls.
    pub configurations: WatchedConfigurations,
    /// The Raft log and the ledger.
    pub log: RaftLog,
    /// The cluster versions that this program supports.
    pub cluster_versions: ClusterVersions,
    /// This node's signed statement of those versions.
    pub version_statement: Signed,
    /// Whether this node has begun to take part in the log.
    pub log_marker: LogMarker,
    /// The liveness of the other orchestrators.
    pub gossip: GossipHandle,
    /// The other orchestrators.
    pub peers: PeerDialer,
    /// This node's own address.
    pub address: AddressSightings,
    /// Shared secrets, and the storages opened with them.
    pub secrets: SharedSecrets,
    pub enrollment_secrets: EnrollmentSecrets,
    /// Checks objects that are reported as damaged.
    pub scrubber: ObjectScrubber,
    /// The timing of the rescue of damaged packs.
    pub rescues: RescueSchedules,
    pub connections: IncomingConnections,
    /// Bytes from clients over connections that have ended.
    pub client_bytes: Arc<ReceivedBytes>,
    /// The status of the ledger backups.
    pub ledger_backup_status: watch::Receiver<Option<BackupStatus>>,
    /// Whether the backup status was requested since the last backup started.
    pub is_backup_requested: Arc<AtomicBool>,
    /// The digest of the records in the newest backup that all working storages have, while this node leads.
    pub records_backed_up: SingleWriter<Option<Hash>>,
    /// The last ledger backup in each copy.
    pub copy_backups: SingleWriter<CopyBackupStates>,
    /// The targets at which this node's alerts do not arrive.
    pub unreached_alert_targets: SingleWriter<Vec<String>>,
    /// The targets at which this node's weekly report does not arrive.
    pub unreached_report_targets: SingleWriter<Vec<String>>,
    /// The targets of which a mail server rejects some recipients.
    pub rejected_recipients: RejectedRecipients,
    /// The space of the storages, the progress of backups, and the findings of the health checks.
    pub health: HealthState,
    /// Pending entries for the audit trail.
    pub audit_queue: AuditQueue,
    /// The check of an only orchestrator for a rollback.
    pub rollback: RollbackState,
    /// Whether this node was adopted for a rebuild.
    pub is_for_rebuild: bool,
    /// Held while index segments are written and published, so that the publisher and a prune run take turns.
    pub publish_lock: Arc<tokio::sync::Mutex<()>>,
    /// A cache of the facts for retention in commit objects whose signatures this node has verified.
    pub signed_facts: SingleWriter<BTreeMap<ClientId, SignedCommits>>,
    /// The confirmed finding of this node's integrity check of retention and pruning.
    pub integrity_issue: SingleWriter<Option<HealthIssue>>,
}

impl Context {
    /// Each storage that was not removed, with each domain that has stored something in it.
    pub fn stored_domains(&self) -> Vec<(RepositoryId, DomainId)> {
        let records = self.records.set().read();
        let ledger = self.log.ledger().read();
        ledger
            .dedup_states()
            .map(|(key, _)| *key)
            .filter(|(repository, _)| !records.is_storage_removed(repository))
            .collect()
    }

    /// The role of a key's holder, according to this replica.
    pub fn standing(&self, key: &PublicKey) -> CallerRole {
        CallerRole::of(&self.records.set().read(), &self.log.ledger().read(), key)
    }

    /// The time that a majority of clocks agrees on, or else the local time.
    pub fn now(&self) -> UnixMillis {
        self.log.agreed_time().unwrap_or_else(|| self.env.clock.now())
    }

    /// The health issue for a forged ledger, if a leader has sent one.
    pub fn forgery_issue(&self) -> Option<HealthIssue> {
        let LedgerForgery { sender: by, received_at: at, first_contradiction: first, count } = self.log.forgery()?;
        let sender = self.records.set().read().roster().into_iter().find(|node| Some(node.voter) == by);
        Some(issues::forged_ledger(sender.as_ref().map(|node| &*node.name), at, &first, count))
    }

    /// Wakes the clients that wait, if policies or orders have changed.
    pub fn wake_fleet_watchers(&self) {
        self.configurations.update_fleet(&self.records.set().read(), &self.log.ledger().read());
    }

    /// Adds the last committed policy index to the local records if needed, and returns it.
    pub async fn adopt_committed_policies(&self) -> Result<Option<SignedRecord>, Failure> {
        let decided = self.log.ledger().read().amendments_after(0).next_back().map(|last| last.index.clone());
        let Some(index) = decided else { return Ok(None) };
        if self.records.set().read().get(&index.hash()).is_none() {
            let record = self.records.set().read().verified_new_index(index.clone());
            if let Some(record) = record {
                self.records.insert(vec![record]).await?;
            }
        }
        Ok(Some(index))
    }

    /// Whether this node is waiting for a rebuild to start.
    pub fn awaits_rebuild(&self, ledger: &Ledger) -> bool {
        self.is_for_rebuild && ledger.incarnation() == FIRST_INCARNATION
    }
}
