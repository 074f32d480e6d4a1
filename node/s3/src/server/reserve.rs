//! The bytes and inodes that backups may not use, because pruning must write a little before it frees anything.
//!
//! The decision depends on the object's key alone. That is sufficient because a client gets tickets only for
//! packs, commits and index segments under its own lease, which is never a claim.
//!
//! A claim is a lease that an orchestrator holds for its own work, such as pruning.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use ::env::disk::DiskSpace;
use node_host::remote_fs;
use protocol::names::{ObjectKey, ObjectPrefix};
use rustix::{
    fs::{Mode, OFlags, StatVfs},
    io::Errno,
};

use super::{directory::BucketKey, remote::RecentAnswer};

/// The largest reserve. Half of it holds a rewritten index of ten million chunks.
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// The largest reserve of inodes. Each object takes one, also while it is in the trash.
const RESERVE_INODES_MAX: u64 = 1024;
/// A small file system reserves one part in this many.
const RESERVE_DIVISOR: u64 = 20;
/// With this much free space, the uploads of a few seconds cannot reach the reserve.
const AMPLE_BYTES: u64 = 4 * RESERVE_BYTES_MAX;
/// The file that tests whether a file system really has no inode left.
const INODE_TEST_FILE: &str = "inode-test";

/// The reserve of one storage directory. All its functions block.
pub struct PruningReserve {
    directory: PathBuf,
    /// The size of the last refused upload, or 0 once that would fit.
    refused_bytes: AtomicU64,
    /// Whether a file could be created although the file system has reported no free inode ever since.
    hides_free_inodes: AtomicBool,
    statistics: RecentAnswer<Option<Arc<StatVfs>>>,
}

impl fmt::Debug for PruningReserve {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reserve").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl PruningReserve {
    /// The reserve on the file system of `directory`.
    pub fn of(directory: &Path) -> Self {
        let statistics = RecentAnswer::new(remote_fs::is_remote(directory));
        let hides_free_inodes = AtomicBool::new(false);
        Self { directory: directory.to_path_buf(), refused_bytes: AtomicU64::new(0), hides_free_inodes, statistics }
    }

    /// The file system's statistics, or `None` if they cannot be read. On a remote mount, a recent answer is reused if
    /// it showed ample space.
    fn statistics(&self) -> Option<Arc<StatVfs>> {
        let is_ample = |space: &StatVfs| space.f_bavail.saturating_mul(space.f_frsize) >= AMPLE_BYTES;
        let ask = || rustix::fs::statvfs(&self.directory).ok().map(Arc::new);
        self.statistics.reuse_or_ask(|last| last.as_deref().is_some_and(is_ample), ask)
    }

    /// Fails with `StorageFull` if `len` more bytes would reach into a part of the reserve that `key` may not use.
    pub fn admit(&self, key: &BucketKey, len: u64) -> io::Result<()> {
        let usable = reserve_share_of(key.as_str());
        if !self.fits(len, usable) {
            self.refused_bytes.store(len, Relaxed);
            return Err(io::ErrorKind::StorageFull.into());
        }
        // The refused upload would fit now. It may be this one, which then takes that space.
        if usable == ReserveShare::Nothing && len >= self.refused_bytes.load(Relaxed) {
            self.refused_bytes.store(0, Relaxed);
        }
        Ok(())
    }

    /// Whether backups are being refused: the reserve is in use, or the last refused upload still does not fit.
    pub fn is_reached(&self) -> bool {
        let fits = self.fits(self.refused_bytes.load(Relaxed), ReserveShare::Nothing);
        if fits {
            self.refused_bytes.store(0, Relaxed);
        }
        !fits
    }

    /// The space outside the reserve. As in `df`, blocks that only root may use do not count.
    pub fn space(&self) -> Option<DiskSpace> {
        let space = self.statistics().filter(|space| space.f_blocks > 0)?;
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        let usable = space.f_blocks.saturating_sub(space.f_bfree).saturating_add(space.f_bavail);
        let reserve = reserve_bytes(bytes(space.f_blocks));
        Some(DiskSpace {
            free: bytes(space.f_bavail).saturating_sub(reserve),
            total: bytes(usable).saturating_sub(reserve),
        })
    }

