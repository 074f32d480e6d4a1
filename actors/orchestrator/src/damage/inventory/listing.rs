//! The full comparison of a domain's index with the storage's listing.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use protocol::{
    failure::Failure,
    limits,
    names::{ObjectKey, ObjectName},
};

use super::{
    ClientClaim,
    expected::{ExpectedObject, ObjectCheck, check_objects, scrub},
    mark_suspect,
};
use crate::index::{
    lookup,
    store::{DomainStore, retryable_failure},
};

/// The lengths of a domain's stored objects.
type ListedLengths = BTreeMap<ObjectName, u64>;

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
        let epoch = store.suspect_epoch();
        let own_segments = claim.map(|claim| store.own_segments(&claim.client)).unwrap_or_default();
        let mut unlisted = UnlistedObjects::new(&listing, &suspect_keys);
        let mut damaged_segments = Vec::new();

        for segment in segments().into_iter().filter(|segment| seen.insert(*segment)) {
            let key = store.segment_key(segment);
            unlisted.add_if_unlisted(key.into(), ExistenceEvidence::Verified);
            if !listing.contains_key(&segment) {
                continue;
            }

            match lookup::packs_in_segment(store, segment).await {
                Ok(Some(packs)) if own_segments.binary_search(&segment).is_ok() => {
                    for pack in packs.iter() {
                        unlisted.add_if_unlisted(store.pack_key(pack.name).into(), ExistenceEvidence::Claimed);
                    }
                }
                Ok(Some(packs)) => {
                    for pack in packs.iter() {
                        unlisted.add_if_unlisted(ExpectedObject::pack(store, pack), ExistenceEvidence::Verified);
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
        let ObjectCheck { mut bad, inconclusive } = check_objects(store, unlisted.objects()).await?;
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
        if store.suspect_epoch() == epoch {
            return last_failure.map_or(Ok(()), Err);
        }
    }
}

async fn list_domain(store: &DomainStore) -> Result<ListedLengths, Failure> {
    let listed = store.objects.list_readable(&format!("domain/{}", store.domain)).await;
    let listed = listed.map_err(|error| retryable_failure(&error))?;
    Ok(listed.into_iter().filter_map(|(path, len)| Some((path.parse::<ObjectKey>().ok()?.name, len))).collect())
}

/// The evidence that an object has existed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ExistenceEvidence {
    /// The ledger or a published segment names it.
    Verified,
    /// Only a client's unpublished segment names it.
    Claimed,
}

/// Collects the expected objects that the listing lacks or shows with a wrong length, unless they are suspect already.
struct UnlistedObjects<'a> {
    listing: &'a ListedLengths,
    suspect_keys: &'a BTreeSet<ObjectKey>,
    by_name: BTreeMap<ObjectName, (ExpectedObject, ExistenceEvidence)>,
    /// The number of objects that were added as `ExistenceEvidence::Claimed`.
    claimed_count: usize,
}

impl<'a> UnlistedObjects<'a> {
    fn new(listing: &'a ListedLengths, suspect_keys: &'a BTreeSet<ObjectKey>) -> Self {
        Self { listing, suspect_keys, by_name: BTreeMap::new(), claimed_count: 0 }
    }

    /// Adds an object unless it is listed with a plausible length or is already suspect. Verified evidence replaces a
    /// claim.
    fn add_if_unlisted(&mut self, expected: ExpectedObject, evidence: ExistenceEvidence) {
        let is_listed = self.listing.get(&expected.key.name).is_some_and(|len| expected.is_plausible_len(*len));
        if is_listed || self.suspect_keys.contains(&expected.key) {
            return;
        }

        let is_claimed = evidence == ExistenceEvidence::Claimed;
        match self.by_name.entry(expected.key.name) {
            Entry::Occupied(_) if is_claimed => {}
            Entry::Occupied(mut entry) => entry.get_mut().1 = ExistenceEvidence::Verified,
            // The client's quota is already exceeded, so save the memory.
            Entry::Vacant(_) if is_claimed && self.claimed_count > limits::UNVERIFIED_SUSPECTS_MAX => {}
            Entry::Vacant(entry) => {
                self.claimed_count += usize::from(is_claimed);
                entry.insert((expected, evidence));
            }
        }
    }

    fn objects(&self) -> Vec<ExpectedObject> {
        self.by_name.values().map(|(expected, _)| *expected).collect()
    }

    fn is_only_claimed(&self, name: &ObjectName) -> bool {
        self.by_name.get(name).is_some_and(|(_, evidence)| *evidence == ExistenceEvidence::Claimed)
    }
}
