//! Creates a cluster, and adopts the nodes that become its orchestrators.

use std::{collections::BTreeSet, time::Duration};

use actors_net::{AGENT, KeepAlivePace, QuicEndpoint, identity::NodeIdentity, wildcard_address_for};
use control::network::addresses;
use env::Env;
use protocol::{
    crypto::{
        adoption::{AdoptionCode, AdoptionSide},
        sign::Signer,
    },
    failure::{Code, Failure},
    ids::{ClusterId, PublicKey},
    record::{Admin, Keyset, Orchestrator, Payload, Record, TunnelUrl, Version},
    wire,
};

use super::{CALL_TIMEOUT, RETRY_DELAY, check_public_address_is_free};

/// The time for which an adoption is retried, long enough for a node to restart.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(60);

/// A node that is to be an orchestrator, as a person names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptionCandidate {
    /// The display name.
    pub name: String,
    /// The address on which it listens, as `host:port`.
    pub address: String,
    /// Its public address. An admin outside the node's network adopts it there.
    pub public_address: Option<TunnelUrl>,
    /// Its code, as it printed it at its start.
    pub code: AdoptionCode,
}

impl AdoptionCandidate {
    /// The list of addresses at which an admin tries to reach it.
    pub fn address_list(&self) -> String {
        match &self.public_address {
            Some(url) => format!("{url},{}", self.address),
            None => self.address.clone(),
        }
    }
}

/// Creates a cluster from nodes that wait to be adopted. It fetches the keys of each, signs keyset 1 with the root key,
/// sends it to all of them, and returns it.
pub async fn init(
    env: &Env,
    name: &str,
    candidates: &[AdoptionCandidate],
    root: &Signer,
    admin_seed: [u8; 32],
    admin_name: &str,
) -> Result<Record, Failure> {
    let addresses: Vec<String> = candidates.iter().map(AdoptionCandidate::address_list).collect();
    let identity = NodeIdentity::of_operator(admin_seed);
    let endpoint = QuicEndpoint::bind(env, &identity, wildcard_address_for(&addresses), false)?.for_operator();
    let outcome = async {
        let (orchestrators, adopted) = verify_candidates(&endpoint, candidates, &root.public()).await?;
        let admins = vec![Admin::new(admin_name, identity.key())];
        let keyset = Keyset {
            name: name.into(),
            admins,
            orchestrators: orchestrators.clone(),
            founds: true,
            release_key: None,
            more: Default::default(),
        };
        let cluster = ClusterId::of_root(&root.public());
        // If an interrupted attempt has adopted some nodes, reuse its keyset for the rest.
        let record = match adopted {
            Some(record) if has_same_members(&record, &keyset) => record,
            Some(_) => {
                return Err(Failure::invalid(
                    "this cluster was initialized with different orchestrators: name the same ones, or, if one of \
                     them is lost, restart all of them with empty data directories",
                ));
            }
            None => Record::sign(root, cluster, Version::first(1), Payload::Keyset(keyset)),
        };
        for (orchestrator, candidate) in orchestrators.iter().zip(candidates) {
            let adopted = adopt_one(env, &endpoint, orchestrator, &record, &candidate.code).await;
            adopted.map_err(|failure| prefix_with_address(candidate, failure))?;
        }
        Ok(record)
    }
    .await;
    endpoint.close().await;
    outcome
}

/// Whether a keyset was made for the same nodes and admins.
pub(super) fn has_same_members(record: &Record, keyset: &Keyset) -> bool {
    let keys = |keyset: &Keyset| -> BTreeSet<PublicKey> {
        let nodes = keyset.orchestrators.iter().map(|orchestrator| orchestrator.key);
        nodes.chain(keyset.admins.iter().map(|admin| admin.key)).collect()
    };
    matches!(record.payload(), Payload::Keyset(signed) if keys(signed) == keys(keyset))
}

/// Verifies the nodes of a new cluster. Returns their entries, and the keyset with which this root key has already
/// adopted any of them.
pub(super) async fn verify_candidates(
    endpoint: &QuicEndpoint,
    candidates: &[AdoptionCandidate],
    root: &PublicKey,
) -> Result<(Vec<Orchestrator>, Option<Record>), Failure> {
    let mut orchestrators: Vec<Orchestrator> = Vec::new();
    let mut adopted = None;
    for candidate in candidates {
        check_public_address_is_free(candidate.public_address.as_ref(), orchestrators.iter())?;
        let (orchestrator, adopted_by) = verify_candidate(endpoint, candidate, root).await?;
        orchestrators.push(orchestrator);
        adopted = adopted.or(adopted_by);
    }
    Ok((orchestrators, adopted))
}

