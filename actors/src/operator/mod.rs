//! The network side of administrative commands: creates a cluster, signs records and queries the orchestrators.
//!
//! Invariant: secrets leave the operator's machine only sealed: the storage's
//! credential to the orchestrators' keys, the domain's to a token.

mod addresses;
mod admins;
mod await_ledger_backup;
mod domains;
mod fleet;
mod names;
mod policies;
mod rebuild;
mod removal;
mod retention;
mod root;
mod roster;
mod storages_and_tokens;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use control::records::may_author;
use env::Env;
use protocol::{
    crypto::{
        adoption::{AdoptionCode, Side},
        sign::Signer,
    },
    failure::{Code, Failure},
    ids::{ClientId, ClusterId, PublicKey, TokenId},
    limits,
    record::{
        Admin, Committed, Keyset, Orchestrator, Payload, Record, Revocation, SecretId, SharedSecret, SignedRecord,
        Subject, Version,
    },
    replicated::{ClientAttest, Enrollment, SnapshotRecord, Tenure, audit::AuditEntry, ledger::TimeCheck},
    time::UnixMillis,
    wire::{self, Call},
};

use crate::{
    AGENT,
    client::{any_port, read},
    identity::Identity,
    net::{Endpoint, Link, Pace, Trust},
};

pub use admins::{ChangedAdmins, Leaving};
pub use domains::Delivered;
pub use policies::{Amended, Revision};
pub use rebuild::{Rebuilt, Remains, Without, survivor};
pub use roster::{Changed, Roster};
pub use storages_and_tokens::{Expect, NewToken, mark, refuse_foreign};

/// How long one node may take to answer an operator.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node is asked to take its adoption: one that restarts is waited for.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an orchestrator that was away may take to hear of the newest keyset.
const LAG_TIMEOUT: Duration = Duration::from_secs(15);
/// Records in one call, as far as they fit: a keyset has room beside them.
const RECORDS_PER_CALL: usize = limits::RECORDS_PER_FRAME_MAX - 1;
const RECORDS_BYTES: usize = limits::RECORDS_BYTES_MAX / 2;
/// Between two attempts.
pub(super) const PAUSE: Duration = Duration::from_millis(500);

/// A node that is to be an orchestrator, as a person names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// For people.
    pub name: String,
    /// Where it listens: `host:port`.
    pub address: String,
    /// Its code, as it printed it at its start.
    pub code: AdoptionCode,
}

/// Makes a cluster of nodes that wait to be adopted: asks each for its card, has
/// the root sign keyset 1, and hands it to all of them.
pub async fn init(
    env: &Env,
    name: &str,
    candidates: &[Candidate],
    root: &Signer,
    admin_seed: [u8; 32],
    admin_name: &str,
) -> Result<Record, Failure> {
    let addresses: Vec<String> = candidates.iter().map(|candidate| candidate.address.clone()).collect();
    let identity = Identity::of_operator(admin_seed);
    let endpoint = Endpoint::bind(env, &identity, any_port(&addresses), false)?.of_person();
    let made = async {
        let mut orchestrators = Vec::new();
        let mut adopted = None;
        for candidate in candidates {
            let met = meet(&endpoint, candidate, &root.public()).await?;
            orchestrators.push(met.0);
            adopted = adopted.or(met.1);
        }
        let admins = vec![Admin::new(admin_name, identity.key())];
        let keyset = Keyset {
            name: name.into(),
            admins,
            orchestrators: orchestrators.clone(),
            founds: true,
            more: Default::default(),
        };
        let cluster = ClusterId::of_root(&root.public());
        // Some may have been adopted before an earlier attempt was interrupted: what was
        // signed then is what the others get.
        let record = match adopted {
            Some(record) if names_the_same(&record, &keyset) => record,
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
            adopted.map_err(|failure| about(candidate, failure))?;
        }
        Ok(record)
    }
    .await;
    endpoint.close().await;
    made
}

