//! The response headers with which the built-in storage extends S3, and the limits that both sides know.

/// The days of running time for which a deleted object is kept.
pub const RETENTION_DAYS: u64 = 14;

/// The number of days for which deleted objects stay in the trash. Every answer to an authorized request has it.
pub const TRASH_HEADER: &str = "x-nuthatch-trash-days";

/// Present in the answer to a HEAD while the storage refuses backups for lack of space.
pub const FULL_HEADER: &str = "x-nuthatch-full";

/// In the answer to a HEAD, the bytes that the storage's disk has for backups in all.
pub const CAPACITY_HEADER: &str = "x-nuthatch-capacity";

/// In the answer to a HEAD, the part of that which is free.
pub const FREE_HEADER: &str = "x-nuthatch-free";

/// The longest part of a key that the trash puts into one file name, which an object's name fits. With the time of
/// deletion it stays below the 143 bytes that eCryptfs and rclone's encryption allow.
pub const TRASH_NAME_BYTES_MAX: usize = 96;

/// The size of a test's large upload: a pack, with a last chunk that overfills it.
pub const LARGE_UPLOAD_BYTES: usize = protocol::limits::PACK_BYTES_TARGET + (4 << 20);
