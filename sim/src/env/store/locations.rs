//! The roles and faults of the locations of a repository that has copies.
//!
//! All locations share the one simulated server. Each is known by its root, which is `host/bucket/prefix`.

use std::collections::{BTreeMap, BTreeSet};

use super::Request;
use crate::kernel::fault::Method;

/// A fault of one whole location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// Every request fails.
    Offline,
    /// Every upload is refused for lack of space.
    Full,
}

/// The state of all locations. It is empty in a run without copies.
#[derive(Debug, Default)]
pub struct Locations {
    /// The access key of each root. No location accepts that of another.
    pub access_keys: BTreeMap<String, String>,
    /// The root of the primary. There are two during a promotion.
    pub primaries: BTreeSet<String>,
    /// The current outages, by root.
    pub outages: BTreeMap<String, Outage>,
    /// The addresses of all objects that a fault has ever damaged or removed.
    pub harmed: BTreeSet<String>,
}

/// Splits an address into the root of its location and the path below it.
pub fn split_address(target: &str) -> Option<(&str, &str)> {
    let (slash, _) = target.match_indices('/').nth(2)?;
    Some((&target[..slash], &target[slash + 1..]))
}

impl Locations {
    /// Whether this run has copies.
    pub fn are_several(&self) -> bool {
        !self.primaries.is_empty()
    }

    /// Returns the status and error code with which a location refuses a correctly signed request, if it does.
    pub(super) fn refusal(&self, request: &Request, access_key: &str) -> Option<(u16, &'static str)> {
        let (root, _) = split_address(&request.target)?;
        let own_key = self.access_keys.get(root)?;
        if own_key != access_key {
            // A check reads with a key that no location has, as from a disk that was carried to another machine.
            return self.access_keys.values().any(|other| other == access_key).then_some((403, "InvalidAccessKeyId"));
        }
        match self.outages.get(root)? {
            Outage::Offline => Some((503, "ServiceUnavailable")),
            Outage::Full => (request.method == Method::Put).then_some((507, "InsufficientStorage")),
        }
    }
}
