//! A storage that records its reads, and counts the round trips that follow one another.

use std::{
    ops::Range,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use env::store::StoreError;
use protocol::names::ObjectKey;
use repo::{RepoError, RepoObjects};

use crate::support::MemoryObjects;

#[derive(Default)]
pub struct Traffic {
    /// The path of each read, and the bytes that it returned.
    pub reads: Vec<(String, Range<u64>)>,
    pub round_trips: usize,
}

impl Traffic {
    pub fn bytes(&self) -> u64 {
        self.reads.iter().map(|(_, range)| range.end - range.start).sum()
    }

    /// The reads that returned a byte for the second time, apart from a backup's probes of one byte.
    pub fn repeated(&self) -> Vec<(String, Range<u64>)> {
        let mut reads = self.reads.clone();
        reads.retain(|(_, range)| range.end - range.start > 1);
        reads.sort_by_key(|(path, range)| (path.clone(), range.start));
        let overlapping = reads.windows(2).filter(|pair| pair[0].0 == pair[1].0 && pair[1].1.start < pair[0].1.end);
        overlapping.map(|pair| pair[1].clone()).collect()
    }
}

pub struct Recorder {
    pub inner: Arc<MemoryObjects>,
    pub traffic: Mutex<Traffic>,
    /// The paths of objects that are archived on purpose.
    pub archived: Mutex<Vec<String>>,
}

#[env::boxed]
impl RepoObjects for Recorder {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.inner.put(key, body).await
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        if self.archived.lock().unwrap().contains(&key.to_string()) {
            return Err(StoreError::Archived { what: key.to_string(), is_intended: true }.into());
        }
        // Requests that do not wait for each other all begin before the first is answered.
        let round_trip = self.traffic.lock().unwrap().round_trips + 1;
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
        let start = range.as_ref().map_or(0, |range| range.start);
        let bytes = self.inner.get(key, range).await?;

        let mut traffic = self.traffic.lock().unwrap();
        traffic.round_trips = traffic.round_trips.max(round_trip);
        traffic.reads.push((key.to_string(), start..start + bytes.len() as u64));
        Ok(bytes)
    }
}
