//! The full comparison of a domain's index with the storage's listing.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use protocol::{
    failure::Failure,
    limits,
    names::{ObjectKey, ObjectName},
};

use super::{
    ClientClaim,
    expected::{CheckResult, ExpectedObject, check_objects, scrub},
    mark_suspect,
};
use crate::index::{
    lookup,
    store::{DomainStore, unanswered},
};

/// The lengths of a domain's stored objects.
type Listing = BTreeMap<ObjectName, u64>;

/// Compares the objects that these index segments reference with the storage's listing.
pub(super) async fn compare_with_listing(
    store: &DomainStore,
    segments: &(dyn Fn() -> Vec<ObjectName> + Sync),
    claim: Option<ClientClaim<'_>>,
) -> Result<(), Failure> {
    let listing = list_domain(store).await?;
    let mut seen = BTreeSet::new();
    let mut last_failure = None;
    loop {
        let suspect_keys = store.suspect_keys();
        let epoch = store.epoch();
        let own_segments = claim.map(|claim| store.own_segments(&claim.client)).unwrap_or_default();
        let mut unlisted = Unlisted::new(&listing, &suspect_keys);
        let mut damaged_segments = Vec::new();

        for segment in segments().into_iter().filter(|segment| seen.insert(*segment)) {
            let key = store.segment(segment);
            unlisted.check(key.into(), Evidence::Verified);
            if !listing.contains_key(&segment) {
                continue;
            }

            match lookup::packs(store, segment).await {
                Ok(Some(packs)) if own_segments.binary_search(&segment).is_ok() => {
                    for pack in packs.iter() {
                        unlisted.check(store.pack(pack.name).into(), Evidence::Claimed);
                    }
                }
                Ok(Some(packs)) => {
                    for pack in packs.iter() {
                        unlisted.check(ExpectedObject::pack(store, pack), Evidence::Verified);
                    }
                }
                Ok(None) if suspect_keys.contains(&key) => {}
                // The segment cannot be opened and is not suspect yet.
                Ok(None) => match scrub(store, key).await {
                    Ok(suspect) => damaged_segments.extend(suspect),
                    Err(failure) => last_failure = Some(failure),
                },
                // Continue with the other segments.
                Err(failure) => last_failure = Some(failure),
            }
        }

        // Ask for each unlisted object, because it may have been stored after the listing.
        let CheckResult { mut bad, inconclusive } = check_objects(store, unlisted.objects()).await?;
        last_failure = inconclusive.or(last_failure);
        bad.append(&mut damaged_segments);
        if !bad.is_empty() {
            tracing::warn!(
                objects = bad.len(),
                domain = %store.domain,
                "objects are missing from the storage or have the wrong size; marking them as suspect"
            );
            mark_suspect(store, &bad, claim, |name| unlisted.is_only_claimed(name)).await?;
        }

        // Repeat after a change: a suspect segment reactivates those that it had replaced.
        if store.epoch() == epoch {
            return last_failure.map_or(Ok(()), Err);
        }
    }
}

async fn list_domain(store: &DomainStore) -> Result<Listing, Failure> {
    let listed = store.objects.list_readable(&format!("domain/{}", store.domain)).await;
    let listed = listed.map_err(|error| unanswered(&error))?;
    Ok(listed.into_iter().filter_map(|(path, len)| Some((path.parse::<ObjectKey>().ok()?.name, len))).collect())
}

/// The evidence that an object has existed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    /// The ledger or a published segment names it.
    Verified,
    /// Only a client's unpublished segment names it.
    Claimed,
}

/// Collects the expected objects that the listing lacks or shows with a wrong length, unless they are suspect already.
struct Unlisted<'a> {
    listing: &'a Listing,
    suspect_keys: &'a BTreeSet<ObjectKey>,
    by_name: BTreeMap<ObjectName, (ExpectedObject, Evidence)>,
    /// The number of objects that were added as `Evidence::Claimed`.
    claimed: usize,
}

impl<'a> Unlisted<'a> {
    fn new(listing: &'a Listing, suspect_keys: &'a BTreeSet<ObjectKey>) -> Self {
        Self { listing, suspect_keys, by_name: BTreeMap::new(), claimed: 0 }
    }

    /// Adds an object unless it is listed with a plausible length or is already suspect. Verified evidence replaces a
    /// claim.
    fn check(&mut self, expected: ExpectedObject, evidence: Evidence) {
        let is_listed = self.listing.get(&expected.key.name).is_some_and(|len| expected.is_plausible_len(*len));
        if is_listed || self.suspect_keys.contains(&expected.key) {
            return;
        }

        let is_claimed = evidence == Evidence::Claimed;
        match self.by_name.entry(expected.key.name) {
            Entry::Occupied(_) if is_claimed => {}
            Entry::Occupied(mut entry) => entry.get_mut().1 = Evidence::Verified,
            // The client's quota is already exceeded, so save the memory.
            Entry::Vacant(_) if is_claimed && self.claimed > limits::SUSPECTS_OWN_MAX => {}
            Entry::Vacant(entry) => {
                self.claimed += usize::from(is_claimed);
                entry.insert((expected, evidence));
            }
        }
    }

    fn objects(&self) -> Vec<ExpectedObject> {
        self.by_name.values().map(|(expected, _)| *expected).collect()
    }

    fn is_only_claimed(&self, name: &ObjectName) -> bool {
        self.by_name.get(name).is_some_and(|(_, evidence)| *evidence == Evidence::Claimed)
    }
}
