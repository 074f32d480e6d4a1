//! The audit trail of administrative acts.
//!
//! Invariant: entries never change, and the oldest are dropped at the limit. A record is entered once, and only if the
//! root or a current admin signed it. Orders to restore, pause and resume are entered for every author who may give
//! them. A client adds a bounded number of entries a day, and the last of them says that others are missing.

use std::collections::VecDeque;

use protocol::{
    codec::extensions::Extensions,
    crypto::sign::Signed,
    failure::Failure,
    ids::{ClientId, Hash, NodeId},
    limits,
    record::{Payload, PersonClaim, Record, SignedRecord, Subject, Version},
    replicated::audit::{AccessChange, Act, AuditEntry},
};

use super::{Ledger, decode_failure};

/// The number of entries that are searched for a duplicate. A repeated proposal arrives within seconds.
const DUPLICATE_SEARCH_ENTRIES: usize = 1024;

/// The newest entries, the oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct AuditTrail {
    entries: VecDeque<AuditEntry>,
}

impl AuditTrail {
    /// Adds entries from a serialized ledger, in any order.
    pub fn load(&mut self, entries: Vec<AuditEntry>) {
        self.entries.extend(entries);
        self.entries.make_contiguous().sort_unstable_by_key(|entry| entry.number);
    }
}

impl Ledger {
    /// Enters a record that an admin, or the root, has signed.
    pub(super) fn append_audit(&mut self, signed: &SignedRecord) -> Result<(), Failure> {
        let record = Record::verify(signed.clone(), &self.cluster).map_err(decode_failure)?;
        let is_keyset = matches!(record.payload(), Payload::Keyset(_));
        let name = if record.keyset_trusted_by(&self.root()).is_some() {
            "root".to_owned()
        } else {
            // Only the root may sign a keyset.
            let admin = if is_keyset { None } else { self.admin_name(record.author()) };
            admin.ok_or_else(|| Failure::denied("this record is not signed by an authorized key"))?
        };
        if !self.is_recently_audited(record.hash()) {
            self.record_signed_act(&record, name);
        }
        Ok(())
    }

    /// Enters a record under the name of its author, whose role the caller has checked.
    pub(super) fn record_signed_act(&mut self, record: &Record, name: String) {
        let signed = record.signed();
        // A storage's record is the only evidence of where its copies were.
        let is_storage = matches!(record.subject(), Subject::Storage(_));
        let limit = if is_storage && self.rules().audits_long_storages {
            limits::AUDIT_STORAGE_BYTES_MAX
        } else {
            limits::AUDIT_RECORD_BYTES_MAX
        };
        let fits = signed.head.body.len() + signed.body.0.len() <= limit;
        let name = if self.names_people() { signed.author_name(name) } else { name };
        self.record_act(Act::Signed {
            author: *record.author(),
            name,
            subject: record.subject(),
            version: record.version(),
            hash: *record.hash(),
            record: fits.then(|| signed.clone()),
        });
    }

    /// The name under which a statement with these extensions is entered.
    pub(super) fn statement_author_name(&self, key_name: String, signed: &Signed, extensions: &Extensions) -> String {
        if self.names_people() { PersonClaim::author_name(key_name, &signed.author, extensions) } else { key_name }
    }

    /// Whether an entry names the person for whom a key has signed.
    fn names_people(&self) -> bool {
        self.rules().names_persons
    }

    /// Enters a change in who can read a client's backups. The client or an admin has made it with `signed`.
    pub(super) fn record_access_change(&mut self, client: ClientId, change: AccessChange, signed: &Signed) {
        if !self.rules().audits_access {
            return;
        }
        let admin = self.admin_name(&signed.author);
        let earlier = self.access_changes_today(client);
        let is_over_limit = admin.is_none() && earlier.len() >= limits::AUDIT_ACCESS_PER_DAY_MAX;
        if is_over_limit && earlier.contains(&AccessChange::Unlisted) {
            return;
        }
        self.record_act(Act::Signed {
            author: signed.author,
            name: admin.unwrap_or_else(|| "a machine".into()),
            subject: Subject::Access(client, if is_over_limit { AccessChange::Unlisted } else { change }),
            version: Version::default(),
            hash: signed.hash(),
            record: None,
        });
    }

    fn access_changes_today(&self, client: ClientId) -> Vec<AccessChange> {
        let today = self.cluster_time().day();
        let entries = self.audit.entries.iter().rev().take_while(|entry| entry.at.day() == today);
        let changes = entries.filter_map(|entry| match entry.act {
            Act::Signed { subject: Subject::Access(about, change), .. } if about == client => Some(change),
            _ => None,
        });
        changes.collect()
    }

    /// Records the set of voters if it has changed. Called by the code that applies the Raft log.
    pub fn record_voters(&mut self, voters: Vec<NodeId>) {
        let last = self.audit.entries.iter().rev().find_map(|entry| match &entry.act {
            Act::Voters(voters) => Some(voters),
            _ => None,
        });
        if last != Some(&voters) {
            self.record_act(Act::Voters(voters));
        }
    }

    /// The retained entries with a number above `after`, oldest first.
    pub fn audit_entries_after(&self, after: u64) -> impl Iterator<Item = &AuditEntry> {
        self.audit.entries.iter().filter(move |entry| entry.number > after)
    }

    pub(super) fn record_act(&mut self, act: Act) {
        let entries = &mut self.audit.entries;
        // The newest entry is never dropped, so numbering continues from it.
        let number = entries.back().map_or(0, |last| last.number) + 1;
        entries.push_back(AuditEntry { number, at: self.cluster_clock.cluster_time(), act });
        while entries.len() > limits::AUDIT_ENTRIES_MAX {
            entries.pop_front();
        }
    }

    /// Whether one of the last `DUPLICATE_SEARCH_ENTRIES` entries is about the record with this hash.
    fn is_recently_audited(&self, record_hash: &Hash) -> bool {
        let mut recent = self.audit.entries.iter().rev().take(DUPLICATE_SEARCH_ENTRIES);
        recent.any(|entry| matches!(&entry.act, Act::Signed { hash, .. } if hash == record_hash))
    }
}
