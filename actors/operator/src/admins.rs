//! Adds and removes admins.
//!
//! Invariant: removing an admin loses no record. Their effective records are re-signed before the keyset changes, so
//! that no domain disappears and no revocation lapses even briefly.

use std::{collections::BTreeSet, time::Duration};

use actors_net::PeerConnection;
use control::{RecordSet, policy::Policies};
use futures_util::future::join_all;
use protocol::{
    crypto::sign::Signer,
    failure::Failure,
    ids::PublicKey,
    record::{Admin, Keyset, Orchestrator, Payload, PolicyIndex, Record, SignedRecord, Subject, Version},
    wire,
};

use super::{Operator, policies::policies_in_index, records::split_into_batches, roster::ClusterRoster};

/// The timeout for reaching a majority, and the delay between attempts.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Admins that a keyset has room for, beside its orchestrators: a record stays below
/// `limits::RECORD_BYTES_MAX`.
const ADMINS_MAX: usize = 100;

/// The result of adding or removing an admin.
#[derive(Debug, Clone)]
pub struct ChangedAdmins {
    /// The number of the keyset in force.
    pub keyset: u64,
    /// The admin who was added or removed.
    pub admin: Admin,
    /// Records that were signed again.
    pub signed_again: usize,
}

/// A planned removal of an admin, with all known records.
pub struct AdminRemoval<'a> {
    operator: &'a Operator,
    roster: ClusterRoster,
    admin: Admin,
    records: RecordSet,
}

