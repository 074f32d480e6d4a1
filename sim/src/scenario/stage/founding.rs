//! Cluster creation by an operator, with the same calls that the program makes.

use std::{collections::BTreeMap, time::Duration};

use actors::RunningNode;
use actors_net::TrustAnchors as Trusted;
use actors_operator::{AdoptionCandidate, ExpectedMarker, NewEnrollmentToken, Operator, init};
use actors_orchestrator::OrchestratorSettings;
use anyhow::{Context, ensure};
use env::Env;
use protocol::{
    crypto::{adoption::AdoptionCode, aead::Cipher, sign::Signer},
    ids::{ClientId, Hash, RepositoryId, SnapshotId},
    limits,
    record::{Domain, Storage, StorageCredential, Subject, Trust, Version},
    replicated::{audit::Act, cluster_version::ClusterVersions},
    token::Welcome,
};

use super::{MayRetry, ORCHESTRATORS, Player};
use crate::{
    history::{Outcome, What},
    world::Invitation,
};

/// The port on which orchestrators listen.
pub const PORT: u16 = 7400;
/// The limit on concurrent handshakes of unauthenticated peers. It is low, so that a small flood reaches it.
const HANDSHAKES: usize = 16;
/// The lifetime of a token. It is long, because some scenarios step clocks.
const TOKEN_SECS: u64 = 90 * 86_400;
/// The chance, out of 256, that a domain uses ChaCha20-Poly1305.
const HALF: u8 = 128;
/// The chance, out of 256, that a domain is untrusting.
const UNTRUSTING_CHANCE: u8 = 90;
/// The pause before a failed setup command is retried.
const INIT_AGAIN: Duration = Duration::from_secs(1);
/// The time in which running orchestrators must converge.
const AGREE: Duration = Duration::from_secs(20);

/// The credential that orchestrators use.
pub fn credential() -> StorageCredential {
    StorageCredential::new("minter", "the minter's secret")
}

/// The simulated storage's record, with this repository id.
pub fn storage(repository: RepositoryId) -> Storage {
    Storage {
        repository,
        name: "main".into(),
        endpoint: "https://storage.example".into(),
        region: "sim".into(),
        bucket: "nuts".into(),
        prefix: "hoard".into(),
        virtual_host: false,
        ca_certificates: Vec::new(),
        flags: 0,
        capacity: None,
        public: None,
        more: Default::default(),
        credential: Default::default(),
    }
}

/// Runs an orchestrator until it stops.
pub async fn orchestrate<S>(me: Player<S>) -> anyhow::Result<()> {
    let mut system = start(&me).await?;
    system.until_ended().await;
    Ok(())
}

/// Starts an orchestrator.
pub async fn start<S>(me: &Player<S>) -> anyhow::Result<RunningNode> {
    start_as(me, ClusterVersions::OWN).await
}

/// Starts an orchestrator that supports these cluster versions, to simulate another release.
pub async fn start_as<S>(me: &Player<S>, levels: ClusterVersions) -> anyhow::Result<RunningNode> {
    let settings = OrchestratorSettings {
        cluster_versions: levels,
        handshakes_max: HANDSHAKES,
        address: None,
        adoption_code: Some(code()),
        ..OrchestratorSettings::default()
    };
    let bound = actors::orchestrator(&me.env, (me.info.address, PORT).into(), settings)?;
    Ok(RunningNode::start(&me.env, vec![bound.role]).await?)
}

/// The name, address and adoption code of this orchestrator.
pub fn candidate(number: u32) -> AdoptionCandidate {
    AdoptionCandidate {
        name: format!("o{number}"),
        address: format!("o{number}:{PORT}"),
        public_address: None,
        code: code(),
    }
}

/// The adoption code of all simulated orchestrators. The simulated attackers do not know it.
fn code() -> AdoptionCode {
    AdoptionCode::new([7; 10])
}

/// A newly created cluster with one storage and one domain.
pub struct Founded {
    /// The connection to it.
    pub operator: Operator,
    /// The domain.
    pub domain: Domain,
    /// Its secrets.
    pub secrets: Welcome,
    /// The root key's seed.
    pub root_seed: [u8; 32],
    /// The admin key's seed.
    pub admin_seed: [u8; 32],
}

/// The operator's home directory, from which it resumes after a reboot.
#[derive(Debug, Clone)]
pub struct Home {
    /// The root key's seed.
    pub root_seed: [u8; 32],
    /// The admin key's seed.
    pub admin_seed: [u8; 32],
    /// The cluster's trust anchors.
    pub trust: Trusted,
}

impl Home {
    /// The root key.
    pub fn root(&self) -> Signer {
        Signer::from_seed(&self.root_seed)
    }

    /// A connection as the operator.
    pub fn operator(&self, env: &Env) -> anyhow::Result<Operator> {
        Ok(Operator::new(env, self.admin_seed, self.trust.clone())?)
    }
}

