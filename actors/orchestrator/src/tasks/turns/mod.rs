//! Runs a task's work for many clients at once.
//!
//! Invariant: a client has at most one turn, and a storage never has all turns, so a slow client or storage delays only
//! itself. Each turn has a share of memory. One that exceeds it is repeated later without a share, and only one such
//! turn runs at a time.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    pin::pin,
};

use futures_util::{
    StreamExt as _,
    future::{BoxFuture, Either, select},
    stream::FuturesUnordered,
};
use protocol::{ids::RepositoryId, limits};

use crate::reads::{ClientReads, ReadCache};

/// The queue in which a client waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TurnLane {
    /// It has exceeded its share.
    Alone,
    /// It reads from this storage, or from none.
    Storage(Option<RepositoryId>),
}

impl TurnLane {
    fn turns_max(self) -> usize {
        match self {
            Self::Alone => 1,
            Self::Storage(_) => limits::TASK_CLIENTS_PER_STORAGE_MAX,
        }
    }
}

struct LaneQueue<K> {
    waiting: VecDeque<K>,
    running: usize,
}

/// A turn that has ended.
struct EndedTurn<K, T> {
    key: K,
    lane: TurnLane,
    /// None if it has exceeded its share.
    result: Option<T>,
}

type TurnWork<K, T> = Box<dyn Fn(K, ClientReads) -> BoxFuture<'static, T> + Send>;

/// The waiting and running turns of one task. `K` names a client's work, and `T` is its result.
pub struct ClientTurns<K, T> {
    cache: ReadCache,
    work: TurnWork<K, T>,
    queues: BTreeMap<TurnLane, LaneQueue<K>>,
    running: FuturesUnordered<BoxFuture<'static, EndedTurn<K, T>>>,
    /// The keys that wait or run.
    pending: BTreeSet<K>,
}

impl<K: Copy + Ord + Send + 'static, T: Send + 'static> ClientTurns<K, T> {
    pub fn new(cache: ReadCache, work: impl Fn(K, ClientReads) -> BoxFuture<'static, T> + Send + 'static) -> Self {
        let running = FuturesUnordered::new();
        Self { cache, work: Box::new(work), queues: BTreeMap::new(), running, pending: BTreeSet::new() }
    }

    /// Queues a turn, unless one with this key waits or runs.
    pub fn push(&mut self, key: K, storage: Option<RepositoryId>) {
        if self.pending.insert(key) {
            self.queue(TurnLane::Storage(storage)).waiting.push_back(key);
        }
    }

    /// Runs turns until `delay` is over, and returns the results of those that have ended.
    pub async fn run_during(&mut self, delay: impl Future<Output = ()>) -> Vec<(K, T)> {
        self.cache.evict();
        let mut delay = pin!(delay);
        let mut results = Vec::new();
        loop {
            self.start_waiting();
            let EndedTurn { key, lane, result } = match select(delay.as_mut(), self.running.next()).await {
                Either::Left(_) => return results,
                Either::Right((Some(ended), _)) => ended,
                Either::Right((None, delay)) => {
                    delay.await;
                    return results;
                }
            };
            self.queue(lane).running -= 1;
            if let Some(result) = result {
                self.pending.remove(&key);
                results.push((key, result));
            } else {
                self.queue(TurnLane::Alone).waiting.push_back(key);
            }
            // A turn can end without waiting, and must not starve other tasks.
            tokio::task::yield_now().await;
        }
    }

    fn queue(&mut self, lane: TurnLane) -> &mut LaneQueue<K> {
        self.queues.entry(lane).or_insert_with(|| LaneQueue { waiting: VecDeque::new(), running: 0 })
    }

    /// Starts turns while there is room, each from the queue that has the fewest running.
    fn start_waiting(&mut self) {
        while self.running.len() < limits::TASK_CLIENTS_MAX {
            let queues = self.queues.iter_mut();
            let ready = queues.filter(|(lane, queue)| !queue.waiting.is_empty() && queue.running < lane.turns_max());
            let Some((&lane, queue)) = ready.min_by_key(|(_, queue)| queue.running) else { return };
            let Some(key) = queue.waiting.pop_front() else { return };
            queue.running += 1;

            let reads = match lane {
                TurnLane::Alone => ClientReads::without_share(self.cache.clone()),
                TurnLane::Storage(_) => ClientReads::with_share(self.cache.clone()),
            };
            let work = (self.work)(key, reads.clone());
            self.running.push(Box::pin(async move {
                let result = work.await;
                EndedTurn { key, lane, result: (!reads.is_share_exceeded()).then_some(result) }
            }));
        }
    }
}
