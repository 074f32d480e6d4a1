//! Chooses the steps with which `storage free` makes space at once.

/// A step is worth its cost if it frees one part in this many of the repository, or `WORTHWHILE_BYTES`.
const WORTHWHILE_DIVISOR: u64 = 100;
const WORTHWHILE_BYTES: u64 = 1_000_000_000;

/// A way to free space. Each gives up more than those before it, and includes them: a purged snapshot's space returns
/// only through a prune, and a prune's only through the trash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FreeingStep {
    /// Removes the objects that earlier prunes have deleted.
    EmptyTrash,
    /// Deletes unneeded data without the usual day of waiting.
    Prune,
    /// Ends the grace period of forgotten and expired snapshots.
    Purge,
}

/// The last step to take, given the bytes that each would free: the first with which the steps add up to `need`, or
/// else the last that is worthwhile by itself. Returns `None` if no step helps.
pub fn last_step(estimates: &[(FreeingStep, u64)], stored: u64, need: Option<u64>) -> Option<FreeingStep> {
    let worthwhile = (stored / WORTHWHILE_DIVISOR).min(WORTHWHILE_BYTES).min(need.unwrap_or(u64::MAX)).max(1);
    let mut last = None;
    let mut freed = 0_u64;
    for &(step, bytes) in estimates {
        freed = freed.saturating_add(bytes);
        if need.is_some_and(|need| freed >= need) {
            return Some(step);
        }
        if bytes >= worthwhile {
            last = Some(step);
        }
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_given_up_for_little_space_or_beyond_the_need() {
        let last = |[trash, prune, purge]: [u64; 3], need| {
            last_step(
                &[(FreeingStep::EmptyTrash, trash), (FreeingStep::Prune, prune), (FreeingStep::Purge, purge)],
                10_000,
                need,
            )
        };
        assert_eq!(last([5, 5, 5], None), None);
        assert_eq!(last([500, 5, 5], None), Some(FreeingStep::EmptyTrash));
        assert_eq!(last([0, 0, 500], None), Some(FreeingStep::Purge));
        assert_eq!(last([500, 500, 500], Some(800)), Some(FreeingStep::Prune));
        assert_eq!(last([500, 500, 0], Some(5000)), Some(FreeingStep::Prune));
    }
}
