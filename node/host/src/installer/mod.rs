//! The installer that upgrades an agent's program: with the Debian package if that is installed, or else by
//! replacing the executable.
//!
//! Invariant: a candidate stays in a directory that other users cannot change from download to installation, so the
//! installed file is the one that passed the trial.

mod download;
mod executable;
mod package;
mod trial;

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use ::env::{Installer, installer::UpgradeCandidate};
use protocol::{ids::Hash, release::InstallForm, system::System};
use repo::CancellationToken;

use self::{download::ReleaseDownload, executable::replace_with_copy};
pub use self::{
    executable::{install_program, remove_retired},
    trial::{TRIAL_REPORTED_PREFIX, TrialDataDir},
};
use super::{private_dir, sync_dir};

/// The program that runs.
#[derive(Debug, Clone)]
pub struct ThisProgram {
    /// The executable's path, which an upgrade keeps.
    pub path: PathBuf,
    /// Cancelled once the executable has been replaced.
    pub replaced: CancellationToken,
    config_path: PathBuf,
    data_dir: PathBuf,
}

/// A release file that awaits installation.
struct StagedRelease {
    program: ThisProgram,
    form: InstallForm,
    name: String,
    directory: Arc<StagingDirectory>,
}

/// A directory that is removed on drop.
struct StagingDirectory(PathBuf);

impl StagingDirectory {
    #[cfg(unix)]
    fn create(path: PathBuf) -> Result<Self, String> {
        use std::os::unix::fs::DirBuilderExt as _;

        fs::DirBuilder::new().mode(0o700).create(&path).map_err(cannot("create", &path))?;
        let directory = Self(path);
        #[cfg(target_os = "linux")]
        if rustix::fs::statvfs(&directory.0)
            .is_ok_and(|file_system| file_system.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC))
        {
            return Err(format!("cannot test the new program in {}: it is mounted noexec", directory.0.display()));
        }
        Ok(directory)
    }

    /// The directory inherits its rights, because the new program keeps them, and all users must be able to run it.
    #[cfg(windows)]
    fn create(path: PathBuf) -> Result<Self, String> {
        // It is left behind if a killed trial still had its program open.
        drop(Self(path.clone()));
        fs::create_dir(&path).map_err(cannot("create", &path))?;
        let directory = Self(path);
        let trusted = crate::os::canonical(&directory.0).and_then(|path| crate::os::check_trusted(&path));
        trusted.map_err(cannot("test the new program in", &directory.0))?;
        Ok(directory)
    }
}

impl Drop for StagingDirectory {
    fn drop(&mut self) {
        // On failure, the next start removes it.
        let _ = fs::remove_dir_all(&self.0).or_else(|_| fs::remove_file(&self.0));
    }
}

impl ThisProgram {
    /// Creates the installer and cleans up after an interrupted upgrade. The data directory must be locked.
    pub fn new(config: &Path, data: &Path) -> io::Result<Self> {
        let path = std::env::current_exe()?;
        let config = std::path::absolute(config)?;
        let this = Self { path, replaced: CancellationToken::new(), config_path: config, data_dir: data.into() };
        for form in [InstallForm::Program, InstallForm::Package] {
            // Dropping a directory removes it.
            drop(StagingDirectory(this.staging_path(form)));
        }
        if cfg!(windows) {
            remove_retired(&this.path);
        }
        Ok(this)
    }

    fn previous_program_path(&self) -> PathBuf {
        self.data_dir.join(::env::client_files::PREVIOUS).join("nuthatch")
    }

    /// Rolls back to the previous program.
    #[env::boxed]
    pub async fn roll_back(&self) -> Result<(), String> {
        let previous = self.previous_program_path();
        let temp_path = self.staging_path(InstallForm::Program);
        match package::find(&self.path).await? {
            Some(_) => package::replace_file(&previous, &temp_path, &self.path).await,
            None => replace_with_copy(&previous, &temp_path, &self.path),
        }
    }

    /// Has dpkg configure the package if a loss of power interrupted its installation. Until then, apt installs
    /// nothing.
    #[env::boxed]
    pub async fn finish_installing(&self) {
        if let Ok(Some(package)) = package::find(&self.path).await
            && !package.is_configured
        {
            package::configure();
        }
    }

