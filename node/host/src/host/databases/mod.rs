//! Online copies of the running database servers whose files a backup reads.
//!
//! `process` finds the servers, `postgresql` and `mariadb` make their copies, and `files` shows those to the walk. A
//! server that cannot be copied is read as it is, and is a problem if its files change meanwhile.
//!
//! Invariant: any user can start something that looks like a server. It is therefore addressed only as the owner of
//! its directory and within a time limit, and it affects only directories of that owner.

mod files;
mod mariadb;
mod postgresql;
mod process;
mod session;
mod source_files;

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ::env::{
    Clock as _, Files,
    files::{Directory, Kind, Metadata, Name, OnlineCopyEnd},
    host::OnlineCopyScope,
};

use self::{
    files::OnlineFiles,
    postgresql::BaseBackup,
    process::{Engine, ServerProcess},
};
use crate::SystemClock;

/// A checkpoint or dump may take this long, and one more second for each MiB of the server's files.
const BASE_TIME_LIMIT: Duration = Duration::from_secs(120);
/// Each server may take its whole time limit, so an ordinary user's further ones are read like any other files.
const SERVERS_PER_USER_MAX: usize = 8;
/// The time for the servers of all ordinary users together, who could otherwise delay a backup for days.
const ORDINARY_USERS_TIME_LIMIT: Duration = Duration::from_secs(3600);
/// The accounts below this id belong to the system.
const FIRST_ORDINARY_USER: u32 = 1000;
/// The interval at which a wait checks for cancellation, for its time limit and for free space.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A dump or retained WAL leaves this much of a disk free, or half of what was free if that is less.
const RESERVED_BYTES: u64 = 2 << 30;
/// No server nests its files more deeply.
const SURVEY_DEPTH_MAX: usize = 5;
/// The longest message of a server or program that a problem quotes, in characters.
const MESSAGE_CHARS_MAX: usize = 500;

/// Begins the copies for one walk, and returns the files to walk. `client_dir` may hold dumps. Blocks.
pub fn begin(scope: &OnlineCopyScope<'_>, client_dir: Option<&Path>) -> Arc<dyn Files> {
    let mut copies: Vec<OnlineCopy> = Vec::new();
    let clock = SystemClock::new();
    let mut ordinary_users_time_left = ORDINARY_USERS_TIME_LIMIT;
    for server in ServerProcess::all() {
        let parts = find_parts(&server, scope);
        let Some(data) = parts.first() else { continue };
        let is_known = copies.iter().any(|copy| copy.parts[0].path == data.path);
        let copies_of_user = copies.iter().filter(|copy| copy.parts[0].metadata.uid == server.uid).count();
        let is_of_system = server.uid < FIRST_ORDINARY_USER;
        let is_allowed = is_of_system || copies_of_user < SERVERS_PER_USER_MAX;
        if !is_known && is_allowed && !is_in_one_snapshot(&server, &parts, scope) {
            let started = clock.monotonic();
            let time_max = if is_of_system { Duration::MAX } else { ordinary_users_time_left };
            copies.push(OnlineCopy::begin(&server, parts, scope, client_dir, time_max));
            if !is_of_system {
                ordinary_users_time_left = ordinary_users_time_left.saturating_sub(clock.monotonic() - started);
            }
        }
    }
    if copies.is_empty() { scope.files.clone() } else { Arc::new(OnlineFiles::new(scope.files.clone(), copies)) }
}

/// A directory of a server, under one of the paths by which the walk reaches it.
struct ServerPart {
    path: PathBuf,
    /// Its path relative to the data directory, such as `pg_wal`. It is empty for the data directory itself.
    role: PathBuf,
    /// The live directory. A file system snapshot would be older than the start of the copy.
    directory: Arc<dyn Directory>,
    metadata: Metadata,
    /// Whether the walk has got to its contents, which an ignore file or a marker may prevent.
    was_entered: AtomicBool,
}

