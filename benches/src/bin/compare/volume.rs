//! Mounts that end when they are dropped. They need root.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

use benches::error::BenchError;

use crate::{measure, tree};

/// A mounted file system.
pub struct Volume(PathBuf);

impl Volume {
    /// Mounts a new, sparse ext4 file system at `mount_point`, which does not exist yet. Its backing file has no name, so
    /// unmounting removes a million files at once.
    pub fn create(mount_point: &Path, bytes: u64) -> Result<Self, BenchError> {
        let backing = mount_point.with_extension("ext4");
        format(&backing, bytes, None)?;
        let volume = Self::of_image(&backing, mount_point)?;
        fs::remove_file(&backing).map_err(|error| BenchError::about("remove", &backing, &error))?;
        Ok(volume)
    }

    /// Mounts an ext4 image.
    pub fn of_image(image: &Path, mount_point: &Path) -> Result<Self, BenchError> {
        Self::mount("loop,noinit_itable", image, mount_point)
    }

    /// Shows a directory at another path, read-only.
    pub fn bind(directory: &Path, mount_point: &Path) -> Result<Self, BenchError> {
        Self::mount("bind,ro", directory, mount_point)
    }

    fn mount(options: &str, source: &Path, mount_point: &Path) -> Result<Self, BenchError> {
        tree::make_directory(mount_point)?;
        let mut mount = Command::new("mount");
        mount.args(["-o", options]).arg(source).arg(mount_point);
        measure::output(mount)?;
        Ok(Self(mount_point.to_owned()))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

/// Makes a sparse ext4 image, with a copy of the directory `contents` in it.
pub fn format(image: &Path, bytes: u64, contents: Option<&Path>) -> Result<(), BenchError> {
    let created = File::create_new(image).and_then(|file| file.set_len(bytes));
    created.map_err(|error| BenchError::about("make", image, &error))?;
    let mut format = Command::new("mkfs.ext4");
    format.args(["-q", "-b", "4096", "-E", "lazy_itable_init=1,lazy_journal_init=1"]);
    if let Some(contents) = contents {
        format.arg("-d").arg(contents);
    }
    format.arg(image);
    measure::output(format).map(drop)
}

impl Drop for Volume {
    fn drop(&mut self) {
        let mut unmount = Command::new("umount");
        unmount.arg(&self.0);
        if let Err(BenchError(text)) = measure::output(unmount) {
            eprintln!("{text}");
        }
    }
}
