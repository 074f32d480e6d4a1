//! Caller identity and authorization: maps a TLS key to its current role, and checks requests against that role.
//!
//! Invariant: a certificate proves only possession of a key. Its role comes from signed records and the ledger, and is
//! looked up for every message, so that a revocation takes effect at once.

#[cfg(test)]
mod tests;

use protocol::{
    failure::Failure,
    ids::{ClientId, NodeId, PublicKey},
    record::{Keyset, Role, Subject},
    wire::{ListSnapshots, Request},
};

use crate::{Ledger, RecordSet};

/// The role of a TLS key in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallerRole {
    /// An orchestrator of the newest roster.
    Orchestrator(NodeId),
    /// An enrolled client.
    Client(ClientId),
    /// An admin of the newest keyset.
    Admin(PublicKey),
    /// Somebody to whom an admin has given a role. It may have expired.
    Person(Role),
    /// A revoked client. Every request is refused with an explanation.
    Revoked,
    /// A client's former key, which its recovery kit has replaced. Every request is refused with an explanation.
    Replaced,
    /// The holder of one of this client's shares.
    Guest(ClientId),
    /// A reader that this client's recovery kit or a recovery token has admitted. The admission may have ended.
    Reader(ClientId),
    /// An unknown key.
    Unauthenticated,
}

impl CallerRole {
    /// Looks up a key's role. It uses the newest keyset, whether that arrived by gossip or through the log.
    pub fn of(records: &RecordSet, ledger: &Ledger, key: &PublicKey) -> Self {
        if let Some(keyset) = newest_keyset(records, ledger) {
            if let Some(orchestrator) = keyset.orchestrators.iter().find(|orchestrator| orchestrator.key == *key) {
                return Self::Orchestrator(orchestrator.id());
            }
            if keyset.admins.iter().any(|admin| admin.key == *key) {
                return Self::Admin(*key);
            }
        }
        let Some(enrollment) = ledger.client_by_any_key(key) else {
            if let Some(role) = records.person(key).and_then(|person| person.role) {
                return Self::Person(role);
            }
            if let Some(client) = ledger.client_of_reader(key) {
                return Self::Reader(client);
            }
            let owner = ledger.share_of_guest(key).and_then(|(owner, _)| ledger.enrollment(&owner));
            return match owner.filter(|owner| !records.are_keys_revoked(&owner.client, owner.certificate_number)) {
                Some(owner) => Self::Guest(owner.client),
                // A revocation applies even if this replica has not seen the enrollment yet.
                None if records.are_keys_revoked(&ClientId::of_key(key), 1) => Self::Revoked,
                None => Self::Unauthenticated,
            };
        };
        if enrollment.keys.tls != *key {
            return Self::Replaced;
        }
        if records.are_keys_revoked(&enrollment.client, enrollment.certificate_number) {
            Self::Revoked
        } else {
            Self::Client(enrollment.client)
        }
    }

    /// The client whose objects it reads: itself, the one that shares with it, or the one that it was admitted to.
    pub fn readable_client(&self) -> Option<ClientId> {
        match self {
            Self::Client(client) | Self::Guest(client) | Self::Reader(client) => Some(*client),
            _ => None,
        }
    }

    /// The client, if it is one.
    pub fn client(&self) -> Option<ClientId> {
        match self {
            Self::Client(client) => Some(*client),
            _ => None,
        }
    }

    /// The message with which all its requests are refused, if it is locked out.
    pub const fn lockout_message(&self) -> Option<&'static str> {
        match self {
            Self::Revoked => Some(
                "this client was revoked: ask an admin why. To enroll again, use a new token and another data \
                 directory. Keep this data directory: its keys decrypt its snapshots with `nuthatch restore \
                 --from-storage`",
            ),
            Self::Replaced => Some(
                "this machine's keys were replaced using the client's recovery kit or a recovery token. If `nuthatch \
                 key rotate` was interrupted here, run it again. If another machine has wrongly replaced this one, run \
                 `nuthatch recover --new-kit`",
            ),
            _ => None,
        }
    }

    /// Completes "your key is ..." in an error message.
    const fn description(&self) -> &'static str {
        match self {
            Self::Orchestrator(_) => "an orchestrator's",
            Self::Client(_) => "an enrolled client's",
            Self::Admin(_) => "an admin's",
            Self::Person(Role::Viewer) => "a viewer's",
            Self::Person(Role::Operator) => "an operator's",
            Self::Person(Role::Owner(_)) => "a machine owner's",
            Self::Revoked => "a revoked client's",
            Self::Replaced => "a client's former key",
            Self::Guest(_) => "a share's",
            Self::Reader(_) => "only admitted to read snapshots",
            Self::Unauthenticated => {
                "not known to this cluster. A client must be enrolled first, and an admin's key must be added as \
                 `nuthatch admin create` printed it. If the cluster was rebuilt, the key may be newer than its backup. \
                 If the cluster still lists this machine, ask an admin to run `nuthatch token create --recover NAME \
                 --output token`, and run `nuthatch key rotate --new-kit --token-file token` here. Otherwise stop the \
                 agent, move the data directory aside and keep it, and run `nuthatch enroll` with a new token"
            }
        }
    }
}

