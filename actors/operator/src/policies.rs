//! Reads and changes the policies.
//!
//! The index is the numbered, signed record that maps each selector to the hash of its policy.
//!
//! Invariant: a change builds on the newest admin-signed index found on a majority. Its policies are stored on a
//! majority before the index is proposed. Without a quorum, nothing is signed. The result has the preview of exactly
//! the change that was signed, also if another admin's change came first.

use std::time::Duration;

use control::{
    RecordSet,
    policy::{
        Policies,
        preview::{ChangePreview, FleetFacts},
    },
};
use protocol::{
    codec,
    failure::{Code, Failure},
    limits,
    record::{Payload, Policy, PolicyIndex, Record, Subject, Version},
    wire,
};

use super::{
    Operator,
    records::{next_version, split_into_batches},
};

/// The timeout for finding an orchestrator with a quorum.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of attempts when other admins make concurrent changes.
const TRIES_MAX: u32 = 8;

/// The result of a policy change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyAmendment {
    /// The number of the index in force.
    pub index_number: u64,
    /// The policies before it.
    pub before: Policies,
    /// The policies after it.
    pub after: Policies,
    /// Its effects on the machines.
    pub preview: ChangePreview,
}

/// A change to the policies.
pub enum PolicyEdit<'a> {
    /// Derives new policies from the current ones. Called again after a concurrent change.
    Derived(&'a mut (dyn FnMut(&Policies) -> Result<Policies, Failure> + Send)),
    /// Replaces all policies, even if some of the current ones are lost.
    All(Policies),
}

impl Operator {
    /// The policies in force and the number of their index, as one orchestrator knows them.
    #[env::boxed]
    pub async fn policies(&self) -> Result<(u64, Policies), Failure> {
        let records = self.authorized_records(self.records(vec![Subject::Policies]).await?).await?;
        let index = records.policy_index()?.cloned().unwrap_or_default();
        Ok((index.number, self.policies_of(&index).await?))
    }

    /// The policies that an index names.
    #[env::boxed]
    pub async fn policies_of(&self, index: &PolicyIndex) -> Result<Policies, Failure> {
        let unverified =
            if index.policies.is_empty() { Vec::new() } else { self.records(policy_subjects(index)).await? };
        policies_in_index(index, &self.authorized_records(unverified).await?)
    }

    /// The changes that the ledger remembers, the oldest first.
    #[env::boxed]
    pub async fn amendments(&self) -> Result<Vec<(wire::Amendment, PolicyIndex)>, Failure> {
        let page = |last: Option<&wire::Amendment>| wire::ListAmendments { after: last.map_or(0, |last| last.entry) };
        let mut all = Vec::new();
        for amendment in self.link.list_all_pages(page).await? {
            if let Payload::Policies(index) = Record::verify(amendment.index.clone(), &self.cluster)?.payload() {
                all.push((amendment, index.clone()));
            }
        }
        Ok(all)
    }

    /// Changes the policies, and starts again if another admin's change comes first. Fails with `Unavailable`, having
    /// changed nothing, if the cluster has no quorum.
    pub async fn amend_policies(
        &self,
        message: &str,
        mut revision: PolicyEdit<'_>,
        fleet: Option<&FleetFacts<'_>>,
    ) -> Result<PolicyAmendment, Failure> {
        for _ in 0..TRIES_MAX {
            match self.amend_once(message, &mut revision, fleet).await? {
                Some(amended) => return Ok(amended),
                None => probe::sometimes("another admin's change of the policies has come first"),
            }
        }
        Err(Failure::retry("other admins are changing the policies: run the command again when they are done"))
    }

    /// The base for the next change. Fails quickly with `Unavailable` if there is no quorum.
    #[env::boxed]
    pub async fn policy_base(&self) -> Result<wire::PolicyBase, Failure> {
        match tokio::time::timeout(MAJORITY_TIMEOUT, self.call(wire::GetPolicies {})).await {
            Ok(Err(Failure { code: Code::Retry, .. })) | Err(_) => {
                Err(Failure::new(Code::Unavailable, "the cluster has no quorum: nothing was changed"))
            }
            Ok(base) => base,
        }
    }

