use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use super::*;

fn cache() -> ReadCache {
    ReadCache::new(&testkit::env(Arc::default()))
}

fn storage(number: u8) -> Option<RepositoryId> {
    Some(RepositoryId([number; 16]))
}

/// A delay in which all turns end that can.
async fn delay() {
    for _ in 0..1000 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn storages_that_hang_delay_only_their_own_clients() {
    let started = Arc::new(AtomicUsize::new(0));
    let counter = started.clone();
    let mut turns = ClientTurns::new(cache(), move |client: u32, _| {
        counter.fetch_add(1, Relaxed);
        Box::pin(async move {
            if client < 200 {
                pending::<()>().await;
            }
        })
    });
    for client in (0..250).chain(0..250) {
        turns.push(client, storage((client / 100) as u8));
    }
    let ended: Vec<u32> = turns.run_during(delay()).await.into_iter().map(|(client, ())| client).collect();
    assert_eq!(ended, (200..250).collect::<Vec<_>>());
    assert_eq!(started.load(Relaxed), 2 * limits::TASK_CLIENTS_PER_STORAGE_MAX + 50);

    turns.push(0, storage(0));
    turns.push(200, storage(2));
    assert_eq!(turns.run_during(delay()).await, [(200, ())]);
}

#[tokio::test]
async fn clients_that_exceed_their_share_are_repeated_one_at_a_time_and_do_not_delay_small_ones() {
    let mut turns = ClientTurns::new(cache(), |client: u32, reads: ClientReads| {
        Box::pin(async move {
            let is_large = client < 40;
            let spent = reads.charge_memory(limits::TASK_SHARE_BYTES_MAX + usize::from(is_large));
            if client == 2 && spent.is_ok() {
                pending::<()>().await;
            }
            spent.is_ok()
        })
    });
    for client in 0..42 {
        turns.push(client, storage(1));
    }
    let mut ended = turns.run_during(delay()).await;
    ended.sort_unstable();
    assert_eq!(ended, [(0, true), (1, true), (40, true), (41, true)]);
}
