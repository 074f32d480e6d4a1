//! The `checks` file, which holds the machine's passed checks and the positions at which the next ones continue.
//!
//! Invariant: only the scheduler writes the file. Losing it only makes checks read some data again.

use control::checks::CheckLog;
use env::Env;
use protocol::{replicated::ShareRead, time::UnixMillis};

use crate::state;

/// Reads the file.
pub fn load(env: &Env) -> CheckLog {
    state::CHECKS.load(&*env.disk).unwrap_or_default()
}

pub(crate) async fn save(env: &Env, log: CheckLog) {
    if let Err(failure) = state::CHECKS.save(env, log).await {
        tracing::warn!(%failure, "cannot save the result of the check");
    }
}

/// The share of the primary's data that was read by the check that started at this time, if it has passed.
pub(crate) fn share_read(env: &Env, started: UnixMillis) -> Option<ShareRead> {
    let passed = load(env).passed_checks().into_iter().filter(|check| check.at == started);
    passed.filter_map(|check| check.scope).find(|scope| !scope.is_copy).map(|scope| scope.share())
}
