//! A client that makes raw protocol calls, each to an orchestrator of its choice.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    sync::{Arc, Mutex},
    time::Duration,
};

use actors_client::ClientProfile;
use actors_net::{KeepAlivePace, PeerConnection, QuicEndpoint};
use anyhow::Context;
use bytes::Bytes;
use env::{Env, TicketedStore, store::StoreError};
use protocol::{
    codec::{self, blob::Blob},
    failure::{Code, Failure},
    format::{
        commit::CommitBody,
        index::{self, ChunkRow, IndexScope, PackRow},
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

/// The pause between attempts. It is short, so that calls reach an orchestrator right after it restarts.
const PAUSE: Duration = Duration::from_millis(40);
const DIAL_TIMEOUT: Duration = Duration::from_millis(400);
/// The time to wait for a response that will be discarded.
const HEEDLESS: Duration = Duration::from_secs(2);
/// The timeout of one call to one orchestrator.
const TIMEOUT: Duration = Duration::from_secs(4);

/// An enrolled client that bypasses the product's client code.
pub struct Hand {
    /// Its environment.
    pub env: Env,
    /// Its keys.
    pub profile: ClientProfile,
    /// Its enrollment in the ledger.
    pub enrollment: Enrollment,
    /// Its domain's secrets.
    pub welcome: Welcome,
    /// Its domain's storage.
    pub storage: Storage,
    /// Its domain.
    pub domain: Domain,
    endpoint: QuicEndpoint,
    peers: Mutex<BTreeMap<u32, PeerConnection>>,
    ticketed: Arc<dyn TicketedStore>,
}

impl Hand {
    /// Loads an enrolled client's keys, and fetches its domain and storage.
    pub async fn open(env: &Env) -> anyhow::Result<Self> {
        let (profile, enrollment, welcome) = ClientProfile::load_enrolled(&*env.disk)?;
        let endpoint = QuicEndpoint::bind(env, &profile.identity(), (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
        let peers = Mutex::default();
        let signed = ask(env, &endpoint, &peers, wire::Configure {}).await.context("configure")?;
        let cluster = ClusterId::of_root(&profile.trust().root);
        let mut storage = None;
        let mut domain = None;
        for record in signed {
            match Record::verify(record, &cluster)?.payload() {
                Payload::Storage(found) => storage = Some(found.clone()),
                Payload::Domain(found) => domain = Some(found.clone()),
                _ => {}
            }
        }
        let (storage, domain) = storage.zip(domain).context("no storage and domain among the records")?;
        let ticketed = env.storages.ticketed(&storage)?;
        Ok(Self { env: env.clone(), profile, enrollment, welcome, storage, domain, endpoint, peers, ticketed })
    }

    /// Closes all connections, which are stale after the orchestrators have restarted.
    pub fn hang_up(&self) {
        for peer in std::mem::take(&mut *lock(&self.peers)).into_values() {
            peer.close();
        }
    }

    /// A random number below this.
    pub fn below(&self, below: u32) -> u32 {
        u32::from_le_bytes(self.env.rng.array()) % below
    }

    /// Calls random orchestrators until one answers with anything but `Retry`.
    pub async fn ask<C: Call>(&self, call: C) -> Result<C::Reply, Failure> {
        ask(&self.env, &self.endpoint, &self.peers, call).await
    }

    /// Calls this orchestrator.
    pub async fn ask_one<C: Call>(&self, number: u32, call: C) -> Result<C::Reply, Failure> {
        ask_one(&self.endpoint, &self.peers, number, call).await
    }

    /// Sends a request to a random orchestrator, and ignores the response.
    pub async fn throw(&self, request: wire::Request) {
        let number = self.below(ORCHESTRATORS);
        let Ok(peer) = connect(&self.endpoint, &self.peers, number).await else { return };
        let envelope = wire::Envelope { timeout_ms: TIMEOUT.as_millis() as u32, request };
        if send(&peer, &codec::encode(&envelope)).await.is_err() {
            peer.close();
        }
    }

    /// The key of an object with these bytes under this lease.
    pub fn name(&self, lease: &Lease, prefix: ObjectPrefix, bytes: &[u8]) -> ObjectKey {
        prefix.object(ObjectName { lease: lease.id, hash: Sha256::of(bytes) })
    }

    /// Builds the body of a commit without files.
    pub fn body(&self, lease: &Lease) -> CommitBody {
        CommitBody {
            repository: lease.repository,
            domain: lease.domain,
            client: self.enrollment.client,
            lease: lease.id,
            sequence: lease.sequence,
            previous: lease.previous,
            series: lease.series,
            complete: true,
            at: self.env.clock.now(),
            nodes: Vec::new(),
            held: Vec::new(),
            segments: Vec::new(),
            bytes_stored: 1,
            key_certificate: self.profile.key_certificate(),
            ring: Blob(Vec::new()),
            own: 1,
            manifest: Blob(self.env.rng.array::<32>().to_vec()),
            original_time: None,
            coverage: Default::default(),
            file_counts: None,
            counts_across_rotations: false,
            excluded: None,
            requests_pin: false,
            stored_key: None,
            torn_paths: Default::default(),
            is_by_hand: false,
            more: Default::default(),
        }
    }

    /// Builds an encrypted and signed index segment. `packs` must be sorted.
    pub fn segment(&self, lease: &Lease, packs: &[PackRow], mut rows: Vec<ChunkRow>) -> Vec<u8> {
        rows.sort_unstable();
        let scope = IndexScope { repository: lease.repository, domain: lease.domain, edition: 0 };
        index::encode_segment(scope, &rows, packs, &self.welcome.index, &self.profile.commit_signer())
    }

    /// Uploads an object under a lease, retrying all storage errors.
    pub async fn put(&self, lease: &Lease, key: ObjectKey, body: &Bytes) -> Result<(), Failure> {
        loop {
            let objects = vec![wire::PutRequest { key, len: body.len() as u64 }];
            let mint = wire::MintPuts { lease: lease.id, repository: lease.repository, objects };
            let tickets = self.ask(mint).await?;
            let ticket = tickets.first().ok_or_else(|| Failure::internal("no ticket"))?;
            match self.ticketed.put(ticket, body.clone()).await {
                Ok(()) | Err(StoreError::Exists { .. }) => return Ok(()),
                // Get a new ticket: the storage refuses one signed by a clock that is hours off.
                Err(_) => self.env.clock.sleep(PAUSE).await,
            }
        }
    }
}

/// Sends one raw frame, and discards the response.
pub async fn send(peer: &PeerConnection, frame: &[u8]) -> anyhow::Result<()> {
    let (mut stream, mut answer) = peer.connection().open_bi().await?;
    // The write may fail, because the peer stops reading an oversized frame.
    if stream.write_all(frame).await.is_ok() {
        let _ = stream.finish();
    }
    let _ = tokio::time::timeout(HEEDLESS, answer.read_to_end(limits::FRAME_BYTES_MAX)).await;
    Ok(())
}

/// Peers that are connected, by their numbers.
type Peers = Mutex<BTreeMap<u32, PeerConnection>>;

async fn ask<C: Call>(env: &Env, endpoint: &QuicEndpoint, peers: &Peers, call: C) -> Result<C::Reply, Failure> {
    loop {
        let number = u32::from_le_bytes(env.rng.array()) % ORCHESTRATORS;
        match ask_one(endpoint, peers, number, call.clone()).await {
            Err(failure) if failure.code == Code::Retry => env.clock.sleep(PAUSE).await,
            done => return done,
        }
    }
}

async fn connect(endpoint: &QuicEndpoint, peers: &Peers, number: u32) -> Result<PeerConnection, Failure> {
    let open = lock(peers).get(&number).filter(|peer| peer.is_open()).cloned();
    if let Some(peer) = open {
        return Ok(peer);
    }
    let peer = endpoint.dial(&format!("o{number}:{PORT}"), None, KeepAlivePace::Busy, DIAL_TIMEOUT).await?;
    lock(peers).insert(number, peer.clone());
    Ok(peer)
}

async fn ask_one<C: Call>(endpoint: &QuicEndpoint, peers: &Peers, number: u32, call: C) -> Result<C::Reply, Failure> {
    let peer = connect(endpoint, peers, number).await?;
    let answer = peer.call(call, TIMEOUT).await;
    if matches!(&answer, Err(failure) if failure.code == Code::Retry) {
        peer.close();
    }
    answer
}
