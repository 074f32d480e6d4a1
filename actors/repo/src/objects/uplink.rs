//! Adapts the number and size of uploads to a slow link, so that an interruption loses little.
//!
//! A link counts as fast, and the [`TransferWindow`] sets the number of uploads, until one is seen to trickle. From then on, the
//! uploads in flight together hold about `UPLOAD_SECS_TARGET` of the measured rate. Packs shrink first, and only then the
//! number of uploads, because many links limit each connection.
//!
//! Invariant: only the sending of bytes can show that a link is slow. A storage that refuses or hangs cannot.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use env::Clock;
use protocol::limits::{PACK_BYTES_TARGET_MIN, UPLOAD_SECS_TARGET};
use tokio::sync::{Notify, watch};

use crate::{progress::RunProgress, window::TransferWindow};

/// The start of an upload only fills buffers, and says nothing about the link.
const WARM_UP: Duration = Duration::from_secs(2);
/// The shortest measurement after that. Sockets accept bytes in bursts.
const MEASUREMENT_MIN: Duration = Duration::from_secs(5);
/// The duration of a smaller upload shows the latency, and not the rate.
const MEASURED_BYTES_MIN: u64 = PACK_BYTES_TARGET_MIN as u64 / 4;

/// The measurements that the uploads of one lease share.
pub(crate) struct UplinkMeter {
    pub clock: Arc<dyn Clock>,
    pub progress: Arc<RunProgress>,
    pub state: watch::Sender<UplinkState>,
}

impl UplinkMeter {
    fn sample_now(&self) -> UplinkSample {
        UplinkSample { at: self.clock.monotonic(), sent_bytes: self.state.borrow().sent_bytes }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct UplinkState {
    pub window: TransferWindow,
    /// The bytes that all attempts have sent.
    pub sent_bytes: u64,
    /// The bytes per second of all uploads together. `None` while the link counts as fast.
    pub slow_link_rate: Option<u64>,
}

impl UplinkState {
    /// The bytes that should be in flight.
    fn target_bytes_in_flight(&self) -> Option<usize> {
        self.slow_link_rate.map(|rate| usize::try_from(rate.saturating_mul(UPLOAD_SECS_TARGET)).unwrap_or(usize::MAX))
    }

    /// The number of uploads that may run at once: the window's size, or fewer if a slow link cannot carry that many
    /// packs of the smallest size.
    pub fn uploads_max(&self) -> usize {
        let on_slow_link = |bytes: usize| (bytes / PACK_BYTES_TARGET_MIN).clamp(1, self.window.initial_size());
        self.target_bytes_in_flight().map_or(usize::MAX, on_slow_link).min(self.window.size())
    }

    /// The pack size that divides a slow link among the running uploads. A fast link sets no limit.
    pub fn pack_bytes_max(&self) -> usize {
        let sharers = self.window.running().clamp(1, self.uploads_max());
        self.target_bytes_in_flight().map_or(usize::MAX, |bytes| (bytes / sharers).max(PACK_BYTES_TARGET_MIN))
    }
}

/// The upload of one object, which may take several attempts.
pub struct MeteredUpload {
    pub(crate) uplink: Arc<UplinkMeter>,
    pub(crate) len: u64,
    pub(crate) too_large: Arc<Notify>,
}

impl MeteredUpload {
    /// Begins an attempt. Its bytes count as progress until the meter is dropped.
    pub fn begin_attempt(&self) -> UploadMeter {
        let Self { uplink, len, too_large } = self;
        UploadMeter { uplink: uplink.clone(), len: *len, too_large: too_large.clone(), attempt: Mutex::default() }
    }

    /// Returns once the unsent rest is much more than the link should carry in one upload.
    pub(crate) async fn wait_until_too_large(&self) {
        self.too_large.notified().await;
    }
}

/// Measures one attempt at an upload.
pub struct UploadMeter {
    uplink: Arc<UplinkMeter>,
    len: u64,
    too_large: Arc<Notify>,
    attempt: Mutex<UploadAttempt>,
}

#[derive(Default)]
struct UploadAttempt {
    sent_bytes: u64,
    began: Option<UplinkSample>,
    warmed_up: Option<UplinkSample>,
}

/// The bytes that all uploads had sent at one time.
#[derive(Clone, Copy)]
struct UplinkSample {
    at: Duration,
    sent_bytes: u64,
}

impl UplinkSample {
    fn time_since(self, earlier: Self) -> Duration {
        self.at.saturating_sub(earlier.at)
    }

    fn rate_since(self, earlier: Self) -> u64 {
        let seconds = self.time_since(earlier).max(Duration::from_millis(1)).as_secs_f64();
        (self.sent_bytes.saturating_sub(earlier.sent_bytes) as f64 / seconds) as u64
    }
}

impl UploadMeter {
    /// Records that the connection has taken more bytes. An upload that lasts long enough to be measured marks the link
    /// as slow, and sets its rate.
    pub fn record_sent(&self, bytes: usize) {
        let bytes = bytes as u64;
        let mut attempt = self.attempt.lock().unwrap_or_else(PoisonError::into_inner);
        let UplinkMeter { progress, state, .. } = &*self.uplink;
        let now = self.uplink.sample_now();
        attempt.sent_bytes += bytes;
        progress.add_in_flight(bytes);

        let began = *attempt.began.get_or_insert(now);
        let mut measured_rate = None;
        // The first bytes only fill socket buffers, and say nothing about the link.
        if now.time_since(began) >= WARM_UP {
            progress.end_network_wait();
            let warmed_up = *attempt.warmed_up.get_or_insert(now);
            measured_rate = (now.time_since(warmed_up) >= MEASUREMENT_MIN).then(|| now.rate_since(warmed_up));
        }
        state.send_if_modified(|state| {
            state.sent_bytes += bytes;
            state.slow_link_rate = measured_rate.or(state.slow_link_rate);
            measured_rate.is_some()
        });

        let pack_bytes_max = state.borrow().pack_bytes_max() as u64;
        // If the unsent rest is far too much for this link, the upload actor abandons the pack and splits it.
        if self.len.saturating_sub(attempt.sent_bytes) > pack_bytes_max.saturating_add(pack_bytes_max / 2) {
            self.too_large.notify_one();
        }
    }

    /// Records that the storage has acknowledged the object. That gives a rate which no buffer distorts.
    pub fn record_stored(&self) {
        let began = self.attempt.lock().unwrap_or_else(PoisonError::into_inner).began;
        let Some(began) = began else { return };
        // The duration of a small upload shows the latency, and not the rate.
        if self.len < MEASURED_BYTES_MIN {
            return;
        }
        let now = self.uplink.sample_now();
        let measured_rate = now.rate_since(began);
        // A short upload may not have filled the link, so it can only raise the rate. A fast link has none to correct.
        let is_short = now.time_since(began).as_secs() < UPLOAD_SECS_TARGET / 2;
        self.uplink.state.send_modify(|state| {
            state.slow_link_rate =
                state.slow_link_rate.map(|rate| if is_short { rate.max(measured_rate) } else { measured_rate });
        });
    }
}

impl Drop for UploadMeter {
    fn drop(&mut self) {
        let attempt = self.attempt.get_mut().unwrap_or_else(PoisonError::into_inner);
        self.uplink.progress.remove_in_flight(attempt.sent_bytes);
    }
}