    /// Whether `len` more bytes and one more file fit, if only the `usable` part of the reserve may be used. A file
    /// system that does not report its size has no reserve.
    fn fits(&self, len: u64, usable: ReserveShare) -> bool {
        let Some(space) = self.statistics() else { return true };
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        let kept_free = |reserve: u64| if usable == ReserveShare::Half { reserve / 2 } else { reserve };
        if usable == ReserveShare::All {
            return true;
        }

        let bytes_needed = kept_free(reserve_bytes(bytes(space.f_blocks))).saturating_add(len);
        let has_bytes = space.f_blocks == 0 || bytes(space.f_bavail) >= bytes_needed;
        let has_inodes = match (space.f_files, space.f_favail) {
            // Btrfs and FAT have no fixed number of inodes.
            (0, _) => true,
            // Some network and FUSE file systems always report this.
            (_, 0) => self.can_create_file(),
            (total, free) => {
                self.hides_free_inodes.store(false, Relaxed);
                free > kept_free(RESERVE_INODES_MAX.min(total / RESERVE_DIVISOR))
            }
        };
        has_bytes && has_inodes
    }

    /// Tests whether a file system that reports no free inode can still create a file. Only `ENOSPC` counts as no.
    fn can_create_file(&self) -> bool {
        // The orchestrator asks every few seconds, and a test each time would keep the disk from sleeping.
        if self.hides_free_inodes.load(Relaxed) {
            return true;
        }
        let path = self.directory.join(INODE_TEST_FILE);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let created = rustix::fs::open(&path, flags, Mode::RUSR | Mode::WUSR).map(drop);
        // A concurrent test may have removed it.
        let _ = fs::remove_file(&path);
        self.hides_free_inodes.store(created.is_ok(), Relaxed);
        created != Err(Errno::NOSPC)
    }
}

pub(super) fn reserve_bytes(file_system_bytes: u64) -> u64 {
    RESERVE_BYTES_MAX.min(file_system_bytes / RESERVE_DIVISOR)
}

/// The part of the reserve that an upload may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReserveShare {
    /// For clients' packs, commits and index segments.
    Nothing,
    /// For repacked packs. Their run must still rewrite the index before it can delete.
    Half,
    /// For the orchestrators' other objects.
    All,
}

/// The part of the reserve that an upload of this key may use. The repository prefix is unknown, so the key is parsed
/// from each of its segments on.
fn reserve_share_of(key: &str) -> ReserveShare {
    let mut starts = std::iter::once(0).chain(key.match_indices('/').map(|(slash, _)| slash + 1));
    let object = starts.find_map(|start| key[start..].parse::<ObjectKey>().ok());
    match object.map(|object| (object.prefix, object.name.lease.is_claim())) {
        None | Some((ObjectPrefix::Index(_), true)) => ReserveShare::All,
        Some((ObjectPrefix::Pack(_), true)) => ReserveShare::Half,
        Some(_) => ReserveShare::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use protocol::{
        ids::{ClientId, DomainId, LeaseId, Sha256},
        names::ObjectName,
    };

    use super::*;

    #[test]
    fn reserve_is_a_twentieth_up_to_one_gibibyte() {
        assert_eq!([20 << 20, 20 << 30, 4 << 40].map(reserve_bytes), [1 << 20, 1 << 30, 1 << 30]);
    }

    #[test]
    fn only_backup_data_is_refused_whatever_the_prefix() {
        let domain = DomainId([1; 16]);
        let lease = LeaseId { incarnation: 1, index: 7 << 16 };
        let own = ObjectName { lease, hash: Sha256([2; 32]) };
        let claimed = ObjectName { lease: lease.of_claim(), ..own };
        for (path, expected) in [
            (ObjectPrefix::Pack(domain).object(own).to_string(), ReserveShare::Nothing),
            (ObjectPrefix::Pack(domain).object(claimed).to_string(), ReserveShare::Half),
            (ObjectPrefix::Index(domain).object(own).to_string(), ReserveShare::Nothing),
            (ObjectPrefix::Snapshot(ClientId([3; 16])).object(own).to_string(), ReserveShare::Nothing),
            (ObjectPrefix::Index(domain).object(claimed).to_string(), ReserveShare::All),
            (format!("domain/{domain}/pruned/{own}"), ReserveShare::All),
            (format!("cluster/ledger/{own}"), ReserveShare::All),
            ("cluster/probe/0".into(), ReserveShare::All),
        ] {
            for prefix in ["", "fleet/", "cluster/", "domain/client/"] {
                assert_eq!(reserve_share_of(&format!("{prefix}{path}")), expected, "{prefix}{path}");
            }
        }
    }
}
