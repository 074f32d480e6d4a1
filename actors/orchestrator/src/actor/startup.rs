//! Starts and stops the components of an adopted orchestrator.
//!
//! Invariant: no Raft message is answered until the disk is known to be safe to vote with. Stopping the components
//! closes their databases.

use std::{collections::BTreeMap, io, sync::Arc};

use actors_net::{PeerDialer, shared::SingleWriter, small_file};
use control::Ledger;
use env::Env;
use futures_util::future::BoxFuture;
use protocol::{
    failure::{Code, Failure},
    ids::{ClusterId, NodeId},
    record::{Payload, Record},
    replicated::cluster_version::Statement,
};
use ractor::ActorRef;

use super::{OrchestratorState, keyset_removing};
use crate::{
    configurations::WatchedConfigurations,
    consensus::{
        RaftLog, RaftLogOptions,
        disk_epoch::{self, GENERATION_FILE},
        disk_rollback::{self, DiskVerdict},
        log_marker::LogMarker,
    },
    context::{Context, FIRST_INCARNATION},
    enrollment_secrets::EnrollmentSecrets,
    gossip::{self, GossipHandle},
    message::OrchestratorMessage,
    records::{LoadedRecords, RecordStore},
    requests::RequestHandlers,
    rollback,
    scrubber::ObjectScrubber,
    secrets::SharedSecrets,
    state::{address::AddressSightings, rescues::RescueSchedules, rollback::RollbackState},
    tasks::{self, background, ledger_backup, upkeep},
};

impl OrchestratorState {
    /// Cancels the calls in progress and stops the actors, which closes their databases.
    #[env::boxed]
    pub(super) async fn close_components(&mut self, myself: &ActorRef<OrchestratorMessage>) {
        self.gate.close().await;
        if let Some(log) = self.log.take() {
            log.stop().await;
        }
        myself.stop_children_and_wait(None, None).await;
    }

    #[env::boxed]
    pub(super) async fn open_components(&mut self, myself: &ActorRef<OrchestratorMessage>) -> Result<(), Failure> {
        let opened = self.try_open_components(myself).await;
        if opened.is_err() {
            self.close_components(myself).await;
        }
        opened
    }

