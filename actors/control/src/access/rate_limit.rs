//! Rate limits on the log entries that one client can cause.
//!
//! Each decision costs every orchestrator a write to its disk, so one client that asks in a loop would slow all
//! others down.
//!
//! Invariant: who asks no more often than a client that backs up all the time is never refused, and what one
//! client has used up is no other's.

use std::{collections::BTreeMap, time::Duration};

use protocol::ids::ClientId;

/// A client may save up so many decisions.
const SAVED_MAX: u32 = 300;
/// It gets one more each time that so much has passed: three for each of `limits::SNAPSHOTS_A_DAY_MAX` snapshots
/// a day, and as many again.
const EACH: Duration = Duration::from_secs(10);

/// What clients have used up. Who is not in it has saved up all that it may.
#[derive(Debug, Default)]
pub struct Budgets {
    /// When each has saved up all again.
    whole_at: BTreeMap<ClientId, Duration>,
    /// How many there may be before it is looked who has.
    crowd: usize,
}

impl Budgets {
    /// Takes one decision from a client's. How long it has to wait, if there is none.
    pub fn take(&mut self, client: &ClientId, now: Duration) -> Result<(), Duration> {
        let whole_at = self.whole_at.get(client).map_or(now, |at| now.max(*at)) + EACH;
        if let Some(wait) = whole_at.checked_sub(now + EACH * SAVED_MAX).filter(|wait| !wait.is_zero()) {
            return Err(wait);
        }
        if self.whole_at.len() >= self.crowd {
            self.whole_at.retain(|_, at| *at > now);
            self.crowd = 2 * self.whole_at.len() + 64;
        }
        self.whole_at.insert(*client, whole_at);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use protocol::limits;

    use super::*;

    const ONE: ClientId = ClientId([1; 16]);

    #[test]
    fn a_loop_is_held_up_and_nobody_else() {
        let (mut budgets, now) = (Budgets::default(), Duration::from_secs(5));
        let taken = (0..1000).take_while(|_| budgets.take(&ONE, now).is_ok()).count();
        assert_eq!(taken, SAVED_MAX as usize);
        assert_eq!(budgets.take(&ONE, now), Err(EACH));
        assert_eq!(budgets.take(&ClientId([2; 16]), now), Ok(()));
        assert_eq!(budgets.take(&ONE, now + EACH), Ok(()));
        assert_eq!(budgets.take(&ONE, now + EACH), Err(EACH));
    }

    /// A lease, a commit, and once more each for an answer that was lost.
    #[test]
    fn who_backs_up_all_day_is_not_held_up() {
        let mut budgets = Budgets::default();
        let between = Duration::from_secs(86_400) / limits::SNAPSHOTS_A_DAY_MAX as u32;
        for snapshot in 0..3 * limits::SNAPSHOTS_A_DAY_MAX as u32 {
            (0..4).for_each(|_| assert_eq!(budgets.take(&ONE, between * snapshot), Ok(())));
        }
    }

    #[test]
    fn who_has_saved_up_again_is_forgotten() {
        let mut budgets = Budgets::default();
        for number in 0..100_000_u32 {
            let client = ClientId([number.to_le_bytes(); 4].concat().try_into().expect("16 bytes"));
            budgets.take(&client, Duration::from_secs(number.into())).expect("it is new");
        }
        assert!(budgets.whole_at.len() < 200, "{}", budgets.whole_at.len());
    }
}