impl AdminRemoval<'_> {
    /// Refreshes the other authors' records after the user has confirmed. This admin's stay as they were shown.
    pub async fn refresh(mut self) -> Result<Self, Failure> {
        let current = self.operator.plan_admin_removal(&self.admin).await?;
        let key = self.admin.key;
        self.records.insert_all(current.records.iter().filter(|record| *record.author() != key).cloned());
        self.roster = current.roster;
        Ok(self)
    }

    /// The effective records that this admin has signed.
    pub fn signed_records(&self) -> impl Iterator<Item = &Record> {
        // Single policies are left out, because they have no effect unless an index names them.
        self.records
            .winners()
            .filter(|record| self.is_by_leaving_admin(record) && !matches!(record.subject(), Subject::Policy(_)))
    }

    /// Whether the leaving admin has signed this record. Shared secrets do not count, because their holders encrypt
    /// them again.
    fn is_by_leaving_admin(&self, record: &Record) -> bool {
        *record.author() == self.admin.key && !matches!(record.subject(), Subject::Secret(_))
    }

    /// Whether another author has a record about this subject.
    pub fn has_other_author(&self, subject: Subject) -> bool {
        self.records.all_about(subject).any(|record| *record.author() != self.admin.key)
    }

    /// The policies in force, and those that apply if this admin's revision is left out.
    pub fn reverted_policies(&self) -> Result<(Policies, Policies), Failure> {
        let in_force = |records: &RecordSet| {
            policies_in_index(&records.policy_index()?.cloned().unwrap_or_default(), &self.records)
        };
        Ok((in_force(&self.records)?, in_force(&self.records_without(&[Subject::Policies].into()))?))
    }

    /// All known records, except this admin's about these subjects.
    fn records_without(&self, except: &BTreeSet<Subject>) -> RecordSet {
        let is_left_out = |record: &&Record| except.contains(&record.subject()) && self.is_by_leaving_admin(record);
        let mut rest = self.operator.trust().empty_record_set();
        rest.insert_all(self.records.iter().filter(|record| !is_left_out(record)).cloned());
        rest
    }

    /// Removes the admin, which invalidates all their signatures. This operator re-signs their effective records; the
    /// subjects in `except` revert to other authors' records instead.
    #[env::boxed]
    pub async fn remove(&self, except: &BTreeSet<Subject>, root: &Signer) -> Result<ChangedAdmins, Failure> {
        let operator = self.operator;
        let number = self.roster.keyset_record.version().keyset;
        operator.check_root(root)?;
        let mut keyset = self.roster.keyset.clone();
        keyset.admins.retain(|admin| admin.key != self.admin.key);
        let mut kept_records = self.records_without(except);

        // Re-sign before the keyset changes, so that there is no gap. If an attacker has used the highest version, the
        // copy takes effect after the removal.
        let next_version = |record: &Record| record.version().next(number).unwrap_or(record.version());
        let to_sign_again: Vec<&Record> =
            kept_records.winners().filter(|record| self.is_by_leaving_admin(record)).collect();
        let copies = to_sign_again.iter().filter_map(|record| operator.sign_again(record, next_version(record)));
        for batch in split_into_batches(copies) {
            operator.submit_to_majority(&self.roster, batch).await?;
        }
        let signed_again = to_sign_again.len();
        // Keep the records that others have signed meanwhile, because a storage may have a new credential.
        let latest_records = operator.records_from_majority(&self.roster, Vec::new()).await?;
        kept_records.insert_all(latest_records.into_iter().filter(|record| *record.author() != self.admin.key));

        // Clients reject versions below one that they have seen, and the admin can sign until the removal. Versions
        // under the new keyset outrank all of those.
        let version = Version::first(number + 1);
        let mut payloads: Vec<Payload> =
            operator.merge_admin_secrets(&kept_records, &keyset, root).into_iter().collect();
        // Clients that followed this admin's policies need a signed empty index to drop them.
        if except.contains(&Subject::Policies) && kept_records.winner(&Subject::Policies).is_none() {
            payloads.push(Payload::Policies(PolicyIndex::default()));
        }
        let needs_renewal = |record: &&Record| match record.subject() {
            Subject::Domain(_) | Subject::Storage(_) | Subject::Policies => true,
            Subject::AdminSecrets(_) => false,
            subject => except.contains(&subject),
        };
        let new_records = payloads.into_iter().map(|payload| operator.sign(version, payload));
        let renewed =
            kept_records.winners().filter(needs_renewal).filter_map(|record| operator.sign_again(record, version));

        let mut renewed = split_into_batches(new_records.chain(renewed)).into_iter();
        let with_keyset = renewed.next().unwrap_or_default();
        let record = operator.sign_keyset(&self.roster, keyset, with_keyset, root).await?;
        for batch in renewed {
            operator.submit_to_majority(&self.roster, batch).await?;
        }
        Ok(ChangedAdmins { keyset: record.version().keyset, admin: self.admin.clone(), signed_again })
    }
}

impl Operator {
    /// This operator's own key.
    pub fn key(&self) -> PublicKey {
        self.signer.public()
    }

    /// Adds an admin, who can then sign records and decrypt domain secrets. Idempotent.
    #[env::boxed]
    pub async fn add_admin(&self, admin: Admin, root: &Signer) -> Result<ChangedAdmins, Failure> {
        let roster = self.roster().await?;
        self.check_root(root)?;
        let mut keyset = roster.keyset.clone();
        let (record, admin) = match keyset.admins.iter().find(|existing| existing.key == admin.key) {
            Some(existing) => (roster.keyset_record.clone(), existing.clone()),
            None => {
                check_new_admin(&keyset, &admin)?;
                keyset.admins.push(admin.clone());
                (self.sign_keyset(&roster, keyset, Vec::new(), root).await?, admin)
            }
        };
        self.reencrypt_for_admins(root).await?;
        Ok(ChangedAdmins { keyset: record.version().keyset, admin, signed_again: 0 })
    }

