//! The scrub: reads and verifies the objects of a location, in the order of the first byte of their hashes.
//!
//! A prefix is one value of that byte. The position in the ledger wraps around after the last prefix.

use std::ops::Range;

use control::copies::{CopiedObject, SCRUB_PREFIXES};
use protocol::{
    failure::Failure,
    format::{deleted, pruned},
    replicated::{CopyPhase, CopyScrub, CopyStep},
};

use super::{LocationTask, concurrent, round::ATTESTATION_TIMEOUT, store::COMMITS_DIRECTORY};

/// The number of prefixes that are read between two updates of the position in the ledger.
const PREFIXES_PER_STEP: u16 = 16;

impl LocationTask {
    /// Verifies the objects of the next `count` prefixes, repairs the damaged ones, and records the new position.
    pub(super) async fn scrub(&self, count: u16) -> Result<(), Failure> {
        if count == 0 {
            return Ok(());
        }
        let mut position = CopyScrub { at: Some(self.context.now()), ..self.location_state()?.scrub };
        let first = position.next;
        let is_within = |object: &CopiedObject, offsets: Range<u16>| {
            offsets.contains(&u16::from(object.name.hash.0[0].wrapping_sub(first)))
        };
        self.progress.begin_listing();
        let is_omitted = |object: CopiedObject| !is_within(&object, 0..count);
        let mut objects = if count == 1 {
            self.target.list_except(&self.directories_with(first), is_omitted).await?.objects
        } else {
            self.target.list_all(is_omitted).await?.objects
        };
        self.progress.begin(CopyPhase::Reading, objects.count(), objects.total_bytes());
        for start in (0..count).step_by(PREFIXES_PER_STEP.into()) {
            let end = count.min(start + PREFIXES_PER_STEP);
            let batch = objects.extract(|object| is_within(object, start..end));
            let scrub_object = |object, len| self.scrub_object(object, len, count == SCRUB_PREFIXES);
            concurrent::filter_objects(&batch, self.target.bytes_in_flight(), scrub_object).await?;
            let next = u16::from(position.next) + end - start;
            // A read of all objects can begin at any position, and must end after the repairs that it makes.
            if next >= SCRUB_PREFIXES || end == SCRUB_PREFIXES {
                position.completed = Some(self.context.now());
            }
            position.next = (next % SCRUB_PREFIXES) as u8;
            self.commit_step(CopyStep::Scrub(position)).await?;
        }
        if self.target.is_primary {
            // The command that has asked for the scrub reports whether snapshots are affected.
            let mut budget = ATTESTATION_TIMEOUT;
            self.await_attestation(&mut budget).await;
        }
        Ok(())
    }

    /// Verifies one object within the bandwidth limit. Returns whether it was replaced.
    async fn scrub_object(&self, object: CopiedObject, len: u64, is_full_read: bool) -> Result<bool, Failure> {
        self.target.await_bandwidth(len).await;
        let mut verified = self.verify_and_repair(&self.target, object).await;
        // A failed scheduled scrub stays due, but nothing repeats a requested one, so it must reach a verdict itself.
        if is_full_read
            && verified.is_err()
            && let Some(delay) = self.target.time_until_damaged(object)
        {
            self.context.env.clock.sleep(delay).await;
            verified = Box::pin(self.verify_and_repair(&self.target, object)).await;
        }
        let is_replaced = verified?;
        self.progress.advance(len);
        Ok(is_replaced)
    }

    /// The directories of the packs with one prefix, and of all other objects, whose paths do not show their prefix.
    fn directories_with(&self, prefix: u8) -> Vec<String> {
        let mut directories = vec![COMMITS_DIRECTORY.to_owned()];
        for domain in self.stored_domains() {
            directories.extend([format!("domain/{domain}/pack/{prefix:02x}"), format!("domain/{domain}/index")]);
            directories.extend([pruned::directory(&domain), deleted::directory(&domain)]);
        }
        directories
    }
}
