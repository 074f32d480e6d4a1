//! An ext4 image with a minimal Debian, in which dpkg installs one package each day.

use std::process::Command;

use benches::error::BenchError;

use super::source::{Source, Workload};
use crate::{
    measure,
    source_cache::SourceCache,
    tree,
    volume::{self, Volume},
};

/// The package of each day. None of them starts a service.
pub const PACKAGES: [&str; 8] = ["curl", "vim", "sqlite3", "openssh-client", "binutils", "tmux", "zsh", "file"];
const IMAGE_BYTES: u64 = 1 << 30;

/// Makes the image on day 0, and installs the package of a later day with its dependencies.
pub fn advance(workload: &Workload, cache: &SourceCache, day: u32) -> Result<(), BenchError> {
    let directory = workload.path(Source::Image);
    let image = directory.join("debian.ext4");
    if day == 0 {
        tree::make_directory(&directory)?;
        return volume::format(&image, IMAGE_BYTES, Some(&cache.debian_base()?));
    }
    let packages = cache.debian_package(PACKAGES[day as usize - 1])?;
    let mount_point = workload.root.join("image-root");
    let _mounted = Volume::of_image(&image, &mount_point)?;
    let _shown = Volume::bind(&packages, &mount_point.join("mnt"))?;
    let mut dpkg = Command::new("chroot");
    dpkg.arg(&mount_point).args([
        "dpkg",
        "--force-unsafe-io",
        "--skip-same-version",
        "--recursive",
        "--install",
        "/mnt",
    ]);
    dpkg.env("DEBIAN_FRONTEND", "noninteractive");
    measure::output(dpkg).map(drop)
}
