//! Reads any client's snapshots through the orchestrators, with its recovery kit or with a recovery token and keys.
//!
//! Invariant: the reader is not a client. It stores nothing and revokes nothing, and its only ledger write is its
//! admission. Keys and trust anchors are verified as for a recovery.

mod commits;

use actors_net::{
    ClusterLink, KeepAlivePace, QuicEndpoint, TrustAnchors, identity::NodeIdentity, link::ReconnectAdvice,
    wildcard_address_for,
};
use control::snapshots::UnlistedSnapshot;
use env::Env;
use protocol::{
    crypto::sign::Signed,
    failure::Failure,
    format::kit::{KeyCertificate, Ring},
    ids::LeaseId,
    kit_words::KitWords,
    reader::ReaderCredential,
    record::Domain,
    recovery_token::RecoveryToken,
    replicated::{ClientAttest, Enrollment, Forgotten, SnapshotRecord},
    wire,
};
use repo::{IndexSegments, RepoContext, RepoError, RepoKeys};

use super::{copies::StorageLocations, former};
use crate::{
    ClientConfiguration, ClientRecovery, RingOpener, SnapshotReader, configuration,
    identity::recovery_token::{DecryptedRing, TokenClient},
};

/// The advice shown when no orchestrator answers.
const REMEDY: ReconnectAdvice = ReconnectAdvice {
    after_move: "give the new address of any one with --orchestrator. If they are lost, use `nuthatch restore \
           --from-storage` to read backups without them",
    after_rebuild: "give the address of its orchestrator with --orchestrator, and an empty directory with --data-dir",
    read_saved_trust: |_| None,
};

/// A client whose key ring has been decrypted and verified.
pub(crate) struct UnlockedClient {
    pub enrollment: Enrollment,
    pub trust: TrustAnchors,
    pub opened: DecryptedRing,
    pub credential: ReaderCredential,
    /// The secret that has decrypted the ring, if it is still at hand.
    pub opener: Option<RingOpener>,
}

/// The reader of a client that need not be this machine.
pub struct KitReader {
    link: ClusterLink,
    locations: StorageLocations,
    enrollment: Enrollment,
    admission: Signed,
    opener: Option<RingOpener>,
    /// The keys of the deposited rings. A recovery key decrypts the ring in a commit only through these.
    deposited_rings: RingOpener,
    certificate: KeyCertificate,
    ring: Ring,
    /// The lease of the first snapshot under later keys, if the ring is not the client's current one.
    decrypts_until: Option<LeaseId>,
    /// The snapshots from that lease on.
    undecryptable: Vec<UnlistedSnapshot>,
}

impl KitReader {
    /// Opens the client of a recovery kit. `env` must not be the data directory of another client.
    pub async fn with_kit(env: &Env, words: &KitWords, addresses: &[String]) -> Result<Self, RepoError> {
        let recovery = ClientRecovery::find_by_kit(env, words, addresses).await?;
        recovery.open_reader(env).await
    }

    /// Opens the client of a recovery token, with keys that decrypt its rings.
    pub async fn with_token(env: &Env, token: &RecoveryToken, opener: RingOpener) -> Result<Self, RepoError> {
        let client = TokenClient::find(env, token).await?;
        let unlocked = UnlockedClient {
            opened: client.decrypt_rings(&opener)?,
            enrollment: client.predecessor.status.enrollment.clone(),
            trust: client.trust.clone(),
            credential: ReaderCredential::Token(token.clone()),
            opener: Some(opener),
        };
        Self::open(env, unlocked).await
    }

    /// Has the orchestrators admit the reader.
    pub(crate) async fn open(env: &Env, unlocked: UnlockedClient) -> Result<Self, RepoError> {
        let UnlockedClient { enrollment, trust, opened, credential, opener } = unlocked;
        let admission = credential.admit(trust.cluster(), opened.certificate.client, enrollment.certificate_number);
        let identity = NodeIdentity::of_client(*credential.tls_seed(), env.rng.array());
        let endpoint = QuicEndpoint::bind(env, &identity, wildcard_address_for(&trust.addresses), false)?;
        let link = ClusterLink::new(env, endpoint, trust, KeepAlivePace::Busy, REMEDY);
        let mut reader = Self {
            locations: StorageLocations::new(env, link.clone()),
            link,
            enrollment,
            admission,
            opener,
            deposited_rings: RingOpener::Escrow(opened.deposited_rings),
            certificate: opened.certificate,
            ring: opened.ring,
            decrypts_until: None,
            undecryptable: Vec::new(),
        };
        match Box::pin(reader.prepare()).await {
            Ok(()) => Ok(reader),
            Err(error) => {
                reader.link.close().await;
                Err(error)
            }
        }
    }

    /// Gets the reader admitted, leaves out snapshots under later keys, and looks for missing keys of former
    /// identities.
    async fn prepare(&mut self) -> Result<(), RepoError> {
        self.renew_admission().await?;
        if self.certificate.number < self.enrollment.certificate_number {
            self.exclude_later_keys().await?;
        }
        if self.enrollment.former.is_some() && self.ring.former_identities().is_empty() {
            self.find_former_identities().await?;
        }
        Ok(())
    }

    /// The name of the client that is read.
    pub fn name(&self) -> &str {
        &self.enrollment.name
    }

    /// The connection to the orchestrators.
    pub fn link(&self) -> &ClusterLink {
        &self.link
    }

