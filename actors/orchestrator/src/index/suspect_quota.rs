//! Counts the objects that became suspect only through one client's claims, so that their number can be limited.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{ids::ClientId, limits, names::ObjectName};

/// The objects that became suspect on each client's claim alone since this orchestrator started. Nobody else can
/// confirm that they ever existed.
#[derive(Debug, Clone, Default)]
pub struct Charged(BTreeMap<ClientId, BTreeSet<ObjectName>>);

impl Charged {
    /// Counts these objects against a client's quota, once each. Returns false, counting none, if they exceed it.
    pub fn charge(&mut self, client: &ClientId, objects: &[ObjectName]) -> bool {
        let charged = self.0.entry(*client).or_default();
        let fresh: BTreeSet<ObjectName> = objects.iter().filter(|name| !charged.contains(name)).copied().collect();
        let is_within_quota = charged.len() + fresh.len() <= limits::SUSPECTS_OWN_MAX;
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
        let mut charged = Charged::default();
        let [one, other] = [ClientId([1; 16]), ClientId([2; 16])];
        let name = |index| ObjectName { lease: LeaseId { incarnation: 1, index }, hash: Sha256([0; 32]) };
        let all: Vec<ObjectName> = (0..=limits::SUSPECTS_OWN_MAX as u64).map(name).collect();
        assert!(charged.charge(&one, &all[2..]));
        assert!(!charged.charge(&one, &all[..2]));
        assert!(charged.charge(&one, &all[1..]) && !charged.charge(&one, &all) && charged.charge(&one, &[]));
        assert!(charged.charge(&one, &all[1..]), "each is charged once");
        assert!(charged.charge(&other, &all[1..]));
    }
}
