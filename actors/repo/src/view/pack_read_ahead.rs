//! Reads ahead within each pack, for readers that cannot plan: a mount, an archive, or the agent for a local user.
//!
//! Every backup writes its files in the order of the walk. A walk of an old snapshot therefore moves slowly forward
//! through many packs at once. A short request that continues the previous one in its pack is extended, and the spool
//! answers the following ones.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Mutex, PoisonError},
};

use bytes::Bytes;
use protocol::{format::index::PackRow, names::ObjectName};

use crate::{
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    spool::{Spool, SpoolDiskLimits},
};

/// A request of this length is worth its round trip. It is also the largest distance at which one continues another.
const SHORT_REQUEST_BYTES: u64 = 512 << 10;
/// A request is extended by this many times the bytes that the reader has passed in its pack, up to a limit.
const EXTENSION_FACTOR: u64 = 16;
const EXTENSION_BYTES_MAX: u64 = 4 << 20;
/// The packs whose position is remembered. Beyond that, all are forgotten.
const PACKS_MAX: usize = 16 << 10;
const DISK_LIMITS: SpoolDiskLimits = SpoolDiskLimits { file_bytes_max: 1 << 30, reserved_bytes: 2 << 30 };

/// The positions of one view's readers in data packs, and the bytes that follow them.
pub struct PackReadAhead {
    context: RepoContext,
    spool: Spool<ObjectName>,
    /// The range of each pack that successive requests have passed.
    passed_ranges: Mutex<BTreeMap<ObjectName, Range<u64>>>,
}

impl PackReadAhead {
    pub fn new(context: RepoContext) -> Self {
        Self { spool: context.new_spool(DISK_LIMITS), context, passed_ranges: Mutex::default() }
    }

    /// Reads a range of a pack. A short request that continues an earlier one is extended, and the spool keeps the
    /// rest.
    pub async fn read(&self, pack: &PackRow, range: Range<u64>) -> Result<Bytes, RepoError> {
        let is_short = range.end - range.start < SHORT_REQUEST_BYTES;
        let passed_bytes = self.record_request(pack.name, &range);
        if let Some(bytes) = self.spool.get(pack.name, range.clone()) {
            return Ok(bytes);
        }

        let key = self.context.keys.pack_object(pack.name);
        let fetch = |range| self.context.objects.get(&key, Some(range));
        // An earlier extension may have brought the start of even a long request, which then needs only its rest.
        let is_start_spooled = self.spool.contains(pack.name, range.start..range.start + 1);
        // A spool that overflows drops bytes before they are used, so reading ahead would be wasted.
        if (is_short || is_start_spooled) && !self.spool.is_overflowing() {
            let extension = if is_short { (passed_bytes * EXTENSION_FACTOR).min(EXTENSION_BYTES_MAX) } else { 0 };
            let end = (range.end + extension).min(pack.len.into()).max(range.end);
            match self.spool.read(pack.name, range.start..end, fetch).await {
                Ok(bytes) => return Ok(bytes.slice(..bytes.len().min((range.end - range.start) as usize))),
                // The damage may lie beyond the wanted range, so that is requested by itself below.
                Err(error) if error.kind == RepoErrorKind::Corrupt => {}
                Err(error) => return Err(error),
            }
        }
        fetch(range).await
    }

    /// Records a request. Returns the distance from the start of the sequence of requests that it continues to its own
    /// end, or 0 if it continues none.
    fn record_request(&self, pack: ObjectName, range: &Range<u64>) -> u64 {
        let mut passed = self.passed_ranges.lock().unwrap_or_else(PoisonError::into_inner);
        if passed.len() >= PACKS_MAX {
            passed.clear();
        }
        let continued =
            passed.remove(&pack).filter(|span| (span.start..span.end + SHORT_REQUEST_BYTES).contains(&range.start));
        let Some(earlier) = continued else {
            passed.insert(pack, range.clone());
            return 0;
        };
        passed.insert(pack, earlier.start..earlier.end.max(range.end));
        range.end - earlier.start
    }
}
