//! Takes a file or a directory out of the disks of a guest in a snapshot.
//!
//! `guestfish` reads partitions, LVM and file systems in a small virtual machine, and replays their journals there.
//!
//! Invariant: nothing from the guest is trusted. It is unpacked in a private directory, belongs to this user alone, has
//! no special permissions, and replaces nothing.

use std::{
    fs::{self, File, Permissions},
    io::{self, Read as _, Seek as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Stdio,
    time::{Duration, UNIX_EPOCH},
};

use ::env::guests::StoredGuest;
use rustix::fs::{CWD, RenameFlags};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout},
};

use super::{libvirt, nbd::server::NbdServers};
use crate::fs_snapshot::linux::programs;

const END_OF_OUTPUT: &str = "nuthatch-done";

/// The totals of an extraction.
#[derive(Debug, Default)]
pub struct ExtractedFiles {
    /// The regular files.
    pub files: u64,
    /// Their total length.
    pub bytes: u64,
}

struct Guestfish {
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    errors: File,
    _process: Child,
}

impl Guestfish {
    fn start() -> io::Result<Self> {
        // The program has a descriptor of its own, so that its writes do not move our position.
        let errors = tempfile::NamedTempFile::new()?;
        let mut command = programs::command("guestfish");
        command.env("LIBGUESTFS_BACKEND", "direct").env("LC_ALL", "C.UTF-8");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors.reopen()?);
        let process = tokio::process::Command::from(command).kill_on_drop(true).spawn();
        let mut process = process.map_err(|error| libvirt::spawn_error("guestfish", &error))?;
        let (input, output) = process.stdin.take().zip(process.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Self { input, output: BufReader::new(output).lines(), errors: errors.into_file(), _process: process })
    }

    /// Runs a command, and returns the lines of its output.
    async fn run(&mut self, command: &str, arguments: &[&str]) -> io::Result<Vec<String>> {
        let quoted =
            |word: &&str| format!(" \"{}\"", word.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n"));
        let arguments: String = arguments.iter().map(quoted).collect();
        self.errors.seek(io::SeekFrom::End(0))?;
        // The dash keeps an error from ending the session.
        self.input.write_all(format!("-{command}{arguments}\necho {END_OF_OUTPUT}\n").as_bytes()).await?;
        let mut lines = Vec::new();
        let has_ended = loop {
            match self.output.next_line().await? {
                Some(line) if line == END_OF_OUTPUT => break false,
                Some(line) => lines.push(line),
                None => break true,
            }
        };
        let mut messages = Vec::new();
        self.errors.read_to_end(&mut messages)?;
        let messages = libvirt::one_line(&messages);
        let has_failed =
            has_ended || !messages.is_empty() && !messages.contains("warning:") || messages.contains("error:");
        if has_failed { Err(io::Error::other(format!("guestfish failed: {messages}"))) } else { Ok(lines) }
    }

    /// The pairs that a command lists as `KEY: VALUE`.
    async fn pairs(&mut self, command: &str, arguments: &[&str]) -> io::Result<Vec<(String, String)>> {
        let lines = self.run(command, arguments).await?;
        Ok(lines
            .iter()
            .filter_map(|line| line.split_once(": "))
            .map(|(key, value)| (key.into(), value.into()))
            .collect())
    }

    async fn test(&mut self, command: &str, path: &str) -> bool {
        self.run(command, &[path, "followsymlinks:true"]).await.is_ok_and(|lines| lines == ["true"])
    }

    /// The path as the mounted file systems spell it, if it is a file or a directory there.
    async fn find(&mut self, path: &str) -> Option<String> {
        if self.test("is-file", path).await || self.test("is-dir", path).await {
            return Some(path.into());
        }
        // Windows ignores the case of names.
        self.run("case-sensitive-path", &["/windows/system32"]).await.ok()?;
        let respelled = self.run("case-sensitive-path", &[path]).await.ok()?.pop()?;
        (self.test("is-file", &respelled).await || self.test("is-dir", &respelled).await).then_some(respelled)
    }

    async fn mount_alone(&mut self, device: &str) -> io::Result<()> {
        self.run("umount-all", &[]).await?;
        self.run("mount-ro", &[device, "/"]).await.map(drop)
    }

    /// Mounts the file systems that have a path, and returns its name among them. The path is one of the guest's
    /// operating system, or begins with the name of a file system, such as `sdb1`.
    async fn mount_for(&mut self, path: &str) -> io::Result<String> {
        let mut devices = self.pairs("list-filesystems", &[]).await?;
        devices.retain(|(_, kind)| !["swap", "unknown"].contains(&&**kind));
        let names: Vec<&str> = devices.iter().map(|(device, _)| device.trim_start_matches("/dev/")).collect();
        let not_found = |cause: &str| {
            let advice = format!("to look in one file system, begin the path with its name ({})", names.join(", "));
            io::Error::new(io::ErrorKind::NotFound, format!("{path} {cause}: {advice}"))
        };
        let absent = || not_found("is not a file or directory in the guest");

        for ((device, _), name) in devices.iter().zip(&names) {
            if let Ok(inner) = Path::new(path).strip_prefix(Path::new("/").join(name)) {
                self.mount_alone(device).await?;
                return self.find(&Path::new("/").join(inner).to_string_lossy()).await.ok_or_else(absent);
            }
        }
        if let [root] = &self.run("inspect-os", &[]).await?[..] {
            let mut mounts = self.pairs("inspect-get-mountpoints", &[root]).await?;
            mounts.sort();
            // A directory that is left unmounted would look empty.
            for (point, device) in mounts
                .iter()
                .filter(|(point, _)| Path::new(path).starts_with(point) || Path::new(point).starts_with(path))
            {
                self.run("mount-ro", &[device, point]).await?;
            }
            return self.find(path).await.ok_or_else(absent);
        }

        let mut holders = Vec::new();
        for (device, _) in &devices {
            if self.mount_alone(device).await.is_ok() {
                holders.extend(self.find(path).await.map(|found| (device, found)));
            }
        }
        match &holders[..] {
            [(device, found)] => self.mount_alone(device).await.map(|()| found.clone()),
            [] => Err(absent()),
            _ => Err(not_found("is in several file systems of the guest")),
        }
    }
}

