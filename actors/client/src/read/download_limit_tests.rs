//! Tests of the download limit, on a fake clock.

use std::sync::Mutex;

use protocol::{
    ids::{DomainId, LeaseId, Sha256},
    names::{ObjectName, ObjectPrefix},
};

use super::*;

/// A storage with one object, which records the length of each answer.
struct OneObject {
    body: Bytes,
    answers: Mutex<Vec<usize>>,
}

#[env::boxed]
impl RepoObjects for OneObject {
    async fn put(&self, _: ObjectKey, _: Bytes) -> Result<(), RepoError> {
        Err(RepoError::internal("nothing is written"))
    }

    async fn get(&self, _: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        let clamp = |offset: u64| (offset as usize).min(self.body.len());
        let range = range.map_or(0..self.body.len(), |range| clamp(range.start)..clamp(range.end));
        self.answers.lock().unwrap().push(range.len());
        Ok(self.body.slice(range))
    }
}

#[tokio::test]
async fn ranges_arrive_intact_in_parts_of_one_second() {
    let body: Bytes = (0..350_000u32).map(|number| (number % 251) as u8).collect();
    let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([0; 32]) };
    let key = ObjectPrefix::Pack(DomainId([1; 16])).object(name);
    // The clock begins at midnight.
    for (limit, range, expected, answers, seconds) in [
        ("100kB", Some(10..300_010), 10..300_010, vec![100_000; 3], 3),
        ("100kB", Some(200_000..900_000), 200_000..350_000, vec![100_000, 50_000], 2),
        ("100kB", Some(250_000..900_000), 250_000..350_000, vec![100_000, 0], 2),
        ("175kB", None, 0..350_000, vec![350_000], 2),
        ("08:00-18:00 100kB", Some(0..350_000), 0..350_000, vec![350_000], 0),
    ] {
        let env = testkit::env(Arc::default());
        let storage = Arc::new(OneObject { body: body.clone(), answers: Mutex::default() });
        let throttle = PolicyThrottle::unlimited(env.clock.clone(), env.host.clone());
        throttle.set_rates(None, vec![BandwidthLimit::parse(limit).unwrap()]);
        let limited = LimitedObjects { objects: storage.clone(), throttle };

        assert!(limited.get(&key, range.clone()).await.unwrap() == body.slice(expected), "{range:?}");
        assert_eq!(*storage.answers.lock().unwrap(), answers, "{range:?}");
        assert_eq!(env.clock.monotonic().as_secs_f64().round() as u64, seconds, "{range:?}");
    }
}
