//! Leaves a note in each storage that a client has left, so that a restore from there knows of the newer snapshots.

use std::{collections::BTreeSet, time::Duration};

use env::store::StoreError;
use protocol::format::moved;

use crate::{context::Context, rounds};

const INTERVAL: Duration = Duration::from_secs(5);
/// The delay after a round in which a storage has failed. A former storage may be gone for good.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// Runs the task. Only the leader writes.
pub async fn run(context: Context) {
    let mut written = BTreeSet::new();
    loop {
        rounds::wait(&*context.env.clock, INTERVAL).await;
        let mut moves = Vec::new();
        if context.log.is_leader() {
            let ledger = context.log.ledger().read();
            let last = ledger.enrollments().flat_map(|enrolled| ledger.last_snapshots_before_moves(&enrolled.client));
            moves.extend(last.map(|last| (last.repository, last.client, last.commit.lease)));
        }

        let mut failed_storages = BTreeSet::new();
        for (storage, client, lease) in moves {
            if written.contains(&(storage, lease)) || failed_storages.contains(&storage) {
                continue;
            }
            let Ok(store) = context.secrets.primary_store(&storage) else { continue };
            let (path, bytes) = moved::encode(&client, lease);
            match store.put_new(&path, bytes.into()).await {
                Ok(()) | Err(StoreError::Exists { .. }) => written.insert((storage, lease)),
                Err(_) => failed_storages.insert(storage),
            };
        }
        if !failed_storages.is_empty() {
            context.env.clock.sleep(RETRY_DELAY).await;
        }
    }
}
