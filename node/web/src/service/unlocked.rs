//! The admin keys that are in memory, one for each browser that has typed the passphrase.
//!
//! Invariant: a key serves only requests that have both the session's cookie and the cookie of the unlocking, and none
//! after its time. A timer drops it even if no request follows.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use actors_net::tasks::TaskGroup;
use axum::{
    Router,
    body::{Body, Bytes},
    extract::Request,
    http::request::Parts,
    middleware::{self, Next},
    response::Response,
};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use repo::CancellationToken;
use tokio::time::{Instant, timeout, timeout_at};

use super::gate::site_of;
use crate::{
    fleet::{self, FleetState},
    page::BrowserSession,
    restore,
    security::{self, digest},
};

/// The time from a person's last request to the lock.
const UNLOCKED_FOR: Duration = Duration::from_secs(5 * 60);
/// Work keeps the lock open for this many times as long, an hour, so that stolen cookies cannot keep it open for good.
const UNLOCKED_PERIODS_MAX: u32 = 12;
/// The time that a change which has begun gets to finish after the lock.
const FINISH_WITHIN: Duration = Duration::from_secs(60);
const FINISH_POLL: Duration = Duration::from_millis(100);
/// The most forms that wait for a passphrase. Each may be large, so the oldest makes room for a new one.
const WAITING_FORMS_MAX: usize = 16;
/// A waiting form may hold a secret, and must not be sent long after it was filled in.
const WAITING_FORM_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// The time from the last work to the lock. A debug build can shorten it, because tests cannot wait five minutes.
fn unlocked_for() -> Duration {
    if !cfg!(debug_assertions) {
        return UNLOCKED_FOR;
    }
    let for_tests = std::env::var("NUTHATCH_TEST_UNLOCK_SECS").ok();
    for_tests.and_then(|secs| secs.parse().ok()).map_or(UNLOCKED_FOR, Duration::from_secs)
}

/// The longest time from the passphrase to the lock.
pub(super) fn unlocked_for_at_most() -> Duration {
    unlocked_for() * UNLOCKED_PERIODS_MAX
}

/// A request with its complete body, which can be answered later or by other pages.
pub(super) struct BufferedRequest {
    pub(super) parts: Parts,
    pub(super) body: Bytes,
}

/// The fleet pages with the admin key, for one browser.
#[derive(Clone)]
pub(super) struct UnlockedPages {
    pages: Router,
    /// Its notices may hold a new token, so a copy of the session's cookie alone must not get them.
    pub(super) session: Arc<BrowserSession>,
    /// The time beyond which no work postpones the lock.
    latest_lock: Instant,
}

impl UnlockedPages {
    /// Postpones the lock, because a person has opened a page or sent a form.
    pub(super) fn record_work(&self) {
        self.session.postpone_lock(self.latest_lock.min(Instant::now() + unlocked_for()));
    }

    /// Answers a request that the allow-list has passed.
    pub(super) async fn answer(&self, BufferedRequest { mut parts, body }: BufferedRequest) -> Response {
        // A second router would add its path parameters to those of the first.
        parts.extensions.clear();
        let request = Request::from_parts(parts, Body::from(body));
        let Ok(response) = TowerToHyperService::new(self.pages.clone()).call(request).await;
        response
    }
}

struct UnlockedEntry {
    cookie_hash: blake3::Hash,
    unlocked: UnlockedPages,
    /// Wakes the timer for an early lock.
    early_lock: CancellationToken,
}

impl UnlockedEntry {
    fn is_open(&self) -> bool {
        self.unlocked.session.locks_at().is_some_and(|locks_at| Instant::now() < locks_at)
    }
}

impl Drop for UnlockedEntry {
    fn drop(&mut self) {
        self.early_lock.cancel();
    }
}

/// A form that was sent while the service was locked.
struct WaitingForm {
    session_id: String,
    /// Only the unlock form that answered the request has this, so nobody can slip in a request of their own.
    ticket_hash: blake3::Hash,
    expires: Instant,
    request: BufferedRequest,
}

type UnlockedEntries = Mutex<BTreeMap<String, UnlockedEntry>>;

