//! Set reconciliation: finds the difference of two sets of hashes, at a cost that depends on the difference and not on
//! the size of the sets.
//!
//! The caller drives a `ReconcileSession`, and learns which hashes each side lacks. The callee answers statelessly from
//! its `MerkleTrie`. Concurrent changes to either set can cost extra work, but not correctness.
//!
//! Invariant: whatever a peer sends, the work for a message is bounded by its size, and every session terminates.

mod session;
#[cfg(test)]
mod tests;
mod trie;

use protocol::{
    failure::Failure,
    limits,
    record::reconcile::{Part, Probe},
};
pub use session::{HashDifference, ReconcileSession, ScanDirection};
pub use trie::{Hashed, MerkleTrie};

impl<T: Hashed> MerkleTrie<T> {
    /// Returns the contents of the probed ranges whose fingerprints differ, in the order of the probes.
    pub fn answer(&self, probes: &[Probe]) -> Result<Vec<Part>, Failure> {
        if probes.len() > limits::PROBES_MAX {
            return Err(Failure::invalid(format!("{} ranges are too many for one request", probes.len())));
        }
        if probes.iter().any(|probe| !probe.range.is_valid()) {
            return Err(Failure::invalid("a range has an invalid prefix"));
        }
        let other = probes.iter().filter(|probe| self.fingerprint(probe.range) != probe.fingerprint);
        Ok(other.map(|probe| Part { range: probe.range, content: self.content(probe.range) }).collect())
    }
}
