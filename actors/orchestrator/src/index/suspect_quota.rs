//! Counts the objects that became suspect only through one client's claims, so that their number can be limited.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{ids::ClientId, limits, names::ObjectName};

/// The objects that became suspect on each client's claim alone since this orchestrator started. Nobody else can
/// confirm that they ever existed.
#[derive(Debug, Clone, Default)]
pub struct SuspectQuotas(BTreeMap<ClientId, BTreeSet<ObjectName>>);

impl SuspectQuotas {
    /// Counts these objects against a client's quota, once each. Returns false, counting none, if they exceed it.
    pub fn try_charge(&mut self, client: &ClientId, objects: &[ObjectName]) -> bool {
        let charged = self.0.entry(*client).or_default();
        let fresh: BTreeSet<ObjectName> = objects.iter().filter(|name| !charged.contains(name)).copied().collect();
        let is_within_quota = charged.len() + fresh.len() <= limits::UNVERIFIED_SUSPECTS_MAX;
        if is_within_quota {
            charged.extend(fresh);
        }
        is_within_quota
    }
}

#[cfg(test)]
mod tests {
    use protocol::ids::{LeaseId, Sha256};

    use super::*;

    #[test]
    fn suspect_quota_is_per_client() {
        let mut charged = SuspectQuotas::default();
        let [one, other] = [ClientId([1; 16]), ClientId([2; 16])];
        let name = |index| ObjectName { lease: LeaseId { incarnation: 1, index }, hash: Sha256([0; 32]) };
        let all: Vec<ObjectName> = (0..=limits::UNVERIFIED_SUSPECTS_MAX as u64).map(name).collect();
        assert!(charged.try_charge(&one, &all[2..]));
        assert!(!charged.try_charge(&one, &all[..2]));
        assert!(
            charged.try_charge(&one, &all[1..]) && !charged.try_charge(&one, &all) && charged.try_charge(&one, &[])
        );
        assert!(charged.try_charge(&one, &all[1..]), "each is charged once");
        assert!(charged.try_charge(&other, &all[1..]));
    }
}
