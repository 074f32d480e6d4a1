//! The network side of administrative commands: creates a cluster, signs records and queries the orchestrators.
//!
//! Invariant: secrets leave the operator's machine only in encrypted form: the storage credential to the orchestrators'
//! keys, and domain secrets to a token.

mod acting_person;
mod addresses;
mod admins;
mod adoption;
mod await_ledger_backup;
mod copies;
mod copy_checks;
mod domains;
mod fallbacks;
#[cfg(test)]
mod fixtures;
mod fleet;
mod names;
mod offline;
mod policies;
mod policy_preview;
mod public_address;
mod rebuild;
mod records;
mod recovery_tokens;
mod removal;
mod report;
mod retention;
mod root;
mod roster;
mod storages_and_tokens;
mod survey;

use std::{collections::BTreeMap, time::Duration};

pub use acting_person::{act_for, acting_person};
use actors_net::{
    ClusterLink, KeepAlivePace, QuicEndpoint, TrustAnchors, identity::NodeIdentity, shared::SingleWriter,
    wildcard_address_for,
};
pub use admins::{AdminRemoval, ChangedAdmins};
pub use adoption::{AdoptionCandidate, init};
pub use domains::SecretDelivery;
use env::Env;
pub use fallbacks::ClientRelisting;
pub use policies::{PolicyAmendment, PolicyEdit};
use protocol::{
    codec,
    crypto::sign::{self, Signed, Signer},
    failure::Failure,
    ids::{ClientId, ClusterId, PublicKey, TokenId},
    record::{Lockout, Orchestrator, Payload, Record, RecoveryTerms, Revocation, Subject},
    replicated::{
        ClientAttest, Enrollment, Offer, SnapshotRecord, Tenure,
        audit::{Act, AuditEntry},
        cluster_version::ClusterVersions,
        ledger::TimeCheck,
    },
    time::UnixMillis,
    wire::{self, Call},
};
pub use public_address::check_public_address_is_free;
pub use rebuild::{
    OtherLocation, RebuildExclusions, RebuiltCluster, RecoveredCluster, find_surviving_orchestrator, is_local_endpoint,
};
pub use recovery_tokens::NewRecoveryToken;
pub use roster::{ClusterRoster, RosterChange};
pub use storages_and_tokens::{ExpectedMarker, NewEnrollmentToken, refuse_foreign_repository, write_marker};
pub use survey::ClusterSurvey;

/// The timeout for a call to one node.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// An operator's connection to the cluster.
pub struct Operator {
    env: Env,
    signer: Signer,
    cluster: ClusterId,
    endpoint: QuicEndpoint,
    link: ClusterLink,
    offline_tracker: SingleWriter<offline::OfflineTracker>,
}

impl Operator {
    /// Connects when it is first needed.
    pub fn new(env: &Env, admin_seed: [u8; 32], trust: TrustAnchors) -> Result<Self, Failure> {
        let identity = NodeIdentity::of_operator(admin_seed);
        let endpoint =
            QuicEndpoint::bind(env, &identity, wildcard_address_for(&trust.addresses), false)?.for_operator();
        let cluster = trust.cluster();
        let link = ClusterLink::new(env, endpoint.clone(), trust, KeepAlivePace::Busy, addresses::REMEDY);
        let offline = SingleWriter::new(Default::default());
        Ok(Self {
            env: env.clone(),
            signer: Signer::from_seed(&admin_seed),
            cluster,
            endpoint,
            link,
            offline_tracker: offline,
        })
    }

    /// Closes the connection.
    #[env::boxed]
    pub async fn close(&self) {
        self.link.close().await;
    }

    /// The orchestrators' addresses and keys, as currently known.
    pub fn trust(&self) -> TrustAnchors {
        self.link.trust()
    }

    /// Calls whichever orchestrator answers.
    pub async fn call<C: Call + Sync>(&self, call: C) -> Result<C::Reply, Failure> {
        self.link.call(call).await
    }

    /// Lists all enrolled clients.
    #[env::boxed]
    pub async fn clients(&self) -> Result<Vec<wire::ClientStatus>, Failure> {
        let page =
            |last: Option<&wire::ClientStatus>| wire::ListClients { after: last.map(|last| last.enrollment.client) };
        self.link.list_all_pages(page).await
    }

    /// A client's committed snapshots.
    #[env::boxed]
    pub async fn snapshots(&self, client: ClientId) -> Result<Vec<SnapshotRecord>, Failure> {
        let page = |last: Option<&SnapshotRecord>| wire::ListSnapshots {
            client: Some(client),
            after: last.map(|last| last.id),
        };
        self.link.list_all_pages(page).await
    }

    /// Lists the clients that have a snapshot which cannot be restored completely.
    #[env::boxed]
    pub async fn clients_missing_data(&self) -> Result<Vec<ClientAttest>, Failure> {
        actors_net::listings::list_attests(&self.link, true).await
    }

    /// Lists all tokens, with their redemptions and revocations.
    #[env::boxed]
    pub async fn tokens(&self) -> Result<Vec<wire::TokenStatus>, Failure> {
        let page = |last: Option<&wire::TokenStatus>| wire::ListTokens { after: last.map(|last| last.token) };
        self.link.list_all_pages(page).await
    }

    /// The audit trail, oldest first.
    #[env::boxed]
    pub async fn audit_trail(&self) -> Result<Vec<AuditEntry>, Failure> {
        let page = |last: Option<&AuditEntry>| wire::ListAudit { after: last.map_or(0, |last| last.number) };
        self.link.list_all_pages(page).await
    }

