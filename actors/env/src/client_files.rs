//! The names in a client's data directory that crates below the client need. `actors_client::state` declares the whole
//! directory, and takes these names from here.

/// The client's keys. A directory with this file belongs to a client.
pub const KEYS: &str = "client";
/// The state of clone detection.
pub const PRESENCE: &str = "presence";
/// The backup lock.
pub const BACKUP_LOCK: &str = "backup";
/// The lock of an enrollment.
pub const ENROLL_LOCK: &str = "enroll";
/// The lock of the keys.
pub const PROFILE_LOCK: &str = "profile";
/// Reserved disk space for the small files. Each of them fits into it many times.
pub const RESERVE: &str = "reserve";
/// The file system snapshots that may exist. The file is absent if there are none.
pub const FS_SNAPSHOTS: &str = "fs-snapshots";
/// The sizes of the thick LVM snapshots that have overflowed.
pub const LVM_OVERFLOWS: &str = "lvm-overflows";
/// The directory into which a check restores a file.
pub const SCRATCH: &str = "scratch";
/// The directory with the program from before an upgrade.
pub const PREVIOUS: &str = "previous";

/// The files beside [`KEYS`] by which a data directory of any release is recognized.
pub const COMPANIONS: [&str; 5] = [BACKUP_LOCK, ENROLL_LOCK, PRESENCE, PROFILE_LOCK, RESERVE];