impl Founded {
    /// The state that the operator saves.
    pub fn home(&self) -> Home {
        Home { root_seed: self.root_seed, admin_seed: self.admin_seed, trust: self.operator.trust() }
    }

    /// Makes a token for the domain, as text.
    pub async fn token<S>(&self, me: &Player<S>, name: &str, uses: u32) -> anyhow::Result<String> {
        self.token_for(me, &self.domain, &self.secrets, name, uses).await
    }

    /// Makes a single-use token that expires after `secs` seconds.
    pub async fn brief_token<S>(&self, me: &Player<S>, name: &str, secs: u64) -> anyhow::Result<String> {
        self.make_token(me, &self.domain, &self.secrets, (name, 1, secs)).await
    }

    /// Makes a token for the given domain.
    pub async fn token_for<S>(
        &self,
        me: &Player<S>,
        domain: &Domain,
        secrets: &Welcome,
        name: &str,
        uses: u32,
    ) -> anyhow::Result<String> {
        self.make_token(me, domain, secrets, (name, uses, TOKEN_SECS)).await
    }

    async fn make_token<S>(
        &self,
        me: &Player<S>,
        domain: &Domain,
        secrets: &Welcome,
        what: (&str, u32, u64),
    ) -> anyhow::Result<String> {
        me.info.copies.keep_root(self.root_seed);
        if domain.trust == Trust::Untrusting && me.info.copies.token().is_none() {
            let spare = self.sign_token(me, domain, secrets, ("spare", 1, TOKEN_SECS)).await?;
            me.info.copies.keep_token(spare);
        }
        if me.info.copies.is_invitation_open() && me.info.copies.invitation().is_none() {
            let token = self.sign_token(me, domain, secrets, ("pruner", 1, TOKEN_SECS)).await?;
            me.info.copies.invite(Invitation { token, admin_seed: self.admin_seed, trust: self.operator.trust() });
        }
        self.sign_token(me, domain, secrets, what).await
    }

    async fn sign_token<S>(
        &self,
        me: &Player<S>,
        domain: &Domain,
        secrets: &Welcome,
        (name, uses, secs): (&str, u32, u64),
    ) -> anyhow::Result<String> {
        let domain = domain.id;
        let expires = me.env.clock.now().plus_secs(secs);
        let new = NewEnrollmentToken { name: name.into(), uses, expires, domain, tags: vec!["laptop".into()] };
        let token = self.operator.add_token(new, secrets).await.context("token create")?;
        let id = token.id().to_string();
        me.info.recorder.note(What::Token { token: id, uses, outcome: Outcome::Done });
        act(me, Subject::Token(token.id()), Version::first(self.operator.trust().keyset_floor));
        Ok(token.to_text())
    }
}

/// Makes a cluster of the orchestrators, a storage and a domain.
pub async fn found(env: &Env) -> anyhow::Result<Founded> {
    found_with(env, None).await
}

/// Like `found`, but uses the given trust mode for the domain instead of a random one.
pub async fn found_with(env: &Env, wanted_trust: Option<Trust>) -> anyhow::Result<Founded> {
    found_on(env, ORCHESTRATORS, wanted_trust).await
}

/// Like `found_with`, but on the first `orchestrators` machines.
pub async fn found_on(env: &Env, orchestrators: u32, wanted_trust: Option<Trust>) -> anyhow::Result<Founded> {
    add_storage_and_domain(env, init_on(env, orchestrators).await?, wanted_trust).await
}

/// A cluster that has neither a storage nor a domain yet.
pub struct EmptyCluster {
    /// The connection of its admin.
    pub operator: Operator,
    /// The seed of its root key.
    pub root_seed: [u8; 32],
    admin_seed: [u8; 32],
}

/// Adopts the first `orchestrators` machines as a new cluster.
pub async fn init_on(env: &Env, orchestrators: u32) -> anyhow::Result<EmptyCluster> {
    let root_seed: [u8; 32] = env.rng.array();
    let root = Signer::from_seed(&root_seed);
    let admin_seed: [u8; 32] = env.rng.array();
    let candidates: Vec<AdoptionCandidate> = (0..orchestrators).map(candidate).collect();
    let keyset = loop {
        match init(env, "simulated", &candidates, &root, admin_seed, "operator").await {
            // `init` needs all orchestrators to be up, and resumes when it is run again.
            Err(failure) if failure.may_retry() => env.clock.sleep(INIT_AGAIN).await,
            made => break made.context("cluster init")?,
        }
    };
    let addresses = candidates.into_iter().map(|candidate| candidate.address).collect();
    let trust = Trusted::new(root.public(), keyset.version().keyset, addresses);
    Ok(EmptyCluster { operator: Operator::new(env, admin_seed, trust)?, root_seed, admin_seed })
}

