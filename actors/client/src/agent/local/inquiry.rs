//! Asks the orchestrators for the machine's health when somebody asks for its status.
//!
//! Invariant: the last answer is saved and stands until the next, so going offline does not end a warning.

use std::time::Duration;

use actors_net::ClusterLink;
use control::{advice::sentences, health::verdict::ClusterAssessment};
use env::Env;
use protocol::{failure::Failure, time::UnixMillis, wire};
use tokio::sync::Mutex;

use super::saved;

/// The least time between two inquiries, so that a user cannot flood the orchestrators through the agent.
const INTERVAL_SECS: u64 = 2;
/// The least time after an inquiry that failed.
const SLOW_INTERVAL_SECS: u64 = 10;
/// The age at which an unchanged answer is saved again. An open page would otherwise flush the disk all the time.
const SAVE_INTERVAL_SECS: u64 = 60;
/// The longest time for which a status waits for the orchestrators.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout while the agent is not connected. It still asks, because a revoked machine learns that from the refusal.
const DISCONNECTED_TIMEOUT: Duration = Duration::from_secs(1);

/// Limits the rate of the agent's inquiries.
#[derive(Default)]
pub(super) struct HealthInquiry {
    state: Mutex<InquiryState>,
}

#[derive(Default)]
struct InquiryState {
    /// The time in which the orchestrators are not asked.
    quiet_period: std::ops::Range<UnixMillis>,
    last_answer: Option<ClusterAssessment>,
}

impl HealthInquiry {
    /// The newest answer. The orchestrators are asked, unless they have just been asked.
    pub async fn newest_answer(&self, env: &Env, link: &ClusterLink) -> Option<ClusterAssessment> {
        let quiet_for = |secs| env.clock.now()..env.clock.now().plus_secs(secs);
        let mut state = self.state.lock().await;
        if !state.quiet_period.contains(&env.clock.now()) {
            // This also counts an inquiry that is dropped with its connection.
            let is_connected = link.report().connected.is_some();
            state.quiet_period = quiet_for(if is_connected { SLOW_INTERVAL_SECS } else { INTERVAL_SECS });
            let timeout = if is_connected { INQUIRY_TIMEOUT } else { DISCONNECTED_TIMEOUT };
            if let Some(answer) = inquire_within(env, link, timeout).await {
                state.quiet_period = quiet_for(INTERVAL_SECS);
                state.last_answer = Some(answer.clone());
                return Some(answer);
            }
        }

        // The root user's `status` may have saved a later one.
        let saved = saved::load_assessment(env);
        let saved_at = saved.as_ref().map(|saved| saved.at);
        state.last_answer.clone().filter(|answer| Some(answer.at) >= saved_at).or(saved)
    }
}

/// Asks the orchestrators, and saves their answer. Returns `None` if there is none in time.
pub(super) async fn inquire(env: &Env, link: &ClusterLink) -> Option<ClusterAssessment> {
    inquire_within(env, link, INQUIRY_TIMEOUT).await
}

async fn inquire_within(env: &Env, link: &ClusterLink, timeout: Duration) -> Option<ClusterAssessment> {
    let answered = tokio::select! {
        biased;
        answered = Box::pin(fetch_health(env, link)) => answered,
        () = env.clock.sleep(timeout) => return None,
    };
    let assessment =
        answered.inspect_err(|failure| tracing::debug!(%failure, "cannot learn this machine's health")).ok()?;
    if let Err(failure) = save_if_changed(env, &assessment).await {
        tracing::debug!(%failure, "cannot save this machine's health");
    }
    Some(assessment)
}

async fn fetch_health(env: &Env, link: &ClusterLink) -> Result<ClusterAssessment, Failure> {
    match link.call(wire::ListClients { after: None }).await {
        Ok(page) => {
            let health = page.items.into_iter().next().and_then(|client| client.health);
            Ok(ClusterAssessment::new(env.clock.now(), health))
        }
        Err(failure) if sentences::classify_lockout(&failure.message).is_some() => {
            Ok(ClusterAssessment::locked_out(env.clock.now(), saved::load_assessment(env)))
        }
        Err(failure) => Err(failure),
    }
}

/// Saves an assessment. One that differs only in its time is saved at most once in `SAVE_INTERVAL_SECS`.
async fn save_if_changed(env: &Env, assessment: &ClusterAssessment) -> Result<(), Failure> {
    let is_saved = saved::load_assessment(env).is_some_and(|stored| {
        let is_recent = (stored.at..stored.at.plus_secs(SAVE_INTERVAL_SECS)).contains(&assessment.at);
        is_recent && ClusterAssessment { at: assessment.at, ..stored } == *assessment
    });
    if is_saved { Ok(()) } else { saved::save_assessment(env, assessment.clone()).await }
}