    /// Plans an admin's removal.
    #[env::boxed]
    pub async fn plan_admin_removal(&self, admin: &Admin) -> Result<AdminRemoval<'_>, Failure> {
        let roster = self.roster().await?;
        if admin.key == self.key() {
            return Err(Failure::invalid(
                "an admin cannot remove their own key: ask another admin to remove it and re-sign its records",
            ));
        }
        if roster.keyset.admins.iter().all(|admin| admin.key != self.key()) {
            return Err(Failure::denied("the key in this home directory is no longer an admin of this cluster"));
        }
        // An orchestrator that is cut off from the others may be the only one with a revocation that this admin signed.
        let list_all = |node| async move { self.records_at(self.dial_until_timeout(node).await?, Vec::new()).await };
        let known = self.ask_majority(&roster, list_all).await?;
        let mut records = self.trust().empty_record_set();
        records.insert_all(known.into_iter().flatten().chain([roster.keyset_record.clone()]));
        Ok(AdminRemoval { operator: self, roster, admin: admin.clone(), records })
    }

    /// Collects the records about these subjects (all listed ones, if empty) from a majority, since one node may lag.
    pub(super) async fn records_from_majority(
        &self,
        roster: &ClusterRoster,
        subjects: Vec<Subject>,
    ) -> Result<Vec<Record>, Failure> {
        let subjects = &subjects;
        let list = |node| async move { self.records_at(self.dial(node).await?, subjects.clone()).await };
        Ok(self.ask_majority(roster, list).await?.into_iter().flatten().collect())
    }

    /// Lists every author's records about these subjects at one orchestrator, and closes the connection.
    async fn records_at(&self, peer: PeerConnection, subjects: Vec<Subject>) -> Result<Vec<Record>, Failure> {
        let call = wire::GetRecords { all: true, ..wire::GetRecords::about(subjects) };
        let records = self.list_records(Some(&peer), call).await;
        peer.close();
        records
    }

    /// Stores records on a majority of the orchestrators.
    pub(super) async fn submit_to_majority(
        &self,
        roster: &ClusterRoster,
        records: Vec<SignedRecord>,
    ) -> Result<(), Failure> {
        let submit = |node| self.call_node_in_bulk(node, wire::Submit { records: records.clone() });
        self.ask_majority(roster, submit).await.map(drop)
    }

    /// Calls all orchestrators, and returns the successful answers if they are a majority. Otherwise it calls all
    /// again, and fails after `MAJORITY_TIMEOUT`.
    async fn ask_majority<'a, T, F>(
        &self,
        roster: &'a ClusterRoster,
        ask: impl Fn(&'a Orchestrator) -> F,
    ) -> Result<Vec<T>, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let deadline = self.env.clock.monotonic() + MAJORITY_TIMEOUT;
        loop {
            let answers = join_all(roster.nodes.iter().map(|(node, _)| ask(node))).await;
            let count = answers.len();
            let mut last_failure = None;
            let mut replies = Vec::new();
            for answer in answers {
                match answer {
                    Ok(reply) => replies.push(reply),
                    Err(failure) => last_failure = Some(failure),
                }
            }
            match last_failure {
                Some(_) if 2 * replies.len() > count => return Ok(replies),
                None => return Ok(replies),
                // One may just be starting.
                Some(failure) if self.env.clock.monotonic() >= deadline => return Err(failure),
                Some(_) => self.env.clock.sleep(RETRY_DELAY).await,
            }
        }
    }
}

/// Fails unless a keyset has room for one more admin of this name and key.
pub(super) fn check_new_admin(keyset: &Keyset, admin: &Admin) -> Result<(), Failure> {
    if keyset.admins.iter().any(|existing| existing.name == admin.name) {
        return Err(Failure::invalid(format!(
            "an admin named {:?} already exists with a different key: choose another name, or first remove that \
             admin with `nuthatch admin remove`",
            admin.name
        )));
    }
    if keyset.orchestrators.iter().any(|node| node.key == admin.key) {
        return Err(Failure::invalid("this key belongs to an orchestrator: an admin needs a separate key"));
    }
    if keyset.admins.len() >= ADMINS_MAX {
        return Err(Failure::invalid(format!("a cluster can have at most {ADMINS_MAX} admins")));
    }
    Ok(())
}
