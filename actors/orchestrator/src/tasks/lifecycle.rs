//! Watches each primary and copy for a lifecycle rule that deletes live objects, which its owner can add at any time.
//!
//! The results are kept with the stores, so a storage is checked again as soon as its record changes.

use std::time::Duration;

use futures_util::future::join_all;

use crate::{context::Context, health::storages};

/// The delay between two searches for a storage whose check is due.
const INTERVAL: Duration = Duration::from_secs(5);

/// The loop of the task.
pub async fn run(context: Context) {
    loop {
        let stores = storages::stores(&context);
        join_all(stores.iter().map(|store| store.check_expiry())).await;
        context.env.clock.sleep(INTERVAL).await;
    }
}
