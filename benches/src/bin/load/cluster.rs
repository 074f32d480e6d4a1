//! The cluster under load, and its operator.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use actors_net::TrustAnchors as Trusted;
use actors_operator::{ExpectedMarker, NewEnrollmentToken, Operator, PolicyEdit, init};
use benches::{
    cluster::{Nodes, credential},
    error::BenchError,
    machine::{Machine, Seeded},
};
use control::policy::FieldChange;
use env::Env;
use node_session::home::OperatorHome;
use protocol::{
    crypto::{aead::Cipher, sign::Signer},
    ids::RepositoryId,
    record::{Layer, Selector, Subject, Trust, Version},
    token::Token,
};

const TOKEN_SECS: u64 = 86_400;
/// The time allowed for the whole fleet to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(180);
const PAUSE: Duration = Duration::from_millis(500);

/// A cluster that runs.
pub struct Cluster {
    pub env: Env,
    /// Lets the whole fleet join.
    pub token: Token,
    operator: Operator,
    nodes: Nodes,
    _machine: Machine,
}

impl Cluster {
    /// Starts the nodes, and makes a cluster of them with a token for so many clients.
    pub async fn found(program: &Path, work: &Path, seed: u64, clients: u32) -> Result<Self, BenchError> {
        let machine = Machine::open(work, Seeded::new(seed, "operator")).await?;
        let env = machine.env();
        let nodes = Nodes::start(program, work)?;
        let candidates = nodes.candidates();
        let root = Signer::from_seed(&env.rng.array());
        let home = OperatorHome::of(&env);
        let admin_seed = *home.create_admin_key("operator", &*env.rng)?;
        let keyset = init(&env, "load", &candidates, &root, admin_seed, "operator").await?;
        let addresses = candidates.into_iter().map(|candidate| candidate.address).collect();
        let trust = Trusted::new(root.public(), keyset.version().keyset, addresses);
        home.save_cluster("load", &trust)?;
        let operator = Operator::new(&env, admin_seed, trust)?;
        let storage = nodes.storage(RepositoryId(env.rng.array()));
        let storage = operator.add_storage(storage, &credential(), ExpectedMarker::Nothing).await?;
        let secrets = operator.make_secrets(Cipher::Aes256Gcm);
        let domain = operator.add_domain("fleet", &storage, Trust::Trusting, Default::default(), &secrets).await?;
        let expires = env.clock.now().plus_secs(TOKEN_SECS);
        let new =
            NewEnrollmentToken { name: "fleet".into(), uses: clients, expires, domain: domain.id, tags: Vec::new() };
        let token = operator.add_token(new, &secrets).await?;
        Ok(Self { env, token, operator, nodes, _machine: machine })
    }

    /// The processes of the orchestrators.
    pub fn orchestrators(&self) -> Vec<u32> {
        self.nodes.orchestrators()
    }

    /// The number of connected clients that the orchestrators report.
    pub async fn connected(&self) -> Result<u64, BenchError> {
        let mut sum = 0;
        for (orchestrator, status) in self.operator.status().await? {
            let status =
                status.map_err(|failure| BenchError(format!("orchestrator {}: {failure}", orchestrator.name)))?;
            sum += status.clients_connected;
        }
        Ok(sum)
    }

    /// Waits until so many clients are connected.
    pub async fn await_connected(&self, clients: u32) -> Result<(), BenchError> {
        let began = Instant::now();
        loop {
            let connected = self.connected().await?;
            if connected >= u64::from(clients) {
                return Ok(());
            }
            if began.elapsed() > CONNECT_TIMEOUT {
                return Err(BenchError(format!("only {connected} of {clients} live clients are connected")));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Changes the cluster-wide policy. Returns the new version of the policy index.
    pub async fn change_policy(&self, number: u32) -> Result<Version, BenchError> {
        let mut layer = Layer::default();
        FieldChange::apply_all(
            &[FieldChange::parse(&format!("jitter={number}m")).map_err(BenchError)?],
            &mut layer,
            None,
            None,
        );
        self.operator.amend_policies("", PolicyEdit::All([(Selector::Cluster, layer)].into()), None).await?;
        let records = self.operator.records(vec![Subject::Policies]).await?;
        let version = records.first().map(|record| record.version());
        version.ok_or_else(|| BenchError("the policies that were just changed are not there".into()))
    }
}