/// Writes the file at an absolute path in the guest into `destination`, or the contents of the directory there.
pub async fn extract_files(guest: StoredGuest, path: &str, destination: &Path) -> io::Result<ExtractedFiles> {
    let sockets = tempfile::Builder::new().prefix("nuthatch-").permissions(Permissions::from_mode(0o700)).tempdir()?;
    let mut servers = NbdServers::default();
    let mut guestfish = Guestfish::start()?;
    for (index, disk) in guest.disks.into_iter().enumerate() {
        let socket = sockets.path().join(index.to_string());
        servers.serve(&socket, disk.image)?;
        let format = format!("format:{}", disk.format);
        let server = format!("server:unix:{}", socket.display());
        guestfish.run("add-drive", &["", "readonly:true", &format, "protocol:nbd", &server]).await?;
    }

    let download = async {
        guestfish.run("run", &[]).await?;
        let found = guestfish.mount_for(path).await?;
        fs::create_dir_all(destination)?;
        let mut work = tempfile::Builder::new();
        let work = work.prefix(".nuthatch-").permissions(Permissions::from_mode(0o700)).tempdir_in(destination)?;
        download(&mut guestfish, &found, work.path()).await.map(|extracted| (work, extracted))
    };
    let downloaded = download.await;
    // A file system may hide a failed read, and return other data or none.
    if let Some(failure) = servers.failure() {
        return Err(io::Error::other(format!("the guest's backup cannot be read: {failure}")));
    }
    let (work, extracted) = downloaded?;
    move_entries(&work.path().join("files"), destination)?;
    Ok(extracted)
}

/// Puts a file, or the contents of a directory, into `work/files`.
async fn download(guestfish: &mut Guestfish, path: &str, work: &Path) -> io::Result<ExtractedFiles> {
    let files = work.join("files");
    fs::create_dir(&files)?;
    let real_path = guestfish.run("realpath", &[path]).await?.join("\n");
    if guestfish.test("is-file", path).await {
        let file = files.join(Path::new(path).file_name().unwrap_or_default());
        guestfish.run("download", &[&real_path, &file.to_string_lossy()]).await?;
        let status = guestfish.pairs("statns", &[&real_path]).await?;
        let field =
            |name: &str| status.iter().find(|(key, _)| key == name).and_then(|(_, value)| value.parse::<u64>().ok());
        let file = File::options().write(true).open(&file)?;
        if let Some(time) = field("st_mtime_sec").and_then(|secs| UNIX_EPOCH.checked_add(Duration::from_secs(secs))) {
            file.set_modified(time)?;
        }
        file.set_permissions(Permissions::from_mode(0o600 | field("st_mode").unwrap_or(0) as u32 & 0o100))?;
        return Ok(ExtractedFiles { files: 1, bytes: file.metadata()?.len() });
    }

    let archive = work.join("archive");
    guestfish.run("tar-out", &[&real_path, &archive.to_string_lossy()]).await?;
    let mut archive = File::options().read(true).open(archive)?;
    let mut extracted = ExtractedFiles::default();
    for entry in tar::Archive::new(&archive).entries_with_seek()? {
        let entry = entry?;
        extracted.files += u64::from(entry.header().entry_type().is_file());
        extracted.bytes += entry.size();
    }
    archive.rewind()?;
    let mut archive = tar::Archive::new(io::BufReader::new(archive));
    archive.set_mask(0o077);
    archive.unpack(&files)?;
    fs::set_permissions(&files, Permissions::from_mode(0o700))?;
    Ok(extracted)
}

/// Moves the entries of a directory, unless the destination has one of their names.
fn move_entries(directory: &Path, destination: &Path) -> io::Result<()> {
    let names = directory.read_dir()?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    if let Some(taken) = names.iter().map(|name| destination.join(name)).find(|path| path.symlink_metadata().is_ok()) {
        let message = format!("{} already exists: choose another destination", taken.display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
    }
    for name in names {
        match rustix::fs::renameat_with(
            CWD,
            directory.join(&name),
            CWD,
            destination.join(&name),
            RenameFlags::NOREPLACE,
        ) {
            // NFS does not know the flag.
            Err(rustix::io::Errno::INVAL) => fs::rename(directory.join(&name), destination.join(&name))?,
            renamed => renamed?,
        }
    }
    Ok(())
}
