//! The entry point for incoming calls: answers them itself before the node is adopted, and forwards them afterwards.
//!
//! Invariant: once `close` has returned, no call holds a reference to the request handlers.

use std::{net::SocketAddr, sync::Arc};

use actors_net::{
    AGENT, CallService, CallerRank, CallerRanker, IncomingCall, ReceivedBytes,
    identity::NodeIdentity,
    metrics::{CallRecorder, MetricsRegistry},
    shared::SingleWriter,
};
use control::{CallerRole, overlap};
use protocol::{
    crypto::adoption::{AdoptionCode, AdoptionSide},
    failure::Failure,
    ids::{ClusterId, Hash, PublicKey},
    record::{Payload, Record, SignedRecord},
    replicated::cluster_version::ClusterVersions,
    wire::{self, Answer, Reply, Request},
};
use ractor::ActorRef;
use tokio::sync::{Semaphore, watch};

use crate::{
    context::Context, message::OrchestratorMessage, metrics, requests::RequestHandlers, settings::OrchestratorSettings,
};

/// Effectively unlimited: the server already bounds the number of calls.
const CALLS_MAX: u32 = u32::MAX >> 4;

/// The service that receives all incoming calls.
pub struct RequestGate {
    identity: NodeIdentity,
    versions: ClusterVersions,
    adoption_code: Option<AdoptionCode>,
    state: Arc<GateState>,
    metrics: MetricsRegistry,
    client_bytes: Arc<ReceivedBytes>,
    actor: ActorRef<OrchestratorMessage>,
}

/// Whether the gate is open, and why not.
struct GateState {
    open: SingleWriter<Option<OpenGate>>,
    /// The keyset that removed this node.
    removed_by: SingleWriter<Option<SignedRecord>>,
    /// The reason why this node cannot participate: its disk fails or is unsafe to vote with.
    unfit_reason: SingleWriter<Option<String>>,
    /// Whether the gate has been open before, so that a restart is not taken for the wait for an adoption.
    has_opened: SingleWriter<bool>,
}

/// The request handlers and the calls in progress, once the gate forwards calls.
#[derive(Clone)]
struct OpenGate {
    requests: RequestHandlers,
    /// Set to cancel the calls in progress.
    cancel: watch::Sender<bool>,
    /// One permit is taken by each call under way.
    call_permits: Arc<Semaphore>,
    /// The counts and durations of the calls since the gate opened.
    call_metrics: CallRecorder,
}

impl RequestGate {
    /// Creates a closed gate, and makes it the node's readiness check.
    pub fn new(
        identity: NodeIdentity,
        settings: &OrchestratorSettings,
        client_bytes: Arc<ReceivedBytes>,
        actor: ActorRef<OrchestratorMessage>,
    ) -> Self {
        let state = Arc::new(GateState {
            open: SingleWriter::new(None),
            removed_by: SingleWriter::new(None),
            unfit_reason: SingleWriter::new(None),
            has_opened: SingleWriter::new(false),
        });
        // The registry outlives this role, and must not keep its databases open.
        let watched = Arc::downgrade(&state);
        settings.metrics.set_readiness(move || watched.upgrade().ok_or("it is restarting")?.check_serves_clients());
        let versions = settings.cluster_versions;
        let code = settings.adoption_code.clone();
        Self { identity, versions, adoption_code: code, state, metrics: settings.metrics.clone(), client_bytes, actor }
    }

    /// Starts forwarding calls.
    pub fn open(&self, requests: RequestHandlers) {
        let calls = Arc::new(Semaphore::new(CALLS_MAX as usize));
        let call_metrics = CallRecorder::new(requests.context.env.clock.clone());
        let reported = call_metrics.clone();
        self.metrics.set_collector("requests", move |page| metrics::add_requests(&reported, page));
        let open = OpenGate { requests, cancel: watch::Sender::new(false), call_permits: calls, call_metrics };
        self.state.removed_by.write(|keyset| *keyset = None);
        self.state.unfit_reason.write(|unfit| *unfit = None);
        self.state.has_opened.write(|has_opened| *has_opened = true);
        self.state.open.write(|slot| *slot = Some(open));
    }

    /// Marks this node as removed. Callers receive the keyset, which names the orchestrators to use instead.
    pub fn mark_removed(&self, keyset: SignedRecord) {
        self.state.removed_by.write(|removed_by| *removed_by = Some(keyset));
    }

    /// Sets the reason for not participating that callers receive until the gate opens.
    pub fn mark_unfit(&self, why: String) {
        self.state.unfit_reason.write(|unfit| *unfit = Some(why));
    }

    /// Stops forwarding, cancels the calls in progress and waits for them to end.
    pub async fn close(&self) {
        let Some(OpenGate { requests, cancel, call_permits: calls, .. }) = self.state.open.write(Option::take) else {
            return;
        };
        drop(requests);
        cancel.send_replace(true);
        // It fails only if the semaphore is closed, which nobody does.
        let _ = calls.acquire_many(CALLS_MAX).await;
    }

