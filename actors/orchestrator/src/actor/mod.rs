//! The orchestrator actor: serves the endpoints, handles the adoption, and supervises the components.

mod startup;

use std::{sync::Arc, time::Duration};

use actors_net::{
    CallService, HandshakePool, IncomingConnections, QuicEndpoint, ReceivedBytes,
    identity::NodeIdentity,
    server, small_file,
    tasks::{TaskGroup, start_error},
};
use control::RecordSet;
use env::Env;
use protocol::{failure::Failure, ids::NodeId, record::SignedRecord, wire};
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, SupervisionEvent};

use crate::{
    audit::AuditQueue,
    consensus::{
        RaftLog, disk_epoch,
        disk_rollback::{self, DiskVerdict},
    },
    context::Context,
    gate::RequestGate,
    message::OrchestratorMessage,
    metrics, referral,
    settings::OrchestratorSettings,
    tasks,
};

/// Holds the root's public key and the keyset of the adoption: what a node needs
/// to know which cluster it belongs to.
const CLUSTER_FILE: &str = "cluster";
/// The delay before failed components restart.
const REOPEN_DELAY: Duration = Duration::from_secs(1);

/// Whether the node that has this data directory belongs to a cluster.
pub fn is_adopted(disk: &dyn env::Disk) -> bool {
    !disk.read(CLUSTER_FILE).is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}

/// Starts the role: serves on `endpoint` from now on.
#[env::boxed]
pub async fn start(
    env: &Env,
    identity: &NodeIdentity,
    endpoint: QuicEndpoint,
    settings: OrchestratorSettings,
    supervisor: &ActorCell,
) -> Result<ActorRef<OrchestratorMessage>, Failure> {
    let arguments = OrchestratorArguments { env: env.clone(), identity: identity.clone(), endpoint, settings };
    let (actor, _) = Actor::spawn_linked(None, OrchestratorActor, arguments, supervisor.clone())
        .await
        .map_err(|error| Failure::internal(format!("cannot start the orchestrator: {}", start_error(&error))))?;
    Ok(actor)
}

struct OrchestratorActor;

struct OrchestratorArguments {
    env: Env,
    identity: NodeIdentity,
    endpoint: QuicEndpoint,
    settings: OrchestratorSettings,
}

struct OrchestratorState {
    env: Env,
    identity: NodeIdentity,
    endpoint: QuicEndpoint,
    settings: OrchestratorSettings,
    gate: Arc<RequestGate>,
    connections: IncomingConnections,
    client_bytes: Arc<ReceivedBytes>,
    audit_queue: AuditQueue,
    reminder_state: tasks::alerts::SharedReminderState,
    adoption: Option<wire::Adopt>,
    /// The log that is open, or being opened: it is stopped before the actors.
    log: Option<RaftLog>,
    /// Whether the newest keyset does not name this node.
    is_removed: bool,
    /// Whether the node must not vote with this disk.
    is_unfit: bool,
    /// The server's tasks, which are cancelled on drop.
    tasks: TaskGroup,
}

impl Actor for OrchestratorActor {
    type Msg = OrchestratorMessage;
    type State = OrchestratorState;
    type Arguments = OrchestratorArguments;

