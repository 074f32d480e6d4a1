//! Works on many objects at once, within bounds on requests and memory.

use control::copies::{CopiedObject, LocationListing};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use protocol::{failure::Failure, limits};

/// The number of failures after which no further object is begun. Going on after the first lets one run find several
/// unreadable objects, each of which must fail for two minutes before it counts as damaged.
const FAILURES_MAX: usize = 8;

/// Runs `work` on each object, with at most `bytes_max` in flight unless a single object is longer. Returns the objects
/// for which it returned true, or the first failure once the work in flight has ended.
pub async fn filter_objects<A>(
    objects: &LocationListing,
    bytes_max: u64,
    work: impl Fn(CopiedObject, u64) -> A,
) -> Result<LocationListing, Failure>
where
    A: Future<Output = Result<bool, Failure>>,
{
    let mut waiting = objects.iter();
    let mut running = FuturesUnordered::new();
    let mut next = waiting.next();
    let mut bytes_free = bytes_max;
    let mut selected = LocationListing::default();
    let mut failures = Vec::new();
    loop {
        while let Some((object, len)) = next
            && len.min(bytes_max) <= bytes_free
            && running.len() < limits::COPY_OBJECTS_IN_FLIGHT
            && failures.len() < FAILURES_MAX
        {
            bytes_free -= len.min(bytes_max);
            let started = Box::pin(work(object, len));
            running.push(async move { (object, len, started.await) });
            next = waiting.next();
        }
        let Some((object, len, result)) = running.next().await else { break };
        bytes_free += len.min(bytes_max);
        match result {
            Ok(true) => selected.insert(object, len),
            Ok(false) => {}
            Err(failure) => failures.push(failure),
        }
    }
    failures.into_iter().next().map_or(Ok(selected), Err)
}

/// Runs a request without a body for each object.
pub async fn for_each<A>(objects: &LocationListing, work: impl Fn(CopiedObject, u64) -> A) -> Result<(), Failure>
where
    A: Future<Output = Result<(), Failure>>,
{
    let work = move |object, len| {
        let done = work(object, len);
        async move { done.await.map(|()| false) }
    };
    filter_objects(objects, u64::MAX, work).await.map(drop)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use control::copies::ObjectDirectory;
    use protocol::{
        ids::{DomainId, LeaseId, Sha256},
        names::ObjectName,
    };

    use super::*;

    fn packs(count: u64, len: u64) -> LocationListing {
        let name = |index| ObjectName { lease: LeaseId { incarnation: 1, index }, hash: Sha256([0; 32]) };
        (0..count)
            .map(|index| (CopiedObject { directory: ObjectDirectory::Pack(DomainId([0; 16])), name: name(index) }, len))
            .collect()
    }

    #[tokio::test]
    async fn work_in_flight_is_bounded_by_count_and_bytes() {
        for (len, expected) in [(1, limits::COPY_OBJECTS_IN_FLIGHT), (300, 3), (5000, 1)] {
            let running = &Cell::new(0_usize);
            let most = &Cell::new(0_usize);
            let work = |object: CopiedObject, _| async move {
                running.set(running.get() + 1);
                most.set(most.get().max(running.get()));
                tokio::task::yield_now().await;
                running.set(running.get() - 1);
                Ok(object.name.lease.index < 7)
            };
            assert_eq!(filter_objects(&packs(100, len), 1000, work).await.unwrap().count(), 7);
            assert_eq!(most.get(), expected);
        }
    }

    #[tokio::test]
    async fn repeated_failures_stop_the_work() {
        let begun = &Cell::new(0_usize);
        let work = |_, _| async move {
            begun.set(begun.get() + 1);
            Err(Failure::retry("offline"))
        };
        assert_eq!(for_each(&packs(1000, 1), work).await.unwrap_err().message, "offline");
        assert!(begun.get() < limits::COPY_OBJECTS_IN_FLIGHT + FAILURES_MAX);
    }
}
