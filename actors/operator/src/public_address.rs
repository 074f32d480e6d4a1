//! Sets and tests the public addresses of orchestrators and storages.

use actors_net::KeepAlivePace;
use protocol::{
    crypto::sign::Signer,
    failure::Failure,
    ids::PublicKey,
    record::{Orchestrator, Payload, Storage, TunnelUrl},
};

use super::{CALL_TIMEOUT, ClusterRoster, Operator};

/// Refuses a public address that one of the `others` has. Each connection expects the key of one orchestrator, so a
/// load balancer cannot stand for several.
pub fn check_public_address_is_free<'a>(
    address: Option<&TunnelUrl>,
    mut others: impl Iterator<Item = &'a Orchestrator>,
) -> Result<(), Failure> {
    let Some(address) = address else { return Ok(()) };
    let is_same = |other: TunnelUrl| {
        other.authority.eq_ignore_ascii_case(&address.authority)
            && other.path.trim_end_matches('/') == address.path.trim_end_matches('/')
    };
    match others.find(|other| other.public_address().is_some_and(is_same)) {
        Some(owner) => Err(Failure::invalid(format!(
            "{address} is the public address of the orchestrator {:?}, and two cannot share one: give each a port or \
             a path of its own",
            owner.name
        ))),
        None => Ok(()),
    }
}

impl Operator {
    /// Signs a keyset in which the orchestrator with this key has this public address, or none.
    #[env::boxed]
    pub async fn set_public_address(
        &self,
        roster: &ClusterRoster,
        key: PublicKey,
        address: Option<&TunnelUrl>,
        root: &Signer,
    ) -> Result<(), Failure> {
        let mut keyset = roster.keyset.clone();
        for node in keyset.orchestrators.iter_mut().filter(|node| node.key == key) {
            node.public = address.map(ToString::to_string);
        }
        self.sign_keyset(roster, keyset, Vec::new(), root).await.map(drop)
    }

    /// Sets or clears the public address of a storage's primary location.
    #[env::boxed]
    pub async fn set_public_storage_address(&self, mut storage: Storage, address: Option<&str>) -> Result<(), Failure> {
        storage.public = address.map(ToString::to_string);
        self.submit(vec![Payload::Storage(storage)]).await
    }

    /// Tests whether a client would reach the orchestrator with this key through a tunnel to `address`.
    #[env::boxed]
    pub async fn test_tunnel(&self, key: PublicKey, address: &TunnelUrl) -> Result<(), Failure> {
        // An address with a path is never tried over UDP.
        let address = if address.is_direct() { format!("{address}/") } else { address.to_string() };
        let endpoint = self.endpoint.clone().for_client();
        let dial = || endpoint.dial(&address, Some(key), KeepAlivePace::Busy, CALL_TIMEOUT / 2);
        endpoint.redial_if_dns_is_slow(&address, dial).await.map(|peer| peer.close())
    }
}
