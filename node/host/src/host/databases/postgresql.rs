//! A base backup of PostgreSQL by its low-level protocol, without a staging copy.
//!
//! The walk reads the live files between `pg_backup_start` and `pg_backup_stop`. It then gets `backup_label` and the
//! WAL of that time, from which the restored server repairs them.
//!
//! Invariant: until the backup has stopped, the walk sees no WAL, `PG_VERSION` or control file, so no server starts on
//! a partial snapshot.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write as _},
    net::Shutdown,
    path::{Path, PathBuf},
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError, SyncSender},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use ::env::files::{Directory, Name};
use nix::unistd::User;
use rustix::fs::MemfdFlags;

use super::{
    BASE_TIME_LIMIT, POLL_INTERVAL, SpaceGuard, TimeLimit,
    process::{ServerProcess, path_of},
    session::{Session, malformed_reply},
};

pub const WAL: &str = "pg_wal";
pub const TABLESPACES: &str = "pg_tblspc";
const VERSION_FILE: &str = "PG_VERSION";
const LABEL_FILE: &str = "backup_label";
pub const CONTROL_DIRECTORY: &str = "global";
const CONTROL_FILE: &str = "global/pg_control";
/// The files that describe the running server or another backup.
const TRANSIENT_FILES: [&str; 5] =
    ["postmaster.pid", "postmaster.opts", LABEL_FILE, "tablespace_map", "backup_manifest"];
/// The directories whose contents `pg_basebackup` leaves out.
const TRANSIENT_DIRECTORIES: [&str; 7] =
    ["pg_dynshmem", "pg_notify", "pg_replslot", "pg_serial", "pg_snapshots", "pg_stat_tmp", "pg_subtrans"];

pub const LOST_WAL: &str = "PostgreSQL removed WAL that the backup needs: unless it was restarted, raise its max_slot_wal_keep_size and max_replication_slots";

const LOGIN_TIME_LIMIT: Duration = Duration::from_secs(10);
/// The number of times that the control file is read, until two readings agree.
const CONTROL_READINGS_MAX: usize = 10;

pub struct BaseBackup {
    session: Session,
    /// Whether the server is older than version 15, which has renamed the functions.
    has_old_functions: bool,
    segment_bytes: u64,
    /// The position in the WAL at which the backup has started.
    start: u64,
    /// The WAL segments that a restore needs, by their paths in the data directory. It is empty until the backup stops.
    pub segments: BTreeSet<PathBuf>,
    wal_directory: File,
    /// The watcher of the WAL's disk, which ends with its sender, or after it has closed the session.
    space_watcher: (JoinHandle<()>, SyncSender<()>),
    pub added_files: BTreeMap<PathBuf, Arc<File>>,
}

impl BaseBackup {
    /// Starts a backup. The error has the cause and the next step.
    pub fn begin(server: &ServerProcess, limit: &TimeLimit<'_>) -> Result<Self, String> {
        Self::start(server, log_in(server, limit)?, limit).map_err(|error| {
            let step = if error.to_string().contains("WAL level") {
                "set wal_level = replica, and restart it"
            } else {
                "look for the cause in its log"
            };
            format!("PostgreSQL could not start a base backup ({error}): {step}")
        })
    }

    fn start(server: &ServerProcess, mut session: Session, limit: &TimeLimit<'_>) -> io::Result<Self> {
        session.query(
            "SELECT set_config(name, '0', false) FROM pg_settings WHERE name ~ '^(idle_session|transaction)_timeout'",
            limit,
        )?;
        let version = query_number(&mut session, "current_setting('server_version_num')", limit)?;
        let segment_bytes = query_number(&mut session, "pg_size_bytes(current_setting('wal_segment_size'))", limit)?;
        if !(1 << 20..=1 << 30).contains(&segment_bytes) {
            return Err(malformed_reply());
        }

        // A server without a free slot may still keep the WAL for long enough, which is checked at the end.
        let _ = session
            .query("SELECT pg_create_physical_replication_slot('nuthatch_' || pg_backend_pid(), true, true)", limit);
        let has_old_functions = version < 150_000;
        let call = if has_old_functions {
            "pg_start_backup('nuthatch', true, false)"
        } else {
            "pg_backup_start('nuthatch', true)"
        };
        let start = query_number(&mut session, &format!("{call} - '0/0'"), limit)?;

        let wal_directory = server.open(WAL.as_ref())?;
        let space_watcher = watch_space(&session, SpaceGuard::new(wal_directory.try_clone()?))?;
        Ok(Self {
            session,
            has_old_functions,
            segment_bytes,
            start,
            segments: BTreeSet::new(),
            wal_directory,
            space_watcher,
            added_files: BTreeMap::new(),
        })
    }

    /// Stops the backup. The session stays, because its slot must keep the WAL until the walk has read it.
    pub fn stop(&mut self) -> Result<(), String> {
        let stopped = self.fetch_label();
        if self.space_watcher.0.is_finished() {
            return Err("the WAL that PostgreSQL kept for the backup nearly filled its disk: add space there".into());
        }
        let end =
            stopped.map_err(|error| format!("PostgreSQL broke off its base backup ({error}): run the backup again"))?;

        let mut needed = self.start / self.segment_bytes..=end.saturating_sub(1).max(self.start) / self.segment_bytes;
        let mut present = BTreeSet::new();
        for entry in fs::read_dir(path_of(&self.wal_directory)).into_iter().flatten().flatten() {
            let number = segment_number(&entry.file_name().to_string_lossy(), self.segment_bytes);
            if let Some(number) = number.filter(|number| needed.contains(number)) {
                present.insert(number);
                self.segments.insert(Path::new(WAL).join(entry.file_name()));
            }
        }
        if needed.all(|number| present.contains(&number)) { Ok(()) } else { Err(LOST_WAL.into()) }
    }

