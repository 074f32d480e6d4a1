//! Record payloads.

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    AcceptedImports, AdminSecrets, AllowedAuthors, ClientName, Domain, EscrowExport, Keyset, MemberSecrets,
    NodeAddress, Order, Person, Policy, PolicyIndex, ReleasedHolds, SharedSecret, Silence, Storage, Subject, Target,
    TokenTerms, WHAT, root,
};
use crate::{
    codec::{self, DecodeError, blob::Blob, extensions::Extensions},
    ids::{ClientId, LeaseId, TokenId},
    time::UnixMillis,
};

/// A record's body, decoded according to its subject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// The cluster's admins and orchestrators.
    Keyset(Keyset),
    /// A dedup domain.
    Domain(Domain),
    /// The location of a repository.
    Storage(Storage),
    /// A token's terms.
    Token(TokenTerms),
    /// A domain's secrets, for one member.
    MemberSecrets(MemberSecrets),
    /// A domain's secrets, for admins.
    AdminSecrets(AdminSecrets),
    /// The name that an admin has given to a client.
    ClientName(ClientName),
    /// The silence of a client's alerts.
    Silence(Silence),
    /// The imported snapshots of a client to which retention applies.
    AcceptedImports(AcceptedImports),
    /// The release of a client's holds.
    ReleasedHolds(ReleasedHolds),
    /// An export of escrowed keys.
    EscrowExport(EscrowExport),
    /// The revocation of a client.
    ClientRevocation(Revocation<ClientId>),
    /// The revocation of a token.
    TokenRevocation(Revocation<TokenId>),
    /// A secret that orchestrators share.
    Secret(SharedSecret),
    /// An orchestrator's current addresses.
    Address(NodeAddress),
    /// The index of all policies.
    Policies(PolicyIndex),
    /// One policy.
    Policy(Policy),
    /// An alert target.
    Target(Target),
    /// The role of a person who is not an admin.
    Person(Person),
    /// A one-time instruction to clients.
    Order(Order),
    /// A record that only newer programs understand.
    Unknown(Subject, Blob),
}

/// The revocation of a client or token. No later record undoes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation<Id> {
    /// The revoked client or token.
    pub id: Id,
    /// The reason, for display.
    pub reason: String,
    /// Extension fields.
    pub more: Extensions,
}

impl<Id> Revocation<Id> {
    /// A revocation of `id`.
    pub fn new(id: Id, reason: impl Into<String>) -> Self {
        Self { id, reason: reason.into(), more: Extensions::default() }
    }
}

/// The facts of a client's last lockout. Every later revocation of the client repeats them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lockout {
    /// The number of the machine's key certificate.
    pub certificate: u64,
    /// The lease of its last snapshot.
    pub through: Option<LeaseId>,
    /// The last time at which it was good, if the admin has given one.
    pub good_until: Option<UnixMillis>,
    /// The generation of its domain. The lockout is unfinished until the domain has a later one.
    pub generation: u32,
    /// Whether its recovery kit is refused, so that a replacement needs a recovery token.
    pub refuses_kit: bool,
}

impl Revocation<ClientId> {
    /// The extension with the `Lockout`.
    const LOCKOUT: u32 = 6;
    /// The extension with the number of the last revoked key certificate. A program that skips it revokes all.
    const THROUGH: u32 = 2;
    /// The extension with the time of the revocation by its author's clock.
    const AT: u32 = 4;

    /// The same revocation, with the facts of a lockout if there are any.
    pub fn with_lockout(mut self, lockout: Option<Lockout>) -> Self {
        if let Some(lockout) = lockout {
            self.more.set(Self::LOCKOUT, &lockout);
        }
        self
    }

    /// The client's last lockout.
    pub fn lockout(&self) -> Option<Lockout> {
        self.more.read(WHAT, Self::LOCKOUT).ok().flatten()
    }

    /// The same revocation, with its time.
    pub fn with_time(mut self, at: UnixMillis) -> Self {
        self.more.set(Self::AT, &at);
        self
    }

    /// The time of the revocation. Old revocations do not state it.
    pub fn at(&self) -> Option<UnixMillis> {
        self.more.read(WHAT, Self::AT).ok().flatten()
    }

