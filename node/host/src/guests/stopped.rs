//! The images of a guest that does not run. Everything blocks.
//!
//! Invariant: they are read without QEMU's locks, so that the guest can start at any time. A reading counts only if no
//! file of any disk has changed since the survey.

use std::{
    collections::BTreeMap,
    fs::Permissions,
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use ::env::Clock as _;
use serde::Deserialize;
use serde_json::json;

use super::{
    definition::{DiskDefinition, random_uuid},
    nbd::client::NbdClient,
};
use crate::{SystemClock, files::block_device, fs_snapshot::linux::programs};

/// A file that has changed less than this ago may change again without its times showing it.
const SETTLING_SECS: i64 = 2;
const SECTOR_BYTES: u64 = 512;

/// The output of `qemu-img info` for one file of a chain.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct ImageInfo {
    filename: PathBuf,
    virtual_size: u64,
    #[serde(default)]
    snapshots: Vec<serde::de::IgnoredAny>,
}

/// One disk, and the way in which it is read.
#[derive(Clone)]
pub struct StoppedDisk {
    path: PathBuf,
    format: String,
    pub size: u64,
    /// Whether its image has internal snapshots and no backing file, so that only the file itself has everything.
    pub is_best_stored_as_file: bool,
}

impl StoppedDisk {
    /// The bytes of the image file, in place of those that the guest sees.
    pub fn as_file(&self) -> io::Result<Self> {
        Ok(Self {
            format: "raw".into(),
            size: self.path.metadata()?.len().next_multiple_of(SECTOR_BYTES),
            ..self.clone()
        })
    }

    /// Starts a server for the disk, which ends with the connection.
    pub fn connect(&self) -> io::Result<NbdClient> {
        let directory =
            tempfile::Builder::new().prefix("nuthatch-").permissions(Permissions::from_mode(0o700)).tempdir()?;
        let socket = directory.path().join("socket");
        // The page cache of a device may hold blocks from before the guest's last run.
        let is_device = !self.path.is_file();
        let file = json!({"driver": if is_device { "host_device" } else { "file" }, "filename": self.path.to_str()});
        let image = json!({"driver": self.format, "force-share": true, "file": file});
        let mut server = programs::command("qemu-nbd");
        server.args(["--read-only", "--fork", "--socket"]).arg(&socket).args(is_device.then_some("--nocache"));
        programs::run(server.arg(format!("json:{image}")))?;
        let client = NbdClient::connect(&socket, "", None)?;
        if client.size() == self.size { Ok(client) } else { Err(changed_error()) }
    }
}

/// The disks of a guest, with the state of all their files.
pub struct StoppedImages {
    /// It is the same as long as no file changes.
    pub moment: String,
    pub disks: BTreeMap<String, StoppedDisk>,
    stamps: Vec<(PathBuf, FileStamp)>,
}

/// The facts that change with the content of an image.
#[derive(Debug, PartialEq, Eq)]
enum FileStamp {
    File {
        inode: u64,
        len: u64,
        mtime: (i64, i64),
        ctime: (i64, i64),
    },
    /// The sectors that this machine has written since the device appeared.
    Device(Option<u64>),
}

impl FileStamp {
    fn of(path: &Path) -> io::Result<Self> {
        let metadata = path.metadata().map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
        if metadata.file_type().is_block_device() {
            return Ok(Self::Device(block_device::changed_sectors(path)));
        }
        let mtime = (metadata.mtime(), metadata.mtime_nsec());
        let ctime = (metadata.ctime(), metadata.ctime_nsec());
        Ok(Self::File { inode: metadata.ino(), len: metadata.len(), mtime, ctime })
    }
}

impl StoppedImages {
    pub fn survey(definitions: &[&DiskDefinition]) -> io::Result<Self> {
        let mut disks = BTreeMap::new();
        let mut stamps = Vec::new();
        for DiskDefinition { target, path, format, is_plain, .. } in definitions {
            let path = path.as_ref().filter(|_| *is_plain).ok_or_else(|| {
                io::Error::other(format!(
                    "the disk {target} is encrypted or remote, and can be read only while its guest runs"
                ))
            })?;
            stamps.push((path.clone(), FileStamp::of(path)?));
            let mut info = programs::command("qemu-img");
            info.args(["info", "--force-share", "--backing-chain", "--output=json", "-f", format]).arg(path);
            let chain: Vec<ImageInfo> = serde_json::from_slice(&programs::run(&mut info)?)?;
            let (top, backing_files) = chain.split_first().ok_or(io::ErrorKind::InvalidData)?;
            for ImageInfo { filename, .. } in backing_files {
                stamps.push((filename.clone(), FileStamp::of(filename)?));
            }
            let is_best_stored_as_file = !top.snapshots.is_empty() && backing_files.is_empty();
            let disk = StoppedDisk {
                path: path.clone(),
                format: format.clone(),
                size: top.virtual_size,
                is_best_stored_as_file,
            };
            disks.insert(target.clone(), disk);
        }

        let now_secs = (SystemClock::new().now().0 / 1000).cast_signed();
        let is_reliable = |(_, stamp): &(PathBuf, FileStamp)| matches!(stamp, FileStamp::File { ctime: (secs, _), .. } if secs + SETTLING_SECS <= now_secs);
        let state = if stamps.iter().all(is_reliable) { format!("{stamps:?}") } else { random_uuid() };
        let moment = format!("stopped-{}", &blake3::hash(state.as_bytes()).to_hex()[..32]);
        Ok(Self { moment, disks, stamps })
    }

    pub fn confirm(&self) -> io::Result<()> {
        let is_unchanged = |(path, stamp): &(PathBuf, FileStamp)| FileStamp::of(path).is_ok_and(|now| now == *stamp);
        if self.stamps.iter().all(is_unchanged) { Ok(()) } else { Err(changed_error()) }
    }
}

fn changed_error() -> io::Error {
    io::Error::other("the guest was started, or a program wrote to its images, during the backup")
}
