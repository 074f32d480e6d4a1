//! The names of domains, storages and clients.
//!
//! Records converge without agreement, so two of them can get one name on two sides of a partition. A
//! lookup by name therefore returns every match, and its caller must not pick one.

use protocol::{
    failure::Failure,
    ids::{ClientId, RepositoryId},
    record::{Payload, Record, Storage, StorageFlag, Subject},
    replicated::Enrollment,
};

use super::RecordSet;
use crate::Ledger;

impl RecordSet {
    /// Returns the storage that has this repository id, or else all that have this name.
    pub fn storages_called(&self, text: &str) -> Vec<&Storage> {
        match text.parse().ok().and_then(|id| self.storage(&id)) {
            Some(storage) => vec![storage],
            None => self.storages().filter(|storage| storage.name == text).collect(),
        }
    }

    /// Whether an admin has removed this storage. One whose record has not arrived yet is not removed.
    pub fn is_storage_removed(&self, id: &RepositoryId) -> bool {
        let payload = self.winner(&Subject::Storage(*id)).map(Record::payload);
        matches!(payload, Some(Payload::Storage(storage)) if storage.has_flag(StorageFlag::Removed))
    }

    /// Refuses a record that would create a domain or a storage under a name that another one has.
    pub fn check_name_is_free(&self, record: &Record) -> Result<(), Failure> {
        let (kind, name) = match record.payload() {
            _ if self.winner(&record.subject()).is_some() => return Ok(()),
            Payload::Domain(new) if self.domains().any(|domain| domain.name == new.name && !domain.is_removed) => {
                ("domain", &new.name)
            }
            Payload::Storage(new) if self.storages().any(|storage| storage.name == new.name) => ("storage", &new.name),
            _ => return Ok(()),
        };
        Err(Failure::invalid(format!("a {kind} named {name:?} already exists: choose another name")))
    }

    /// Returns a client's name: the one that an admin has given it, or else the one under which it enrolled.
    pub fn client_name<'a>(&'a self, enrollment: &'a Enrollment) -> &'a str {
        match self.winner(&Subject::ClientName(enrollment.client)).map(Record::payload) {
            Some(Payload::ClientName(named)) => &named.name,
            _ => &enrollment.name,
        }
    }

    /// Whether another client has this client's name. Clients that are revoked for good do not count.
    pub fn shares_name(&self, ledger: &Ledger, enrollment: &Enrollment) -> bool {
        let name = self.client_name(enrollment);
        let all = Subject::ClientName(ClientId([0; 16]))..=Subject::ClientName(ClientId([u8::MAX; 16]));
        let renamed = self.winners_in(all).filter_map(|record| match record.payload() {
            Payload::ClientName(named) if named.name == name => ledger.enrollment(&named.client),
            _ => None,
        });
        // Names are compared first, because that is much cheaper than a lookup for each client.
        let mut candidates = ledger.enrollments_after(None).filter(|other| other.name == name).chain(renamed);
        candidates.any(|other| {
            other.client != enrollment.client
                && self.client_name(other) == name
                && !self.is_client_revoked(&other.client)
        })
    }
}
