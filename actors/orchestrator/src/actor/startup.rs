//! Starts and stops the components of an adopted orchestrator.
//!
//! Invariant: no Raft message is answered until the disk is known to be safe to vote with. Stopping the components
//! closes their databases.

use std::{collections::BTreeMap, io, sync::Arc};

use actors_net::{Peers, shared::Shared, small_file};
use control::Ledger;
use env::Env;
use protocol::{
    failure::{Code, Failure},
    ids::{ClusterId, NodeId},
    record::{Payload, Record},
    replicated::cluster_version::Statement,
};
use ractor::ActorRef;

use super::{State, not_naming};
use crate::{
    configurations::Configurations,
    consensus::{
        Log, Opening,
        disk_epoch::{self, GENERATION_FILE},
        disk_rollback::{self, Verdict},
        log_marker::LogMarker,
    },
    context::{Context, FIRST_INCARNATION},
    enrollment_secrets::EnrollmentSecrets,
    gossip::{self, Gossip},
    message::Message,
    records::{Loaded, Records},
    requests::Requests,
    scrubber::Scrubber,
    secrets::Secrets,
    state::{address::Address, rescues::Rescues},
    tasks::{self, background, ledger_backup, upkeep},
};

impl State {
    /// Cancels the calls in progress and stops the actors, which closes their databases.
    #[env::boxed]
    pub(super) async fn close_parts(&mut self, myself: &ActorRef<Message>) {
        self.gate.close().await;
        if let Some(log) = self.log.take() {
            log.stop().await;
        }
        myself.stop_children_and_wait(None, None).await;
    }

    #[env::boxed]
    pub(super) async fn open_parts(&mut self, myself: &ActorRef<Message>) -> Result<(), Failure> {
        let opened = self.try_open_parts(myself).await;
        if opened.is_err() {
            self.close_parts(myself).await;
        }
        opened
    }