/// Verifies that a node has the candidate's adoption code, and returns its entry for a keyset. If this root key has
/// already adopted the node, its keyset is returned too. Fails if the node belongs to another cluster.
pub(super) async fn verify_candidate(
    endpoint: &QuicEndpoint,
    candidate: &AdoptionCandidate,
    root: &PublicKey,
) -> Result<(Orchestrator, Option<Record>), Failure> {
    // Dial without pinning a key, so that a wrong key is not reported as an unreachable node.
    let address_list = candidate.address_list();
    let dial = || endpoint.dial(&address_list, None, KeepAlivePace::Busy, CALL_TIMEOUT);
    let dialed = endpoint.redial_if_dns_is_slow(&address_list, dial).await;
    let peer = dialed.map_err(|failure| prefix_with_address(candidate, failure))?;
    let hello = peer.call(wire::Hello { agent: AGENT.into() }, CALL_TIMEOUT).await;
    let welcome = hello.map_err(|failure| prefix_with_address(candidate, failure))?;
    let session = peer.export_keying_material(wire::ADOPTION_EXPORTER)?;
    if welcome.proof != candidate.code.prove(AdoptionSide::Node, &session, peer.key()) {
        peer.close();
        return Err(Failure::denied(format!(
            "the node at {} does not have the code {}: give the code that it printed at startup. If this is that \
             code, a different machine is answering at that address",
            peer.address(),
            candidate.code
        )));
    }
    control::overlap::check_orchestrator(&welcome.agent, peer.address()).inspect_err(|_| peer.close())?;
    let open_if_ours = |keyset| {
        Record::verify(keyset, &ClusterId::of_root(root)).ok().filter(|record| record.keyset_trusted_by(root).is_some())
    };
    let adopted = match welcome.keyset.map(open_if_ours) {
        None => None,
        Some(Some(record)) => Some(record),
        Some(None) => {
            return Err(Failure::invalid(format!(
                "the node at {} belongs to another cluster. If that cluster is yours, do not erase the node: use \
                 --home to name the directory with that cluster's keys. If it is no longer needed, start the node \
                 with an empty data directory",
                candidate.address
            )));
        }
    };
    let mut orchestrator = Orchestrator {
        name: candidate.name.clone(),
        key: *peer.key(),
        sealing: welcome.card.sealing,
        voter: welcome.card.voter,
        address: candidate.address.clone(),
        public: None,
        more: Default::default(),
    };
    orchestrator.public = candidate.public_address.as_ref().map(ToString::to_string);
    peer.close();
    Ok((orchestrator, adopted))
}

/// Adopts one node, with retries, because a partly adopted cluster is useless.
pub(super) async fn adopt_one(
    env: &Env,
    endpoint: &QuicEndpoint,
    node: &Orchestrator,
    keyset: &Record,
    code: &AdoptionCode,
) -> Result<(), Failure> {
    let root = keyset.first_root().ok_or_else(|| Failure::internal("a keyset is not signed by a root key"))?;
    let deadline = env.clock.monotonic() + ADOPT_TIMEOUT;
    let address_list = addresses::with_public(node);
    loop {
        let attempt = async {
            let peer = endpoint.dial(&address_list, Some(node.key), KeepAlivePace::Busy, CALL_TIMEOUT).await?;
            let session = peer.export_keying_material(wire::ADOPTION_EXPORTER)?;
            let proof = code.prove(AdoptionSide::Operator(*keyset.hash()), &session, peer.key());
            let adopt = wire::Adopt { keyset: keyset.signed().clone(), root, proof };
            let adopted = peer.call(adopt, CALL_TIMEOUT).await;
            peer.close();
            adopted
        };
        match attempt.await {
            Err(failure) if failure.code == Code::Retry && env.clock.monotonic() < deadline => {
                env.clock.sleep(RETRY_DELAY).await;
            }
            done => return done,
        }
    }
}

fn prefix_with_address(candidate: &AdoptionCandidate, failure: Failure) -> Failure {
    Failure::new(failure.code, format!("{}: {}", candidate.address, failure.message))
}