/// Records in as many calls as they need.
fn batches(records: impl Iterator<Item = SignedRecord>) -> Vec<Vec<SignedRecord>> {
    let (mut batches, mut bytes): (Vec<Vec<_>>, _) = (Vec::new(), 0);
    for record in records {
        bytes += record.len_max();
        match batches.last_mut() {
            Some(batch) if bytes <= RECORDS_BYTES && batch.len() < RECORDS_PER_CALL => batch.push(record),
            _ => {
                bytes = record.len_max();
                batches.push(vec![record]);
            }
        }
    }
    batches
}

/// The version that replaces this one under a keyset.
fn next_version(present: Version, keyset: u64) -> Result<Version, Failure> {
    present.next(keyset).ok_or_else(|| {
        Failure::invalid(
            "the record has the highest possible version number, which nuthatch never assigns: run `nuthatch audit` \
             to see who signed it, and remove that admin",
        )
    })
}

/// Whether a keyset was made for the same nodes and admins.
fn names_the_same(record: &Record, keyset: &Keyset) -> bool {
    let keys = |keyset: &Keyset| -> BTreeSet<PublicKey> {
        let nodes = keyset.orchestrators.iter().map(|orchestrator| orchestrator.key);
        nodes.chain(keyset.admins.iter().map(|admin| admin.key)).collect()
    };
    matches!(record.payload(), Payload::Keyset(known) if keys(known) == keys(keyset))
}

