//! Keeps a valid credential of one role at hand, and remembers why it could not be renewed.
//!
//! Invariant: a failed renewal changes nothing about the credential at hand, and an expired one is never handed out.
//! Without a credential a request fails as `Unclear`, so that no caller takes an object for lost.

use std::{
    sync::{
        Arc, Once,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use ::env::{
    Clock,
    store::{RenewalFailure, StoreError},
};
use node_host::SystemClock;
use protocol::{backoff::Backoff, record::StorageCredential, time::UnixMillis};
use tokio::sync::watch;

use super::{provider, settings::BucketRoleSettings};

/// The longest time between two renewals. It bounds the use of a credential that was revoked or has no expiry.
const INTERVAL_MAX: Duration = Duration::from_secs(15 * 60);
/// The shortest time between two renewals, and the step in which the wait watches the wall clock.
const TICK: Duration = Duration::from_secs(1);
/// The time between two renewals while the bucket refuses the credential. The provider may have been corrected since.
const REFUSED_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Backoff = Backoff::new(TICK, Duration::from_secs(10));
/// A credential is not used in the last tenth of its life, up to this long, because the storage's clock may be ahead.
const EXPIRY_MARGIN_MS_MAX: u64 = 60_000;
/// A failure is reported once it has lasted for a quarter of the time that was left, or for this long.
const GRACE_MS_MAX: u64 = 60_000;
/// A provider may repeat its answer until the last third of the credential's life, or until this long before its end.
/// EC2 has the next credential five minutes before.
const REPEAT_LIMIT_MS_MAX: u64 = 180_000;

/// A credential that a provider has given.
pub struct RoleCredential {
    pub credential: StorageCredential,
    /// The time at which it was first given.
    obtained: UnixMillis,
    expires: Option<UnixMillis>,
}

impl RoleCredential {
    /// The end of its use, and of every ticket that it signs. None if it does not expire.
    pub fn usable_until(&self) -> Option<UnixMillis> {
        let expires = self.expires?;
        let margin_ms = (expires.millis_since(self.obtained) / 10).min(EXPIRY_MARGIN_MS_MAX);
        Some(UnixMillis(expires.0 - margin_ms))
    }

    fn left_ms(&self, now: UnixMillis) -> u64 {
        self.usable_until().map_or(u64::MAX, |end| end.millis_since(now))
    }
}

/// The results of the renewals so far.
#[derive(Default)]
pub(super) struct RenewalState {
    held: Option<Arc<RoleCredential>>,
    /// The start of the current series of failures, and the cause of the last one.
    failure: Option<(UnixMillis, String)>,
    failure_count: u32,
}

impl RenewalState {
    /// Records a provider's answer, and returns the time until the next renewal.
    pub fn record(
        &mut self,
        answer: Result<(StorageCredential, Option<UnixMillis>), String>,
        now: UnixMillis,
    ) -> Duration {
        match answer.and_then(|(credential, expires)| self.accept(credential, expires, now)) {
            Ok(renewed) => {
                let half_life = Duration::from_millis(renewed.left_ms(now) / 2);
                *self = Self { held: Some(Arc::new(renewed)), failure: None, failure_count: 0 };
                half_life.clamp(TICK, INTERVAL_MAX)
            }
            Err(cause) => {
                let since = self.failure.as_ref().map_or(now, |(since, _)| *since);
                self.failure = Some((since, cause));
                self.failure_count = self.failure_count.saturating_add(1);
                RETRY_BACKOFF.delay(self.failure_count - 1)
            }
        }
    }

    /// Refuses a credential that has expired, and one that the provider still repeats shortly before its end.
    fn accept(
        &self,
        credential: StorageCredential,
        expires: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Result<RoleCredential, String> {
        let Some(end) = expires else { return Ok(RoleCredential { credential, obtained: now, expires }) };
        if end <= now {
            return Err(format!("its credential expired at {}, by this machine's clock", end.utc()));
        }
        let repeated = self.held.as_ref().filter(|held| held.expires == expires);
        let obtained = repeated.map_or(now, |held| held.obtained);
        let given = RoleCredential { credential, obtained, expires };
        if given.left_ms(now) <= (given.left_ms(obtained) / 3).min(REPEAT_LIMIT_MS_MAX) {
            return Err(format!("it still returns the credential that expires at {}", end.utc()));
        }
        Ok(given)
    }

    /// The credential, unless it has expired.
    pub fn usable(&self, now: UnixMillis) -> Option<&Arc<RoleCredential>> {
        self.held.as_ref().filter(|held| held.left_ms(now) > 0)
    }

    /// The failure of the renewal, once it has lasted too long to be a hiccup.
    pub fn lasting_failure(&self, now: UnixMillis) -> Option<RenewalFailure> {
        let (since, cause) = self.failure.as_ref()?;
        let usable = self.usable(now);
        let grace_ms = usable.map_or(0, |held| (held.left_ms(*since) / 4).min(GRACE_MS_MAX));
        (now.millis_since(*since) >= grace_ms).then(|| RenewalFailure {
            cause: cause.clone(),
            has_credential: usable.is_some(),
            usable_until: usable.and_then(|held| held.usable_until()),
        })
    }
}

/// A role of this process, with its credential.
pub struct BucketRole {
    pub(super) settings: BucketRoleSettings,
    pub(super) state: watch::Sender<RenewalState>,
    clock: SystemClock,
    started: Once,
    /// Whether the bucket has refused a request since the last renewal.
    is_refused: AtomicBool,
}

impl BucketRole {
    pub(super) fn new(settings: BucketRoleSettings) -> Arc<Self> {
        let state = watch::Sender::new(RenewalState::default());
        Arc::new(Self {
            settings,
            state,
            clock: SystemClock::new(),
            started: Once::new(),
            is_refused: AtomicBool::new(false),
        })
    }

    /// Starts the renewal, which runs until the process ends.
    ///
    /// It has a thread of its own, because tickets are signed without waiting, and the role outlives every actor.
    pub(super) fn start(self: &Arc<Self>) {
        self.started.call_once(|| {
            let role = self.clone();
            let renew = move || match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(Box::pin(role.renew_for_ever())),
                Err(error) => _ = role.record(Err(format!("cannot start its renewal: {error}"))),
            };
            if let Err(error) = std::thread::Builder::new().name("role renewal".into()).spawn(renew) {
                self.record(Err(format!("cannot start its renewal: {error}")));
            }
        });
    }

    async fn renew_for_ever(&self) {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        loop {
            let delay = self.record(provider::fetch(&self.settings.provider, variable).await);
            self.is_refused.store(false, Relaxed);
            let deadline_if_refused = self.clock.monotonic() + REFUSED_INTERVAL;
            // The monotonic clock stands still while a machine is suspended, and the wall clock may be set back.
            let deadline = self.clock.monotonic() + delay;
            let wall_deadline = self.clock.now().plus_secs(delay.as_secs());
            while self.clock.monotonic() < deadline && self.clock.now() < wall_deadline {
                self.clock.sleep(TICK).await;
                if self.is_refused.load(Relaxed) && self.clock.monotonic() >= deadline_if_refused {
                    break;
                }
            }
        }
    }

    /// Brings the next renewal forward, because the bucket has refused a request.
    pub fn note_refusal(&self) {
        self.is_refused.store(true, Relaxed);
    }

    /// Records and logs a provider's answer, and returns the time until the next renewal.
    fn record(&self, answer: Result<(StorageCredential, Option<UnixMillis>), String>) -> Duration {
        let mut delay = TICK;
        self.state.send_modify(|state| delay = state.record(answer, self.clock.now()));

        let bucket = &self.settings.bucket;
        let state = self.state.borrow();
        match &state.failure {
            None => {
                let expires = state.held.as_ref().and_then(|held| held.expires);
                let expires = expires.map_or_else(|| "never".into(), UnixMillis::utc);
                tracing::info!(%bucket, %expires, "renewed the storage credential");
            }
            Some((_, cause)) if state.failure_count == 1 => {
                tracing::warn!("the role for {bucket} gives no credential: {cause}");
            }
            Some((_, cause)) => tracing::debug!("the role for {bucket} still gives no credential: {cause}"),
        }
        delay
    }

    /// Waits until the provider has been asked once.
    pub async fn first_answer(&self) {
        let mut states = self.state.subscribe();
        // This role holds the sender, so the wait cannot fail.
        let _ = states.wait_for(|state| state.held.is_some() || state.failure.is_some()).await;
    }

    /// The credential to sign with now.
    pub fn current(&self) -> Result<Arc<RoleCredential>, StoreError> {
        let state = self.state.borrow();
        state.usable(self.clock.now()).cloned().ok_or_else(|| {
            let cause = state.failure.as_ref().map_or("its provider has not answered yet", |(_, cause)| cause.as_str());
            StoreError::unclear("the bucket", format!("its role gives no credential: {cause}"))
        })
    }

    /// The failure of the renewal, if it lasts.
    pub fn lasting_failure(&self) -> Option<RenewalFailure> {
        self.state.borrow().lasting_failure(self.clock.now())
    }
}
