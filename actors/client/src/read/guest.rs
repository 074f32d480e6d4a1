//! Reads a shared snapshot using only the share's token.
//!
//! Invariant: a guest is not a client. It stores no keys and causes no ledger writes.

use std::sync::Arc;

use actors_net::{Endpoint, Link, Pace, Trust, any_port, identity::Identity, link::Remedy};
use env::Env;
use protocol::{
    failure::{Code, Failure},
    record::Domain,
    replicated::SnapshotRecord,
    share::ShareToken,
    wire,
};
use repo::{Context, Keys, RepoError, Segments, Snapshot};

use crate::{Reader, configuration, configuration::Configuration, ticketed_objects::TicketedObjects};

/// The advice shown when all orchestrators have moved.
const REMEDY: Remedy = Remedy {
    text: "ask for a new share, which contains their current addresses",
    rebuilt: "ask for a new share",
    read_saved: |_| None,
};

/// The reader of a share.
pub struct Guest {
    link: Link,
    context: Context,
    /// The shared path, presented as a whole snapshot.
    snapshot: SnapshotRecord,
    has_stopped: bool,
}

impl Guest {
    /// Fetches the current state of the token's share.
    #[env::boxed]
    pub async fn open(env: &Env, token: &ShareToken) -> Result<Self, RepoError> {
        let trust = Trust::of(&token.0);
        let identity = Identity::of_client(*token.tls_seed(), env.rng.array());
        let endpoint = Endpoint::bind(env, &identity, any_port(&trust.addresses), false)?;
        let link = Link::new(env, endpoint, trust, Pace::Busy, REMEDY);
        let opened = Self::fetch(env, link.clone(), token).await;
        if opened.is_err() {
            link.close().await;
        }
        opened
    }

    async fn fetch(env: &Env, link: Link, token: &ShareToken) -> Result<Self, RepoError> {
        let listed = link.call(wire::ListShares {}).await.map_err(|failure| match failure.code {
            Code::Denied => Failure::denied("this share has expired or was revoked: ask its owner for a new one"),
            _ => failure,
        })?;
        let share = listed.shares.first().ok_or_else(|| Failure::corrupt("the orchestrator returned no share"))?;
        let excerpt = token.open(&share.sealed).map_err(Failure::from)?;
        let domain = excerpt.commit.domain;
        let link_ref = &link;
        let fetched = link.exchange(|peer| async move {
            let signed = peer.call(wire::Configure {}, configuration::TIMEOUT).await?;
            let read = Configuration::read(signed, &link_ref.trust(), &domain);
            let mut configuration = read.map_err(|failure| Failure::retry(failure.message))?;
            Ok((configuration.ask_secrets(&peer).await?, configuration))
        });
        let (index_keys, configuration) = fetched.await?;
        let storage = configuration.storage_of(&excerpt.commit.repository)?.clone();
        let domain = Domain { repository: storage.repository, ..configuration.domain };
        let snapshot = super::record(Snapshot::of_excerpt(&excerpt)?);
        let objects =
            TicketedObjects::new(env, link.clone(), env.storages.ticketed(&storage)?, storage.repository, None);
        let has_stopped = super::shares::has_stopped(&excerpt);
        let keys = Keys::of_guest(excerpt, domain, index_keys, env.rng.array())?;
        Ok(Self { link, context: Context::new(env, Arc::new(objects), Arc::new(keys)), snapshot, has_stopped })
    }
}

#[env::boxed]
impl Reader for Guest {
    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure> {
        Ok(vec![self.snapshot.clone()])
    }

    fn is_stopped_share(&self) -> bool {
        self.has_stopped
    }

    async fn reading(&mut self, _: &SnapshotRecord) -> Result<Context, RepoError> {
        Ok(Context { damaged: Arc::default(), ..self.context.clone() })
    }

    async fn segments(&self, snapshot: &SnapshotRecord) -> Result<Segments, RepoError> {
        super::ledger::segments(&self.link, &self.context.clock, snapshot).await
    }

    async fn close(self: Box<Self>) -> Result<(), Failure> {
        self.link.close().await;
        Ok(())
    }
}