    /// Returns the position in the WAL at which the backup ends.
    fn fetch_label(&mut self) -> io::Result<u64> {
        let call = if self.has_old_functions { "pg_stop_backup(false, false)" } else { "pg_backup_stop(false)" };
        let limit = TimeLimit::new(BASE_TIME_LIMIT, &|| true);
        // A restored standby takes from this file how much WAL it must replay, so no table may be newer.
        self.added_files.insert(CONTROL_FILE.into(), memory_file(&read_control_file(&mut self.session, &limit)?)?);
        let row = self.session.query(&format!("SELECT lsn - '0/0', labelfile FROM {call}"), &limit)?;
        let [end, label] = row.as_slice() else { return Err(malformed_reply()) };
        self.added_files.insert(LABEL_FILE.into(), memory_file(label.as_bytes())?);
        end.parse().map_err(|_| malformed_reply())
    }

    /// Whether the walk must not see a live entry, given its path in the data directory.
    pub fn hides(&self, path: &Path) -> bool {
        let parent = path.parent().and_then(Path::to_str).unwrap_or("?");
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        match parent {
            "" => TRANSIENT_FILES.contains(&&*name) || name == VERSION_FILE && self.segments.is_empty(),
            _ if path == Path::new(CONTROL_FILE) => true,
            WAL => segment_number(&name, self.segment_bytes).is_some() && !self.segments.contains(path),
            _ => TRANSIENT_DIRECTORIES.contains(&parent) || name == "pgsql_tmp" || name.starts_with("pg_internal.init"),
        }
    }
}

/// Whether a directory is a data directory of PostgreSQL.
pub fn is_data_directory(directory: &dyn Directory) -> bool {
    Name::new(VERSION_FILE).is_ok_and(|name| directory.stat(name).is_ok())
}

/// Tries the roles that usually belong to the owner.
fn log_in(server: &ServerProcess, limit: &TimeLimit<'_>) -> Result<Session, String> {
    let limit = TimeLimit::new(LOGIN_TIME_LIMIT, limit.keeps_going);
    let owner = User::from_uid(server.uid.into()).ok().flatten().map(|user| user.name);
    let image_role = server.variable("POSTGRES_USER");
    // A container's superuser has no account of its name, which `peer` would need.
    let rule =
        image_role.as_ref().map_or("all peer".into(), |role| format!("{} trust", super::quoted(role.as_bytes())));
    let role = image_role.or(owner).unwrap_or_else(|| "postgres".into());
    let session = Session::open(server, &role, &limit).or_else(|error| {
        if role == "postgres" { Err(error) } else { Session::open(server, "postgres", &limit).or(Err(error)) }
    });
    session.map_err(|error| {
        let step = match error.kind() {
            io::ErrorKind::AddrNotAvailable => "set its unix_socket_directories, and restart it".into(),
            io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => "look for the cause in its log".into(),
            _ => format!("make `local postgres {rule}` the first line of its pg_hba.conf, and reload it"),
        };
        format!("PostgreSQL did not let the backup log in ({error}): {step}")
    })
}

fn query_number(session: &mut Session, expression: &str, limit: &TimeLimit<'_>) -> io::Result<u64> {
    let row = session.query(&format!("SELECT {expression}"), limit)?;
    row.first().and_then(|text| text.parse().ok()).ok_or_else(malformed_reply)
}

/// The WAL cannot repair the control file, so it must not be read in the middle of a write.
fn read_control_file(session: &mut Session, limit: &TimeLimit<'_>) -> io::Result<Vec<u8>> {
    let mut previous = Vec::new();
    for _ in 0..CONTROL_READINGS_MAX {
        let row = session.query(&format!("SELECT encode(pg_read_binary_file('{CONTROL_FILE}'), 'hex')"), limit)?;
        if row == previous {
            return data_encoding::HEXLOWER.decode(row.concat().as_bytes()).map_err(|_| malformed_reply());
        }
        previous = row;
    }
    Err(io::Error::other("its control file keeps changing"))
}

fn memory_file(content: &[u8]) -> io::Result<Arc<File>> {
    let mut file = File::from(rustix::fs::memfd_create("nuthatch", MemfdFlags::CLOEXEC)?);
    file.write_all(content)?;
    Ok(Arc::new(file))
}

/// Closes the session, and so releases its slot, before the retained WAL fills the disk and stops the server.
fn watch_space(session: &Session, space: SpaceGuard) -> io::Result<(JoinHandle<()>, SyncSender<()>)> {
    let socket = session.socket.try_clone()?;
    let (sender, receiver) = mpsc::sync_channel(0);
    let watch = move || {
        while receiver.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) && !space.is_low() {}
        let _ = socket.shutdown(Shutdown::Both);
    };
    Ok((thread::Builder::new().name("wal-space".into()).spawn(watch)?, sender))
}

/// The number of the WAL segment with this name, whatever its timeline is.
fn segment_number(name: &str, segment_bytes: u64) -> Option<u64> {
    if name.len() != 24 || !name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let field = |start: usize| u64::from_str_radix(&name[start..start + 8], 16).ok();
    Some(field(8)? * ((1 << 32) / segment_bytes) + field(16)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_numbers_continue_across_four_gibibytes_and_timelines() {
        for (name, segment_bytes, number) in [
            ("0000000100000000000000FF", 16 << 20, Some(255)),
            ("000000020000000100000000", 16 << 20, Some(256)),
            ("000000010000000100000000", 1 << 20, Some(4096)),
            ("00000002.history", 16 << 20, None),
        ] {
            assert_eq!(segment_number(name, segment_bytes), number, "{name}");
        }
    }
}
