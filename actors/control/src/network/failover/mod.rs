//! Failover: chooses the next orchestrator to try.
//!
//! Invariant: a client never waits while an orchestrator is untried. When the working one fails, the backoff of all
//! others is reset, so a live one is found after at most one attempt at each. All waits are bounded.

#[cfg(test)]
mod tests;

use std::time::Duration;

use protocol::{backoff::Backoff, limits};

/// The orchestrators that a client knows, with their recent failures. Times are monotonic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverCandidates {
    /// In the order in which they are tried.
    candidates: Vec<FailoverCandidate>,
    /// The one that answered last and has not failed since.
    working: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct FailoverCandidate {
    address: String,
    /// Consecutive failures, which determine the backoff.
    failures: u32,
    /// None if it never failed.
    last_failure: Option<Duration>,
    /// The end of its backoff.
    ready_at: Duration,
}

/// The next step of a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverStep<'a> {
    /// Try this address now.
    Try(&'a str),
    /// Ask again at this time.
    WaitUntil(Duration),
    /// There is no address to try.
    Nobody,
}

impl FailoverCandidates {
    /// Untried candidates. The random `spread` selects the first, which spreads a fleet over the orchestrators.
    pub fn new(addresses: &[String], spread: u64) -> Self {
        let mut candidates = Self { candidates: Vec::new(), working: None };
        candidates.set_addresses(addresses);
        if let Some(start) = spread.checked_rem(candidates.candidates.len() as u64) {
            candidates.candidates.rotate_left(start as usize);
        }
        candidates
    }

    /// Replaces the roster, keeping the state of remaining addresses. It ignores duplicates, and addresses beyond
    /// `limits::ROSTER_MAX`.
    pub fn set_addresses(&mut self, addresses: &[String]) {
        let mut kept: Vec<FailoverCandidate> = Vec::new();
        kept.extend(self.candidates.drain(..).filter(|candidate| addresses.contains(&candidate.address)));
        for address in addresses {
            if kept.len() < limits::ROSTER_MAX && kept.iter().all(|candidate| candidate.address != *address) {
                kept.push(FailoverCandidate {
                    address: address.clone(),
                    failures: 0,
                    last_failure: None,
                    ready_at: Duration::ZERO,
                });
            }
        }
        self.working = self.working.take().filter(|address| kept.iter().any(|candidate| candidate.address == *address));
        self.candidates = kept;
    }

    /// The addresses, in the order in which they are tried.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.candidates.iter().map(|candidate| candidate.address.as_str())
    }

    /// Chooses the working orchestrator, if there is one. Among those not in backoff it otherwise prefers untried ones,
    /// then those whose failures were reset, then the one that failed longest ago.
    pub fn next_step(&self, now: Duration) -> FailoverStep<'_> {
        if let Some(working) = &self.working {
            return FailoverStep::Try(working);
        }
        let ready = self.candidates.iter().filter(|candidate| candidate.ready_at <= now);
        if let Some(candidate) = ready.min_by_key(|candidate| (candidate.failures > 0, candidate.last_failure)) {
            return FailoverStep::Try(&candidate.address);
        }
        match self.candidates.iter().map(|candidate| candidate.ready_at).min() {
            Some(ready) => FailoverStep::WaitUntil(ready),
            None => FailoverStep::Nobody,
        }
    }

    /// Records that an address answered.
    pub fn record_success(&mut self, address: &str) {
        if let Some(candidate) = self.candidates.iter_mut().find(|candidate| candidate.address == address) {
            candidate.failures = 0;
            candidate.ready_at = Duration::ZERO;
            self.working = Some(candidate.address.clone());
        }
    }

    /// Records a failed or broken connection. The backoff doubles from `limits::FAILOVER_BACKOFF_MIN_MS` to
    /// `limits::FAILOVER_BACKOFF_MAX_MS`, and the random `jitter` shortens it by up to half.
    pub fn record_failure(&mut self, address: &str, now: Duration, jitter: u64) {
        let was_working = self.working.as_deref() == Some(address);
        if was_working {
            self.working = None;
        }
        for candidate in &mut self.candidates {
            if candidate.address == address {
                candidate.failures = candidate.failures.saturating_add(1);
                candidate.last_failure = Some(now);
                candidate.ready_at = now + backoff(candidate.failures, jitter);
            } else if was_working {
                // The others may have recovered long ago, so reset their backoff.
                candidate.failures = 0;
                candidate.ready_at = Duration::ZERO;
            }
        }
    }
}

fn backoff(failures: u32, jitter: u64) -> Duration {
    let first = Duration::from_millis(limits::FAILOVER_BACKOFF_MIN_MS);
    let max = Duration::from_millis(limits::FAILOVER_BACKOFF_MAX_MS);
    let full = Backoff::new(first, max).delay(failures.saturating_sub(1)).as_millis() as u64;
    Duration::from_millis(full - jitter % (full / 2 + 1))
}