/// The server's directories that the backup reads, beginning with its data directory. It is empty if that is not read.
fn find_parts(server: &ServerProcess, scope: &OnlineCopyScope<'_>) -> Vec<ServerPart> {
    let locate = |role: &Path| -> Vec<ServerPart> {
        // A pattern may exclude the contents of a directory, and not the directory itself.
        let typical_entry = match server.engine {
            Engine::Postgresql if role == Path::new(postgresql::WAL) => "000000010000000000000001",
            Engine::Postgresql => "global",
            Engine::Mariadb => "mysql",
        };
        let walked_paths = |real_path: PathBuf| {
            let entries = (scope.walked_paths)(&real_path.join(typical_entry));
            let paths = (scope.walked_paths)(&real_path).into_iter();
            paths.filter(move |path| entries.contains(&path.join(typical_entry)))
        };
        let open = |path: PathBuf| {
            let directory = scope.live_files.directory(&path).ok()?;
            let metadata = directory.metadata().ok().filter(|metadata| server.owns(role, metadata))?;
            let is_server = !role.as_os_str().is_empty() || directory.stat(Name::new(typical_entry).ok()?).is_ok();
            is_server.then(|| ServerPart { path, role: role.into(), directory, metadata, was_entered: false.into() })
        };
        server.possible_paths(role).into_iter().flat_map(walked_paths).filter_map(open).collect()
    };
    let mut parts = locate(Path::new(""));
    if !parts.is_empty() {
        parts.extend(server.linked_directories().iter().flat_map(|role| locate(role)));
    }
    parts
}

/// Whether one file system snapshot has all of the server's files, so that they are as after a power failure.
fn is_in_one_snapshot(server: &ServerProcess, parts: &[ServerPart], scope: &OnlineCopyScope<'_>) -> bool {
    let device = parts[0].metadata.device;
    let is_covered = |part: &ServerPart| {
        part.metadata.device == device && scope.files.directory(&part.path).is_ok_and(|found| found.is_in_snapshot())
    };
    let is_read = |role: &PathBuf| parts.iter().any(|part| part.role == *role);
    parts.iter().all(is_covered) && server.linked_directories().iter().all(is_read) && !server.uses_other_device(device)
}

/// The way in which a server's files are stored.
enum Method {
    BaseBackup(BaseBackup),
    Dump(mariadb::Dump),
    /// They are stored as they are. This has the cause, and the next step for the user.
    Unassisted(String),
}

/// The copy of one server.
struct OnlineCopy {
    parts: Vec<ServerPart>,
    /// The roles of the other directories that a restored server needs, each with the path that the server uses.
    needed_parts: Vec<(PathBuf, PathBuf)>,
    method: Mutex<Method>,
    initial_survey: Survey,
    allows_inconsistent: bool,
}

impl OnlineCopy {
    fn begin(
        server: &ServerProcess,
        parts: Vec<ServerPart>,
        scope: &OnlineCopyScope<'_>,
        client_dir: Option<&Path>,
        time_max: Duration,
    ) -> Self {
        let path = &parts[0].path;
        let initial_survey = Survey::of(&parts);
        let keeps_going = || (scope.keeps_going)(path);
        let time_for_size = BASE_TIME_LIMIT + Duration::from_secs(initial_survey.bytes >> 20);
        let limit = TimeLimit::new(time_for_size.min(time_max), &keeps_going);
        let method = match server.engine {
            Engine::Postgresql => BaseBackup::begin(server, &limit).map(Method::BaseBackup),
            Engine::Mariadb => {
                let excluded = mariadb::excluded_databases(server, &*parts[0].directory, scope);
                mariadb::Dump::make(server, &excluded, client_dir, &limit).map(Method::Dump)
            }
        };
        let with_target = |role: PathBuf| server.resolve(&role).ok().map(|target| (role, target));
        Self {
            needed_parts: server.linked_directories().into_iter().filter_map(with_target).collect(),
            method: Mutex::new(method.unwrap_or_else(Method::Unassisted)),
            initial_survey,
            allows_inconsistent: (scope.allows_inconsistent)(path),
            parts,
        }
    }

    fn lock_method(&self) -> MutexGuard<'_, Method> {
        self.method.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn was_entered(&self, role: &Path) -> bool {
        self.parts.iter().any(|part| part.role == role && part.was_entered.load(Ordering::Relaxed))
    }

    /// Ends the copy, and adds what is left for the walk to do.
    fn end(&self, end: &mut OnlineCopyEnd) {
        let mut method = self.lock_method();
        if !self.was_entered(Path::new("")) {
            *method = Method::Unassisted(String::new());
            return;
        }

        let (result, needs_revisit) = match &mut *method {
            Method::BaseBackup(backup) => (backup.stop(), true),
            Method::Dump(dump) => (dump.check_stored(), dump.check_stored().is_err()),
            Method::Unassisted(_) => (Ok(()), false),
        };
        if let Err(cause) = result {
            *method = Method::Unassisted(cause);
        }
        if needs_revisit {
            let has_no_tables = |part: &&ServerPart| !part.role.starts_with(postgresql::TABLESPACES);
            end.revisit.extend(self.parts.iter().filter(has_no_tables).map(|part| part.path.clone()));
            let data_directories = self.parts.iter().filter(|part| part.role.as_os_str().is_empty());
            end.revisit.extend(data_directories.map(|part| part.path.join(postgresql::CONTROL_DIRECTORY)));
        }

        let missing_part = self.needed_parts.iter().find(|(role, _)| !self.was_entered(role));
        let cause = match (&*method, missing_part) {
            (_, Some((_, target))) => Some(format!(
                "PostgreSQL cannot start without {}, which the backup leaves out: include that directory",
                target.display()
            )),
            (Method::Unassisted(cause), _) if needs_revisit || Survey::of(&self.parts) != self.initial_survey => {
                Some(cause.clone())
            }
            (Method::Dump(dump), _) => dump.flaw.clone(),
            _ => None,
        };
        if let Some(cause) = cause.filter(|_| !self.allows_inconsistent) {
            end.problems.push((self.parts[0].path.clone(), torn_reason(&cause)));
        }
    }
}

