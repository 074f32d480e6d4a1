//! Makes a machine trust a cluster that was rebuilt from a backup older than the machine's trust anchors.
//!
//! Invariant: only the machine's owner can return it to an earlier root key. A thief of that key looks exactly
//! like such a cluster, so nothing that an orchestrator sends may do it.

use actors_net::{ClusterLink, KeepAlivePace, QuicEndpoint, TrustAnchors, wildcard_address_for};
use env::Env;
use protocol::{failure::Failure, record::Orchestrator};

use crate::{ClientProfile, REMEDY};

/// The result of accepting a rebuilt cluster.
pub struct AcceptedRebuild {
    /// The orchestrator at the given address.
    pub orchestrator: Orchestrator,
    /// The machine's earlier trust anchors.
    pub before: TrustAnchors,
    /// Its present ones.
    pub after: TrustAnchors,
}

/// Takes the root key and the keyset of the orchestrator at `address`. They must descend from the cluster's first root
/// key. The keyset must be newer than any that the machine has seen, as that of a rebuild is, so that an orchestrator
/// without a root key gains nothing by replaying an old one.
#[env::boxed]
pub async fn accept(env: &Env, address: &str) -> Result<AcceptedRebuild, Failure> {
    let (profile, ..) = ClientProfile::load_enrolled(&*env.disk)?;
    let before = profile.trust();
    let first_root_only = TrustAnchors::new(before.root, 0, vec![address.to_owned()]);
    let endpoint =
        QuicEndpoint::bind(env, &profile.identity(), wildcard_address_for(&first_root_only.addresses), false)?;
    let link = ClusterLink::new(env, endpoint, first_root_only, KeepAlivePace::Busy, REMEDY);
    let verified = link.find_orchestrator_at(address).await;
    let after = link.trust();
    link.close().await;
    let orchestrator = verified?;

    let is_unchanged = (after.keyset_floor, after.newest_root()) == (before.keyset_floor, before.newest_root());
    if after.keyset_floor <= before.keyset_floor && !is_unchanged {
        return Err(Failure::denied(format!(
            "this orchestrator has keyset {}, but this machine has seen keyset {}, so nothing shows a later rebuild. \
             It is lagging or compromised, unless the cluster was rebuilt twice from the same backup. If an admin \
             confirms that, make sure that you have this machine's recovery kit, stop its agent, move its data \
             directory aside, and run `nuthatch recover --orchestrator HOST:PORT`",
            after.keyset_floor, before.keyset_floor
        )));
    }
    ClientProfile::change(env, |profile| Ok(profile.update_trust(after.clone()))).await?;
    Ok(AcceptedRebuild { orchestrator, before, after })
}