/// Asks a node for its card, and for the keyset by which this root has adopted it.
async fn meet(
    endpoint: &Endpoint,
    candidate: &Candidate,
    root: &PublicKey,
) -> Result<(Orchestrator, Option<Record>), Failure> {
    // Whoever answers is looked at first: an unexpected key is not an unreachable node.
    let dialed = endpoint.dial(&candidate.address, None, Pace::Busy, TIMEOUT).await;
    let peer = dialed.map_err(|failure| about(candidate, failure))?;
    let hello = peer.call(wire::Hello { agent: AGENT.into() }, TIMEOUT).await;
    let welcome = hello.map_err(|failure| about(candidate, failure))?;
    let session = peer.exporter(wire::ADOPTION_EXPORTER)?;
    if welcome.proof != candidate.code.prove(Side::Node, &session, peer.key()) {
        peer.close();
        return Err(Failure::denied(format!(
            "the node at {} does not have the code {}: give the code that it printed at startup. If this is that \
             code, a different machine is answering at that address",
            candidate.address, candidate.code
        )));
    }
    let own = |keyset| {
        Record::open(keyset, &ClusterId::of_root(root)).ok().filter(|record| record.keyset_under(root).is_some())
    };
    let adopted = match welcome.keyset.map(own) {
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
    let orchestrator = Orchestrator {
        name: candidate.name.clone(),
        key: *peer.key(),
        sealing: welcome.card.sealing,
        voter: welcome.card.voter,
        address: candidate.address.clone(),
        more: Default::default(),
    };
    peer.close();
    Ok((orchestrator, adopted))
}

/// Hands the adoption to one node. Repeated until it is taken, since a cluster of
/// which some nodes know and others do not is of no use to anyone.
async fn adopt_one(
    env: &Env,
    endpoint: &Endpoint,
    node: &Orchestrator,
    keyset: &Record,
    code: &AdoptionCode,
) -> Result<(), Failure> {
    let root = keyset.first_root().ok_or_else(|| Failure::internal("a keyset is not signed by a root key"))?;
    let give_up = env.clock.monotonic() + ADOPT_TIMEOUT;
    loop {
        let attempt = async {
            let peer = endpoint.dial(&node.address, Some(node.key), Pace::Busy, TIMEOUT).await?;
            let session = peer.exporter(wire::ADOPTION_EXPORTER)?;
            let proof = code.prove(Side::Operator(*keyset.hash()), &session, peer.key());
            let adopt = wire::Adopt { keyset: keyset.signed().clone(), root, proof };
            let adopted = peer.call(adopt, TIMEOUT).await;
            peer.close();
            adopted
        };
        match attempt.await {
            Err(failure) if failure.code == Code::Retry && env.clock.monotonic() < give_up => {
                env.clock.sleep(PAUSE).await;
            }
            done => return done,
        }
    }
}

fn about(candidate: &Candidate, failure: Failure) -> Failure {
    Failure::new(failure.code, format!("{}: {}", candidate.address, failure.message))
}

/// An operator's connection to the cluster.
pub struct Operator {
    env: Env,
    signer: Signer,
    cluster: ClusterId,
    endpoint: Endpoint,
    link: Link,
}

impl Operator {
    /// Connects when it is first needed.
    pub fn new(env: &Env, admin_seed: [u8; 32], trust: Trust) -> Result<Self, Failure> {
        let identity = Identity::of_operator(admin_seed);
        let endpoint = Endpoint::bind(env, &identity, any_port(&trust.addresses), false)?.of_person();
        let cluster = trust.cluster();
        let link = Link::new(env, endpoint.clone(), trust, Pace::Busy, addresses::REMEDY);
        Ok(Self { env: env.clone(), signer: Signer::from_seed(&admin_seed), cluster, endpoint, link })
    }

    /// Says goodbye.
    pub async fn close(&self) {
        self.link.close().await;
    }

    /// What the connection has learnt about the orchestrators.
    pub fn trust(&self) -> Trust {
        self.link.trust()
    }

    /// Calls whichever orchestrator answers.
    pub async fn call<C: Call + Sync>(&self, call: C) -> Result<C::Reply, Failure> {
        self.link.call(call).await
    }

    /// The winning records about these subjects; of all if there are none. Each is
    /// checked to be signed for this cluster.
    pub async fn records(&self, subjects: Vec<Subject>) -> Result<Vec<Record>, Failure> {
        self.list_records(None, wire::GetRecords::about(subjects)).await
    }

    /// The whole list of which a call gives a page, perhaps as one orchestrator knows it.
    async fn list_records(&self, node: Option<&Orchestrator>, call: wire::GetRecords) -> Result<Vec<Record>, Failure> {
        let mut records: Vec<Record> = Vec::new();
        loop {
            let after = records.last().map(Record::place);
            let call = wire::GetRecords { after, ..call.clone() };
            let page = match node {
                Some(node) => self.ask_much(node, call).await?,
                None => self.call(call).await?,
            };
            let more = page.more && !page.items.is_empty();
            for signed in page.items {
                let record = Record::open(signed, &self.cluster)?;
                if after.is_some_and(|after| record.place() <= after) || records.len() >= limits::LIST_ITEMS_MAX {
                    return Err(Failure::new(
                        Code::Corrupt,
                        "the orchestrator's list of records is out of order or too long",
                    ));
                }
                records.push(record);
            }
            if !more {
                return Ok(records);
            }
        }
    }

    /// The newest keyset.
    pub async fn keyset(&self) -> Result<(u64, Keyset), Failure> {
        let record = self.keyset_record().await?;
        match record.payload() {
            Payload::Keyset(keyset) => Ok((record.version().keyset, keyset.clone())),
            _ => Err(Failure::retry("the orchestrator sent no keyset")),
        }
    }

    async fn keyset_record(&self) -> Result<Record, Failure> {
        let give_up = self.env.clock.monotonic() + LAG_TIMEOUT;
        loop {
            let newest = self.records(vec![Subject::Keyset]).await?.into_iter().next();
            let newest = newest.ok_or_else(|| Failure::retry("the orchestrator sent no keyset"));
            match newest.and_then(|newest| self.check_keyset(newest)) {
                // One that was away hears of it within seconds.
                Err(failure) if failure.code == Code::Retry && self.env.clock.monotonic() < give_up => {
                    self.env.clock.sleep(PAUSE).await;
                }
                checked => return checked,
            }
        }
    }

    /// The root signs its next keyset on top of this one: it must be the root's own, and
    /// no older than any that was seen.
    fn check_keyset(&self, record: Record) -> Result<Record, Failure> {
        let trust = self.trust();
        if record.keyset_under(&trust.newest_root()).is_none() {
            return Err(Failure::retry("the orchestrator sent a keyset that the root key did not sign"));
        }
        let number = record.version().keyset;
        if number < trust.keyset_floor {
            return Err(Failure::retry(format!(
                "the orchestrator sent keyset {number}, but keyset {} is already known: it is lagging or compromised",
                trust.keyset_floor
            )));
        }
        if *record.author() != trust.newest_root() {
            self.link.learn_keyset(record.signed().clone())?;
        }
        Ok(record)
    }

    /// Signs payloads, each a version above what is there, and submits them together.
    pub async fn submit(&self, payloads: Vec<Payload>) -> Result<(), Failure> {
        self.call(self.submission(payloads).await?).await
    }

    /// Signs payloads, each a version above what is there.
    async fn submission(&self, payloads: Vec<Payload>) -> Result<wire::Submit, Failure> {
        let (number, present) = self.versions(payloads.iter().map(Payload::subject).collect()).await?;
        // A secret and what commits to it win together, also if both are renewed where nobody knows of this: the later
        // ones, if clocks are right.
        let least = match payloads.iter().any(|payload| matches!(payload, Payload::Secret(_))) {
            true => self.env.clock.now().0,
            false => 0,
        };
        let records = payloads.into_iter().map(|payload| {
            let version = present.get(&payload.subject()).copied().unwrap_or_default();
            let next = next_version(version, number)?;
            Ok(self.sign(Version { counter: next.counter.max(least), ..next }, payload))
        });
        Ok(wire::Submit { records: records.collect::<Result<_, Failure>>()? })
    }

    /// The newest version of each of these records that any orchestrator has. One that was
    /// away may lack it, and a record under a number that is taken may lose against that one.
    /// Who does not answer is left out, and so is what nobody signed who may. With the keyset's number.
    async fn versions(&self, subjects: Vec<Subject>) -> Result<(u64, BTreeMap<Subject, Version>), Failure> {
        let call = wire::GetRecords { all: true, ..wire::GetRecords::about(subjects) };
        let mut records = self.list_records(None, call.clone()).await?;
        let newest = self.keyset_record().await?;
        let (keyset, nodes) = (roster::keyset_of(&newest)?, self.located(&newest).await?);
        let asked = nodes.iter().map(|node| self.ask(node, call.clone()));
        for page in futures_util::future::join_all(asked).await.into_iter().flatten() {
            records.extend(page.items.into_iter().filter_map(|signed| Record::open(signed, &self.cluster).ok()));
        }
        let (number, root, mut newest) = (newest.version().keyset, self.trust().newest_root(), BTreeMap::new());
        let counts = |record: &&Record| {
            // Secrets do not count by their versions: only the own one is in the way.
            let bears = !matches!(record.subject(), Subject::Secret(_)) || *record.author() == self.signer.public();
            let may = || may_author(&keyset, &root, &record.subject(), record.author());
            bears && record.version().keyset <= number && may()
        };
        for record in records.iter().filter(counts) {
            let version: &mut Version = newest.entry(record.subject()).or_default();
            *version = record.version().max(*version);
        }
        Ok((number, newest))
    }

    /// Signs a record with the admin key.
    fn sign(&self, version: Version, payload: Payload) -> SignedRecord {
        Record::sign(&self.signer, self.cluster, version, payload).signed().clone()
    }

    /// Signs with the admin key what somebody else has signed. None if nobody would take it.
    fn sign_again(&self, record: &Record, version: Version) -> Option<SignedRecord> {
        let signed = record.sign_again(&self.signer, version).signed().clone();
        if signed.head.body.len() <= limits::RECORD_HEAD_BYTES_MAX {
            return Some(signed);
        }
        // Its head was made as long as it could be. Without what must be understood it would say something else.
        let is_known = !matches!(record.payload(), Payload::Unknown(..));
        is_known.then(|| self.sign(version, record.payload().clone()))
    }

    /// A secret for orchestrators to share, to which a record can commit.
    pub fn commit_to(&self, secret: Vec<u8>) -> Committed {
        Committed::new(self.env.rng.array(), secret)
    }

    /// Seals a secret to every orchestrator of the newest keyset.
    pub async fn seal(&self, id: SecretId, secret: &Committed) -> Result<SharedSecret, Failure> {
        let (_, keyset) = self.keyset().await?;
        Ok(SharedSecret::seal(id, secret, keyset.orchestrators.iter().map(|node| node.sealing))?)
    }

    /// Everyone who is enrolled.
    pub async fn clients(&self) -> Result<Vec<wire::ClientStatus>, Failure> {
        let page =
            |last: Option<&wire::ClientStatus>| wire::ListClients { after: last.map(|last| last.enrollment.client) };
        self.link.list(page).await
    }

    /// A client's decided snapshots.
    pub async fn snapshots(&self, client: ClientId) -> Result<Vec<SnapshotRecord>, Failure> {
        let page = |last: Option<&SnapshotRecord>| wire::ListSnapshots {
            client: Some(client),
            after: last.map(|last| last.id),
        };
        self.link.list(page).await
    }

    /// The clients of which a snapshot cannot be restored whole.
    pub async fn lacking(&self) -> Result<Vec<ClientAttest>, Failure> {
        read::attests(&self.link, true).await
    }

    /// Every token that was made, and what became of it.
    pub async fn tokens(&self) -> Result<Vec<wire::TokenStatus>, Failure> {
        let page = |last: Option<&wire::TokenStatus>| wire::ListTokens { after: last.map(|last| last.token) };
        self.link.list(page).await
    }

    /// The audit trail, oldest first.
    pub async fn audit(&self) -> Result<Vec<AuditEntry>, Failure> {
        let page = |last: Option<&AuditEntry>| wire::ListAudit { after: last.map_or(0, |last| last.number) };
        self.link.list(page).await
    }

    /// Sets the cluster's decided time back to the orchestrators' clocks, if this machine's
    /// shows the same. What it is then.
    pub async fn set_time(&self, root: &Signer) -> Result<UnixMillis, Failure> {
        self.keyset_record().await?;
        self.check_root(root)?;
        let check = TimeCheck { cluster: self.cluster, now: self.env.clock.now(), more: Default::default() };
        self.call(wire::SetTime { check: check.sign(root) }).await
    }

    /// Ends a client for good: its keys are refused from now on, and what it has open is cut.
    pub async fn revoke_client(&self, id: ClientId, reason: &str) -> Result<(), Failure> {
        self.submit(vec![Payload::ClientRevocation(Revocation::new(id, reason))]).await
    }

    /// Ends the keys that a client has now: its recovery kit can give it others.
    pub async fn revoke_keys(&self, client: &Enrollment, reason: &str) -> Result<(), Failure> {
        self.submit(vec![Payload::ClientRevocation(Revocation::new(client.client, reason).through(client.authority))])
            .await
    }

    /// The keys that a client has had, with their key rings.
    pub async fn tenures(&self, client: ClientId) -> Result<Vec<Tenure>, Failure> {
        self.link
            .list(|last: Option<&Tenure>| wire::ListTenures { client, after: last.map_or(0, |last| last.number) })
            .await
    }

    /// Ends a token for good. Clients that have joined with it stay.
    pub async fn revoke_token(&self, id: TokenId, reason: &str) -> Result<(), Failure> {
        self.submit(vec![Payload::TokenRevocation(Revocation::new(id, reason))]).await
    }

    /// Asks every orchestrator of the newest keyset how it sees the cluster.
    pub async fn status(&self) -> Result<Vec<(Orchestrator, Result<wire::NodeStatus, Failure>)>, Failure> {
        Ok(self.roster().await?.nodes)
    }
}
