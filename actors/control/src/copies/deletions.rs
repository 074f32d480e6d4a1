//! Applies deletion records to the objects that only a copy has.
//!
//! Invariant: an object is due for deletion only if a record names it, and no record that names it is younger than the
//! delay. The order in which records are applied does not matter.

use protocol::{format::deleted::DeletionRecord, ids::DomainId, time::UnixMillis};

use super::{CopiedObject, LocationListing, ObjectDirectory};

/// One domain's packs and index segments that a copy has and the primary lacks. Those whose delay is still running are
/// in neither listing.
#[derive(Debug)]
pub struct CopyDeletions {
    /// The domain.
    pub domain: DomainId,
    /// The objects that no record names. The primary has lost them.
    pub unrecorded: LocationListing,
    /// The objects whose delay has passed.
    pub due: LocationListing,
    delay_secs: u64,
    now: UnixMillis,
}

impl CopyDeletions {
    /// Takes a domain's packs and segments out of `only_copy`.
    pub fn new(domain: DomainId, only_copy: &mut LocationListing, delay_secs: u64, now: UnixMillis) -> Self {
        let unrecorded = only_copy.extract(|object| object.prunable_domain() == Some(domain));
        Self { domain, unrecorded, due: LocationListing::default(), delay_secs, now }
    }

    /// Applies one of the domain's deletion records. The objects that it names become due if its delay has passed.
    /// Otherwise they leave both listings, even if an older record has made them due.
    pub fn apply_record(&mut self, record: &DeletionRecord) {
        let segments =
            record.segments.iter().map(|&name| CopiedObject { directory: ObjectDirectory::Index(self.domain), name });
        let packs =
            record.packs.iter().map(|&name| CopiedObject { directory: ObjectDirectory::Pack(self.domain), name });
        let named =
            segments.chain(packs).filter(|object| self.unrecorded.contains(object) || self.due.contains(object));
        let named: LocationListing = named.map(|object| (object, 0)).collect();
        if named.is_empty() {
            return;
        }
        let recorded = self.unrecorded.extract(|object| named.contains(object));
        if record.at.plus_secs(self.delay_secs) <= self.now {
            for (object, len) in recorded.iter() {
                self.due.insert(object, len);
            }
        } else {
            self.due.remove(|object| named.contains(object));
        }
    }
}
