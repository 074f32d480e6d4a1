//! Distinguishes a change of owner or mode from a data directory that was overwritten in place with an older copy.
//!
//! Both only change the ctime of the files. So a node regularly replaces one file, and records the new file's inode and
//! birth time in a second. An overwrite brings back an old record but not the old inode, while `chown` changes neither.
//!
//! Invariant: the file is not replaced while a rollback is suspected, or a restart would clear the suspicion.

use std::time::Duration;

use actors_net::small_file;
use env::{Disk, Env, run_blocking};
use protocol::failure::Failure;
use serde::{Deserialize, Serialize};

use super::RaftLog;
use crate::rounds;

/// Has the gossip generation, which each start of the node raises.
pub const GENERATION_FILE: &str = "generation";
/// The file that is replaced.
const EPOCH_FILE: &str = "disk-epoch";
/// Holds an `EpochRecord` of it.
const RECORD_FILE: &str = "disk-epoch-mark";
/// A copy from the last interval before a crash passes as current, and only the peers can reveal that it is not.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct EpochRecord {
    inode: u64,
    born_ns: i128,
    generation: Vec<u8>,
}

/// The inode and birth time of a file. None if there is no birth time, because inode numbers alone are reused.
fn file_identity(disk: &dyn Disk, name: &str) -> Option<(u64, i128)> {
    let marker = disk.marker(name).ok()?;
    Some((marker.inode, marker.born_ns?))
}

/// The contents of `RECORD_FILE`, as they should be now.
///
/// An old copy of the directory may have neither of the two files, so restoring it leaves them as they are. It does
/// bring back the generation of an earlier start.
fn current_record(disk: &dyn Disk) -> Option<EpochRecord> {
    let (inode, born_ns) = file_identity(disk, EPOCH_FILE)?;
    Some(EpochRecord { inode, born_ns, generation: disk.read(GENERATION_FILE).ok()? })
}

/// Whether the directory is known to be the one that the node last wrote.
pub(super) fn is_current(disk: &dyn Disk) -> bool {
    let recorded = small_file::read::<EpochRecord>(disk, RECORD_FILE).ok().flatten();
    recorded.is_some() && recorded == current_record(disk)
}

/// Replaces `EPOCH_FILE`, and records its new inode and birth time. It does nothing on a file system without birth
/// times.
fn replace_epoch_file(disk: &dyn Disk) -> Result<(), Failure> {
    if file_identity(disk, actors_net::identity::FILE).is_none() {
        return Ok(());
    }
    small_file::write(disk, EPOCH_FILE, &())?;
    current_record(disk).map_or(Ok(()), |record| small_file::write(disk, RECORD_FILE, &record))
}

/// Makes every earlier copy of the directory recognizable. Returns whether it did.
pub async fn renew(env: &Env, log: &RaftLog) -> bool {
    if *log.rollback_suspected().borrow() {
        return false;
    }
    let disk = env.disk.clone();
    let replaced = run_blocking(&*env.blocking, move || replace_epoch_file(&*disk)).await;
    replaced.inspect_err(|failure| tracing::warn!(%failure, "cannot mark the data directory as current")).is_ok()
}

/// Renews at the start, and then whenever the vote or the log has changed.
pub async fn run(env: Env, log: RaftLog) {
    let mut renewed_at = None;
    loop {
        let status = log.status();
        let position = Some((status.term, status.applied));
        if position != renewed_at && renew(&env, &log).await {
            renewed_at = position;
        }
        rounds::wait(&*env.clock, RENEW_INTERVAL).await;
    }
}
