use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use futures_util::future::join_all;
use protocol::failure::Failure;
use tokio::sync::Semaphore;

use super::ReadBarrier;

/// Counts round trips, and lets each finish when it is given a permit.
struct RoundTrips {
    syncs: ReadBarrier,
    begun: AtomicU32,
    finish: Semaphore,
}

impl RoundTrips {
    fn new() -> Arc<Self> {
        Arc::new(Self { syncs: ReadBarrier::default(), begun: AtomicU32::new(0), finish: Semaphore::new(0) })
    }

    async fn join(self: Arc<Self>, works: bool) -> Result<(), Failure> {
        let round_trip = || async {
            self.begun.fetch_add(1, Ordering::SeqCst);
            self.finish.acquire().await.unwrap().forget();
            if works { Ok(()) } else { Err(Failure::retry("no")) }
        };
        self.syncs.share_round_trip(round_trip).await
    }
}

#[tokio::test]
async fn callers_during_a_round_trip_share_the_next() {
    let round_trips = RoundTrips::new();
    let first = tokio_spawn(round_trips.clone().join(true));
    while round_trips.begun.load(Ordering::SeqCst) == 0 {
        tokio::task::yield_now().await;
    }
    let crowd: Vec<_> = (0..50).map(|_| tokio_spawn(round_trips.clone().join(true))).collect();
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    round_trips.finish.add_permits(100);
    assert!(first.await.unwrap().is_ok());
    assert!(join_all(crowd).await.into_iter().all(|joined| joined.unwrap().is_ok()));
    // The first round trip started before the others called, so they need a second.
    assert_eq!(round_trips.begun.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn sequential_callers_each_make_a_round_trip() {
    let round_trips = RoundTrips::new();
    round_trips.finish.add_permits(3);
    for _ in 0..3 {
        round_trips.clone().join(true).await.unwrap();
    }
    assert_eq!(round_trips.begun.load(Ordering::SeqCst), 3);
}

#[tokio::test]
async fn failed_round_trip_is_not_reused() {
    let round_trips = RoundTrips::new();
    round_trips.finish.add_permits(3);
    assert!(round_trips.clone().join(false).await.is_err());
    assert!(round_trips.clone().join(true).await.is_ok());
    assert_eq!(round_trips.begun.load(Ordering::SeqCst), 2);
}

#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
fn tokio_spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> tokio::task::JoinHandle<T> {
    tokio::spawn(task)
}
