//! Reads a shared snapshot using only the share's token.
//!
//! Invariant: a guest is not a client. It stores no keys and causes no ledger writes.

use std::sync::Arc;

use actors_net::{
    ClusterLink, KeepAlivePace, QuicEndpoint, TrustAnchors, identity::NodeIdentity, link::ReconnectAdvice,
    wildcard_address_for,
};
use env::Env;
use protocol::{
    failure::{Code, Failure},
    record::Domain,
    replicated::SnapshotRecord,
    share::ShareToken,
    wire,
};
use repo::{IndexSegments, RepoContext, RepoError, RepoKeys, Snapshot};

use crate::{SnapshotReader, configuration, configuration::ClientConfiguration, ticketed_objects::TicketedObjects};

/// The advice shown when all orchestrators have moved.
const REMEDY: ReconnectAdvice = ReconnectAdvice {
    after_move: "ask for a new share, which contains their current addresses",
    after_rebuild: "ask for a new share",
    read_saved_trust: |_| None,
};

/// The reader of a share.
pub struct ShareReader {
    link: ClusterLink,
    context: RepoContext,
    /// The shared path, presented as a whole snapshot.
    snapshot: SnapshotRecord,
    has_stopped: bool,
}

impl ShareReader {
    /// Fetches the current state of the token's share.
    #[env::boxed]
    pub async fn open(env: &Env, token: &ShareToken) -> Result<Self, RepoError> {
        let trust = TrustAnchors::of(&token.0);
        let identity = NodeIdentity::of_client(*token.tls_seed(), env.rng.array());
        let endpoint = QuicEndpoint::bind(env, &identity, wildcard_address_for(&trust.addresses), false)?;
        let link = ClusterLink::new(env, endpoint, trust, KeepAlivePace::Busy, REMEDY);
        let opened = Self::fetch(env, link.clone(), token).await;
        if opened.is_err() {
            link.close().await;
        }
        opened
    }

    async fn fetch(env: &Env, link: ClusterLink, token: &ShareToken) -> Result<Self, RepoError> {
        let listed = link.call(wire::ListShares {}).await.map_err(|failure| match failure.code {
            Code::Denied => Failure::denied("this share has expired or was revoked: ask its owner for a new one"),
            _ => failure,
        })?;
        let share = listed.shares.first().ok_or_else(|| Failure::corrupt("the orchestrator returned no share"))?;
        let excerpt = token.decrypt_excerpt(&share.sealed).map_err(Failure::from)?;
        let domain = excerpt.commit.domain;
        let link_ref = &link;
        let fetched = link.with_failover(|peer| async move {
            let signed = peer.call(wire::Configure {}, configuration::FETCH_TIMEOUT).await?;
            let read = ClientConfiguration::of_domain(signed, &link_ref.trust(), &domain);
            let mut configuration = read.map_err(|failure| Failure::retry(failure.message))?;
            Ok((configuration.fetch_secrets(&peer).await?, configuration))
        });
        let (index_keys, configuration) = fetched.await?;
        let storage = configuration.storage_of(&excerpt.commit.repository)?.clone();
        let domain = Domain { repository: storage.repository, ..configuration.domain };
        let snapshot = super::record_of_snapshot(Snapshot::of_excerpt(&excerpt)?);
        let objects =
            TicketedObjects::new(env, link.clone(), env.storages.ticketed(&storage)?, storage.repository, None);
        let has_stopped = super::shares::has_stopped(&excerpt);
        let keys = RepoKeys::of_guest(excerpt, domain, index_keys, env.rng.array())?;
        Ok(Self { link, context: RepoContext::new(env, Arc::new(objects), Arc::new(keys)), snapshot, has_stopped })
    }
}

#[env::boxed]
impl SnapshotReader for ShareReader {
    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure> {
        Ok(vec![self.snapshot.clone()])
    }

    fn is_stopped_share(&self) -> bool {
        self.has_stopped
    }

    async fn context_to_read(&mut self, _: &SnapshotRecord) -> Result<RepoContext, RepoError> {
        Ok(RepoContext { damaged_objects: Arc::default(), ..self.context.clone() })
    }

    async fn segments(&self, snapshot: &SnapshotRecord) -> Result<IndexSegments, RepoError> {
        super::ledger::fetch_segments(&self.link, &self.context.clock, snapshot).await
    }

    async fn close(self: Box<Self>) -> Result<(), Failure> {
        self.link.close().await;
        Ok(())
    }
}