    /// Resets cluster time to the orchestrators' clocks if this machine's clock agrees. Returns the new time.
    #[env::boxed]
    pub async fn set_time(&self, root: &Signer) -> Result<UnixMillis, Failure> {
        self.keyset_record().await?;
        self.check_root(root)?;
        let check = TimeCheck { cluster: self.cluster, now: self.env.clock.now(), more: Default::default() };
        self.call(wire::SetTime { check: check.sign(root) }).await
    }

    /// Revokes a client permanently, and closes its connections.
    #[env::boxed]
    pub async fn revoke_client(&self, id: ClientId, reason: &str) -> Result<(), Failure> {
        let revocation = Revocation::new(id, reason).with_time(self.env.clock.now());
        self.submit(vec![Payload::ClientRevocation(revocation.with_lockout(self.lockout(id).await?))]).await
    }

    /// The terms of those of these tokens that are recovery tokens.
    #[env::boxed]
    pub async fn recovery_terms(&self, tokens: &[TokenId]) -> Result<BTreeMap<TokenId, RecoveryTerms>, Failure> {
        let records = self.authorized_records(self.records(Vec::new()).await?).await?;
        Ok(tokens.iter().filter_map(|id| Some((*id, records.token(id)?.recovery?))).collect())
    }

    /// A client's last lockout.
    #[env::boxed]
    pub async fn lockout(&self, client: ClientId) -> Result<Option<Lockout>, Failure> {
        Ok(self.revocation(client).await?.and_then(|revocation| revocation.lockout()))
    }

    async fn revocation(&self, client: ClientId) -> Result<Option<Revocation<ClientId>>, Failure> {
        let subject = Subject::ClientRevocation(client);
        let records = self.authorized_records(self.records(vec![subject]).await?).await?;
        Ok(match records.winner(&subject).map(Record::payload) {
            Some(Payload::ClientRevocation(revocation)) => Some(revocation.clone()),
            _ => None,
        })
    }

    /// Revokes a client's keys unless they are revoked already, and stores the facts of its lockout.
    #[env::boxed]
    pub async fn lock_out(&self, client: ClientId, lockout: Lockout, reason: &str) -> Result<(), Failure> {
        let earlier = self.revocation(client).await?;
        let revocation = earlier.filter(|earlier| earlier.last_revoked_certificate() >= lockout.certificate);
        let revocation =
            revocation.unwrap_or_else(|| Revocation::new(client, reason).through_certificate(lockout.certificate));
        self.submit(vec![Payload::ClientRevocation(revocation.with_lockout(Some(lockout)))]).await
    }

    /// The times at which clients were permanently revoked. For a revocation that states none, it is that of
    /// its last audit entry, if the log still has one.
    #[env::boxed]
    pub async fn revocation_times(&self) -> Result<BTreeMap<ClientId, UnixMillis>, Failure> {
        let records = self.authorized_records(self.records(Vec::new()).await?).await?;
        let audit = self.audit_trail().await?;
        let mut times = BTreeMap::new();
        for record in records.winners() {
            let Payload::ClientRevocation(revocation) = record.payload() else { continue };
            let is_its_entry =
                |entry: &&AuditEntry| matches!(&entry.act, Act::Signed { hash, .. } if hash == record.hash());
            let at = revocation.at().or_else(|| audit.iter().rfind(is_its_entry).map(|entry| entry.at));
            if let Some(at) = at
                && records.is_client_revoked(&revocation.id)
            {
                times.insert(revocation.id, at);
            }
        }
        Ok(times)
    }

    /// Ends a client's share.
    #[env::boxed]
    pub async fn end_share(&self, client: ClientId, guest: PublicKey) -> Result<(), Failure> {
        let offer = Offer { client, number: 0, guest, share: None, more: Default::default() };
        let offer = Signed::new(&self.signer, sign::OFFER, codec::encode(&offer));
        self.link.call(wire::PutShare { offer }).await
    }

    /// Revokes a client's current keys. Its recovery kit can issue new ones.
    #[env::boxed]
    pub async fn revoke_keys(&self, client: &Enrollment, reason: &str) -> Result<(), Failure> {
        let revocation = Revocation::new(client.client, reason).through_certificate(client.certificate_number);
        self.submit(vec![Payload::ClientRevocation(revocation.with_lockout(self.lockout(client.client).await?))]).await
    }

    /// The keys that a client has had, with their key rings.
    #[env::boxed]
    pub async fn key_history(&self, client: ClientId) -> Result<Vec<Tenure>, Failure> {
        self.link
            .list_all_pages(|last: Option<&Tenure>| wire::ListTenures {
                client,
                after: last.map_or(0, |last| last.number),
            })
            .await
    }

    /// Revokes a token. Clients that enrolled with it are unaffected.
    #[env::boxed]
    pub async fn revoke_token(&self, id: TokenId, reason: &str) -> Result<(), Failure> {
        self.submit(vec![Payload::TokenRevocation(Revocation::new(id, reason))]).await
    }

    /// Whether the cluster version is below this program's, so that some orchestrator may lack its features.
    #[env::boxed]
    pub async fn is_upgrade_unfinished(&self) -> Result<bool, Failure> {
        Ok(self.call(wire::GetVersions {}).await?.active.is_some_and(|level| level < ClusterVersions::OWN.last))
    }

    /// Asks every orchestrator of the newest keyset how it sees the cluster.
    #[env::boxed]
    pub async fn status(&self) -> Result<Vec<(Orchestrator, Result<wire::NodeStatus, Failure>)>, Failure> {
        Ok(self.roster().await?.nodes)
    }
}
