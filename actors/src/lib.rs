//! A node: one endpoint, one supervision tree, and the roles that its settings name.
//!
//! Every trait of `env` is injected, so no role knows whether it runs on a machine or in a simulation.
//!
//! Invariant: the root actor outlives its roles. A role that fails is started
//! again; one that fails again and again ends the node, whose service manager decides.

use std::{collections::VecDeque, net::SocketAddr, sync::Arc, time::Duration};

pub use actors_net::role::{NodeRole, StartRole};
use actors_net::{
    QuicEndpoint,
    identity::NodeIdentity,
    role::KEYS_CHANGED,
    tasks::{TaskGroup, start_error},
};
use env::Env;
use protocol::{crypto::adoption::AdoptionCode, failure::Failure};
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};

/// Starts that one role may need within `RESTARTS_WINDOW`.
const RESTARTS_MAX: usize = 20;
/// Older failures do not count, because a node runs for years.
const RESTARTS_WINDOW: Duration = Duration::from_secs(10 * 60);
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// A running node.
pub struct RunningNode {
    root: ActorRef<NodeMessage>,
    handle: Option<tokio::task::JoinHandle<()>>,
}

/// An orchestrator that is about to run.
pub struct BoundOrchestrator {
    /// The role.
    pub role: NodeRole,
    /// The listening address.
    pub address: SocketAddr,
    /// The code with which an operator adopts it.
    pub code: AdoptionCode,
}

/// Binds an address at which an orchestrator takes people's commands.
pub fn bind_admin_endpoint(env: &Env, listen: SocketAddr) -> Result<QuicEndpoint, Failure> {
    QuicEndpoint::bind(env, &NodeIdentity::load_or_create(&*env.disk, &*env.rng)?, listen, true)
}

/// Binds `listen`, and makes the orchestrator role.
pub fn orchestrator(
    env: &Env,
    listen: SocketAddr,
    settings: actors_orchestrator::OrchestratorSettings,
) -> Result<BoundOrchestrator, Failure> {
    let identity = NodeIdentity::load_or_create(&*env.disk, &*env.rng)?;
    let endpoint = QuicEndpoint::bind(env, &identity, listen, true)?;
    let code = match &settings.adoption_code {
        Some(code) => code.clone(),
        None => actors_orchestrator::load_or_create_code(env),
    };
    let address = endpoint.address()?;
    let settings = actors_orchestrator::OrchestratorSettings { adoption_code: Some(code.clone()), ..settings };
    let env = env.clone();
    let start: StartRole = Arc::new(move |supervisor| {
        let env = env.clone();
        let identity = identity.clone();
        let endpoint = endpoint.clone();
        let settings = settings.clone();
        Box::pin(async move {
            let actor = actors_orchestrator::start(&env, &identity, endpoint, settings, &supervisor).await?;
            Ok(actor.get_cell())
        })
    });
    Ok(BoundOrchestrator { role: NodeRole { name: "orchestrator", start }, address, code })
}

impl RunningNode {
    /// Starts the roles. Fails if one of them cannot start.
    #[env::boxed]
    pub async fn start(env: &Env, roles: Vec<NodeRole>) -> Result<Self, Failure> {
        let (root, handle) = Actor::spawn(None, NodeSupervisor, (env.clone(), roles))
            .await
            .map_err(|error| Failure::internal(start_error(&error)))?;
        Ok(Self { root, handle: Some(handle) })
    }

    /// Waits until the node has ended by itself.
    #[env::boxed]
    pub async fn until_ended(&mut self) {
        if let Some(handle) = &mut self.handle {
            let _ = handle.await;
            self.handle = None;
        }
    }

    /// Ends all roles, in order, and waits for them.
    #[env::boxed]
    pub async fn stop(mut self) {
        self.root.stop(None);
        self.until_ended().await;
    }
}

enum NodeMessage {
    Restart(usize),
}

struct NodeSupervisor;

struct SupervisedRole {
    role: NodeRole,
    actor: Option<ActorId>,
    restarts: RecentRestarts,
}

/// The monotonic times of a role's recent restarts.
#[derive(Debug, Default)]
struct RecentRestarts(VecDeque<Duration>);

impl RecentRestarts {
    /// Records a restart. Returns false if the limit is exceeded.
    fn try_record(&mut self, now: Duration) -> bool {
        self.0.retain(|at| now.saturating_sub(*at) < RESTARTS_WINDOW);
        self.0.push_back(now);
        self.0.len() <= RESTARTS_MAX
    }
}

struct SupervisorState {
    env: Env,
    roles: Vec<SupervisedRole>,
    tasks: TaskGroup,
}

impl Actor for NodeSupervisor {
    type Msg = NodeMessage;
    type State = SupervisorState;
    type Arguments = (Env, Vec<NodeRole>);