/// The unlocked keys by session id, so the bound on sessions also bounds them.
#[derive(Default)]
pub(super) struct UnlockedKeys {
    entries: Arc<UnlockedEntries>,
    waiting_forms: Mutex<Vec<WaitingForm>>,
    timers: TaskGroup,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl UnlockedKeys {
    /// Keeps the pages of an admin key for a session. Returns them with the cookie that they need. The lock also
    /// drops `files`, with everything that it has decrypted.
    pub(super) fn insert(
        &self,
        session_id: &str,
        fleet: FleetState,
        files: Option<restore::RestorePagesState>,
    ) -> (UnlockedPages, String) {
        let fleet = Arc::new(fleet);
        let locks_at = Instant::now() + unlocked_for();
        let site = Arc::new(site_of(&fleet));
        let session = Arc::new(BrowserSession::unlocked_until(locks_at));
        let layer_session = session.clone();
        let run =
            move |request: Request, next: Next| security::run_page(site.clone(), layer_session.clone(), request, next);
        let mut pages = fleet::router(fleet.clone());
        if let Some(files) = files {
            let file_pages = restore::reading_routes().with_state(Arc::new(files));
            pages = pages.merge(fleet::with_access_check(file_pages, fleet.clone()));
        }
        let latest_lock = Instant::now() + unlocked_for_at_most();
        let unlocked =
            UnlockedPages { pages: pages.layer(middleware::from_fn(run)), session: session.clone(), latest_lock };

        let cookie = security::new_secret();
        let locked = CancellationToken::new();
        let entry =
            UnlockedEntry { cookie_hash: digest(&cookie), unlocked: unlocked.clone(), early_lock: locked.clone() };
        lock(&self.entries).insert(session_id.to_owned(), entry);
        self.timers.spawn(drop_key(Arc::downgrade(&self.entries), fleet, session, locked));
        (unlocked, cookie)
    }

    /// Returns the pages if this browser has unlocked them, and its time has not passed.
    pub(super) fn find(&self, session_id: &str, cookies: &[String]) -> Option<UnlockedPages> {
        let entries = lock(&self.entries);
        let entry = entries.get(session_id).filter(|entry| entry.is_open())?;
        cookies.iter().any(|cookie| digest(cookie) == entry.cookie_hash).then(|| entry.unlocked.clone())
    }

    /// Locks each session whose id `is_kept` rejects, and drops its waiting forms. Expired forms are dropped too.
    pub(super) fn retain(&self, is_kept: impl Fn(&str) -> bool) {
        lock(&self.entries).retain(|session_id, _| is_kept(session_id));
        lock(&self.waiting_forms).retain(|waiting| is_kept(&waiting.session_id) && Instant::now() < waiting.expires);
    }

    /// Keeps a form until the passphrase is typed, and returns the ticket for it.
    pub(super) fn keep_form(&self, session_id: &str, request: BufferedRequest) -> String {
        let ticket = security::new_secret();
        let expires = Instant::now() + WAITING_FORM_LIFETIME;
        let mut waiting = lock(&self.waiting_forms);
        if waiting.len() == WAITING_FORMS_MAX {
            waiting.remove(0);
        }
        waiting.push(WaitingForm { session_id: session_id.to_owned(), ticket_hash: digest(&ticket), expires, request });
        ticket
    }

    /// Returns a waiting form, once.
    pub(super) fn take_form(&self, session_id: &str, ticket: &str) -> Option<BufferedRequest> {
        let mut waiting = lock(&self.waiting_forms);
        let index =
            waiting.iter().position(|form| form.session_id == session_id && form.ticket_hash == digest(ticket))?;
        Some(waiting.remove(index).request)
    }
}

/// Waits for the lock, and then for the requests that are under way, and closes the key's connection.
async fn drop_key(
    entries: Weak<UnlockedEntries>,
    fleet: Arc<FleetState>,
    session: Arc<BrowserSession>,
    locked: CancellationToken,
) {
    // Work postpones the lock, but never beyond `latest_lock`.
    while let Some(locks_at) = session.locks_at().filter(|locks_at| Instant::now() < *locks_at) {
        if timeout_at(locks_at, locked.cancelled()).await.is_ok() {
            break;
        }
    }
    if let Some(entries) = entries.upgrade() {
        lock(&entries).retain(|_, entry| !Arc::ptr_eq(&entry.unlocked.session, &session));
    }
    drop(session);
    let unused = async {
        // Each request that is under way has a reference of its own.
        while Arc::strong_count(&fleet) > 1 {
            fleet.session.env().clock.sleep(FINISH_POLL).await;
        }
    };
    let is_finished = timeout(FINISH_WITHIN, unused).await.is_ok();
    if !is_finished {
        tracing::warn!("a change was still running a minute after the lock, and was stopped");
    }
    fleet.close().await;
    tracing::info!("locked again, and dropped the admin key");
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Unlocks a session without a key, so no timer removes the entry.
    fn unlock(keys: &UnlockedKeys, session_id: &str, cookie: &str) -> CancellationToken {
        let early_lock = CancellationToken::new();
        let entry = UnlockedEntry {
            cookie_hash: digest(cookie),
            unlocked: UnlockedPages {
                pages: Router::new(),
                session: Arc::new(BrowserSession::unlocked_until(Instant::now() + UNLOCKED_FOR)),
                latest_lock: Instant::now() + unlocked_for_at_most(),
            },
            early_lock: early_lock.clone(),
        };
        lock(&keys.entries).insert(session_id.to_owned(), entry);
        early_lock
    }

    fn form() -> BufferedRequest {
        BufferedRequest { parts: Request::new(Body::empty()).into_parts().0, body: Bytes::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_needs_its_session_and_its_cookie_and_ends_without_the_timer() {
        let keys = UnlockedKeys::default();
        unlock(&keys, "a", "cookie-a");
        unlock(&keys, "b", "cookie-b");
        let cookies = ["stale".to_owned(), "cookie-a".to_owned()];
        assert!(keys.find("a", &cookies).is_some());
        assert!(keys.find("a", &[]).is_none());
        assert!(keys.find("b", &cookies).is_none());

        tokio::time::advance(UNLOCKED_FOR).await;
        assert!(keys.find("a", &cookies).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn work_keeps_a_key_for_an_hour_and_no_longer() {
        let keys = UnlockedKeys::default();
        unlock(&keys, "a", "cookie");
        unlock(&keys, "idle", "cookie");
        let cookies = ["cookie".to_owned()];
        for _ in 0..59 {
            tokio::time::advance(Duration::from_secs(60)).await;
            keys.find("a", &cookies).unwrap().record_work();
        }
        assert!(keys.find("idle", &cookies).is_none());

        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(keys.find("a", &cookies).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_lock_drops_only_the_key_and_the_forms_of_its_session() {
        let keys = UnlockedKeys::default();
        let early_locks = ["a", "b"].map(|session_id| unlock(&keys, session_id, "cookie"));
        let tickets = ["a", "b"].map(|session_id| keys.keep_form(session_id, form()));

        keys.retain(|session_id| session_id != "b");
        assert_eq!(early_locks.map(|early_lock| early_lock.is_cancelled()), [false, true]);
        assert!(keys.take_form("a", &tickets[0]).is_some());
        assert!(keys.take_form("b", &tickets[1]).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_form_needs_its_session_and_its_ticket_and_is_sent_once() {
        let keys = UnlockedKeys::default();
        let ticket = keys.keep_form("a", form());
        assert!(keys.take_form("a", "").is_none());
        assert!(keys.take_form("b", &ticket).is_none());
        assert!(keys.take_form("a", &ticket).is_some());
        assert!(keys.take_form("a", &ticket).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_forms_are_bounded_and_expire() {
        let keys = UnlockedKeys::default();
        let tickets: Vec<String> = (0..=WAITING_FORMS_MAX).map(|_| keys.keep_form("a", form())).collect();
        assert!(keys.take_form("a", &tickets[0]).is_none());
        assert!(keys.take_form("a", &tickets[1]).is_some());

        tokio::time::advance(WAITING_FORM_LIFETIME).await;
        keys.retain(|_| true);
        assert!(keys.take_form("a", &tickets[2]).is_none());
    }
}