/// Completes a new cluster. Its domain gets the given trust mode, or a random one.
pub async fn add_storage_and_domain(
    env: &Env,
    EmptyCluster { operator, root_seed, admin_seed }: EmptyCluster,
    wanted_trust: Option<Trust>,
) -> anyhow::Result<Founded> {
    let wanted = storage(RepositoryId(env.rng.array()));
    let storage = loop {
        match operator.add_storage(wanted.clone(), &credential(), ExpectedMarker::Nothing).await {
            // The command has exhausted its own retries, so run it again as a user would.
            Err(failure) if failure.may_retry() => env.clock.sleep(INIT_AGAIN).await,
            added => break added.context("storage add")?,
        }
    };
    let [cipher, trust] = env.rng.array();
    let cipher = if cipher < HALF { Cipher::ChaCha20Poly1305 } else { Cipher::Aes256Gcm };
    let trust = wanted_trust.unwrap_or(if trust < UNTRUSTING_CHANCE { Trust::Untrusting } else { Trust::Trusting });
    let secrets = operator.make_secrets(cipher);
    let domain =
        operator.add_domain("home", &storage, trust, Default::default(), &secrets).await.context("domain create")?;
    Ok(Founded { operator, domain, secrets, root_seed, admin_seed })
}

/// Records in the history that a signed record was accepted.
pub fn act<S>(me: &Player<S>, subject: Subject, version: Version) {
    me.info.recorder.note(What::Act { subject: format!("{subject:?}"), version, outcome: Outcome::Done });
}

/// Creates a cluster, disconnects, and returns a single-use token.
pub async fn found_with_token<S>(me: &Player<S>) -> anyhow::Result<String> {
    let founded = found(&me.env).await?;
    let token = founded.token(me, "first", 1).await?;
    founded.operator.close().await;
    Ok(token)
}

/// I3: all acknowledged snapshots are listed.
pub async fn invariant_acknowledged_snapshots_are_listed<S>(
    me: &Player<S>,
    operator: &Operator,
    acknowledged: &BTreeMap<ClientId, Vec<SnapshotId>>,
) -> anyhow::Result<()> {
    for (client, snapshots) in acknowledged {
        let decided = me.retry(|| operator.snapshots(*client)).await?;
        let decided: Vec<SnapshotId> = decided.iter().map(|snapshot| snapshot.id).collect();
        let lost = snapshots.iter().find(|snapshot| !decided.contains(snapshot));
        ensure!(lost.is_none(), "I3: {client} was told of {lost:?}, which is gone");
    }
    Ok(())
}

/// I2: waits until all orchestrators hold the same records and have applied the same log.
pub async fn agree<S>(me: &Player<S>, operator: &Operator) -> anyhow::Result<()> {
    let give_up = me.env.clock.monotonic() + AGREE;
    loop {
        let status = operator.status().await?;
        let answers = status.iter().filter_map(|(_, status)| status.as_ref().ok());
        let seen: Vec<(Hash, u64, u64)> =
            answers.map(|status| (status.records, status.records_count, status.applied)).collect();
        if seen.len() == ORCHESTRATORS as usize && seen.windows(2).all(|pair| pair[0] == pair[1]) {
            let latest = status.iter().filter_map(|(_, status)| Some(status.as_ref().ok()?.decided)).max();
            let ahead = latest.unwrap_or_default().millis_since(me.info.recorder.now());
            ensure!(ahead <= limits::TIME_AHEAD_MS_MAX, "I18: the decided time is {ahead} ms ahead");
            return record_clients(me, operator).await;
        }
        ensure!(me.env.clock.monotonic() < give_up, "I2: the records do not converge: {status:?}");
        me.pause().await;
    }
}

/// Records all clients, as the cluster lists them now.
pub async fn record_clients<S>(me: &Player<S>, operator: &Operator) -> anyhow::Result<()> {
    let from_ms = me.info.recorder.now_ms();
    let clients = me.retry(|| operator.clients()).await.context("client list")?;
    let clients = clients.iter().map(|status| status.enrollment.client.to_string()).collect();
    me.info.recorder.note_since(from_ms, What::Clients { clients });
    Ok(())
}

/// Records the current audit trail. Use this only in runs where no orchestrator fails, because one that does may lose
/// the actions of its last few seconds.
pub async fn record_audit<S>(me: &Player<S>, operator: &Operator) -> anyhow::Result<()> {
    let from_ms = me.info.recorder.now_ms();
    let trail = me.retry(|| operator.audit_trail()).await.context("audit")?;
    let signed = trail.into_iter().filter_map(|entry| match entry.act {
        Act::Signed { subject, version, .. } => Some((format!("{subject:?}"), version)),
        _ => None,
    });
    me.info.recorder.note_since(from_ms, What::Audit { entries: signed.collect() });
    Ok(())
}
