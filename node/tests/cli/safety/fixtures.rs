//! Cheap set-up and waits for the tests of this chapter and of the emergencies.
//!
//! The waits poll over one connection from the test's process, because each `cluster status` runs all health checks.

use std::{
    cell::Cell,
    path::{Path, PathBuf},
};

use actors_operator::Operator;
use node_session::session::OperatorSession;
use protocol::wire;

use crate::support::{
    agent::polls,
    fleet::{Done, Fleet},
    trees::put_noise,
};

/// The bytes that `put_small_files` writes. Their loss is large enough for a hold.
pub const SMALL_BYTES: u64 = 256 << 10;

/// Divides `SMALL_BYTES` of noise among the files `f0` to `f3`.
pub fn put_small_files(root: &Path, seed: u64) {
    for number in 0..4 {
        put_noise(&root.join(format!("f{number}")), [seed as u8, number], SMALL_BYTES as usize / 4);
    }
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
        let inspections = operator.ask_each(&roster, wire::Inspect {}).await;
        let mut backups = inspections.into_iter().filter_map(|inspection| inspection.ok()?.backup);
        backups.any(|backup| backup.clients == clients)
    });
    assert!(is_backed_up, "no ledger backup has {clients} clients");
}

/// A cluster that has neither a storage nor a domain.
pub fn bare_cluster() -> Fleet {
    let fleet = Fleet::waiting();
    fleet.init(&fleet.orchestrator.said[1]).well();
    fleet
}

/// A cluster for several cases, each of which enrolls its own machine.
pub struct SharedFleet {
    fleet: Fleet,
    token: String,
    enrolled: Cell<u32>,
}

impl SharedFleet {
    pub fn start() -> Self {
        let fleet = Fleet::ready();
        let token = fleet.token(&["--uses", "20"]);
        Self { fleet, token, enrolled: Cell::new(0) }
    }

    pub fn enroll(&self) -> Member<'_> {
        self.enrolled.set(self.enrolled.get() + 1);
        let name = format!("machine-{}", self.enrolled.get());
        self.fleet.enroll(&name, &self.token).well();
        let member = Member { fleet: &self.fleet, name };
        std::fs::create_dir(member.path("")).unwrap();
        member
    }
}

/// A machine of a `SharedFleet`, with its own directory for sources and targets.
pub struct Member<'a> {
    pub fleet: &'a Fleet,
    pub name: String,
}

impl Member<'_> {
    pub fn path(&self, name: &str) -> PathBuf {
        self.file(name).into()
    }

    pub fn file(&self, name: &str) -> String {
        self.fleet.file(&format!("{}-files/{name}", self.name))
    }

    /// Runs a command on this machine.
    pub fn run(&self, args: &[&str]) -> Done {
        self.fleet.client(&self.name, args)
    }

    /// Changes the policy of this machine alone.
    pub fn set_policy(&self, changes: &[&str]) {
        self.fleet.set(&format!("client:{}", self.name), changes);
    }
}