fn newest_keyset<'a>(records: &'a RecordSet, ledger: &'a Ledger) -> Option<&'a Keyset> {
    [records.keyset(), ledger.keyset()]
        .into_iter()
        .flatten()
        .max_by_key(|(number, _)| *number)
        .map(|(_, keyset)| keyset)
}

/// Checks that a role may make this request. The request's handler checks access to individual objects.
pub fn authorize(role: &CallerRole, request: &Request) -> Result<(), Failure> {
    use CallerRole::{Admin, Client, Guest, Orchestrator, Person, Reader, Unauthenticated};
    if let Some(message) = role.lockout_message() {
        return Err(Failure::denied(message));
    }
    let may_view = matches!(role, Admin(_) | Person(Role::Viewer | Role::Operator));
    let may_run = matches!(role, Admin(_) | Person(Role::Operator));
    let is_owner = matches!(role, Person(Role::Owner(_)));
    let (is_allowed, allowed_callers) = match request {
        // `Adopt` carries its own proof of authorization.
        Request::Hello(_) | Request::Adopt(_) | Request::GetVersions(_) | Request::GetReferral(_) => (true, "anyone"),
        // A client that lost the answer asks again.
        Request::Redeem(_) => (matches!(role, Unauthenticated | Client(_)), "enrolling clients"),
        Request::FindClient(_) | Request::ReplaceKeys(_) => {
            (matches!(role, Unauthenticated | Client(_)), "holders of a recovery kit")
        }
        Request::FindByToken(_) => (matches!(role, Unauthenticated | Client(_)), "holders of a recovery token"),
        Request::AdmitReader(_) => (matches!(role, Unauthenticated | Reader(_)), "holders of a kit or a token"),
        Request::Configure(_)
        | Request::MintGets(_)
        | Request::MintCopyGets(_)
        | Request::ListCopySegments(_)
        | Request::GetView(_)
        | Request::GetSecrets(_) => (matches!(role, Client(_) | Guest(_) | Reader(_)), "enrolled clients"),
        Request::ListShares(_) => (matches!(role, Client(_) | Guest(_)), "enrolled clients"),
        Request::PutShare(_) => (matches!(role, Client(_) | Admin(_)), "enrolled clients and admins"),
        Request::ReadReplica(read) if matches!(role, Client(_)) => return authorize(role, &read.query.request()),
        // The access of a guest or a reader may have ended in a log entry that the replica lacks.
        Request::ReadReplica(_) => (false, "enrolled clients"),
        Request::GetEnrollmentSecret(_)
        | Request::Acknowledge(_)
        | Request::Watch(_)
        | Request::Grant(_)
        | Request::MintPuts(_)
        | Request::Commit(_)
        | Request::Close(_)
        | Request::CheckStorage(_)
        | Request::Report(_)
        | Request::RecordPresence(_)
        | Request::Separate(_)
        | Request::StoreKeeperKey(_)
        | Request::DepositKeyRing(_)
        | Request::RecordRuns(_) => (matches!(role, Client(_)), "enrolled clients"),
        Request::ListAttests(_) => {
            (may_view || matches!(role, Client(_) | Reader(_)), "clients, admins, operators and viewers")
        }
        Request::ListSnapshots(list) => (may_list_snapshots(role, list), "that client and admins"),
        Request::ReviewSnapshots(review) => {
            // Evaluating retention reads from the storage, so a client may not request it.
            let is_own = [Client(review.client), Reader(review.client)].contains(role) && review.retention.is_none();
            let owns = *role == Person(Role::Owner(review.client));
            (may_view || is_own || owns, "that client, its owner and admins")
        }
        // Malware can obtain a machine's key, so that key may never forget snapshots.
        Request::MarkSnapshots(_) => (matches!(role, Admin(_)) || is_owner, "admins and the machine's owner"),
        // A client, like an owner, is shown only itself.
        Request::ListClients(_) if matches!(role, Client(_)) => (true, "enrolled clients"),
        Request::ListClients(_) | Request::ListOrders(_) => (may_view || is_owner, "admins and people with a role"),
        Request::GetRecords(_) => {
            (matches!(role, Admin(_) | Orchestrator(_) | Person(_)), "admins and people with a role")
        }
        Request::PutOrder(_) => (may_run || is_owner, "admins, operators and owners"),
        Request::RunCopy(run) if run.request.prune => (matches!(role, Admin(_)), "admins"),
        Request::TestAlert(_) | Request::RunCopy(_) => (may_run, "admins and operators"),
        // Every orchestrator runs the cluster's health checks.
        Request::Status(_) | Request::Inspect(_) | Request::GetDiagnostics(_) if matches!(role, Orchestrator(_)) => {
            (true, "orchestrators")
        }
        Request::ReportProgress(_) | Request::ReportRestores(_) => {
            (matches!(role, Client(_) | Orchestrator(_)), "enrolled clients")
        }
        Request::ListRuns(list) => {
            (may_view || *role == Person(Role::Owner(list.client)), "its owner, admins, operators and viewers")
        }
        Request::Status(_)
        | Request::ListTokens(_)
        | Request::Inspect(_)
        | Request::GetDiagnostics(_)
        | Request::ListAmendments(_)
        | Request::GetPruning(_)
        | Request::GetCopies(_)
        | Request::ListUsage(_)
        | Request::GetUsageHistory(_)
        | Request::CountRecords(_)
        | Request::GetReport(_)
        | Request::ListAlerts(_) => (may_view, "admins, operators and viewers"),
        Request::Submit(_)
        | Request::BeginRebuild(_)
        | Request::Import(_)
        | Request::GetPolicies(_)
        | Request::AmendPolicies(_)
        | Request::ListAudit(_)
        | Request::SetTime(_)
        | Request::ListTenures(_)
        | Request::OrderPrune(_)
        | Request::TestLocks(_)
        | Request::Rotate(_) => (matches!(role, Admin(_)), "admins"),
        Request::PutEnrollmentSecret(_) | Request::Moved(_) => {
            (matches!(role, Admin(_) | Orchestrator(_)), "admins and orchestrators")
        }
        Request::Raft(_)
        | Request::Propose(_)
        | Request::ReadIndex(_)
        | Request::Push(_)
        | Request::Reconcile(_)
        | Request::Fetch(_)
        | Request::GetPromise(_)
        | Request::GetAcknowledgements(_)
        | Request::ProbeStorages(_)
        | Request::TakeOver(_) => (matches!(role, Orchestrator(_)), "orchestrators"),
    };
    if is_allowed {
        return Ok(());
    }
    Err(Failure::denied(format!(
        "only {allowed_callers} can {}, and your key is {}",
        request_purpose(request),
        role.description()
    )))
}