    async fn pre_start(
        &self,
        myself: ActorRef<NodeMessage>,
        (env, roles): (Env, Vec<NodeRole>),
    ) -> Result<SupervisorState, ActorProcessingErr> {
        let mut running = Vec::new();
        for role in roles {
            let actor = (role.start)(myself.get_cell()).await?;
            running.push(SupervisedRole { role, actor: Some(actor.get_id()), restarts: RecentRestarts::default() });
        }
        Ok(SupervisorState { env, roles: running, tasks: TaskGroup::new() })
    }

    async fn handle(
        &self,
        myself: ActorRef<NodeMessage>,
        NodeMessage::Restart(index): NodeMessage,
        state: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        let Some(supervised) = state.roles.get_mut(index) else { return Ok(()) };
        match (supervised.role.start)(myself.get_cell()).await {
            Ok(actor) => supervised.actor = Some(actor.get_id()),
            Err(failure) => {
                tracing::error!(role = supervised.role.name, %failure, "cannot restart a role");
                state.restart_later(&myself, index)?;
            }
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<NodeMessage>,
        event: SupervisionEvent,
        state: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        let (ended, reason) = match event {
            SupervisionEvent::ActorFailed(actor, reason) => (actor, reason.to_string()),
            SupervisionEvent::ActorTerminated(actor, _, reason) => (actor, reason.unwrap_or_default()),
            _ => return Ok(()),
        };
        let index = state.roles.iter().position(|running| running.actor == Some(ended.get_id()));
        if let Some(index) = index {
            let role = state.roles[index].role.name;
            if reason == KEYS_CHANGED {
                tracing::info!(role, reason, "restarting a role");
            } else {
                tracing::error!(role, reason, "a role stopped; restarting it");
            }
            state.restart_later(&myself, index)?;
        }
        Ok(())
    }

    async fn post_stop(
        &self,
        myself: ActorRef<NodeMessage>,
        state: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        for running in &mut state.roles {
            running.actor = None;
        }
        myself.stop_children_and_wait(None, None).await;
        Ok(())
    }
}

impl SupervisorState {
    fn restart_later(&mut self, myself: &ActorRef<NodeMessage>, index: usize) -> Result<(), ActorProcessingErr> {
        let running = &mut self.roles[index];
        running.actor = None;
        if !running.restarts.try_record(self.env.clock.monotonic()) {
            return Err(format!("the role {} keeps failing: see the errors above", running.role.name).into());
        }
        let clock = self.env.clock.clone();
        let myself = myself.clone();
        self.tasks.spawn(async move {
            clock.sleep(RESTART_DELAY).await;
            let _ = myself.cast(NodeMessage::Restart(index));
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// Does nothing until it is told to end.
    struct Idle;

    impl Actor for Idle {
        type Msg = ();
        type State = ();
        type Arguments = ();

        async fn pre_start(&self, _: ActorRef<()>, (): ()) -> Result<(), ActorProcessingErr> {
            Ok(())
        }
        async fn handle(&self, _: ActorRef<()>, (): (), (): &mut ()) -> Result<(), ActorProcessingErr> {
            Err("it was told to".into())
        }
    }

    #[tokio::test]
    async fn a_role_that_ends_is_started_again() {
        let started = Arc::new(Mutex::new(Vec::new()));
        let begun = started.clone();
        let start: StartRole = Arc::new(move |supervisor| {
            let begun = begun.clone();
            Box::pin(async move {
                let (actor, _) = Actor::spawn_linked(None, Idle, (), supervisor).await.unwrap();
                begun.lock().unwrap().push(actor.clone());
                Ok(actor.get_cell())
            })
        });
        let role = NodeRole { name: "idle", start };
        let system = RunningNode::start(&testkit::env(Arc::default()), vec![role]).await.unwrap();
        let first = started.lock().unwrap()[0].clone();
        first.cast(()).unwrap();
        let again = async {
            while started.lock().unwrap().len() < 2 {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), again).await.expect("it is started again");
        system.stop().await;
    }

    #[test]
    fn only_recent_restarts_count() {
        let mut restarts = RecentRestarts::default();
        let second = Duration::from_secs(1);
        for number in 0..RESTARTS_MAX as u32 {
            assert!(restarts.try_record(second * number));
        }
        assert!(!restarts.try_record(second * RESTARTS_MAX as u32), "it fails again and again");

        let mut restarts = RecentRestarts::default();
        let seldom = RESTARTS_WINDOW / RESTARTS_MAX as u32;
        assert!((0..10 * RESTARTS_MAX as u32).all(|number| restarts.try_record(seldom * number)));
        assert!(restarts.0.len() <= RESTARTS_MAX);
    }
}
