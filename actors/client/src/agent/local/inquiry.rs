//! Asks the orchestrators for the machine's health when somebody asks for its status.
//!
//! Invariant: the last answer is saved and stands until the next, so going offline does not end a warning.

use std::time::Duration;

use actors_net::{Link, listings};
use control::{
    advice::sentences,
    health::verdict::{Assessment, MachineVerdict},
    local_users::Concern,
};
use env::Env;
use protocol::{
    failure::{Code, Failure},
    replicated::SnapshotRecord,
    time::UnixMillis,
    wire::{self, ClientStatus},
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
const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout while the agent is not connected. It still asks, because a revoked machine learns that from the refusal.
const DISCONNECTED_TIMEOUT: Duration = Duration::from_secs(1);

/// The orchestrators' answer.
#[derive(Clone)]
pub(super) struct Answer {
    pub assessment: Option<Assessment>,
    pub concern: Option<Concern>,
}

impl Answer {
    /// The last one that was saved.
    pub fn load(env: &Env) -> Self {
        Self { assessment: saved::assessment(env), concern: saved::concern(env) }
    }

    fn at(&self) -> Option<UnixMillis> {
        self.assessment.as_ref().map(|assessment| assessment.at)
    }
}

/// Limits the rate of the agent's inquiries.
#[derive(Default)]
pub(super) struct Inquiry {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The time in which the orchestrators are not asked.
    pause: std::ops::Range<UnixMillis>,
    answer: Option<Answer>,
}

impl Inquiry {
    /// The newest answer. The orchestrators are asked, unless they have just been asked.
    pub async fn answer(&self, env: &Env, link: &Link) -> Answer {
        let quiet_for = |secs| env.clock.now()..env.clock.now().plus_secs(secs);
        let mut state = self.state.lock().await;
        if !state.pause.contains(&env.clock.now()) {
            // This also counts an inquiry that is dropped with its connection.
            let is_connected = link.report().connected.is_some();
            state.pause = quiet_for(if is_connected { SLOW_INTERVAL_SECS } else { INTERVAL_SECS });
            let timeout = if is_connected { TIMEOUT } else { DISCONNECTED_TIMEOUT };
            if let Some(answer) = inquire_within(env, link, timeout).await {
                if answer.assessment.as_ref().is_some_and(|assessment| assessment.health.is_some()) {
                    state.pause = quiet_for(INTERVAL_SECS);
                }
                state.answer = Some(answer.clone());
                return answer;
            }
        }

        // The root user's `status` may have saved a later one.
        let saved = Answer::load(env);
        state.answer.clone().filter(|answer| answer.at() >= saved.at()).unwrap_or(saved)
    }
}

/// Asks the orchestrators, and saves their answer. Returns `None` if there is none in time.
pub(super) async fn inquire(env: &Env, link: &Link) -> Option<Answer> {
    inquire_within(env, link, TIMEOUT).await
}

async fn inquire_within(env: &Env, link: &Link, timeout: Duration) -> Option<Answer> {
    let answered = tokio::select! {
        biased;
        answered = Box::pin(ask(env, link)) => answered,
        () = env.clock.sleep(timeout) => return None,
    };
    let (assessment, concern) =
        answered.inspect_err(|failure| tracing::debug!(%failure, "cannot learn this machine's health")).ok()?;
    if let Err(failure) = save(env, &assessment, concern).await {
        tracing::debug!(%failure, "cannot save this machine's health");
    }
    Some(Answer { assessment: Some(assessment), concern })
}

async fn ask(env: &Env, link: &Link) -> Result<(Assessment, Option<Concern>), Failure> {
    let health = match link.call(wire::ListClients { after: None }).await {
        Ok(page) => page.items.first().and_then(ClientStatus::health),
        Err(failure) if sentences::lockout(&failure.message).is_some() => {
            let last_answer = Answer::load(env);
            return Ok((Assessment::locked_out(env.clock.now(), last_answer.assessment), last_answer.concern));
        }
        // Releases up to 0.4.0 refuse this call from a client.
        Err(failure) if failure.code == Code::Denied => None,
        Err(failure) => return Err(failure),
    };
    let concern = match &health {
        Some(health) => Concern::among(&MachineVerdict::of(health).issues),
        None => concern_of_snapshots(link).await?,
    };
    Ok((Assessment::new(env.clock.now(), health), concern))
}

async fn concern_of_snapshots(link: &Link) -> Result<Option<Concern>, Failure> {
    let page = |last: Option<&SnapshotRecord>| wire::ListSnapshots { client: None, after: last.map(|last| last.id) };
    let snapshots: Vec<SnapshotRecord> = link.list(page).await?;
    let attests = listings::attests(link, false).await?;
    Ok(Concern::of_snapshots(&snapshots, &attests))
}

/// Saves the parts of an answer that have changed. An assessment that differs only in its time is saved at most once in
/// `SAVE_INTERVAL_SECS`.
async fn save(env: &Env, assessment: &Assessment, concern: Option<Concern>) -> Result<(), Failure> {
    let stored = Answer::load(env);
    if stored.concern != concern {
        saved::save_concern(env, concern).await?;
    }
    let is_saved = stored.assessment.is_some_and(|stored| {
        let is_recent = (stored.at..stored.at.plus_secs(SAVE_INTERVAL_SECS)).contains(&assessment.at);
        is_recent && Assessment { at: assessment.at, ..stored } == *assessment
    });
    if is_saved { Ok(()) } else { saved::save_assessment(env, assessment.clone()).await }
}
