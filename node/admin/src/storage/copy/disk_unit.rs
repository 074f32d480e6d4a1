//! The systemd units of a copy: its sandboxed storage, and for a remote the service that mounts it.

use std::path::PathBuf;

use node_session::{error::CliError, systemd};

use super::disk::CopyDisk;

pub const GENERATED_HEADING: &str = "# Written by `nuthatch storage copy add`.\n";

/// The names of the units.
pub struct CopyUnits {
    pub storage: String,
    mount: Option<String>,
}

impl CopyUnits {
    pub fn new(port: u16, is_remote: bool) -> Self {
        Self {
            storage: format!("nuthatch-copy@{port}.service"),
            mount: is_remote.then(|| format!("nuthatch-remote@{port}.service")),
        }
    }

    /// Ties the storage to the disk's mount and to the owner of its directory.
    pub async fn enable(&self, disk: &CopyDisk) -> Result<(), CliError> {
        let user = match &self.mount {
            // The remote's files belong to its account, whichever user writes them here.
            Some(_) => systemd::service_user().await.unwrap_or_default(),
            None => systemd::storage_user(&disk.directory).await,
        };
        systemd::write_config(&self.drop_in_path(), &self.drop_in_text(disk, user))?;
        systemd::run("systemctl", &["daemon-reload"]).await?;
        self.systemctl(&["enable"]).await
    }

    pub async fn start_mount(&self) -> Result<(), CliError> {
        let Some(unit) = &self.mount else { return Ok(()) };
        systemd::run("systemctl", &["start", unit]).await
    }

    pub async fn start_in_background(&self) -> Result<(), CliError> {
        self.systemctl(&["start", "--no-block"]).await
    }

    pub async fn stop(&self) -> Result<(), CliError> {
        self.systemctl(&["stop"]).await?;
        // A unit that has refused another disk may have reached systemd's start limit. This resets the limit, and may
        // fail harmlessly if there is nothing to reset.
        let _ = self.systemctl(&["reset-failed"]).await;
        Ok(())
    }

    pub async fn disable(&self) -> Result<(), CliError> {
        self.systemctl(&["disable", "--now"]).await
    }

    async fn systemctl(&self, verb: &[&str]) -> Result<(), CliError> {
        let mut args = verb.to_vec();
        args.push(&self.storage);
        args.extend(self.mount.as_deref());
        systemd::run("systemctl", &args).await
    }

    pub fn drop_in_path(&self) -> PathBuf {
        format!("/etc/systemd/system/{}.d/disk.conf", self.storage).into()
    }

    /// The settings that start and stop the sandboxed unit with its mount, and let it write there.
    fn drop_in_text(&self, disk: &CopyDisk, (uid, gid): (u32, u32)) -> String {
        let path = disk.directory.to_string_lossy().replace('%', "%%");
        let mount = self.mount.clone().or_else(|| systemd::mount_unit(&disk.mount_point));
        let mut text = GENERATED_HEADING.to_owned();
        if let Some(mount) = &mount {
            text += &format!("[Unit]\nBindsTo={mount}\nAfter={mount}\n\n");
        }
        text += &format!("[Service]\nUser={uid}\nGroup={gid}\nBindPaths=\"{path}\"\n");
        if self.mount.is_some() {
            // With this delay the unit never reaches systemd's start limit, so it outlasts any outage of the remote.
            text += "RestartSec=1min\n";
        }
        text + &format!("\n[Install]\nWantedBy={}\n", mount.as_deref().unwrap_or("multi-user.target"))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn the_service_starts_and_stops_with_its_mount() {
        let text = |mount_point: &str, is_remote| {
            let directory = Path::new(mount_point).join("nuthatch-copy");
            let disk =
                CopyDisk { directory, mount_point: mount_point.into(), remote: None, options: Default::default() };
            CopyUnits::new(9301, is_remote).drop_in_text(&disk, (7, 8))
        };
        for line in [r"BindsTo=mnt-5\x25.mount", r"WantedBy=mnt-5\x25.mount", r#"BindPaths="/mnt/5%%/nuthatch-copy""#] {
            assert!(text("/mnt/5%", false).lines().any(|found| found == line), "{line}");
        }
        assert!(text("/", false).contains("WantedBy=multi-user.target") && !text("/", false).contains("BindsTo"));
        for key in ["BindsTo", "After", "WantedBy"] {
            assert!(text("/run/x", true).contains(&format!("\n{key}=nuthatch-remote@9301.service\n")), "{key}");
        }
    }
}
