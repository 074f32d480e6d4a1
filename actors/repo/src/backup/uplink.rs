//! Adapts the number and size of uploads to a slow link, so that an interruption loses little.
//!
//! A link counts as fast until an upload is seen to trickle. From then on, the uploads in flight together hold about
//! `UPLOAD_SECS_TARGET` of the measured rate. Packs shrink first, and only then the number of uploads, because many
//! links limit each connection.
//!
//! Invariant: only the sending of bytes causes a measurement. A storage that is fast, refuses or hangs changes nothing.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use env::Clock;
use protocol::limits::{PACK_BYTES_TARGET_MIN, UPLOAD_SECS_TARGET};
use tokio::sync::{Notify, watch};

use crate::progress::Progress;

/// The start of an upload only fills buffers, and says nothing about the link.
const WARM_UP: Duration = Duration::from_secs(2);
/// The shortest measurement after that. Sockets accept bytes in bursts.
const MEASUREMENT_MIN: Duration = Duration::from_secs(5);
/// The duration of a smaller upload shows the latency, and not the rate.
const MEASURED_BYTES_MIN: u64 = PACK_BYTES_TARGET_MIN as u64 / 4;

/// The link that the uploads of one lease share.
pub struct Uplink {
    clock: Arc<dyn Clock>,
    progress: Arc<Progress>,
    state: watch::Sender<State>,
    /// Gives out turns in the order of arrival.
    queue: tokio::sync::Mutex<()>,
}

#[derive(Debug, Clone, Copy, Default)]
struct State {
    uploads_max: usize,
    /// The uploads that have a turn.
    running: usize,
    /// The bytes that all attempts have sent.
    sent: u64,
    /// The bytes per second of all uploads together. `None` while the link counts as fast.
    rate: Option<u64>,
}

impl State {
    /// The bytes that should be in flight.
    fn window(&self) -> Option<usize> {
        self.rate.map(|rate| usize::try_from(rate.saturating_mul(UPLOAD_SECS_TARGET)).unwrap_or(usize::MAX))
    }

    fn uploads(&self) -> usize {
        self.window().map_or(self.uploads_max, |window| (window / PACK_BYTES_TARGET_MIN).clamp(1, self.uploads_max))
    }

    fn pack_bytes(&self) -> usize {
        let sharers = self.running.clamp(1, self.uploads());
        self.window().map_or(usize::MAX, |window| (window / sharers).max(PACK_BYTES_TARGET_MIN))
    }
}

impl Uplink {
    /// A link that counts as fast, and so allows `uploads_max` uploads at once.
    pub fn new(clock: Arc<dyn Clock>, progress: Arc<Progress>, uploads_max: usize) -> Arc<Self> {
        let state = watch::Sender::new(State { uploads_max, ..State::default() });
        Arc::new(Self { clock, progress, state, queue: tokio::sync::Mutex::default() })
    }

    /// Waits until the link has room for another upload.
    pub async fn turn(self: &Arc<Self>) -> Turn {
        let _first = self.queue.lock().await;
        // The sender is a part of `self`, so this does not fail.
        let _ = self.state.subscribe().wait_for(|state| state.running < state.uploads()).await;
        self.state.send_modify(|state| state.running += 1);
        Turn(self.clone())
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
pub struct Turn(Arc<Uplink>);

impl Turn {
    /// The size to which a pack of `len` bytes should be cut, if it is too large for the link.
    pub fn smaller_size(&self, len: usize) -> Option<usize> {
        let size = self.0.state.borrow().pack_bytes();
        // The margin lies below that of `Transfer::too_large`, so that no upload is abandoned as it starts.
        (len > size.saturating_add(size / 4)).then_some(size)
    }

    /// Begins the upload of `len` bytes.
    pub fn transfer(&self, len: usize) -> Transfer {
        Transfer { uplink: self.0.clone(), len: len as u64, too_large: Arc::default() }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.state.send_modify(|state| state.running -= 1);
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
    pub(super) async fn too_large(&self) {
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
        let mut measured = None;
        if now.time_since(began) >= WARM_UP {
            progress.resume();
            let warmed_up = *attempt.warmed_up.get_or_insert(now);
            measured = (now.time_since(warmed_up) >= MEASUREMENT_MIN).then(|| now.rate_since(warmed_up));
        }
        state.send_if_modified(|state| {
            state.sent += bytes;
            state.rate = measured.or(state.rate);
            measured.is_some()
        });

        let size = state.borrow().pack_bytes() as u64;
        if self.len.saturating_sub(attempt.sent) > size.saturating_add(size / 2) {
            self.too_large.notify_one();
        }
    }

    /// Records that the storage has acknowledged the object. That gives a rate which no buffer distorts.
    pub fn stored(&self) {
        let began = self.attempt.lock().unwrap_or_else(PoisonError::into_inner).began;
        let Some(began) = began.filter(|_| self.len >= MEASURED_BYTES_MIN) else { return };
        let now = self.uplink.mark();
        let measured = now.rate_since(began);
        // A short upload may not have filled the link.
        let is_short = now.time_since(began).as_secs() < UPLOAD_SECS_TARGET / 2;
        self.uplink.state.send_modify(|state| {
            state.rate = state.rate.map(|rate| if is_short { rate.max(measured) } else { measured });
        });
    }
}

impl Drop for UploadMeter {
    fn drop(&mut self) {
        let attempt = self.attempt.get_mut().unwrap_or_else(PoisonError::into_inner);
        self.uplink.progress.remove_in_flight(attempt.sent);
    }
}
