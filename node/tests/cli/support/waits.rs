//! Cheap waits for background work that takes seconds, such as an election or a ledger backup.
//!
//! Most poll over one connection from the test's process, because each `cluster status` runs all health checks.

use std::{fmt::Debug, path::Path};

use actors_operator::Operator;
use node_session::session::OperatorSession;
use protocol::wire;

use crate::support::agent::polls;

/// Like `eventually`, with a third of its attempts. One command costs as much as several seconds of an idle cluster.
///
/// The awaited state must last, because a brief one can fall between two attempts.
#[track_caller]
pub fn poll_slowly<T: Debug>(mut poll: impl FnMut() -> T, is_reached: impl Fn(&T) -> bool) -> T {
    let mut last = None;
    for () in polls().step_by(3) {
        let seen = poll();
        if is_reached(&seen) {
            return seen;
        }
        last = Some(seen);
    }
    panic!("it stays {:?}", last.unwrap());
}

/// Runs `work` with the session of the admin whose directory is `home`.
pub fn with_session<T>(home: &Path, work: impl AsyncFnOnce(&OperatorSession) -> T) -> T {
    // The worker keeps the connection alive while `work` sleeps between polls.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    runtime.block_on(async {
        let session = OperatorSession::open(home).await.unwrap();
        let result = Box::pin(work(&session)).await;
        session.close(Ok(result)).await.unwrap()
    })
}

/// The names of all clients, in the order in which commands visit them. It follows their ids, which differ in each run.
pub fn names_by_id<const COUNT: usize>(home: &Path) -> [String; COUNT] {
    let clients = with_session(home, async |session| session.operator.clients().await.unwrap());
    let names: Vec<String> = clients.iter().map(|client| client.enrollment.name.clone()).collect();
    names.try_into().unwrap()
}

/// Whether a condition comes true before the timeout.
fn comes_true(home: &Path, condition: impl AsyncFn(&Operator) -> bool) -> bool {
    with_session(home, async |session| {
        for () in polls() {
            if condition(&session.operator).await {
                return true;
            }
        }
        false
    })
}

/// Waits until the only orchestrator has published the index segments of all backups.
#[track_caller]
pub fn await_published(home: &Path) {
    let is_published = comes_true(home, async |operator| {
        operator.call(wire::Status {}).await.is_ok_and(|status| status.segments_waiting == 0)
    });
    assert!(is_published, "index segments still wait to be published");
}

/// Waits until the storages have a ledger backup with this number of clients.
#[track_caller]
pub fn await_ledger_backup(home: &Path, clients: u64) {
    let is_backed_up = comes_true(home, async |operator| {
        let Ok(roster) = operator.roster().await else { return false };
        let inspections = operator.call_each_node(&roster, wire::Inspect {}).await;
        let mut backups = inspections.into_iter().filter_map(|inspection| inspection.ok()?.backup);
        backups.any(|backup| backup.clients == clients)
    });
    assert!(is_backed_up, "no ledger backup has {clients} clients");
}
