//! A dump of MariaDB or MySQL, which the walk gets in place of the server's tables.
//!
//! The script of the hook `dump-databases` makes it. The dump waits in a file without a name, so no other user can
//! read it, and a killed backup leaves nothing behind.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _, Write as _},
    os::{
        fd::OwnedFd,
        unix::{fs::MetadataExt as _, net::UnixStream},
    },
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use ::env::{
    files::{DUMP_FILE, Directory, Name},
    host::OnlineCopyScope,
};
use rustix::{
    fs::{Mode, OFlags},
    process::{Pid, Signal, geteuid, kill_process_group},
};

use super::{POLL_INTERVAL, SpaceGuard, TimeLimit, free_bytes, process::ServerProcess, quoted};
use crate::built_in_hooks::DATABASES_SCRIPT;

/// The script's exit code for a complete dump that has a flaw.
const FLAWED: i32 = 86;
/// The system's own programs.
const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// The directory of the system's own server, and the account that Debian and Ubuntu keep for its maintenance.
const SYSTEM_DIRECTORY: &str = "/var/lib/mysql";
const SYSTEM_ACCOUNT: &str = "/etc/mysql/debian.cnf";
const BUFFER_BYTES: usize = 1 << 18;
/// The beginnings of the names of the storage engines' files in the data directory.
const ENGINE_FILES: [&str; 9] =
    ["ibdata", "ib_", "ibtmp", "undo", "aria_log", "ddl_recovery", "mysql.ibd", "galera.cache", "#"];
/// The endings of the files by which the directory of a database is recognized.
const DATABASE_FILES: [&str; 5] = ["db.opt", ".frm", ".ibd", ".sdi", ".CSM"];

pub struct Dump {
    pub added_files: BTreeMap<PathBuf, Arc<File>>,
    /// The cause and the next step, if some tables in it may not match the others.
    pub flaw: Option<String>,
    /// Whether the walk has opened it.
    pub was_opened: bool,
}

impl Dump {
    /// Dumps a server. The error has the cause and the next step.
    pub fn make(
        server: &ServerProcess,
        excluded: &[String],
        client_dir: Option<&Path>,
        limit: &TimeLimit<'_>,
    ) -> Result<Self, String> {
        let socket =
            server.open_socket().or(Err("its server has no Unix socket for a dump: set `socket` in its options"))?;
        Self::run_script(server, socket, excluded, client_dir, limit).unwrap_or_else(|error| {
            let step = match error.kind() {
                io::ErrorKind::StorageFull => "free some space on its disk",
                _ => "back it up from a file system snapshot, or with the preset `database`",
            };
            Err(format!("its dump failed ({error}): {step}"))
        })
    }

    /// The inner error is the script's own message.
    fn run_script(
        server: &ServerProcess,
        socket: (PathBuf, File),
        excluded: &[String],
        client_dir: Option<&Path>,
        limit: &TimeLimit<'_>,
    ) -> io::Result<Result<Self, String>> {
        let file = create_unnamed_file(server, client_dir)?;
        let (output, script_output) = UnixStream::pair()?;
        let (errors, script_errors) = UnixStream::pair()?;
        output.set_read_timeout(Some(POLL_INTERVAL))?;
        errors.set_nonblocking(true)?;
        let mut script = command(server, socket)?
            .env("EXCLUDED", excluded.join(" "))
            .stdout(OwnedFd::from(script_output))
            .stderr(OwnedFd::from(script_errors))
            .spawn()?;

        // The output ends only when the script does. Nothing that it has started may outlive it, or hold a lock.
        let copied = copy_output(&output, &file, limit);
        let _ = kill_process_group(Pid::from_child(&script), Signal::KILL);
        let _ = script.kill();
        let status = script.wait()?;
        copied?;

        let mut message = Vec::new();
        let _ = errors.take(BUFFER_BYTES as u64).read_to_end(&mut message);
        let message = quoted(message.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default());
        let flaw = match status.code() {
            Some(0) => None,
            Some(FLAWED) => Some(message),
            Some(1) => return Ok(Err(message)),
            _ => return Err(io::Error::other(format!("{status}: {message}"))),
        };
        Ok(Ok(Self { added_files: [(DUMP_FILE.into(), Arc::new(file))].into(), flaw, was_opened: false }))
    }

    /// Fails if the walk has passed over the dump.
    pub fn check_stored(&self) -> Result<(), String> {
        if self.was_opened {
            return Ok(());
        }
        Err(format!("an exclusion or largest_file leaves out its dump {DUMP_FILE}: make an exception for that file"))
    }
}

