//! The lock of the run log, on a real data directory.

use actors_client::runs::RunLog;
use futures_util::FutureExt as _;
use node_host::CacheSettings;
use node_session::real_env::{EnvSettings, RealEnv};

#[tokio::test]
async fn run_log_stays_locked_when_its_file_is_replaced() {
    let home = tempfile::tempdir().unwrap();
    let cache = CacheSettings { directory: None, memory_bytes: 1 << 20, disk_bytes: 0 };
    let real = RealEnv::open(&EnvSettings { data: home.path().join("data"), cache }).await.unwrap();
    let env = real.env();

    let mut has_entered = false;
    let change = RunLog::change(env, |_| {
        // The previous holder does this between another process's opening of a lock file and its locking.
        env.disk.replace("runs", b"").unwrap();
        RunLog::change(env, |_| has_entered = true).now_or_never()
    });
    assert!(change.await.unwrap().is_none());
    assert!(!has_entered);
}
