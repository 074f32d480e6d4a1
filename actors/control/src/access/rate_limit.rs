//! Rate limits on the log entries that one client can cause.
//!
//! Each entry costs every orchestrator a disk write, so one client in a request loop would slow down all others.
//!
//! Invariant: a client that backs up continuously is never limited, and each client has its own budget.

use std::{collections::BTreeMap, time::Duration};

use protocol::ids::ClientId;

/// The burst size, in commands. A backup by hand takes five, and a script may back up 100 databases in a row.
pub const BURST_MAX: u32 = 1000;
/// The time to earn one command. It allows twice the three commands that each of `limits::SNAPSHOTS_A_DAY_MAX` daily
/// snapshots needs.
const REFILL_INTERVAL: Duration = Duration::from_secs(10);

/// A token bucket for each client. A client without an entry has its full budget.
#[derive(Debug, Default)]
pub struct CommandBudgets {
    /// The time at which each client's budget is full again.
    full_at: BTreeMap<ClientId, Duration>,
    /// The size of the map at which full budgets are next removed from it.
    sweep_at_len: usize,
}

impl CommandBudgets {
    /// Spends one command from a client's budget, or returns the time to wait.
    pub fn spend(&mut self, client: &ClientId, now: Duration) -> Result<(), Duration> {
        let new_full_at = self.full_at.get(client).map_or(now, |at| now.max(*at)) + REFILL_INTERVAL;
        // The budget is exhausted if refilling it would take longer than earning a whole burst.
        if let Some(wait) = new_full_at.checked_sub(now + REFILL_INTERVAL * BURST_MAX).filter(|wait| !wait.is_zero()) {
            return Err(wait);
        }
        if self.full_at.len() >= self.sweep_at_len {
            self.full_at.retain(|_, at| *at > now);
            self.sweep_at_len = 2 * self.full_at.len() + 64;
        }
        self.full_at.insert(*client, new_full_at);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use protocol::limits;

    use super::*;

    const ONE: ClientId = ClientId([1; 16]);

    #[test]
    fn request_loop_limits_only_its_own_client() {
        let mut budgets = CommandBudgets::default();
        let now = Duration::from_secs(5);
        let taken = (0..2 * BURST_MAX).take_while(|_| budgets.spend(&ONE, now).is_ok()).count();
        assert_eq!(taken, BURST_MAX as usize);
        assert_eq!(budgets.spend(&ONE, now), Err(REFILL_INTERVAL));
        assert_eq!(budgets.spend(&ClientId([2; 16]), now), Ok(()));
        assert_eq!(budgets.spend(&ONE, now + REFILL_INTERVAL), Ok(()));
        assert_eq!(budgets.spend(&ONE, now + REFILL_INTERVAL), Err(REFILL_INTERVAL));
    }

    /// Eight commands leave a margin for reports and retries.
    #[test]
    fn script_of_a_hundred_backups_is_not_limited() {
        let mut budgets = CommandBudgets::default();
        for _ in 0..100 * 8 {
            assert_eq!(budgets.spend(&ONE, Duration::ZERO), Ok(()));
        }
    }

    /// Each backup takes a lease and a commit, and retries both once.
    #[test]
    fn continuous_backups_are_not_limited() {
        let mut budgets = CommandBudgets::default();
        let between = Duration::from_secs(86_400) / limits::SNAPSHOTS_A_DAY_MAX as u32;
        for snapshot in 0..3 * limits::SNAPSHOTS_A_DAY_MAX as u32 {
            for _ in 0..4 {
                assert_eq!(budgets.spend(&ONE, between * snapshot), Ok(()));
            }
        }
    }

    #[test]
    fn full_budgets_are_evicted() {
        let mut budgets = CommandBudgets::default();
        for number in 0..100_000_u32 {
            let client = ClientId([number.to_le_bytes(); 4].concat().try_into().expect("16 bytes"));
            budgets.spend(&client, Duration::from_secs(number.into())).expect("it is new");
        }
        assert!(budgets.full_at.len() < 200, "{}", budgets.full_at.len());
    }
}