    async fn pre_start(
        &self,
        myself: ActorRef<OrchestratorMessage>,
        arguments: OrchestratorArguments,
    ) -> Result<OrchestratorState, ActorProcessingErr> {
        let OrchestratorArguments { env, identity, endpoint, settings } = arguments;
        let handshakes = HandshakePool::new(settings.handshakes_max);
        let client_bytes = Arc::new(ReceivedBytes::default());
        let gate = Arc::new(RequestGate::new(identity.clone(), &settings, client_bytes.clone(), myself.clone()));
        let measured = Arc::downgrade(&gate);
        settings.metrics.set_collector("orchestrator", move |page| {
            metrics::add_all(measured.upgrade().and_then(|gate| gate.context()), page)
        });
        let mut state = OrchestratorState {
            adoption: small_file::read(&*env.disk, CLUSTER_FILE)?,
            env,
            identity,
            endpoint: endpoint.clone(),
            settings,
            gate: gate.clone(),
            connections: IncomingConnections::default(),
            client_bytes,
            audit_queue: AuditQueue::default(),
            reminder_state: Default::default(),
            log: None,
            is_removed: false,
            is_unfit: false,
            tasks: TaskGroup::new(),
        };
        if state.adoption.is_some() {
            state.open_components(&myself).await?;
        }
        let mut public: Arc<dyn CallService> = gate.clone();
        if let Some(private) = state.settings.admin_endpoint.clone() {
            public = Arc::new(referral::ReferralService { gate: gate.clone(), admin_address: private.address()? });
            let handshakes = HandshakePool::new(state.settings.handshakes_max);
            state.tasks.spawn(server::serve(private, gate, state.connections.clone(), handshakes));
        }
        if let Some(tunnels) = state.settings.tunnel_endpoint.clone() {
            let handshakes = HandshakePool::new(state.settings.handshakes_max);
            state.tasks.spawn(server::serve(tunnels, public.clone(), state.connections.clone(), handshakes));
        }
        state.tasks.spawn(server::serve(endpoint, public, state.connections.clone(), handshakes));
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<OrchestratorMessage>,
        message: OrchestratorMessage,
        state: &mut OrchestratorState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            OrchestratorMessage::Adopt(adopt, is_proved, reply) => {
                let _ = reply.send(state.adopt(&myself, *adopt, is_proved).await);
            }
            OrchestratorMessage::Reopen => {
                let should_open = state.log.is_none() && !state.is_removed && !state.is_unfit;
                if should_open && let Err(failure) = state.open_components(&myself).await {
                    tracing::error!(%failure, "cannot open the orchestrator's state; retrying");
                    state.gate.mark_unfit(format!("{}; the node retries automatically", failure.message));
                    state.reopen_later(&myself);
                }
            }
            OrchestratorMessage::Removed => state.stop_as_removed(&myself).await,
            OrchestratorMessage::Duplicate(by) => {
                let why = format!(
                    "a copy of its data directory is in use: orchestrator {} is connected to another process with \
                     the same keys. Stop the unwanted process and delete its data directory. If you stop the other \
                     one, restart this one afterwards",
                    by.short()
                );
                state.stop_as_unfit(&myself, why).await;
            }
            OrchestratorMessage::DiskRolledBack(why) => {
                // Persist this, or the node would vote after a restart with no peer there to detect the rollback.
                disk_rollback::record_rollback(&state.env, &why).map_err(|failure| failure.message)?;
                let why = match disk_rollback::check(&state.env).map_err(|failure| failure.message)? {
                    DiskVerdict::RolledBack(why) => why,
                    _ => why,
                };
                state.stop_as_unfit(&myself, why).await;
            }
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<OrchestratorMessage>,
        event: SupervisionEvent,
        state: &mut OrchestratorState,
    ) -> Result<(), ActorProcessingErr> {
        if let SupervisionEvent::ActorFailed(_, reason) = event {
            tracing::error!(%reason, "a component of the orchestrator failed; restarting the orchestrator from disk");
            state.close_components(&myself).await;
            state.reopen_later(&myself);
        }
        Ok(())
    }

    async fn post_stop(
        &self,
        myself: ActorRef<OrchestratorMessage>,
        state: &mut OrchestratorState,
    ) -> Result<(), ActorProcessingErr> {
        if let Some(context) = state.gate.context() {
            tasks::leadership::resign(&context).await;
            disk_epoch::renew(&context.env, &context.log).await;
        }
        state.close_components(&myself).await;
        for endpoint in
            state.settings.admin_endpoint.iter().chain(&state.settings.tunnel_endpoint).chain([&state.endpoint])
        {
            endpoint.close().await;
        }
        Ok(())
    }
}

impl OrchestratorState {
    /// Joins the cluster and starts the components. `is_proved` says that the caller has the adoption code, which only
    /// the first adoption needs. It succeeds without a change if the node already runs in this cluster.
    async fn adopt(
        &mut self,
        myself: &ActorRef<OrchestratorMessage>,
        adopt: wire::Adopt,
        is_proved: bool,
    ) -> Result<(), Failure> {
        match &self.adoption {
            Some(earlier) if earlier.root != adopt.root => {
                return Err(Failure::denied(
                    "this node belongs to another cluster: to move it, start it with an empty data directory",
                ));
            }
            Some(_) if self.log.is_some() => return Ok(()),
            Some(_) if self.is_unfit => {
                return Err(Failure::denied(
                    "this node cannot vote with its current data directory (see its log): start it with an empty \
                     data directory",
                ));
            }
            Some(_) if !self.is_removed => {
                return Err(Failure::retry(
                    "this node is adopted, but cannot open its state yet: try again, and see its log if this persists",
                ));
            }
            None if !is_proved => {
                return Err(Failure::denied(
                    "this is not the code of this node: give the code that it printed at startup",
                ));
            }
            // A cluster that removed this node may take it back as it is.
            Some(_) | None => {}
        }
        self.is_removed = false;
        small_file::write(&*self.env.disk, CLUSTER_FILE, &adopt)?;
        self.adoption = Some(adopt);
        let opened = self.open_components(myself).await;
        if opened.is_err() {
            self.reopen_later(myself);
        }
        opened?;
        if self.is_removed {
            return Err(Failure::denied("a newer keyset exists, and it does not list this node"));
        }
        if self.is_unfit {
            return Err(Failure::denied("this node cannot vote with its current data directory (see its log)"));
        }
        Ok(())
    }

