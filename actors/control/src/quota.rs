//! Quotas: limits on the bytes that one client, or its whole domain, may store.
//!
//! Invariant: a quota only refuses new backups. Restoring, forgetting and pruning always work.

use protocol::replicated::Enrollment;

use crate::{
    Ledger,
    units::{Rounding, rounded_size},
};

/// The advice that goes with an exceeded quota.
pub const ADVICE: &str = "An admin can raise the quota with `nuthatch policy set`, or forget snapshots with `nuthatch \
                          snapshot forget` and then run `nuthatch storage usage` to measure again.";

/// Whether a policy field is a quota.
pub fn is_field(name: &str) -> bool {
    matches!(name, "quota" | "domain_quota")
}

/// The sentence that says which quota a client has reached, if any.
pub fn exceeded(ledger: &Ledger, client: &Enrollment, own: Option<u64>, domain: Option<u64>) -> Option<String> {
    let over = |who: &str, field: &str, limit: u64, used: u64| {
        (used >= limit).then(|| format!("{who} stores {}, and its {field} is {}.", size(used), size(limit)))
    };
    own.and_then(|limit| over("This client", "quota", limit, ledger.bytes_of_client(&client.client))).or_else(|| {
        domain.and_then(|limit| {
            over("This client's domain", "domain_quota", limit, ledger.bytes_of_domain(&client.domain))
        })
    })
}

/// A size for messages, in decimal units.
pub(crate) fn size(bytes: u64) -> String {
    rounded_size(bytes, Rounding::OneDecimal)
}