/// Completes "only admins can ..." for the requests that people's commands make.
fn request_purpose(request: &Request) -> &'static str {
    match request {
        Request::ListClients(_) => "list machines",
        Request::ListSnapshots(_) | Request::ReviewSnapshots(_) | Request::ListAttests(_) => "see these snapshots",
        Request::MarkSnapshots(_) => "forget, undelete or pin snapshots",
        Request::PutShare(_) => "end a share",
        Request::ListOrders(_) => "list orders",
        Request::ListRuns(_) => "see a machine's runs",
        Request::PutOrder(_) => "give orders to machines",
        Request::ListAlerts(_) => "list alerts",
        Request::GetReport(_) => "see the report",
        Request::TestAlert(_) => "send a test alert",
        Request::Status(_) | Request::Inspect(_) | Request::GetDiagnostics(_) => "see the cluster's status",
        Request::GetPruning(_) | Request::ListUsage(_) | Request::GetUsageHistory(_) | Request::CountRecords(_) => {
            "see storage usage"
        }
        Request::OrderPrune(_) => "prune or measure a storage",
        Request::ListTokens(_) => "list tokens",
        Request::PutEnrollmentSecret(_) => "create tokens",
        Request::ListAmendments(_) => "see the history of policies",
        Request::GetPolicies(_) | Request::AmendPolicies(_) => "manage policies",
        Request::ListAudit(_) => "read the audit log",
        Request::GetRecords(_) => "see the cluster's configuration",
        Request::Submit(_) | Request::TestLocks(_) => "change the cluster's configuration",
        _ => "do this",
    }
}

/// Whether a role may list these snapshots. A client, a guest or a reader may list without naming a client. A client or
/// an owner may name only that machine, and admins, operators and viewers any.
fn may_list_snapshots(role: &CallerRole, list: &ListSnapshots) -> bool {
    match (role, list.client) {
        (CallerRole::Client(_) | CallerRole::Guest(_) | CallerRole::Reader(_), None) => true,
        (CallerRole::Client(own) | CallerRole::Person(Role::Owner(own)), Some(client)) => *own == client,
        (CallerRole::Admin(_) | CallerRole::Person(Role::Viewer | Role::Operator), _) => true,
        _ => false,
    }
}

/// Whether a role may list the records of a subject. Only admins and orchestrators see secrets, even encrypted ones.
pub fn may_see_records(role: &CallerRole, subject: &Subject) -> bool {
    match (role, subject) {
        (CallerRole::Admin(_) | CallerRole::Orchestrator(_), _) | (_, Subject::Keyset | Subject::Address(_)) => true,
        (CallerRole::Person(Role::Viewer | Role::Operator), _) => matches!(
            subject,
            Subject::Domain(_) | Subject::Storage(_) | Subject::Policies | Subject::Policy(_) | Subject::Person(_)
        ),
        _ => false,
    }
}