    /// Opens the records and the Raft log, starts the background tasks, and begins to answer calls. It returns `Ok`
    /// without doing all of that if the disk is unsafe to vote with, or if this node was removed from the cluster.
    async fn try_open_parts(&mut self, myself: &ActorRef<Message>) -> Result<(), Failure> {
        let adoption = self.membership.clone().ok_or_else(|| Failure::internal("this node has not been adopted"))?;
        let env = &self.env;
        let me = self.identity.node();
        let supervisor = myself.get_cell();
        let cluster = ClusterId::of_root(&adoption.root);

        let disk_verdict = disk_rollback::check(env)?;
        if let Verdict::Old(why) = disk_verdict {
            self.stand_aside(myself, why).await;
            return Ok(());
        }
        let loaded = Loaded::load(env, adoption.root).await?;
        let set = loaded.set.clone();
        let peers = Peers::new(self.endpoint.clone(), set.clone(), me, self.connections.clone());
        let records = Records::start(env, loaded, me, peers.clone(), &supervisor).await?;
        let keyset = Record::open(adoption.keyset.clone(), &cluster)?;
        let founding = match keyset.payload() {
            Payload::Keyset(keyset) => Some(keyset).filter(|keyset| keyset.founds),
            _ => None,
        };
        records.insert(vec![keyset.clone()]).await?;
        let removing_keyset = not_naming(&records.set().read(), me);
        if let Some(keyset) = removing_keyset {
            self.gate.removed(keyset);
            self.leave(myself).await;
            return Ok(());
        }

        let empty_ledger = Ledger::new(cluster, adoption.root, FIRST_INCARNATION);
        let may_be_rolled_back = disk_verdict == Verdict::Uncertain;
        let log_options = Opening {
            voter: self.identity.voter(),
            empty: empty_ledger,
            may_be_rolled_back,
            versions: self.settings.cluster_versions,
        };
        let log = Log::start(env, log_options, peers.clone(), &supervisor).await?;
        self.log = Some(log.clone());
        // This check must precede any Raft message.
        let log_marker = match LogMarker::check(env, &log).await {
            Err(Failure { code: Code::Corrupt, message }) => {
                self.stand_aside(myself, message).await;
                return Ok(());
            }
            checked => checked?,
        };
        let start = gossip::Start { cluster, me, generation: next_generation(env)? };
        let gossip = Gossip::start(env, start, peers.clone(), records.clone(), &supervisor).await?;
        let (backup_status_sender, backup_status) = ledger_backup::report();
        let context = Context {
            env: env.clone(),
            me,
            identity: self.identity.clone(),
            began: log_marker.clone(),
            secrets: Secrets::new(env, self.identity.clone(), set),
            enrollment_secrets: EnrollmentSecrets::open(env).await?,
            records,
            configurations: Configurations::default(),
            log: log.clone(),
            cluster_versions: self.settings.cluster_versions,
            statement: Statement { cluster, levels: self.settings.cluster_versions, more: Default::default() }
                .sign(&self.identity.signer()),
            gossip,
            peers,
            address: Address::new(self.settings.address.clone()),
            scrubber: Scrubber::default(),
            rescues: Rescues::default(),
            connections: self.connections.clone(),
            client_bytes: self.client_bytes.clone(),
            backups: backup_status,
            backups_asked: Arc::default(),
            records_backed_up: Shared::new(None),
            copy_backups: Shared::new(BTreeMap::new()),
            health: Default::default(),
            unreached: Shared::new(Vec::new()),
            unreported: Shared::new(Vec::new()),
            rejections: Default::default(),
            acts: self.acts.clone(),
            // A new cluster starts with keyset 1, so a later founding keyset means a rebuild.
            rebuilds: keyset.version().keyset > 1 && founding.is_some(),
            publishing: Arc::default(),
            signed_facts: Shared::new(BTreeMap::new()),
            integrity_issue: Shared::new(None),
        };
        // Only attestation and retention get it, because every other reader must notice a loss at once.
        let read_cache = crate::reads::ReadCache::new(env);
        let start = |name, work| background::start(name, &supervisor, work);
        start("the record watcher", Box::pin(upkeep::follow_records(context.clone(), self.gate.clone()))).await?;
        start("the delivery of changes", Box::pin(upkeep::serve_committed(context.clone()))).await?;
        start("the audit trail", Box::pin(upkeep::commit_audit_entries(context.clone()))).await?;
        start("the maintenance job", Box::pin(upkeep::run(context.clone(), self.gate.clone()))).await?;
        start("the index publisher", Box::pin(tasks::index_publisher::run(context.clone()))).await?;
        start("the ledger backup job", Box::pin(ledger_backup::run(context.clone(), backup_status_sender))).await?;
        start("the attestation job", Box::pin(tasks::attest::run(context.clone(), read_cache.clone()))).await?;
        start("the rescue job", Box::pin(tasks::rescue::run(context.clone()))).await?;
        start("the leadership job", Box::pin(tasks::leadership::run(context.clone()))).await?;
        start("the disk's epoch", Box::pin(disk_epoch::run(env.clone(), log.clone()))).await?;
        start("the address job", Box::pin(tasks::address::run(context.clone()))).await?;
        start("the health checks", Box::pin(tasks::health::run(context.clone()))).await?;
        start("the alert job", Box::pin(tasks::alerts::run(context.clone(), self.seen.clone()))).await?;
        start("the weekly report", Box::pin(tasks::weekly_report::run(context.clone()))).await?;
        start("retention", Box::pin(tasks::retention::run(context.clone(), read_cache))).await?;
        start("pruning", Box::pin(tasks::prune::run(context.clone()))).await?;
        start("copying", Box::pin(tasks::copies::run(context.clone()))).await?;
        start("the audit of pruning", Box::pin(tasks::integrity_check::run(context.clone()))).await?;
        start("the event log", Box::pin(tasks::events::run(context.clone()))).await?;
        start("the lifecycle check", Box::pin(tasks::lifecycle::run(context.clone()))).await?;
        start("the renewal of locks", Box::pin(tasks::locks::run(context.clone()))).await?;
        if let Some(keyset) = founding {
            let members: BTreeMap<u64, NodeId> =
                keyset.orchestrators.iter().map(|member| (member.voter, member.id())).collect();
            log.begin(members).await?;
        }
        log_marker.note(&log).await?;
        self.watch_roster(myself, &context);
        self.watch_memory(myself, &log);
        self.watch_duplicate(myself, &context);
        self.gate.open(Requests::new(context));
        // Rank the connections that were accepted while the gate was closed.
        self.connections.review(&*self.gate);
        Ok(())
    }
}

/// Increments and saves the generation by which gossip distinguishes this node's runs.
fn next_generation(env: &Env) -> Result<u64, Failure> {
    let disk = &*env.disk;
    let last = match disk.read(GENERATION_FILE) {
        Ok(bytes) => bytes.try_into().map(u64::from_le_bytes).unwrap_or(0),
        Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
        Err(error) => return Err(small_file::failure("read", disk, &error)),
    };
    // Include the wall clock, so that losing the file does not reuse an old generation.
    let next = last.max(env.clock.now().0) + 1;
    disk.replace(GENERATION_FILE, &next.to_le_bytes()).map_err(|error| small_file::failure("write", disk, &error))?;
    Ok(next)
}