/// The reason of a problem, with the first words that mark its files as inconsistent.
fn torn_reason(cause: &str) -> String {
    format!("{}{cause}", repo::FileProblems::NO_ONLINE_COPY)
}

/// The size of a server's files, and a digest that changes with any of them.
#[derive(PartialEq, Eq)]
struct Survey {
    bytes: u64,
    digest: blake3::Hash,
}

impl Survey {
    fn of(parts: &[ServerPart]) -> Self {
        let mut hasher = blake3::Hasher::new();
        let bytes = parts.iter().map(|part| Self::add_directory(&*part.directory, 0, &mut hasher)).sum();
        Self { bytes, digest: hasher.finalize() }
    }

    /// Returns the bytes that the directory's files occupy.
    fn add_directory(directory: &dyn Directory, depth: usize, hasher: &mut blake3::Hasher) -> u64 {
        let mut names = directory.names().unwrap_or_default();
        names.sort();
        let mut bytes = 0;
        for name in names.iter().filter_map(|name| Name::new(name).ok()) {
            let text = name.as_os().to_string_lossy();
            // An idle server writes to these, and a restored one does not need them.
            if matches!(&*text, "log" | "pg_log" | "pg_stat_tmp") && postgresql::is_data_directory(directory)
                || text.ends_with(".err")
            {
                continue;
            }
            match directory.stat(name) {
                Ok(Metadata { kind: Kind::Directory, .. }) if depth < SURVEY_DEPTH_MAX => {
                    bytes +=
                        directory.directory(name).map_or(0, |inner| Self::add_directory(&*inner, depth + 1, hasher));
                }
                Ok(Metadata { inode, len, allocated, mtime, ctime, links, .. }) => {
                    hasher.update(format!("{text}/{inode}/{len}/{mtime:?}/{ctime:?}/").as_bytes());
                    bytes += allocated / links.max(1);
                }
                Err(_) => {}
            }
        }
        bytes
    }
}

/// Ends a wait for a server.
struct TimeLimit<'a> {
    clock: SystemClock,
    started: Duration,
    duration: Duration,
    keeps_going: &'a dyn Fn() -> bool,
}

impl<'a> TimeLimit<'a> {
    fn new(duration: Duration, keeps_going: &'a dyn Fn() -> bool) -> Self {
        let clock = SystemClock::new();
        Self { started: clock.monotonic(), clock, duration, keeps_going }
    }

    /// Reads from a socket whose timeout is [`POLL_INTERVAL`], until there is a result or the time is up.
    fn read(&self, mut socket: impl io::Read, buffer: &mut [u8]) -> io::Result<usize> {
        while (self.keeps_going)() && self.clock.monotonic() - self.started < self.duration {
            match socket.read(buffer) {
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                result => return result,
            }
        }
        let message = format!("it did not finish within {}", control::units::duration_text(self.duration));
        Err(io::Error::new(io::ErrorKind::TimedOut, message))
    }
}

/// Notices when a file system is about to run out of space.
struct SpaceGuard {
    file: File,
    reserved_bytes: u64,
}

impl SpaceGuard {
    /// Guards the file system that has this file.
    fn new(file: File) -> Self {
        Self { reserved_bytes: RESERVED_BYTES.min(free_bytes(&file) / 2), file }
    }

    fn is_low(&self) -> bool {
        free_bytes(&self.file) < self.reserved_bytes
    }
}

fn free_bytes(file: &File) -> u64 {
    rustix::fs::fstatvfs(file).map_or(0, |volume| volume.f_bavail.saturating_mul(volume.f_frsize))
}

/// Makes the words of a server or program fit for a problem's reason.
fn quoted(message: &[u8]) -> String {
    let text = String::from_utf8_lossy(message);
    text.trim().chars().take(MESSAGE_CHARS_MAX).map(|char| if char.is_control() { ' ' } else { char }).collect()
}
