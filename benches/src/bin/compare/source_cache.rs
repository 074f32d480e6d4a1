//! Sources that take long to make or to delete, and are kept between runs.
//!
//! Invariant: a directory gets its name only when it is complete, and never changes afterwards.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use benches::error::BenchError;

use crate::{
    corpus::{self, Draws},
    measure, tree,
};

const FILES_PER_DIRECTORY: u64 = 100;

/// The directory of the kept sources.
#[derive(Debug, Clone, clap::Args)]
pub struct SourceCache {
    /// The directory for sources that are kept between runs, which take up to 6 GB.
    #[arg(long, value_name = "DIR", default_value = "/var/tmp/nuthatch-compare-sources")]
    cache_dir: PathBuf,
}

impl SourceCache {
    /// The tree of Debian's package `linux-source-VERSION`.
    pub fn linux(&self, version: &str) -> Result<PathBuf, BenchError> {
        self.directory(&format!("linux-{version}"), |root| {
            let mut tar = Command::new("tar");
            tar.args(["-xf", &format!("/usr/src/linux-source-{version}.tar.xz"), "--strip-components=1", "-C"]);
            tar.arg(root);
            measure::output(tar).map(drop)
        })
    }

    /// So many text files of 0.5 to 1.5 kB.
    pub fn small_files(&self, count: u64) -> Result<PathBuf, BenchError> {
        self.directory(&format!("small-files-{count}"), |root| {
            write_small_files(root, count).map_err(|error| BenchError::about("fill", root, &error))
        })
    }

    /// A minimal Debian of this machine's release, from its mirror.
    pub fn debian_base(&self) -> Result<PathBuf, BenchError> {
        self.directory("debian-base", |root| {
            let mut list = Command::new("apt-get");
            list.args(["indextargets", "--format", "$(CODENAME) $(REPO_URI)", "Label: Debian"]);
            let listed = measure::output(list)?;
            // A suite with a hyphen has only updates.
            let found = listed.lines().filter_map(|line| line.split_once(' ')).find(|(suite, _)| !suite.contains('-'));
            let (suite, mirror) =
                found.ok_or_else(|| BenchError("apt knows no mirror of Debian: run `apt-get update`".into()))?;

            let mut debootstrap = Command::new("debootstrap");
            debootstrap.args(["--variant=minbase", suite]).arg(root).arg(mirror);
            measure::output(debootstrap).map(drop)
        })
    }

    /// A directory with the `.deb` files that the minimal Debian needs to install a package.
    pub fn debian_package(&self, name: &str) -> Result<PathBuf, BenchError> {
        let status = self.debian_base()?.join("var/lib/dpkg/status");
        self.directory(&format!("debian-packages/{name}"), |root| {
            let mut download = Command::new("apt-get");
            download.args(["install", "--download-only", "--no-install-recommends", "--yes", name]);
            download.args(["-o", &format!("Dir::State::status={}", status.display())]);
            download.args(["-o", &format!("Dir::Cache::archives={}", root.display())]);
            // The machine's own cache of packages must not learn the other system's state.
            download.args(["-o", "Dir::Cache::pkgcache="]);
            measure::output(download).map(drop)
        })
    }

    /// The absolute path of a kept directory, which `fill` makes if it is missing.
    fn directory(&self, name: &str, fill: impl FnOnce(&Path) -> Result<(), BenchError>) -> Result<PathBuf, BenchError> {
        let root =
            std::path::absolute(&self.cache_dir).map_err(|error| BenchError::about("find", &self.cache_dir, &error))?;
        let path = root.join(name);
        if !path.exists() {
            eprintln!("making {}", path.display());
            let partial = root.join(format!("{name}.partial"));
            tree::remove(&partial)?;
            tree::make_directory(&partial)?;
            fill(&partial)?;
            fs::rename(&partial, &path).map_err(|error| BenchError::about("rename", &partial, &error))?;
            measure::settle(false);
            std::thread::sleep(measure::EDIT_AGE);
        }
        Ok(path)
    }
}

fn write_small_files(root: &Path, count: u64) -> io::Result<()> {
    let mut draws = Draws::new(1, "small files");
    let words = corpus::words(&mut draws);
    for number in 0..count {
        let leaf = number / FILES_PER_DIRECTORY;
        let directory = root.join(format!("m{:03}/s{:02}", leaf / 100, leaf % 100));
        if number.is_multiple_of(FILES_PER_DIRECTORY) {
            fs::create_dir_all(&directory)?;
        }
        let len = draws.between(500, 1500);
        fs::write(directory.join(format!("f{number:06}.txt")), corpus::sentence(&mut draws, &words, len))?;
    }
    Ok(())
}
