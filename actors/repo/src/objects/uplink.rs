//! Adapts the number and size of uploads to a slow link, so that an interruption loses little.
//!
//! A link counts as fast, and the [`Window`] sets the number of uploads, until one is seen to trickle. From then on, the
//! uploads in flight together hold about `UPLOAD_SECS_TARGET` of the measured rate. Packs shrink first, and only then the
//! number of uploads, because many links limit each connection.
//!
//! Invariant: only the sending of bytes can show that a link is slow. A storage that refuses or hangs cannot.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use env::Clock;
use protocol::limits::{PACK_BYTES_TARGET, PACK_BYTES_TARGET_MIN, UPLOAD_SECS_TARGET};
use tokio::sync::{Notify, watch};

use crate::{
    objects::Objects,
    progress::Progress,
    window::{Credit, Started, Window},
};

/// The start of an upload only fills buffers, and says nothing about the link.
const WARM_UP: Duration = Duration::from_secs(2);
/// The shortest measurement after that. Sockets accept bytes in bursts.
const MEASUREMENT_MIN: Duration = Duration::from_secs(5);
/// The duration of a smaller upload shows the latency, and not the rate.
const MEASURED_BYTES_MIN: u64 = PACK_BYTES_TARGET_MIN as u64 / 4;

/// The link that the uploads of one lease share.
pub struct Uplink {
    clock: Arc<dyn Clock>,
    objects: Arc<dyn Objects>,
    credit: Arc<Credit>,
    progress: Arc<Progress>,
    state: watch::Sender<State>,
    /// Gives out turns in the order of arrival.
    queue: tokio::sync::Mutex<()>,
}

#[derive(Debug, Clone, Copy)]
struct State {
    window: Window,
    /// The bytes that all attempts have sent.
    sent: u64,
    /// The bytes per second of all uploads together. `None` while the link counts as fast.
    rate: Option<u64>,
}

impl State {
    /// The bytes that should be in flight.
    fn bytes_in_flight(&self) -> Option<usize> {
        self.rate.map(|rate| usize::try_from(rate.saturating_mul(UPLOAD_SECS_TARGET)).unwrap_or(usize::MAX))
    }

    /// The number of uploads that may run at once: the window's size, or fewer if a slow link cannot carry that many
    /// packs of the smallest size.
    fn uploads(&self) -> usize {
        let on_slow_link = |bytes: usize| (bytes / PACK_BYTES_TARGET_MIN).clamp(1, self.window.initial());
        self.bytes_in_flight().map_or(usize::MAX, on_slow_link).min(self.window.size())
    }

    /// The pack size that divides a slow link among the running uploads. A fast link sets no limit.
    fn pack_bytes(&self) -> usize {
        let sharers = self.window.running().clamp(1, self.uploads());
        self.bytes_in_flight().map_or(usize::MAX, |bytes| (bytes / sharers).max(PACK_BYTES_TARGET_MIN))
    }
}

impl Uplink {
    /// A link that counts as fast.
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        objects: Arc<dyn Objects>,
        progress: Arc<Progress>,
        window: Window,
        credit: Arc<Credit>,
    ) -> Arc<Self> {
        let state = watch::Sender::new(State { window, sent: 0, rate: None });
        Arc::new(Self { clock, objects, credit, progress, state, queue: tokio::sync::Mutex::default() })
    }

    /// Waits until the link has room for another upload.
    pub async fn turn(self: &Arc<Self>) -> Turn {
        let _first = self.queue.lock().await;
        // The sender is a part of `self`, so this does not fail.
        let _ = self.state.subscribe().wait_for(|state| state.window.running() < state.uploads()).await;
        let mut started = Started::default();
        self.state.send_modify(|state| started = state.window.start(self.clock.monotonic()));
        Turn { uplink: self.clone(), started, stored_bytes: None }
    }

    /// Records that an upload was abandoned while it was sending. Its retries can no longer end a wait that they began.
    pub fn abandoned(&self) {
        self.progress.wait_for(None);
    }

    fn mark(&self) -> Mark {
        Mark { at: self.clock.monotonic(), sent: self.state.borrow().sent }
    }
}

/// The right to upload one object.
pub struct Turn {
    uplink: Arc<Uplink>,
    started: Started,
    stored_bytes: Option<u64>,
}

impl Turn {
    /// The size to which a pack of `len` bytes should be cut, if it is too large for the link.
    pub fn smaller_size(&self, len: usize) -> Option<usize> {
        let size = self.uplink.state.borrow().pack_bytes();
        // The margin lies below that of `MeteredUpload::wait_until_too_large`, so that no upload is abandoned as it
        // starts.
        (len > size.saturating_add(size / 4)).then_some(size)
    }