    /// Stops the components, because the newest keyset no longer lists this node.
    async fn stop_as_removed(&mut self, myself: &ActorRef<OrchestratorMessage>) {
        tracing::error!(
            data_dir = self.env.disk.location(),
            "this orchestrator was removed from the cluster: stop it. It can join again with an empty data directory"
        );
        self.is_removed = true;
        self.close_components(myself).await;
    }

    /// Stops the components, because this voter may have lost its Raft promises. The node stays up to report that.
    async fn stop_as_unfit(&mut self, myself: &ActorRef<OrchestratorMessage>, why: String) {
        tracing::error!("{why}");
        self.is_unfit = true;
        self.gate.mark_unfit(why);
        self.close_components(myself).await;
    }

    /// Notifies this actor if another voter detects a disk rollback. Once that is ruled out, marks the disk as current.
    fn watch_rollback(&self, myself: &ActorRef<OrchestratorMessage>, log: &RaftLog) {
        let env = self.env.clone();
        let mut rollback_suspected = log.rollback_suspected();
        if *rollback_suspected.borrow() {
            tracing::warn!(
                "the files in the data directory were changed by another program; this node will rejoin Raft after \
                 all other orchestrators have confirmed that its disk was not rolled back"
            );
            self.tasks.spawn(async move {
                if rollback_suspected.wait_for(|rollback_suspected| !*rollback_suspected).await.is_ok() {
                    match disk_rollback::mark_as_current(&env) {
                        Ok(()) => tracing::info!("the other orchestrators confirmed that this disk is up to date"),
                        Err(failure) => tracing::warn!(
                            %failure,
                            "cannot record the rollback check; it will run again at the next start"
                        ),
                    }
                }
            });
        }
        let myself = myself.clone();
        let mut verdict = log.rollback_verdict();
        self.tasks.spawn(async move {
            if let Ok(why) = verdict.wait_for(Option::is_some).await
                && let Some(why) = &*why
            {
                let _ = myself.cast(OrchestratorMessage::DiskRolledBack(why.clone()));
            }
        });
    }

    /// Notifies this actor when another orchestrator refuses this process as a duplicate.
    fn watch_duplicate(&self, myself: &ActorRef<OrchestratorMessage>, context: &Context) {
        let myself = myself.clone();
        let mut refused_by = context.peers.refused_by();
        self.tasks.spawn(async move {
            if let Ok(Some(by)) = refused_by.wait_for(Option::is_some).await.map(|by| *by) {
                let _ = myself.cast(OrchestratorMessage::Duplicate(by));
            }
        });
    }

    /// Notifies this actor when a keyset comes that does not name this node.
    fn watch_roster(&self, myself: &ActorRef<OrchestratorMessage>, context: &Context) {
        let myself = myself.clone();
        let gate = self.gate.clone();
        let mut changes = context.records.changes();
        let me = context.me;
        let set = context.records.set().clone();
        self.tasks.spawn(async move {
            loop {
                let keyset = keyset_removing(&set.read(), me);
                if let Some(keyset) = keyset {
                    gate.mark_removed(keyset);
                    let _ = myself.cast(OrchestratorMessage::Removed);
                    return;
                }
                if changes.changed().await.is_err() {
                    return;
                }
            }
        });
    }

    fn reopen_later(&self, myself: &ActorRef<OrchestratorMessage>) {
        let clock = self.env.clock.clone();
        let myself = myself.clone();
        self.tasks.spawn(async move {
            clock.sleep(REOPEN_DELAY).await;
            let _ = myself.cast(OrchestratorMessage::Reopen);
        });
    }
}

/// The newest keyset, if it does not name this node.
fn keyset_removing(records: &RecordSet, me: NodeId) -> Option<SignedRecord> {
    let (_, keyset) = records.keyset()?;
    let is_listed = keyset.orchestrators.iter().any(|orchestrator| orchestrator.id() == me);
    if is_listed { None } else { records.keyset_record().map(|record| record.signed().clone()) }
}
