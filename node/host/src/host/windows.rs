//! Battery power, metered networks and priority on Windows.

use node_sys::windows::{machine, network_cost};

pub async fn battery() -> Option<u8> {
    machine::battery()
}

#[expect(clippy::disallowed_methods, reason = "this implements a trait of `env`")]
pub async fn is_metered() -> bool {
    tokio::task::spawn_blocking(network_cost::is_metered).await.unwrap_or(false)
}

pub fn set_nice(nice: u8) {
    // The idle class is not used, because a busy machine would starve the backup until its lease expired.
    machine::set_low_priority(nice > 0);
}