    /// The handlers' context, if the gate is open.
    pub fn context(&self) -> Option<Context> {
        self.state.open.read().as_ref().map(|open| open.requests.context.clone())
    }

    /// The proof that one side of a connection has the code. None if there is no code.
    fn adoption_proof(&self, incoming: &IncomingCall, side: AdoptionSide) -> Result<Option<Hash>, Failure> {
        let session = incoming.exporter(wire::ADOPTION_EXPORTER)?;
        Ok(self.adoption_code.as_ref().map(|code| code.prove(side, &session, &self.identity.key())))
    }

    fn welcome(&self, incoming: &IncomingCall) -> Result<wire::Welcome, Failure> {
        let keyset = self
            .context()
            .and_then(|context| context.records.set().read().keyset_record().map(|record| record.signed().clone()))
            .or_else(|| self.state.removed_by.read().clone());
        let proof = self.adoption_proof(incoming, AdoptionSide::Node)?.unwrap_or_default();
        Ok(wire::Welcome { agent: AGENT.into(), card: self.identity.card(), keyset, proof })
    }

    fn supported_versions(&self) -> wire::SupportedVersions {
        let context = self.context();
        let active = context.as_ref().map(|context| context.log.ledger().read().cluster_version());
        let statement = context.map(|context| context.version_statement);
        wire::SupportedVersions { levels: self.versions, active, statement }
    }

    /// Checks an adoption request, and passes it to the actor with whether the caller has proved the adoption code.
    async fn adopt(&self, incoming: &IncomingCall, adopt: wire::Adopt) -> Result<(), Failure> {
        // Verify outside the actor, so that unauthenticated peers cannot keep it busy.
        check_adoption(&adopt, &self.identity)?;
        let keyset = adopt.keyset.clone();
        let is_proved = self.adoption_proof(incoming, AdoptionSide::Operator(keyset.hash()))? == Some(adopt.proof);
        ractor::call!(self.actor, |reply| OrchestratorMessage::Adopt(Box::new(adopt), is_proved, reply))
            .map_err(|_| Failure::retry("the node is restarting: try again"))??;
        // A node that was offline for long may know no current peer. The keyset names them.
        match self.context() {
            Some(context) => context.records.insert(context.records.verify(vec![keyset])?).await,
            None => Ok(()),
        }
    }

    /// Passes a call to the request handlers. Fails with `Retry` if the gate is closed, or closes during the call.
    async fn forward(&self, incoming: IncomingCall) -> Answer {
        let not_ready =
            || Failure::retry(format!("node {} is not ready: {}", self.identity.node_id(), self.state.readiness().1));
        let Some(OpenGate { requests, cancel: ended, call_permits: calls, call_metrics }) =
            self.state.open.read().clone()
        else {
            return Err(not_ready());
        };
        let Ok(_permit) = calls.acquire().await else { return Err(not_ready()) };
        // Rebinding makes `requests` drop before the permit, so that `close` returns only after it is released.
        let requests = requests;
        let mut ended = ended.subscribe();
        let timer = call_metrics.start(incoming.request.name());
        let answer = tokio::select! {
            answer = requests.answer(incoming) => answer,
            _ = ended.wait_for(|ended| *ended) => {
                Err(Failure::retry("this orchestrator is restarting: try again, or try another orchestrator"))
            }
        };
        timer.finish(metrics::request_outcome(&answer));
        answer
    }
}

impl GateState {
    /// This node's readiness, and the reason why the gate is closed.
    fn readiness(&self) -> (wire::Readiness, String) {
        match (&*self.unfit_reason.read(), &*self.removed_by.read()) {
            (Some(why), _) => (wire::Readiness::Unfit, why.clone()),
            (None, Some(_)) => (wire::Readiness::Removed, "it was removed from its cluster".into()),
            (None, None) if *self.has_opened.read() => (wire::Readiness::Waiting, "it is restarting".into()),
            // An adopted node opens its gate before it answers anybody.
            (None, None) => {
                let why = "it is waiting to be adopted by `nuthatch cluster init` or `nuthatch orchestrator add`";
                (wire::Readiness::Waiting, why.into())
            }
        }
    }

    /// Fails with the reason unless this node answers clients. That takes no quorum, because restores need none.
    fn check_serves_clients(&self) -> Result<(), String> {
        let context = self.open.read().as_ref().map(|open| open.requests.context.clone());
        let context = context.ok_or_else(|| self.readiness().1)?;
        if !context.log.is_member() {
            return Err("it has not received the cluster's ledger yet".into());
        }
        let ledger = context.log.ledger().read();
        if ledger.is_importing() || context.awaits_rebuild(&ledger) {
            return Err("the cluster's ledger is being rebuilt from its backup".into());
        }
        Ok(())
    }
}

