//! An ext4 file system in a loop device, so that a million files are removed at once.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

use benches::error::BenchError;

use crate::measure;

/// A mounted file system. Its backing file has no name, so unmounting frees its space. That happens on drop.
pub struct Volume(PathBuf);

impl Volume {
    /// Mounts a new, sparse file system at `mount_point`, which does not exist yet.
    pub fn create(mount_point: &Path, bytes: u64) -> Result<Self, BenchError> {
        let backing = mount_point.with_extension("ext4");
        let log = mount_point.with_extension("log");
        let created = fs::create_dir(mount_point).and_then(|()| File::create_new(&backing)?.set_len(bytes));
        created.map_err(|error| BenchError::about("make", &backing, &error))?;

        let mut format = Command::new("mkfs.ext4");
        format.args(["-q", "-b", "4096", "-E", "lazy_itable_init=1,lazy_journal_init=1"]).arg(&backing);
        measure::run(format, &log)?;
        let mut mount = Command::new("mount");
        mount.args(["-o", "loop,noinit_itable"]).arg(&backing).arg(mount_point);
        measure::run(mount, &log)?;

        let volume = Self(mount_point.to_owned());
        fs::remove_file(&backing).map_err(|error| BenchError::about("remove", &backing, &error))?;
        Ok(volume)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let mut unmount = Command::new("umount");
        unmount.arg(&self.0);
        if let Err(BenchError(text)) = measure::run(unmount, &self.0.with_extension("log")) {
            eprintln!("{text}");
        }
    }
}