    /// Makes one attempt to apply a revision: stores the changed policies on a majority, and then proposes the next
    /// index. Returns `None` if another admin's change has come first.
    async fn amend_once(
        &self,
        message: &str,
        revision: &mut PolicyEdit<'_>,
        fleet: Option<&FleetFacts<'_>>,
    ) -> Result<Option<PolicyAmendment>, Failure> {
        let base = self.policy_base().await?;
        let roster = self.roster().await?;
        let mut records = self.trust().empty_record_set();
        let base_index = base.index.map(|signed| Record::verify(signed, &self.cluster)).transpose()?;
        let majority_indexes = self.records_from_majority(&roster, vec![Subject::Policies]).await?;
        records.insert_all(majority_indexes.into_iter().chain(base_index).chain([roster.keyset_record.clone()]));
        let current_index = records.policy_index()?.cloned().unwrap_or_default();
        if !current_index.policies.is_empty() {
            records.insert_all(self.records(policy_subjects(&current_index)).await?);
        }
        // One orchestrator may lag, but a majority had each policy before its index was proposed.
        if policies_in_index(&current_index, &records).is_err() {
            records.insert_all(self.records_from_majority(&roster, policy_subjects(&current_index)).await?);
        }
        let (before, mut after) = match (revision, policies_in_index(&current_index, &records)) {
            (PolicyEdit::All(all), before) => (before.ok(), all.clone()),
            (PolicyEdit::Derived(change), before) => {
                let before = before?;
                let after = change(&before)?;
                (Some(before), after)
            }
        };
        after.retain(|_, layer| !layer.is_empty());
        let is_unchanged = before.as_ref() == Some(&after);
        let before = before.unwrap_or_default();
        let preview = ChangePreview::new(&before, &after, fleet);
        if is_unchanged {
            return Ok(Some(PolicyAmendment { index_number: current_index.number, before, after, preview }));
        }

        let keyset = roster.keyset_record.version().keyset;
        let mut index = PolicyIndex {
            number: current_index.number.saturating_add(1),
            message: message.into(),
            ..current_index.clone()
        };
        let mut changed_policies = Vec::new();
        index.policies.retain(|selector, _| after.contains_key(selector));
        for (selector, layer) in after.iter().filter(|(selector, layer)| before.get(selector) != Some(layer)) {
            control::policy::check_layer(selector, layer, before.get(selector)).map_err(Failure::invalid)?;
            let policy = Policy { salt: self.env.rng.array(), layer: layer.clone(), more: Default::default() };
            check_len(&policy, "a policy is too large: split it across several tags")?;
            index.policies.insert(selector.clone(), policy.hash());
            changed_policies.push(self.sign(Version::first(keyset), Payload::Policy(policy)));
        }
        check_len(&index, "there are too many policies: use tags instead of a policy for each machine")?;
        for batch in split_into_batches(changed_policies.into_iter()) {
            self.submit_to_majority(&roster, batch).await?;
        }
        let version =
            next_version(records.winner(&Subject::Policies).map(Record::version).unwrap_or_default(), keyset)?;
        let number = index.number;
        let proposal = wire::AmendPolicies { after: base.decided, index: self.sign(version, Payload::Policies(index)) };
        match self.call(proposal).await {
            Err(failure) if failure.code == Code::Superseded => Ok(None),
            decided => decided.map(|()| Some(PolicyAmendment { index_number: number, before, after, preview })),
        }
    }

    /// Builds a record set from these records and the newest keyset, which drops those whose author is not authorized.
    pub(super) async fn authorized_records(&self, unverified: Vec<Record>) -> Result<RecordSet, Failure> {
        let keyset = self.keyset_record().await?;
        let mut records = self.trust().empty_record_set();
        records.insert_all(unverified.into_iter().chain([keyset]));
        Ok(records)
    }
}

fn policy_subjects(index: &PolicyIndex) -> Vec<Subject> {
    index.policies.values().map(|hash| Subject::Policy(*hash)).collect()
}

/// Looks up every policy that an index names. Fails if one is missing from `records`.
pub(super) fn policies_in_index(index: &PolicyIndex, records: &RecordSet) -> Result<Policies, Failure> {
    index.policies.iter().map(|(selector, hash)| Ok((selector.clone(), records.policy(hash)?.1.clone()))).collect()
}

fn check_len(body: &impl serde::Serialize, refusal: &str) -> Result<(), Failure> {
    if codec::encode(body).len() <= limits::RECORD_BYTES_MAX { Ok(()) } else { Err(Failure::invalid(refusal)) }
}