    /// Opens the records and the Raft log, starts the background tasks, and begins to answer calls. It returns `Ok`
    /// without doing all of that if the disk is unsafe to vote with, or if this node was removed from the cluster.
    async fn try_open_components(&mut self, myself: &ActorRef<OrchestratorMessage>) -> Result<(), Failure> {
        let adoption = self.adoption.clone().ok_or_else(|| Failure::internal("this node has not been adopted"))?;
        let env = &self.env;
        let me = self.identity.node_id();
        let supervisor = myself.get_cell();
        let cluster = ClusterId::of_root(&adoption.root);

        let disk_verdict = disk_rollback::check(env)?;
        if let DiskVerdict::RolledBack(why) = disk_verdict {
            self.stop_as_unfit(myself, why).await;
            return Ok(());
        }
        let loaded = LoadedRecords::load(env, adoption.root).await?;
        let set = loaded.set.clone();
        let peers = PeerDialer::new(self.endpoint.clone(), set.clone(), me, self.connections.clone());
        let records = RecordStore::start(env, loaded, me, peers.clone(), &supervisor).await?;
        let keyset = Record::verify(adoption.keyset.clone(), &cluster)?;
        let founding = match keyset.payload() {
            Payload::Keyset(keyset) => Some(keyset).filter(|keyset| keyset.founds),
            _ => None,
        };
        records.insert(vec![keyset.clone()]).await?;
        let removing_keyset = keyset_removing(&records.set().read(), me);
        if let Some(keyset) = removing_keyset {
            self.gate.mark_removed(keyset);
            self.stop_as_removed(myself).await;
            return Ok(());
        }

        let empty_ledger = Ledger::new(cluster, adoption.root, FIRST_INCARNATION);
        let may_be_rolled_back = disk_verdict == DiskVerdict::Uncertain;
        let log_options = RaftLogOptions {
            voter: self.identity.voter_id(),
            empty_ledger,
            may_be_rolled_back,
            versions: self.settings.cluster_versions,
        };
        let log = RaftLog::start(env, log_options, peers.clone(), &supervisor).await?;
        self.log = Some(log.clone());
        // This check must precede any Raft message.
        let log_marker = match LogMarker::check(env, &log).await {
            Err(Failure { code: Code::Corrupt, message }) => {
                self.stop_as_unfit(myself, message).await;
                return Ok(());
            }
            checked => checked?,
        };
        let start = gossip::GossipIdentity { cluster, me, generation: next_generation(env)? };
        let gossip = GossipHandle::start(env, start, peers.clone(), records.clone(), &supervisor).await?;
        let (backup_status_sender, backup_status) = ledger_backup::status_channel();
        let evidence = rollback::load_evidence(env)?;
        let rollback = RollbackState::new(&set.read(), log.last_index_at_start(), evidence);
        let context = Context {
            env: env.clone(),
            me,
            identity: self.identity.clone(),
            log_marker: log_marker.clone(),
            secrets: SharedSecrets::new(env, self.identity.clone(), set),
            enrollment_secrets: EnrollmentSecrets::open(env).await?,
            records,
            configurations: WatchedConfigurations::default(),
            log: log.clone(),
            cluster_versions: self.settings.cluster_versions,
            version_statement: Statement { cluster, levels: self.settings.cluster_versions, more: Default::default() }
                .sign(&self.identity.signer()),
            gossip,
            peers,
            address: AddressSightings::new(self.settings.address.clone()),
            scrubber: ObjectScrubber::default(),
            rescues: RescueSchedules::default(),
            connections: self.connections.clone(),
            client_bytes: self.client_bytes.clone(),
            ledger_backup_status: backup_status,
            is_backup_requested: Arc::default(),
            records_backed_up: SingleWriter::new(None),
            copy_backups: SingleWriter::new(BTreeMap::new()),
            health: Default::default(),
            unreached_alert_targets: SingleWriter::new(Vec::new()),
            unreached_report_targets: SingleWriter::new(Vec::new()),
            rejected_recipients: Default::default(),
            audit_queue: self.audit_queue.clone(),
            rollback,
            // A new cluster starts with keyset 1, so a later founding keyset means a rebuild.
            is_for_rebuild: keyset.version().keyset > 1 && founding.is_some(),
            publish_lock: Arc::default(),
            signed_facts: SingleWriter::new(BTreeMap::new()),
            integrity_issue: SingleWriter::new(None),
        };
        // Only attestation and retention get it, because every other reader must notice a loss at once.
        let read_cache = crate::reads::ReadCache::new(env);
        let start = |name, work| background::start(name, &supervisor, work);
        // These tasks would change the storages, or raise false alarms, by a ledger that was rolled back.
        let start_guarded = |name, work| start(name, Box::pin(rollback::until_found(context.clone(), work)));
        // These tasks propose commands that a log refuses until its cluster version has risen.
        let start_when_served = |name, work: BoxFuture<'static, ()>| {
            let log = log.clone();
            let work = async move {
                log.wait_until(Ledger::is_served).await;
                work.await;
            };
            start(name, Box::pin(rollback::until_found(context.clone(), Box::pin(work))))
        };
        start("the rollback check", Box::pin(rollback::run(context.clone()))).await?;
        start("the record watcher", Box::pin(upkeep::follow_records(context.clone(), self.gate.clone()))).await?;
        start("the delivery of changes", Box::pin(upkeep::deliver_committed(context.clone()))).await?;
        start("the audit trail", Box::pin(upkeep::commit_audit_entries(context.clone()))).await?;
        start("the maintenance job", Box::pin(upkeep::run(context.clone(), self.gate.clone()))).await?;
        start_guarded("the index publisher", Box::pin(tasks::index_publisher::run(context.clone()))).await?;
        start_guarded("the ledger backup job", Box::pin(ledger_backup::run(context.clone(), backup_status_sender)))
            .await?;
        start_guarded("the attestation job", Box::pin(tasks::attest::run(context.clone(), read_cache.clone()))).await?;
        start_guarded("the rescue job", Box::pin(tasks::rescue::run(context.clone()))).await?;
        start_guarded("the move notes", Box::pin(tasks::moves::run(context.clone()))).await?;
        start("the leadership job", Box::pin(tasks::leadership::run(context.clone()))).await?;
        start("the disk's epoch", Box::pin(disk_epoch::run(env.clone(), log.clone()))).await?;
        start("the address job", Box::pin(tasks::address::run(context.clone()))).await?;
        start("the health checks", Box::pin(tasks::health::run(context.clone()))).await?;
        start("the alert job", Box::pin(tasks::alerts::run(context.clone(), self.reminder_state.clone()))).await?;
        start("the weekly report", Box::pin(tasks::weekly_report::run(context.clone()))).await?;
        start_when_served("retention", Box::pin(tasks::retention::run(context.clone(), read_cache))).await?;
        start_when_served("pruning", Box::pin(tasks::prune::run(context.clone()))).await?;
        start_when_served("copying", Box::pin(tasks::copies::run(context.clone()))).await?;
        start_when_served("the audit of pruning", Box::pin(tasks::integrity_check::run(context.clone()))).await?;
        start("the event log", Box::pin(tasks::events::run(context.clone()))).await?;
        start("the lifecycle check", Box::pin(tasks::lifecycle::run(context.clone()))).await?;
        start("the renewal of locks", Box::pin(tasks::locks::run(context.clone()))).await?;
        if let Some(keyset) = founding {
            let members: BTreeMap<u64, NodeId> =
                keyset.orchestrators.iter().map(|member| (member.voter, member.id())).collect();
            log.initialize(members).await?;
        }
        log_marker.write_if_begun(&log).await?;
        self.watch_roster(myself, &context);
        self.watch_rollback(myself, &log);
        self.watch_duplicate(myself, &context);
        self.gate.open(RequestHandlers::new(context));
        // Rank the connections that were accepted while the gate was closed.
        self.connections.rank_again(&*self.gate);
        Ok(())
    }
}

/// Increments and saves the generation by which gossip distinguishes this node's runs.
fn next_generation(env: &Env) -> Result<u64, Failure> {
    let disk = &*env.disk;
    let last = match disk.read(GENERATION_FILE) {
        Ok(bytes) => bytes.try_into().map(u64::from_le_bytes).unwrap_or(0),
        Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
        Err(error) => return Err(small_file::disk_failure("read", disk, &error)),
    };
    // Include the wall clock, so that losing the file does not reuse an old generation.
    let next = last.max(env.clock.now().0) + 1;
    disk.replace(GENERATION_FILE, &next.to_le_bytes())
        .map_err(|error| small_file::disk_failure("write", disk, &error))?;
    Ok(next)
}