    /// Limits the revocation to key certificates up to this number, so that the recovery kit can issue new keys.
    pub fn through_certificate(mut self, certificate_number: u64) -> Self {
        self.more.set(Self::THROUGH, &certificate_number);
        self
    }

    /// The number of the last revoked key certificate, or `u64::MAX` for all.
    pub fn last_revoked_certificate(&self) -> u64 {
        self.more.read(WHAT, Self::THROUGH).ok().flatten().unwrap_or(u64::MAX)
    }
}

impl Payload {
    /// The subject of a record with this payload.
    pub fn subject(&self) -> Subject {
        match self {
            Self::Keyset(_) => Subject::Keyset,
            Self::Domain(domain) => Subject::Domain(domain.id),
            Self::Storage(storage) => Subject::Storage(storage.repository),
            Self::Token(terms) => Subject::Token(terms.token),
            Self::MemberSecrets(secrets) => Subject::MemberSecrets(secrets.client),
            Self::AdminSecrets(secrets) => Subject::AdminSecrets(secrets.domain),
            Self::ClientName(named) => Subject::ClientName(named.client),
            Self::Silence(silence) => Subject::Silence(silence.client),
            Self::AcceptedImports(accepted) => Subject::AcceptedImports(accepted.client),
            Self::ReleasedHolds(released) => Subject::ReleasedHolds(released.client),
            Self::EscrowExport(_) => Subject::EscrowExport,
            Self::ClientRevocation(revocation) => Subject::ClientRevocation(revocation.id),
            Self::TokenRevocation(revocation) => Subject::TokenRevocation(revocation.id),
            Self::Secret(secret) => Subject::Secret(secret.id),
            Self::Address(address) => Subject::Address(address.node),
            Self::Policies(_) => Subject::Policies,
            Self::Policy(policy) => Subject::Policy(policy.hash()),
            Self::Target(target) => Subject::Target(Target::id_of(&target.name)),
            Self::Person(person) => Subject::Person(person.key),
            Self::Order(order) => Subject::Order(order.id),
            Self::Unknown(subject, _) => *subject,
        }
    }

    /// The body of a record.
    pub(super) fn encode(&self) -> Vec<u8> {
        match self {
            Self::Keyset(keyset) => codec::encode(keyset),
            Self::Domain(domain) => codec::encode(domain),
            Self::Storage(storage) => codec::encode(storage),
            Self::Token(terms) => codec::encode(terms),
            Self::MemberSecrets(secrets) => codec::encode(secrets),
            Self::AdminSecrets(secrets) => codec::encode(secrets),
            Self::ClientName(named) => codec::encode(named),
            Self::Silence(silence) => codec::encode(silence),
            Self::AcceptedImports(accepted) => codec::encode(accepted),
            Self::ReleasedHolds(released) => codec::encode(released),
            Self::EscrowExport(export) => codec::encode(export),
            Self::ClientRevocation(revocation) => codec::encode(revocation),
            Self::TokenRevocation(revocation) => codec::encode(revocation),
            Self::Secret(secret) => codec::encode(secret),
            Self::Address(address) => codec::encode(address),
            Self::Policies(index) => codec::encode(index),
            Self::Policy(policy) => codec::encode(policy),
            Self::Target(target) => codec::encode(target),
            Self::Person(person) => codec::encode(person),
            Self::Order(order) => codec::encode(order),
            Self::Unknown(_, body) => body.0.clone(),
        }
    }

    /// Reads the body of a record about this subject.
    pub(super) fn decode(subject: Subject, body: &[u8]) -> Result<Self, DecodeError> {
        match Self::decode_known(subject, body) {
            // A newer program may have used a variant that this one lacks. Keep the record so that it still spreads.
            Err(DecodeError::Malformed { .. } | DecodeError::Trailing { .. })
                if matches!(
                    subject.authors(),
                    AllowedAuthors::Root | AllowedAuthors::Admins | AllowedAuthors::Nobody
                ) =>
            {
                Ok(Self::Unknown(subject, Blob(body.to_vec())))
            }
            read => read,
        }
    }