    /// The client's secrets.
    pub(crate) fn ring(&self) -> &Ring {
        &self.ring
    }

    /// Makes all later reads use this copy alone. Snapshots that it lacks are no longer listed.
    pub async fn read_from_copy(&mut self, name: &str) -> Result<(), Failure> {
        let configuration = self.configure().await?;
        self.locations.choose_copy(&configuration, name)
    }

    /// Repeats the admission. That renews it for a command that runs for days, and explains why it has ended.
    async fn renew_admission(&self) -> Result<(), Failure> {
        self.link.call(wire::AdmitReader { admission: self.admission.clone() }).await
    }

    /// Fetches and verifies the configuration, and adds the domain's new secrets to the ring.
    async fn configure(&mut self) -> Result<ClientConfiguration, Failure> {
        self.renew_admission().await?;
        let link = &self.link;
        let domain = self.ring.domain.id;
        let fetched = link.with_failover(|peer| async move {
            let signed = peer.call(wire::Configure {}, configuration::FETCH_TIMEOUT).await?;
            let read = ClientConfiguration::of_domain(signed, &link.trust(), &domain);
            let mut configuration = read.map_err(|failure| Failure::retry(failure.message))?;
            Ok((configuration.fetch_secrets(&peer).await?, configuration))
        });
        let (index, configuration) = fetched.await?;
        self.link.learn_records(&configuration.records)?;

        let mut secrets = self.ring.domain_secrets();
        secrets.index.add_missing(&index);
        if let Some(RingOpener::Kit(words)) = &self.opener {
            configuration.add_generations(self.certificate.client, &words.kit().decryption_key(), &mut secrets);
        }
        self.ring.add_domain_secrets(&secrets);
        Ok(configuration)
    }

    /// The keys for a snapshot: those of the former identity that made it, or else those of the client's ring.
    fn keys(&self, configuration: &ClientConfiguration, snapshot: &SnapshotRecord) -> Result<RepoKeys, RepoError> {
        let domain = Domain { repository: snapshot.repository, ..configuration.domain.clone() };
        // A thief's ring could name the client as its own former identity, to displace its secrets.
        if snapshot.client != self.certificate.client
            && let Some(former) = self.ring.former_identities().iter().find(|former| former.client == snapshot.client)
        {
            return RepoKeys::of_former(domain, &self.ring.domain_secrets(), former);
        }
        let mut ring = self.ring.clone();
        ring.domain = domain;
        RepoKeys::of_ring(&ring, self.certificate.client, self.certificate.commit_keys())
    }

    async fn context(&mut self, snapshot: &SnapshotRecord, falls_back: bool) -> Result<RepoContext, RepoError> {
        let configuration = self.configure().await?;
        self.locations.read_context(&configuration, self.keys(&configuration, snapshot)?, snapshot, falls_back)
    }
}

#[env::boxed]
impl SnapshotReader for KitReader {
    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure> {
        self.renew_admission().await?;
        let mut snapshots = super::ledger::list_snapshots(&self.link).await?;
        former::keep_decryptable(&mut snapshots, &self.certificate.client, &self.ring.former_identities());
        snapshots.retain(|snapshot| self.decrypts_until.is_none_or(|until| snapshot.commit.lease < until));
        self.locations.drop_uncopied(&mut snapshots).await?;
        Ok(snapshots)
    }

    fn unlisted(&self) -> Vec<UnlistedSnapshot> {
        [self.undecryptable.clone(), self.locations.uncopied()].concat()
    }

    async fn context_to_read(&mut self, snapshot: &SnapshotRecord) -> Result<RepoContext, RepoError> {
        self.context(snapshot, true).await
    }

    async fn segments(&self, snapshot: &SnapshotRecord) -> Result<IndexSegments, RepoError> {
        self.locations.segments(snapshot, true).await
    }

    async fn context_to_verify(&mut self, snapshot: &SnapshotRecord) -> Result<RepoContext, RepoError> {
        self.context(snapshot, false).await
    }

    async fn segments_to_verify(&self, snapshot: &SnapshotRecord) -> Result<IndexSegments, RepoError> {
        self.locations.segments(snapshot, false).await
    }

    async fn close(self: Box<Self>) -> Result<(), Failure> {
        self.link.close().await;
        Ok(())
    }

    async fn forgotten(&mut self) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, Failure> {
        let forgotten = super::ledger::list_forgotten(&self.link, self.certificate.client).await?;
        self.locations.reveal_purged(forgotten).await
    }

    async fn forgotten_matching(
        &mut self,
        prefix: &str,
    ) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, RepoError> {
        let matching = super::ledger::list_forgotten_matching(&self.link, self.certificate.client, prefix).await;
        Ok(self.locations.reveal_purged(matching).await?)
    }

    async fn copies(&mut self) -> Vec<protocol::record::Location> {
        let Ok(configuration) = self.configure().await else { return Vec::new() };
        self.locations.other_copies(&configuration)
    }

    fn last_storage(&self) -> Option<protocol::record::Storage> {
        self.locations.last_storage()
    }

    fn rescue_options(&self) -> control::damage::Rescue {
        self.locations.rescue_options()
    }

    async fn attests(&self) -> Vec<ClientAttest> {
        actors_net::listings::list_attests(&self.link, false).await.unwrap_or_default()
    }
}
