//! The retry loop for operations that need a leader.

use std::time::Duration;

use control::advice::Cure;
use env::Clock;
use protocol::failure::{Code, Failure};

/// The delay between attempts, typically while there is no leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) fn no_quorum() -> Failure {
    Failure::retry(format!(
        "the cluster has no quorum, because a majority of the orchestrators does not respond: run {}",
        Cure::ClusterStatus
    ))
}

/// Retries until success, a non-retryable error or the timeout. An attempt returns `None` if it got no response.
pub(super) async fn until_answered<T, A>(
    clock: &dyn Clock,
    timeout: Duration,
    attempt: impl Fn() -> A,
) -> Result<T, Failure>
where
    A: Future<Output = Option<Result<T, Failure>>>,
{
    let mut last = no_quorum();
    let answered = async {
        loop {
            match attempt().await {
                Some(Err(failure)) if failure.code == Code::Retry => last = failure,
                Some(answer) => return answer,
                None => {}
            }
            clock.sleep(RETRY_DELAY).await;
        }
    };
    match tokio::time::timeout(timeout, answered).await {
        Ok(answer) => answer,
        Err(_) => Err(last),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use testkit::FakeClock;

    use super::*;

    type Answer = Result<(), Failure>;

    async fn tried(timeout: Duration, answer: fn(u32) -> Option<Answer>) -> (u32, Answer) {
        let attempts = Cell::new(0);
        let clock = FakeClock::default();
        let answered = until_answered(&clock, timeout, || {
            attempts.set(attempts.get() + 1);
            std::future::ready(answer(attempts.get()))
        });
        let answered = answered.await;
        (attempts.get(), answered)
    }

    #[tokio::test]
    async fn a_refusal_is_an_answer_and_is_not_tried_again() {
        let refused = tried(Duration::MAX, |_| Some(Err(Failure::denied("no")))).await;
        assert_eq!(refused, (1, Err(Failure::denied("no"))));
    }

    #[tokio::test]
    async fn retryable_failures_are_retried_until_the_timeout() {
        let third = |attempt| match attempt {
            1 => None,
            2 => Some(Err(Failure::retry("not yet"))),
            _ => Some(Ok(())),
        };
        assert_eq!(tried(Duration::MAX, third).await, (3, Ok(())));
        let (_, late) = tried(Duration::from_millis(1), |_| Some(Err(Failure::retry("never")))).await;
        assert_eq!(late, Err(Failure::retry("never")), "the last answer is told");
    }
}
