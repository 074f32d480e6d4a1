//! The `user-pause` file, which holds the pause that a user of the machine has asked for.

use control::local_users;
use env::Env;
use protocol::{failure::Failure, time::UnixMillis};

use super::RunLog;
use crate::state;

/// The end of a user's pause, if one is in force.
pub fn user_pause(env: &Env) -> Option<UnixMillis> {
    state::USER_PAUSE.load(&*env.disk).filter(|until| local_users::is_paused(*until, env.clock.now()))
}

/// The end of all pauses that are in force, whether an admin or a user has asked for them.
pub fn paused_until(env: &Env, log: &RunLog) -> Option<UnixMillis> {
    let admins_pause = match log.paused_until {
        Some(until) if log.is_paused(env.clock.now()) => Some(until),
        _ => None,
    };
    admins_pause.max(user_pause(env))
}

pub(crate) async fn save_user_pause(env: &Env, until: UnixMillis) -> Result<(), Failure> {
    state::USER_PAUSE.save(env, until).await
}

/// Ends a user's pause, if there is one.
#[env::boxed]
pub async fn end_user_pause(env: &Env) -> Result<(), Failure> {
    if user_pause(env).is_some() { save_user_pause(env, UnixMillis(0)).await } else { Ok(()) }
}
