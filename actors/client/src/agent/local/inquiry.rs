//! Asks the orchestrators for the machine's health when somebody asks for its status.
//!
//! Invariant: the last answer is saved and stands until the next, so going offline does not end a warning.

use std::time::Duration;

use actors_net::{ClusterLink, listings};
use control::{
    advice::sentences,
    health::verdict::{ClusterAssessment, MachineVerdict},
    local_users::LegacyConcern,
};
use env::Env;
use protocol::{
    failure::{Code, Failure},
    replicated::SnapshotRecord,
    time::UnixMillis,
    wire,
};
use tokio::sync::Mutex;

use super::saved;

/// The least time between two inquiries, so that a user cannot flood the orchestrators through the agent.
const INTERVAL_SECS: u64 = 2;
/// The least time after an inquiry that failed, or that had to list all snapshots.
const SLOW_INTERVAL_SECS: u64 = 10;
/// The age at which an unchanged answer is saved again. An open page would otherwise flush the disk all the time.
const SAVE_INTERVAL_SECS: u64 = 60;
/// The longest time for which a status waits for the orchestrators.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout while the agent is not connected. It still asks, because a revoked machine learns that from the refusal.
const DISCONNECTED_TIMEOUT: Duration = Duration::from_secs(1);

/// The orchestrators' answer.
#[derive(Clone)]
pub(super) struct HealthAnswer {
    pub assessment: Option<ClusterAssessment>,
    pub concern: Option<LegacyConcern>,
}

impl HealthAnswer {
    /// The last one that was saved.
    pub fn load(env: &Env) -> Self {
        Self { assessment: saved::load_assessment(env), concern: saved::load_concern(env) }
    }

    fn assessed_at(&self) -> Option<UnixMillis> {
        self.assessment.as_ref().map(|assessment| assessment.at)
    }
}

/// Limits the rate of the agent's inquiries.
#[derive(Default)]
pub(super) struct HealthInquiry {
    state: Mutex<InquiryState>,
}

#[derive(Default)]
struct InquiryState {
    /// The time in which the orchestrators are not asked.
    quiet_period: std::ops::Range<UnixMillis>,
    last_answer: Option<HealthAnswer>,
}

impl HealthInquiry {
    /// The newest answer. The orchestrators are asked, unless they have just been asked.
    pub async fn newest_answer(&self, env: &Env, link: &ClusterLink) -> HealthAnswer {
        let quiet_for = |secs| env.clock.now()..env.clock.now().plus_secs(secs);
        let mut state = self.state.lock().await;
        if !state.quiet_period.contains(&env.clock.now()) {
            // This also counts an inquiry that is dropped with its connection.
            let is_connected = link.report().connected.is_some();
            state.quiet_period = quiet_for(if is_connected { SLOW_INTERVAL_SECS } else { INTERVAL_SECS });
            let timeout = if is_connected { INQUIRY_TIMEOUT } else { DISCONNECTED_TIMEOUT };
            if let Some(answer) = inquire_within(env, link, timeout).await {
                if answer.assessment.as_ref().is_some_and(|assessment| assessment.health.is_some()) {
                    state.quiet_period = quiet_for(INTERVAL_SECS);
                }
                state.last_answer = Some(answer.clone());
                return answer;
            }
        }

        // The root user's `status` may have saved a later one.
        let saved = HealthAnswer::load(env);
        state.last_answer.clone().filter(|answer| answer.assessed_at() >= saved.assessed_at()).unwrap_or(saved)
    }
}

/// Asks the orchestrators, and saves their answer. Returns `None` if there is none in time.
pub(super) async fn inquire(env: &Env, link: &ClusterLink) -> Option<HealthAnswer> {
    inquire_within(env, link, INQUIRY_TIMEOUT).await
}

async fn inquire_within(env: &Env, link: &ClusterLink, timeout: Duration) -> Option<HealthAnswer> {
    let answered = tokio::select! {
        biased;
        answered = Box::pin(fetch_health(env, link)) => answered,
        () = env.clock.sleep(timeout) => return None,
    };
    let (assessment, concern) =
        answered.inspect_err(|failure| tracing::debug!(%failure, "cannot learn this machine's health")).ok()?;
    if let Err(failure) = save_changes(env, &assessment, concern).await {
        tracing::debug!(%failure, "cannot save this machine's health");
    }
    Some(HealthAnswer { assessment: Some(assessment), concern })
}

async fn fetch_health(env: &Env, link: &ClusterLink) -> Result<(ClusterAssessment, Option<LegacyConcern>), Failure> {
    let health = match link.call(wire::ListClients { after: None }).await {
        Ok(page) => page.items.into_iter().next().and_then(|client| client.health),
        Err(failure) if sentences::classify_lockout(&failure.message).is_some() => {
            let last_answer = HealthAnswer::load(env);
            return Ok((ClusterAssessment::locked_out(env.clock.now(), last_answer.assessment), last_answer.concern));
        }
        // Releases up to 0.4.0 refuse this call from a client.
        Err(failure) if failure.code == Code::Denied => None,
        Err(failure) => return Err(failure),
    };
    let concern = match &health {
        Some(health) => LegacyConcern::among(&MachineVerdict::of(health).issues),
        None => concern_of_snapshots(link).await?,
    };
    Ok((ClusterAssessment::new(env.clock.now(), health), concern))
}

async fn concern_of_snapshots(link: &ClusterLink) -> Result<Option<LegacyConcern>, Failure> {
    let page = |last: Option<&SnapshotRecord>| wire::ListSnapshots { client: None, after: last.map(|last| last.id) };
    let snapshots: Vec<SnapshotRecord> = link.list_all_pages(page).await?;
    let attests = listings::list_attests(link, false).await?;
    Ok(LegacyConcern::of_snapshots(&snapshots, &attests))
}

/// Saves the parts of an answer that have changed. An assessment that differs only in its time is saved at most once in
/// `SAVE_INTERVAL_SECS`.
async fn save_changes(
    env: &Env,
    assessment: &ClusterAssessment,
    concern: Option<LegacyConcern>,
) -> Result<(), Failure> {
    let stored = HealthAnswer::load(env);
    if stored.concern != concern {
        saved::save_concern(env, concern).await?;
    }
    let is_saved = stored.assessment.is_some_and(|stored| {
        let is_recent = (stored.at..stored.at.plus_secs(SAVE_INTERVAL_SECS)).contains(&assessment.at);
        is_recent && ClusterAssessment { at: assessment.at, ..stored } == *assessment
    });
    if is_saved { Ok(()) } else { saved::save_assessment(env, assessment.clone()).await }
}