    /// The path at which an upgrade is prepared: in the data directory for a package, and otherwise beside the program.
    fn staging_path(&self, form: InstallForm) -> PathBuf {
        if form == InstallForm::Package {
            return self.data_dir.join("upgrade");
        }
        // A rename needs the same file system. Nodes may share a program but never a data directory, so the hash of
        // that keeps them apart.
        self.path
            .with_file_name(format!(".nuthatch-{}", Hash::of(self.data_dir.as_os_str().as_encoded_bytes()).short()))
    }
}

#[env::boxed]
impl Installer for ThisProgram {
    async fn prepare(&self, version: &str) -> Result<Box<dyn UpgradeCandidate>, String> {
        let program = match System::CURRENT {
            System::Linux => InstallForm::Program,
            System::Windows => InstallForm::WindowsProgram,
            System::MacOs => {
                return Err("a new program would lose Full Disk Access: upgrade macOS clients by hand".into());
            }
        };
        let (form, architecture) = match package::find(&self.path).await? {
            Some(package) => (InstallForm::Package, package.architecture),
            None => (program, std::env::consts::ARCH.into()),
        };
        let name = form.file_name(version, &architecture);
        let directory = Arc::new(StagingDirectory::create(self.staging_path(form))?);
        Ok(Box::new(StagedRelease { program: self.clone(), form, name, directory }))
    }

    async fn get(&self, address: &str, len_max: usize) -> Result<Vec<u8>, String> {
        let mut download = ReleaseDownload::begin(address, len_max as u64).await?;
        let mut bytes = Vec::new();
        while let Some(piece) = download.next_piece().await? {
            bytes.extend_from_slice(piece);
        }
        Ok(bytes)
    }
}

impl StagedRelease {
    fn file_path(&self) -> PathBuf {
        self.directory.0.join(&self.name)
    }
}

#[env::boxed]
impl UpgradeCandidate for StagedRelease {
    fn name(&self) -> &str {
        &self.name
    }

    async fn fetch(&mut self, address: &str, len: u64) -> Result<Hash, String> {
        let path = self.file_path();
        let mut hasher = blake3::Hasher::new();
        let mut download = ReleaseDownload::begin(address, len).await?;
        let mut file = File::create_new(&path).map_err(cannot("write", &path))?;
        while let Some(piece) = download.next_piece().await? {
            hasher.update(piece);
            file.write_all(piece).map_err(cannot("write", &path))?;
        }
        if hasher.count() < len {
            return Err(format!("the download of {address} ended after {} of {len} bytes", hasher.count()));
        }
        file.sync_all().map_err(cannot("write", &path))?;
        Ok(Hash(*hasher.finalize().as_bytes()))
    }

    async fn trial_run(&mut self, timeout: Duration) -> Result<String, String> {
        let file = self.file_path();
        let directory = &self.directory.0;
        let program = match self.form {
            InstallForm::Package => package::unpack(&file, directory).await?,
            #[cfg(unix)]
            InstallForm::Program => {
                use std::os::unix::fs::PermissionsExt as _;

                let mode = fs::metadata(&self.program.path).map_or(0o755, |old| old.permissions().mode() & 0o755);
                fs::set_permissions(&file, fs::Permissions::from_mode(mode)).map_err(cannot("change", &file))?;
                file
            }
            _ => file,
        };
        trial::run(&program, &self.program.config_path, directory, timeout).await
    }

    async fn install(&mut self) -> Result<(), String> {
        let file = self.file_path();
        let ThisProgram { path, replaced, .. } = self.program.clone();
        let previous = self.program.previous_program_path();
        previous.parent().map(private_dir).transpose().map_err(cannot("create the directory for", &previous))?;
        // Copy the running executable, because the file at its path may have been replaced.
        let running = if cfg!(target_os = "linux") { Path::new("/proc/self/exe") } else { &path };
        replace_with_copy(running, &previous.with_extension("new"), &previous)?;
        if self.form != InstallForm::Package {
            executable::replace(&file, &path).map_err(cannot("replace", &path))?;
            // If a crash loses the rename, the old program repeats the upgrade.
            let _ = path.parent().map(sync_dir);
            replaced.cancel();
            return Ok(());
        }
        let directory = self.directory.clone();
        #[allow(
            clippy::disallowed_methods,
            reason = "dpkg is not to be interrupted, also if nobody waits for it any more"
        )]
        let installing = tokio::spawn(async move {
            let _directory = directory;
            package::install(&file).await.map(|()| replaced.cancel())
        });
        installing.await.map_err(|error| error.to_string())?
    }
}

fn cannot(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> String {
    move |error| format!("cannot {verb} {}: {error}", path.display())
}
