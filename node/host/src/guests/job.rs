//! The backup job of a running guest, in which QEMU exports all disks as they were at one moment. Everything blocks.
//!
//! Changes are tracked by bitmaps in QEMU's memory. libvirt's checkpoints would stay in the images, and break the
//! guest's snapshots. Each job adds a bitmap before it begins, and copies the previous one afterwards, so the two overlap
//! and no write is missed. If anything about a bitmap fails, the disk is read in full.
//!
//! Invariant: only the watcher (`watcher.sh`) freezes the guest and begins the job, and it undoes both when its pipe
//! closes.

use std::{
    collections::BTreeMap,
    io::{self, BufRead as _, BufReader, Write as _},
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use ::env::Clock as _;
use protocol::format::guest::SCRATCH_SUFFIX;
use quick_xml::escape::escape;
use serde_json::{Value, json};

use super::{
    definition::{self, Definition, DiskDefinition, escaped_path, random_uuid},
    libvirt::{self, qmp, virsh},
    nbd::client::NbdClient,
};
use crate::{SystemClock, fs_snapshot::linux::programs};

const WATCHER: &str = include_str!("watcher.sh");
/// The name by which the watcher recognizes our jobs. It is as short as that of libvirt's own socket.
const SOCKET_NAME: &str = "nuthatch.nbd";
/// The file that the watcher keeps while the guest may be frozen.
const FROZEN_MARKER: &str = "nuthatch.frozen";
const BITMAP_PREFIX: &str = "nuthatch-";
/// Each bitmap slows the guest's writes a little, so those of abandoned series must not pile up.
const BITMAPS_MAX: usize = 16;
/// A scratch file leaves this much of its file system free, or half of what was free if that is less.
const RESERVED_BYTES: u64 = 2 << 30;
/// The time for which a backup waits for another one of the same guest.
const LOCK_TIMEOUT: Duration = Duration::from_secs(240);
/// The time limit of each step of the watcher.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// The time for which the end of a job is awaited. The watcher goes on trying afterwards.
const END_TIMEOUT: Duration = Duration::from_secs(30);

struct Watcher {
    process: Child,
    pipe: BufReader<UnixStream>,
}

impl Watcher {
    /// Returns once the guest has no job of ours, and no other watcher.
    fn start(uuid: &str, directory: &Path, scratch_files: &[PathBuf], lock_timeout: Duration) -> io::Result<Self> {
        let (pipe, other_end) = UnixStream::pair()?;
        pipe.set_read_timeout(Some(STEP_TIMEOUT))?;
        let mut command = programs::command("sh");
        command.args(["-c", WATCHER, "nuthatch-watcher", uuid]).arg(directory);
        for scratch in scratch_files {
            let volume = rustix::fs::statvfs(scratch.parent().unwrap_or(directory))?;
            let free_bytes = volume.f_bavail.saturating_mul(volume.f_frsize);
            command.arg(scratch).arg(RESERVED_BYTES.min(free_bytes / 2).to_string());
        }
        command.env("LOCK_TIMEOUT", lock_timeout.as_secs().to_string()).env("LC_ALL", "C.UTF-8").env_remove("LANGUAGE");
        command.stdin(OwnedFd::from(other_end.try_clone()?)).stdout(OwnedFd::from(other_end)).stderr(Stdio::null());
        let mut watcher = Self { process: command.spawn()?, pipe: BufReader::new(pipe) };
        // The command holds the other end, which would hide the watcher's exit.
        drop(command);
        watcher.expect(&["ready"])?;
        Ok(watcher)
    }

    /// Reads the next line, and fails with it unless it is one of these.
    fn expect(&mut self, answers: &[&str]) -> io::Result<String> {
        let mut line = String::new();
        self.pipe.read_line(&mut line).map_err(|_| io::Error::other("libvirt or the guest's agent does not answer"))?;
        let line = line.trim();
        if answers.contains(&line) {
            Ok(line.into())
        } else {
            Err(io::Error::other(format!("libvirt cannot begin a backup of the guest: {line}")))
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.pipe.get_ref().shutdown(std::net::Shutdown::Write);
        let _ = programs::retry(END_TIMEOUT, || self.process.try_wait()?.ok_or_else(|| io::ErrorKind::TimedOut.into()));
    }
}

/// The top node of a disk in QEMU, as it was before the job.
struct TrackedNode {
    name: String,
    /// Our bitmaps on it that were recording, the newest first.
    recording: Vec<String>,
    /// All of our bitmaps on it, the newest first.
    bitmaps: Vec<String>,
}

pub struct BackupJob {
    uuid: String,
    socket: PathBuf,
    series_tag: String,
    /// The name of the moment, and of the bitmaps that record the changes since.
    pub moment: String,
    pub is_frozen: bool,
    /// The nodes by the targets of their disks.
    nodes: BTreeMap<String, TrackedNode>,
    map_count: AtomicU32,
    _watcher: Watcher,
}

impl BackupJob {
    /// Begins a job for these disks of a running guest.
    pub fn begin(guest: &Definition, disks: &[&DiskDefinition], series_tag: &str) -> io::Result<Self> {
        let directory = private_dir(guest)?;
        let scratch_files: Vec<PathBuf> = disks.iter().map(|disk| scratch_file(disk, guest, &directory)).collect();
        let mut watcher = Watcher::start(&guest.uuid, &directory, &scratch_files, LOCK_TIMEOUT)?;

        // These names sort by age.
        let now = SystemClock::new().now().0;
        let moment = format!("{BITMAP_PREFIX}{now:012x}-{}-{series_tag}", &random_uuid()[..8]);
        // During the job, the top node is a filter without bitmaps.
        let nodes = tracked_nodes(&guest.uuid, disks);
        let additions = nodes.values().map(|node| bitmap_action("add", json!({"node": node.name, "name": moment})));
        let _ = transaction(&guest.uuid, additions.collect());

        let socket = directory.join(SOCKET_NAME);
        let disk_element = |(disk, scratch): (&&DiskDefinition, &PathBuf)| {
            let scratch = escaped_path(scratch);
            format!("<disk name='{}' type='file'><scratch file='{scratch}'/></disk>", escape(&disk.target))
        };
        let disk_elements: String = disks.iter().zip(&scratch_files).map(disk_element).collect();
        let server = format!("<server transport='unix' socket='{}'/>", escaped_path(&socket));
        writeln!(
            watcher.pipe.get_ref(),
            "<domainbackup mode='pull'>{server}<disks>{disk_elements}</disks></domainbackup>"
        )?;
        let is_frozen = watcher.expect(&["frozen", "running"])? == "frozen";
        Ok(Self {
            uuid: guest.uuid.clone(),
            socket,
            series_tag: series_tag.into(),
            moment,
            is_frozen,
            nodes,
            map_count: AtomicU32::new(0),
            _watcher: watcher,
        })
    }

    /// Connects to a disk, with the map of its changes if QEMU has recorded them since `previous_moment`.
    pub fn connect(&self, target: &str, previous_moment: Option<&str>) -> io::Result<NbdClient> {
        if let Some(node) = self.nodes.get(target) {
            self.remove_outdated_bitmaps(node, previous_moment);
            if let Some(previous) = previous_moment.filter(|name| node.recording.iter().any(|bitmap| bitmap == name)) {
                match self.connect_with_map(target, node, previous) {
                    Ok(client) => return Ok(client),
                    Err(error) => {
                        tracing::warn!(%error, target, "cannot use the map of changes; reading the whole disk")
                    }
                }
            }
        }
        NbdClient::connect(&self.socket, target, None).map_err(|error| self.confirm().err().unwrap_or(error))
    }

    /// Removes the bitmaps that no backup can build on any more. The previous one stays, because this backup may fail.
    fn remove_outdated_bitmaps(&self, node: &TrackedNode, previous_moment: Option<&str>) {
        let is_outdated = |(age, name): &(usize, &String)| {
            Some(name.as_str()) != previous_moment && (name.contains(&self.series_tag) || *age >= BITMAPS_MAX)
        };
        let outdated = node.bitmaps.iter().enumerate().filter(is_outdated);
        let removals = outdated.map(|(_, name)| bitmap_action("remove", json!({"node": node.name, "name": name})));
        let _ = transaction(&self.uuid, removals.collect());
    }

    fn connect_with_map(&self, target: &str, node: &TrackedNode, previous: &str) -> io::Result<NbdClient> {
        // QEMU exports only a bitmap that no longer records.
        let map = format!("{}-map{}", self.moment, self.map_count.fetch_add(1, Ordering::Relaxed));
        let copy = vec![
            bitmap_action("add", json!({"node": node.name, "name": map, "disabled": true})),
            bitmap_action("merge", json!({"node": node.name, "target": map, "bitmaps": [previous]})),
        ];
        transaction(&self.uuid, copy)?;
        // The node of the scratch file shows the disk as it was when the job began.
        let nodes = qmp(&self.uuid, "query-named-block-nodes", json!({"flat": true}))?;
        let scratch_name = scratch_name(&self.uuid, target);
        let is_scratch = |node: &&Value| {
            node["drv"] == "qcow2" && node["file"].as_str().is_some_and(|file| file.ends_with(&scratch_name))
        };
        let export = items(&nodes).find(is_scratch).ok_or_else(|| io::Error::other("QEMU has no scratch file"))?;
        let with_map =
            json!({"type": "nbd", "id": map, "name": map, "node-name": export["node-name"], "bitmaps": [map]});
        qmp(&self.uuid, "block-export-add", with_map)?;
        NbdClient::connect(&self.socket, &map, Some(&map))
    }

    /// Fails unless the job still runs. After its end, an export may answer for a moment with the guest's newer data.
    pub fn confirm(&self) -> io::Result<()> {
        let is_backup = |job: &&Value| job["type"] == "backup";
        let is_running = match qmp(&self.uuid, "query-jobs", json!({})) {
            Ok(jobs) => {
                items(&jobs).any(|job| is_backup(&job))
                    && items(&jobs).filter(is_backup).all(|job| job["status"] == "running" || job["status"] == "paused")
            }
            Err(_) => job_socket(&self.uuid).is_some(),
        };
        if is_running {
            return Ok(());
        }
        Err(io::Error::other(
            "the backup job ended early, because the guest stopped, somebody aborted the job, or its scratch file left \
             too little free space beside the image",
        ))
    }
}

/// Ends the jobs whose watchers have died.
pub fn release_all() {
    if !libvirt::is_in_use() {
        return;
    }
    for uuid in virsh(["list", "--uuid"]).unwrap_or_default().split_whitespace() {
        let of_job = job_socket(uuid).and_then(|socket| Some(socket.parent()?.to_owned()));
        let of_freeze =
            || system_dir(virsh(["domid", uuid]).ok()?.parse().ok()?).filter(|path| path.join(FROZEN_MARKER).exists());
        if let Some(directory) = of_job.or_else(of_freeze) {
            drop(Watcher::start(uuid, &directory, &[], Duration::ZERO));
        }
    }
}

/// The socket of the guest's backup job, if it has one of ours.
fn job_socket(uuid: &str) -> Option<PathBuf> {
    let xml = virsh(["backup-dumpxml", uuid]).ok()?;
    let document = definition::parse(&xml).ok()?;
    let socket = PathBuf::from(definition::child(document.root_element(), "server")?.attribute("socket")?);
    socket.ends_with(SOCKET_NAME).then_some(socket)
}

/// The directory that libvirt makes for a running guest. Its QEMU may create a socket there even under SELinux or
/// AppArmor, and other users cannot reach that.
fn private_dir(guest: &Definition) -> io::Result<PathBuf> {
    let of_monitor = |devices: Value| {
        let monitor = items(&devices).find(|device| device["label"] == "charmonitor")?;
        let (directory, _) = monitor["filename"].as_str()?.strip_prefix("unix:")?.rsplit_once('/')?;
        Some(PathBuf::from(directory))
    };
    let of_system = || system_dir(guest.id?);
    let directory = qmp(&guest.uuid, "query-chardev", json!({})).map(of_monitor);
    match directory {
        Ok(Some(directory)) => Ok(directory),
        Ok(None) => of_system().ok_or_else(|| io::Error::other("libvirt's directory for the guest was not found")),
        Err(error) => of_system().ok_or(error),
    }
}

/// The same for the guest with this number, if it belongs to the system's daemon.
fn system_dir(id: u32) -> Option<PathBuf> {
    let prefix = format!("domain-{id}-");
    let mut entries = Path::new("/var/lib/libvirt/qemu").read_dir().ok()?.flatten();
    Some(entries.find(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))?.path())
}

/// The file that keeps the blocks which the guest overwrites during the job. It lies where images have space.
fn scratch_file(disk: &DiskDefinition, guest: &Definition, private_dir: &Path) -> PathBuf {
    let beside_image = disk.path.as_deref().filter(|path| path.is_file()).and_then(Path::parent);
    let directory = beside_image.filter(|_| !disk.is_read_only).unwrap_or(private_dir);
    directory.join(scratch_name(&guest.uuid, &disk.target))
}

fn scratch_name(uuid: &str, target: &str) -> String {
    format!("{uuid}-{target}{SCRATCH_SUFFIX}")
}

fn tracked_nodes(uuid: &str, disks: &[&DiskDefinition]) -> BTreeMap<String, TrackedNode> {
    let devices = qmp(uuid, "query-block", json!({})).unwrap_or_default();
    let tracked = |disk: &&DiskDefinition| {
        let alias = disk.alias.as_deref().filter(|_| !disk.is_shared)?;
        let is_device =
            |device: &&Value| device["qdev"].as_str().is_some_and(|path| path.split('/').any(|name| name == alias));
        let node = &items(&devices).find(is_device)?["inserted"];
        let names = |is_wanted: fn(&&Value) -> bool| {
            let names = items(&node["dirty-bitmaps"]).filter(is_wanted).filter_map(|bitmap| bitmap["name"].as_str());
            let mut names: Vec<String> =
                names.filter(|name| name.starts_with(BITMAP_PREFIX)).map(String::from).collect();
            names.sort_by(|one, other| other.cmp(one));
            names
        };
        let recording = names(|bitmap| bitmap["recording"] == true && bitmap["inconsistent"] != true);
        let name = node["node-name"].as_str()?.into();
        Some((disk.target.clone(), TrackedNode { name, recording, bitmaps: names(|_| true) }))
    };
    disks.iter().filter_map(tracked).collect()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn bitmap_action(verb: &str, data: Value) -> Value {
    json!({"type": format!("block-dirty-bitmap-{verb}"), "data": data})
}

fn transaction(uuid: &str, actions: Vec<Value>) -> io::Result<()> {
    if actions.is_empty() { Ok(()) } else { qmp(uuid, "transaction", json!({"actions": actions})).map(drop) }
}
