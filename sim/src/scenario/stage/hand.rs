//! A client that makes each call by hand, at an orchestrator of its choice.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    sync::{Arc, Mutex},
    time::Duration,
};

use actors::{
    client::Profile,
    net::{Endpoint, Pace, Peer},
};
use anyhow::Context;
use bytes::Bytes;
use env::{Env, TicketedStore, store::StoreError};
use protocol::{
    codec::{self, blob::Blob},
    failure::{Code, Failure},
    format::{
        commit::CommitBody,
        index::{self, ChunkRow, PackRow, Scope},
    },
    ids::{ClusterId, Sha256},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    record::{Domain, Payload, Record, Storage},
    replicated::{Enrollment, Lease},
    token::Welcome,
    wire::{self, Call},
};

use crate::{
    kernel::lock,
    scenario::stage::{ORCHESTRATORS, founding::PORT},
};

/// Between two attempts: short, to be there when an orchestrator has just come back.
const PAUSE: Duration = Duration::from_millis(40);
/// How long one may take to answer a dial.
const DIAL_TIMEOUT: Duration = Duration::from_millis(400);
/// How long an answer is waited for that is of no interest.
const HEEDLESS: Duration = Duration::from_secs(2);
/// How long one orchestrator may take to answer one call.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The client.
pub struct Hand {
    /// Its environment.
    pub env: Env,
    /// Its keys.
    pub profile: Profile,
    /// As whom the log knows it.
    pub enrollment: Enrollment,
    /// Its domain's secrets.
    pub welcome: Welcome,
    /// Where its domain's objects are.
    pub storage: Storage,
    /// Its domain.
    pub domain: Domain,
    endpoint: Endpoint,
    peers: Mutex<BTreeMap<u32, Peer>>,
    ticketed: Arc<dyn TicketedStore>,
}