    /// Begins the upload of `len` bytes.
    pub fn transfer(&self, len: usize) -> Transfer {
        Transfer { uplink: self.uplink.clone(), len: len as u64, too_large: Arc::default() }
    }

    /// Ends the turn, with the length of the object if it has been stored.
    pub fn finish(mut self, stored_bytes: Option<u64>) {
        self.stored_bytes = stored_bytes;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Uplink { clock, objects, credit, state, .. } = &*self.uplink;
        state.send_modify(|state| {
            state.window.finish(self.started, clock.monotonic(), self.stored_bytes, objects.retries());
            if self.stored_bytes.is_some() && state.rate.is_none() {
                credit.cover(state.window.long_transfers(), PACK_BYTES_TARGET);
            }
        });
    }
}

/// The upload of one object, which may take several attempts.
pub struct Transfer {
    uplink: Arc<Uplink>,
    len: u64,
    too_large: Arc<Notify>,
}

impl Transfer {
    /// Begins an attempt. Its bytes count as progress until the meter is dropped.
    pub fn attempt(&self) -> UploadMeter {
        let Self { uplink, len, too_large } = self;
        UploadMeter { uplink: uplink.clone(), len: *len, too_large: too_large.clone(), attempt: Mutex::default() }
    }

    /// Returns once the unsent rest is much more than the link should carry in one upload.
    pub(crate) async fn too_large(&self) {
        self.too_large.notified().await;
    }
}

/// Measures one attempt at an upload.
pub struct UploadMeter {
    uplink: Arc<Uplink>,
    len: u64,
    too_large: Arc<Notify>,
    attempt: Mutex<Attempt>,
}

#[derive(Default)]
struct Attempt {
    sent: u64,
    began: Option<Mark>,
    warmed_up: Option<Mark>,
}

/// The bytes that all uploads had sent at one time.
#[derive(Clone, Copy)]
struct Mark {
    at: Duration,
    sent: u64,
}

impl Mark {
    fn time_since(self, earlier: Self) -> Duration {
        self.at.saturating_sub(earlier.at)
    }

    fn rate_since(self, earlier: Self) -> u64 {
        let seconds = self.time_since(earlier).max(Duration::from_millis(1)).as_secs_f64();
        (self.sent.saturating_sub(earlier.sent) as f64 / seconds) as u64
    }
}

impl UploadMeter {
    /// Records that the connection has taken more bytes.
    pub fn sent(&self, bytes: usize) {
        let bytes = bytes as u64;
        let mut attempt = self.attempt.lock().unwrap_or_else(PoisonError::into_inner);
        let Uplink { progress, state, .. } = &*self.uplink;
        let now = self.uplink.mark();
        attempt.sent += bytes;
        progress.add_in_flight(bytes);

        let began = *attempt.began.get_or_insert(now);
        let mut measured_rate = None;
        if now.time_since(began) >= WARM_UP {
            progress.resume();
            let warmed_up = *attempt.warmed_up.get_or_insert(now);
            measured_rate = (now.time_since(warmed_up) >= MEASUREMENT_MIN).then(|| now.rate_since(warmed_up));
        }
        state.send_if_modified(|state| {
            state.sent += bytes;
            state.rate = measured_rate.or(state.rate);
            measured_rate.is_some()
        });

        let pack_bytes_max = state.borrow().pack_bytes() as u64;
        if self.len.saturating_sub(attempt.sent) > pack_bytes_max.saturating_add(pack_bytes_max / 2) {
            self.too_large.notify_one();
        }
    }

    /// Records that the storage has acknowledged the object. That gives a rate which no buffer distorts.
    pub fn stored(&self) {
        let began = self.attempt.lock().unwrap_or_else(PoisonError::into_inner).began;
        let Some(began) = began else { return };
        if self.len < MEASURED_BYTES_MIN {
            return;
        }
        let now = self.uplink.mark();
        let measured_rate = now.rate_since(began);
        // A short upload may not have filled the link.
        let is_short = now.time_since(began).as_secs() < UPLOAD_SECS_TARGET / 2;
        self.uplink.state.send_modify(|state| {
            state.rate = state.rate.map(|rate| if is_short { rate.max(measured_rate) } else { measured_rate });
        });
    }
}

impl Drop for UploadMeter {
    fn drop(&mut self) {
        let attempt = self.attempt.get_mut().unwrap_or_else(PoisonError::into_inner);
        self.uplink.progress.remove_in_flight(attempt.sent);
    }
}