/// Whether the dump replaces an entry of the data directory. Keys, options, logs and unrelated files stay.
pub fn is_replaced(data_directory: &dyn Directory, name: Name<'_>) -> bool {
    let text = name.as_os().to_string_lossy();
    let is_database_file =
        |name: &std::ffi::OsStr| DATABASE_FILES.iter().any(|end| name.to_string_lossy().ends_with(end));
    match data_directory.directory(name).and_then(|directory| directory.names()) {
        Ok(names) => text.starts_with('#') || names.iter().any(is_database_file),
        Err(_) => ENGINE_FILES.iter().any(|start| text.starts_with(start)),
    }
}

/// The directories of the databases that a pattern excludes. The server escapes all other characters in their names.
pub fn excluded_databases(server: &ServerProcess, data: &dyn Directory, scope: &OnlineCopyScope<'_>) -> Vec<String> {
    let paths = server.possible_paths(Path::new(""));
    let is_read =
        |name: &str| paths.iter().any(|path| !(scope.walked_paths)(&path.join(name).join("db.opt")).is_empty());
    let is_database = |name: &str| {
        name.chars().all(|letter| letter.is_ascii_alphanumeric() || "_@".contains(letter))
            && Name::new(name).and_then(|name| data.directory(name)).is_ok()
    };
    let names = data.names().unwrap_or_default();
    names
        .iter()
        .filter_map(|name| name.to_str())
        .filter(|name| is_database(name) && !is_read(name))
        .map(Into::into)
        .collect()
}

/// The command that runs the script as the server's user. Its own session keeps that user away from our terminal.
///
/// The script gets the open socket as its input. By a path, a link in a container could lead it to a server of the host.
fn command(server: &ServerProcess, (socket, socket_file): (PathBuf, File)) -> io::Result<Command> {
    let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    let is_same_for_us = |path: &Path| -> io::Result<bool> {
        Ok(fs::metadata(path).ok().map(identity) == Some(identity(server.open(path)?.metadata()?)))
    };
    let is_contained = !is_same_for_us(&socket)? || !is_same_for_us(&server.directory)?;
    let root = if is_contained { server.proc_path("root") } else { PathBuf::new() };

    let mut command = Command::new("setsid");
    command.env_clear().env("PATH", SYSTEM_PATH).env("HOME", "/").current_dir("/").stdin(socket_file);
    if geteuid().as_raw() != server.uid {
        command.args(["setpriv", "--no-new-privs", "--clear-groups"]);
        command.args([format!("--reuid={}", server.uid), format!("--regid={}", server.gid)]);
    }
    command.args(["/bin/sh", "-c", DATABASES_SCRIPT, "dump-databases", "--server"]);
    command.args([&root, &server.directory, &socket]);

    let password = server.variable("MARIADB_ROOT_PASSWORD").or_else(|| server.variable("MYSQL_ROOT_PASSWORD"));
    command.env("ROOT_PASSWORD", password.unwrap_or_default());
    // Only root can have given that directory to the server's user.
    if is_same_directory(server, SYSTEM_DIRECTORY) {
        command.env("SYSTEM_ACCOUNT", fs::read_to_string(SYSTEM_ACCOUNT).unwrap_or_default());
    }
    Ok(command)
}

fn is_same_directory(server: &ServerProcess, path: &str) -> bool {
    let found = ::env::Files::directory(&crate::HostFiles::new(), path.as_ref()).and_then(|found| found.metadata());
    found.is_ok_and(|found| server.owns(Path::new(""), &found))
}

/// Creates the file for a dump on the client's disk or the server's, whichever has more space.
fn create_unnamed_file(server: &ServerProcess, client_dir: Option<&Path>) -> io::Result<File> {
    let directories = [Some(server.proc_path("cwd")), client_dir.map(Into::into)];
    let flags = OFlags::TMPFILE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC;
    let create = |directory: PathBuf| rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR).ok().map(File::from);
    let roomiest = directories.into_iter().flatten().filter_map(create).max_by_key(free_bytes);
    roomiest.map_or_else(|| tempfile::tempfile_in("/var/tmp"), Ok)
}

fn copy_output(output: &UnixStream, mut file: &File, limit: &TimeLimit<'_>) -> io::Result<()> {
    let space = SpaceGuard::new(file.try_clone()?);
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match limit.read(output, &mut buffer)? {
            0 => return Ok(()),
            _ if space.is_low() => return Err(io::Error::new(io::ErrorKind::StorageFull, "it would fill the disk")),
            len => file.write_all(&buffer[..len])?,
        }
    }
}