    /// Decodes a body as the type that its subject implies, and checks that it names that subject. An unknown subject
    /// or critical extension yields `Unknown`.
    fn decode_known(subject: Subject, body: &[u8]) -> Result<Self, DecodeError> {
        let payload = match subject {
            Subject::Keyset => Self::Keyset(read(body)?),
            Subject::Domain(_) => Self::Domain(read(body)?),
            Subject::Storage(_) => Self::Storage(read(body)?),
            Subject::Token(_) => Self::Token(read(body)?),
            Subject::MemberSecrets(_) => Self::MemberSecrets(read(body)?),
            Subject::AdminSecrets(_) => Self::AdminSecrets(read(body)?),
            Subject::ClientName(_) => Self::ClientName(read(body)?),
            Subject::Silence(_) => Self::Silence(read(body)?),
            Subject::AcceptedImports(_) => Self::AcceptedImports(read(body)?),
            Subject::ReleasedHolds(_) => Self::ReleasedHolds(read(body)?),
            Subject::EscrowExport => Self::EscrowExport(read(body)?),
            Subject::ClientRevocation(_) => Self::ClientRevocation(read(body)?),
            Subject::TokenRevocation(_) => Self::TokenRevocation(read(body)?),
            Subject::Secret(_) => Self::Secret(read(body)?),
            Subject::Address(_) => Self::Address(read(body)?),
            Subject::Policies => Self::Policies(read(body)?),
            Subject::Policy(_) => Self::Policy(read(body)?),
            Subject::Target(_) => Self::Target(read(body)?),
            Subject::Person(_) => Self::Person(read(body)?),
            Subject::Order(_) => Self::Order(read(body)?),
            Subject::Reader(_) | Subject::Access(..) | Subject::Unknown { .. } => {
                Self::Unknown(subject, Blob(body.to_vec()))
            }
        };
        if payload.subject() != subject {
            return Err(DecodeError::Forged { what: WHAT, reason: "its body does not match its subject" });
        }
        match payload.check_critical() {
            Ok(()) => Ok(payload),
            Err(_) => Ok(Self::Unknown(subject, Blob(body.to_vec()))),
        }
    }

    /// Refuses unknown critical extensions. Records that the ledger reads may gain such extensions only with a new
    /// cluster version (`replicated::cluster_version`), or replicas would diverge.
    fn check_critical(&self) -> Result<(), DecodeError> {
        match self {
            Self::Keyset(keyset) => {
                let admins = keyset.admins.iter().map(|admin| &admin.more);
                let nodes = keyset.orchestrators.iter().map(|node| &node.more);
                admins.chain(nodes).try_for_each(|more| more.check_critical("keyset", &[]))?;
                keyset.more.check_critical("keyset", &[root::ROOT_CHAIN_TAG])
            }
            Self::Domain(domain) => domain.more.check_critical("domain", &[]),
            Self::Storage(storage) => storage.more.check_critical("storage", &[]),
            Self::Token(terms) => terms.more.check_critical("token", &[1]),
            Self::MemberSecrets(secrets) => secrets.more.check_critical("secrets", &[]),
            Self::AdminSecrets(secrets) => secrets.more.check_critical("secrets", &[]),
            Self::ClientName(named) => named.more.check_critical("client name", &[]),
            Self::Silence(silence) => silence.more.check_critical("silence", &[]),
            Self::AcceptedImports(accepted) => accepted.more.check_critical("accepted imports", &[]),
            Self::ReleasedHolds(released) => released.more.check_critical("released holds", &[]),
            Self::EscrowExport(export) => export.more.check_critical("escrow export", &[]),
            Self::ClientRevocation(revocation) => revocation.more.check_critical("revocation", &[]),
            Self::TokenRevocation(revocation) => revocation.more.check_critical("revocation", &[]),
            Self::Secret(secret) => secret.more.check_critical("shared secret", &[]),
            Self::Address(address) => address.more.check_critical("address", &[]),
            Self::Policies(index) => index.more.check_critical("policy index", &[]),
            Self::Policy(policy) => policy.more.check_critical("policy", &[]),
            Self::Target(target) => target.more.check_critical("target", &[]),
            Self::Person(person) => person.more.check_critical("person", &[]),
            Self::Order(order) => order.more.check_critical("order", &[]),
            Self::Unknown(..) => Ok(()),
        }
    }
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, DecodeError> {
    codec::decode(WHAT, body)
}
