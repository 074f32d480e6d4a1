//! Quotas: limits on the bytes that one client, or its whole domain, may store.
//!
//! Invariant: a quota only refuses new backups. Restoring, forgetting and pruning always work.

use protocol::{record::Selector, replicated::Enrollment};

use crate::{
    Ledger, RecordSet,
    advice::{Cure, client_word, sentences::with_details, size_argument},
    policy::SelectedPolicies,
    units::{SizeRounding, rounded_size},
};

/// A quota that a client has reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExceededQuota {
    /// The sentence that names the quota.
    pub text: String,
    /// The sentences that say how to go on.
    pub advice: String,
}

/// Whether a policy field is a quota.
pub fn is_field(name: &str) -> bool {
    matches!(name, "quota" | "domain_quota")
}

/// The quota that a client has reached, if any. `own` and `domain` are the limits of its policy.
pub fn exceeded_quota(
    (records, ledger): (&RecordSet, &Ledger),
    client: &Enrollment,
    own: Option<u64>,
    domain: Option<u64>,
) -> Option<ExceededQuota> {
    let over = |who: &str, field: &str, limit: u64, used: u64| {
        (used >= limit).then(|| ExceededQuota {
            text: format!("{who} stores {}, and its {field} is {}.", size_for_message(used), size_for_message(limit)),
            advice: raise_quota_advice(records, client, field, used),
        })
    };
    if let Some(limit) = own
        && let Some(exceeded) = over("This client", "quota", limit, ledger.bytes_of_client(&client.client))
    {
        return Some(exceeded);
    }
    over("This client's domain", "domain_quota", domain?, ledger.bytes_of_domain(&client.domain))
}

fn raise_quota_advice(records: &RecordSet, client: &Enrollment, field: &str, used: u64) -> String {
    let name = client_word(records.client_name(client), &client.client);
    let selection = SelectedPolicies::of(records, client).ok();
    let mut policies = selection.iter().flat_map(|selection| selection.policies.iter().rev());
    let origin = policies.find(|(.., layer)| layer.settings.contains_key(field)).map(|(selector, ..)| selector);
    // The new value must go into a policy that no other one overrides.
    let policy = match (origin, records.domain(&client.domain)) {
        _ if field == "quota" => format!("client:{name}"),
        (Some(Selector::Tag(tag)), _) => format!("tag:{tag}"),
        (Some(Selector::Client(_)), _) | (_, None) => format!("client:{name}"),
        (_, Some(domain)) => format!("domain:{}", domain.name),
    };
    let setting = format!("{field}={}", size_argument(used.saturating_mul(2)));
    let storage = selection.as_ref().and_then(|selection| selection.storage(records).ok());
    let storage = storage.map_or("STORAGE", |storage| &storage.name);
    let store_less = format!(
        "To store less instead, list the snapshots with {list_snapshots}, forget some with {forget}, and measure again \
         with {measure_usage}.",
        list_snapshots = Cure::ListSnapshots(&name),
        forget = Cure::Forget(&name),
        measure_usage = Cure::MeasureUsage(storage)
    );
    with_details(&format!("An admin can raise the quota with {}.", Cure::SetPolicy(&policy, &setting)), &store_less)
}

/// A size for messages, in decimal units.
pub(crate) fn size_for_message(bytes: u64) -> String {
    rounded_size(bytes, SizeRounding::OneDecimal)
}