impl Hand {
    /// A client that has joined.
    pub async fn open(env: &Env) -> anyhow::Result<Self> {
        let (profile, enrollment, welcome) = Profile::enrolled(&*env.disk)?;
        let endpoint = Endpoint::bind(env, &profile.identity(), (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
        let peers = Mutex::default();
        let signed = ask(env, &endpoint, &peers, wire::Configure {}).await.context("configure")?;
        let cluster = ClusterId::of_root(&profile.trust().root);
        let (mut storage, mut domain) = (None, None);
        for record in signed {
            match Record::open(record, &cluster)?.payload() {
                Payload::Storage(found) => storage = Some(found.clone()),
                Payload::Domain(found) => domain = Some(found.clone()),
                _ => {}
            }
        }
        let (storage, domain) = storage.zip(domain).context("no storage and domain among the records")?;
        let ticketed = env.storages.ticketed(&storage)?;
        Ok(Self { env: env.clone(), profile, enrollment, welcome, storage, domain, endpoint, peers, ticketed })
    }

    /// Gives all connections up: who is at their other end has forgotten them.
    pub fn hang_up(&self) {
        std::mem::take(&mut *lock(&self.peers)).into_values().for_each(|peer| peer.close());
    }

    /// A random number below this.
    pub fn below(&self, below: u32) -> u32 {
        u32::from_le_bytes(self.env.rng.array()) % below
    }

    /// Calls one orchestrator after the other until one gives a clear answer.
    pub async fn ask<C: Call>(&self, call: C) -> Result<C::Reply, Failure> {
        ask(&self.env, &self.endpoint, &self.peers, call).await
    }

    /// Calls this orchestrator.
    pub async fn ask_one<C: Call>(&self, number: u32, call: C) -> Result<C::Reply, Failure> {
        ask_one(&self.endpoint, &self.peers, number, call).await
    }

    /// Sends this to any orchestrator, whatever comes back.
    pub async fn throw(&self, request: wire::Request) {
        let number = self.below(ORCHESTRATORS);
        let Ok(peer) = connect(&self.endpoint, &self.peers, number).await else { return };
        let envelope = wire::Envelope { timeout_ms: TIMEOUT.as_millis() as u32, request };
        if send(&peer, &codec::encode(&envelope)).await.is_err() {
            peer.close();
        }
    }

    /// An address under a lease, for these bytes.
    pub fn name(&self, lease: &Lease, place: ObjectPrefix, bytes: &[u8]) -> ObjectKey {
        place.object(ObjectName { lease: lease.id, hash: Sha256::of(bytes) })
    }

    /// What a commit under a lease says, if it says nothing of its files.
    pub fn body(&self, lease: &Lease) -> CommitBody {
        CommitBody {
            repository: lease.repository,
            domain: lease.domain,
            client: self.enrollment.client,
            lease: lease.id,
            sequence: lease.sequence,
            previous: lease.previous,
            lineage: lease.lineage,
            complete: true,
            at: self.env.clock.now(),
            nodes: Vec::new(),
            held: Vec::new(),
            segments: Vec::new(),
            bytes_stored: 1,
            authority: self.profile.authority(),
            ring: Blob(Vec::new()),
            own: 1,
            manifest: Blob(self.env.rng.array::<32>().to_vec()),
            more: Default::default(),
        }
    }

    /// Seals an index segment of packs, which are sorted, and of rows.
    pub fn segment(&self, lease: &Lease, packs: &[PackRow], mut rows: Vec<ChunkRow>) -> Vec<u8> {
        rows.sort_unstable();
        let scope = Scope { repository: lease.repository, domain: lease.domain, edition: 0 };
        index::segment(scope, &rows, packs, &self.welcome.index, &self.profile.commit_signer())
    }

    /// Stores an object under a lease, whatever it takes.
    pub async fn put(&self, lease: &Lease, key: ObjectKey, body: &Bytes) -> Result<(), Failure> {
        loop {
            let objects = vec![wire::PutRequest { key, len: body.len() as u64 }];
            let mint = wire::MintPuts { lease: lease.id, repository: lease.repository, objects };
            let tickets = self.ask(mint).await?;
            let ticket = tickets.first().ok_or_else(|| Failure::internal("no ticket"))?;
            match self.ticketed.put(ticket, body.clone()).await {
                Ok(()) | Err(StoreError::Exists { .. }) => return Ok(()),
                // A ticket of a clock that is hours off is refused.
                Err(_) => self.env.clock.sleep(PAUSE).await,
            }
        }
    }
}

/// Sends one request; what comes back is of no interest.
pub async fn send(peer: &Peer, frame: &[u8]) -> anyhow::Result<()> {
    let (mut stream, mut answer) = peer.connection().open_bi().await?;
    // One that is too long is not read to its end.
    if stream.write_all(frame).await.is_ok() {
        let _ = stream.finish();
    }
    let _ = tokio::time::timeout(HEEDLESS, answer.read_to_end(limits::FRAME_BYTES_MAX)).await;
    Ok(())
}

/// Peers that are connected, by their numbers.
type Peers = Mutex<BTreeMap<u32, Peer>>;

async fn ask<C: Call>(env: &Env, endpoint: &Endpoint, peers: &Peers, call: C) -> Result<C::Reply, Failure> {
    loop {
        let number = u32::from_le_bytes(env.rng.array()) % ORCHESTRATORS;
        match ask_one(endpoint, peers, number, call.clone()).await {
            Err(failure) if failure.code == Code::Retry => env.clock.sleep(PAUSE).await,
            done => return done,
        }
    }
}

async fn connect(endpoint: &Endpoint, peers: &Peers, number: u32) -> Result<Peer, Failure> {
    let open = lock(peers).get(&number).filter(|peer| peer.is_open()).cloned();
    if let Some(peer) = open {
        return Ok(peer);
    }
    let peer = endpoint.dial(&format!("o{number}:{PORT}"), None, Pace::Busy, DIAL_TIMEOUT).await?;
    lock(peers).insert(number, peer.clone());
    Ok(peer)
}

async fn ask_one<C: Call>(endpoint: &Endpoint, peers: &Peers, number: u32, call: C) -> Result<C::Reply, Failure> {
    let peer = connect(endpoint, peers, number).await?;
    let answer = peer.call(call, TIMEOUT).await;
    if matches!(&answer, Err(failure) if failure.code == Code::Retry) {
        peer.close();
    }
    answer
}