#[env::boxed]
impl CallService for RequestGate {
    async fn answer(&self, incoming: IncomingCall) -> Answer {
        match &incoming.request {
            Request::Hello(hello) => {
                overlap::check_caller(&hello.agent)?;
                self.welcome(&incoming).map(Reply::Welcome)
            }
            Request::GetVersions(_) => Ok(Reply::Versions(self.supported_versions())),
            Request::GetReferral(_) => Ok(Reply::Referred(None)),
            Request::Adopt(adopt) => self.adopt(&incoming, adopt.clone()).await.map(Reply::Adopted),
            Request::Inspect(_) if self.state.open.read().is_none() => {
                let (readiness, why) = self.state.readiness();
                let agent = AGENT.into();
                let voter = self.identity.voter_id();
                let incarnation = 0;
                let importing = false;
                let backup = None;
                Ok(Reply::Inspected(wire::Inspection { agent, voter, readiness, why, incarnation, importing, backup }))
            }
            _ => self.forward(incoming).await,
        }
    }

    fn gossip(&self, from: &PublicKey, message: Vec<u8>) {
        if let Some(context) = self.context()
            && let CallerRole::Orchestrator(node) = context.standing(from)
        {
            context.gossip.receive(node, &message);
        }
    }

    fn is_peer(&self, address: SocketAddr) -> bool {
        self.state.open.read().as_ref().is_some_and(|open| open.requests.context.peers.is_peer_address(address))
    }

    fn on_disconnect(&self, key: &PublicKey, received: u64) {
        if self.rank(key) != Some(CallerRank::Member) {
            self.client_bytes.add(received);
        }
    }
}

impl CallerRanker for RequestGate {
    fn rank(&self, key: &PublicKey) -> Option<CallerRank> {
        let standing = self.state.open.read().as_ref().map(|open| open.requests.context.standing(key))?;
        Some(match standing {
            CallerRole::Orchestrator(_) | CallerRole::Admin(_) => CallerRank::Member,
            CallerRole::Client(_) | CallerRole::Guest(_) | CallerRole::Reader(_) | CallerRole::Person(_) => {
                CallerRank::Client
            }
            CallerRole::Revoked => CallerRank::Refused,
            // A replaced key may stay connected, so that each call can return the reason for its refusal.
            CallerRole::Unauthenticated | CallerRole::Replaced => CallerRank::Unauthenticated,
        })
    }
}

/// Checks that the request has a root-signed keyset that lists this node with its current keys.
fn check_adoption(adopt: &wire::Adopt, identity: &NodeIdentity) -> Result<(), Failure> {
    let record = Record::verify(adopt.keyset.clone(), &ClusterId::of_root(&adopt.root))?;
    let Payload::Keyset(keyset) = record.payload() else {
        return Err(Failure::invalid("the adoption request contains a record that is not a keyset"));
    };
    if record.keyset_trusted_by(&adopt.root).is_none() {
        return Err(Failure::denied("the keyset is not signed by the cluster's root key"));
    }
    let card = identity.card();
    let is_listed = keyset.orchestrators.iter().any(|orchestrator| {
        orchestrator.key == identity.key() && orchestrator.voter == card.voter && orchestrator.sealing == card.sealing
    });
    if is_listed { Ok(()) } else { Err(Failure::invalid("the keyset does not list this node with its current keys")) }
}

#[cfg(test)]
mod tests {
    use protocol::{
        crypto::sign::Signer,
        failure::Code,
        record::{Keyset, Orchestrator, Version},
    };

    use super::*;

    #[test]
    fn adoption_needs_the_signature_of_the_root_and_all_current_keys_of_the_node() {
        let identity = NodeIdentity::of_client([1; 32], [2; 32]);
        let other = NodeIdentity::of_client([3; 32], [4; 32]);
        let entry_of = |node: &NodeIdentity| Orchestrator {
            name: "node".into(),
            key: node.key(),
            sealing: node.card().sealing,
            voter: node.card().voter,
            address: String::new(),
            public: None,
            more: Default::default(),
        };
        let own = entry_of(&identity);
        let root = Signer::from_seed(&[5; 32]);
        let refusal = |author: &Signer, entry: Orchestrator| {
            let keyset = Keyset {
                name: "test".into(),
                admins: vec![protocol::record::Admin::new("ann", Signer::from_seed(&[6; 32]).public())],
                orchestrators: vec![entry],
                founds: true,
                release_key: None,
                more: Default::default(),
            };
            let cluster = ClusterId::of_root(&root.public());
            let record = Record::sign(author, cluster, Version::first(1), Payload::Keyset(keyset));
            let adopt = wire::Adopt { keyset: record.signed().clone(), root: root.public(), proof: Hash::default() };
            check_adoption(&adopt, &identity).err().map(|failure| failure.code)
        };

        assert_eq!(refusal(&root, own.clone()), None);
        assert!(refusal(&other.signer(), own.clone()).is_some());
        for entry in [
            Orchestrator { key: other.key(), ..own.clone() },
            Orchestrator { sealing: other.card().sealing, ..own.clone() },
            Orchestrator { voter: own.voter ^ 2, ..own.clone() },
        ] {
            assert_eq!(refusal(&root, entry), Some(Code::Invalid));
        }
    }
}
